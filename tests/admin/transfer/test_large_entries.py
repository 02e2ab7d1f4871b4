"""Collections that wait in files and have several lines, and fields that expire."""

import random
import tracemalloc
from contextlib import closing

import msgspec
import pytest
from xxhash import xxh3_128_digest

from ringwise.admin.transfer import fingerprint, members
from ringwise.admin.transfer.entry import Collector, Entry, TransferError, Version
from ringwise.admin.transfer.fingerprint import ABSENT
from ringwise.admin.transfer.json_lines import FileSource, key_lines
from ringwise.admin.transfer.streams import GroupValue, StreamValue

LATER_MS = 4102444800000


@pytest.fixture(autouse=True)
def little_memory(monkeypatch):
    for name, value in {"MEMORY_BYTES_MAX": 2_000, "WHOLE_BYTES": 100, "PAGE_MEMBERS": 7}.items():
        monkeypatch.setattr(members, name, value)


def loaded(lines):
    with closing(FileSource()) as source:
        source.load(lines)
        assert source.count() == 1
        return next(source.read("0", *source.pages("0")))


def entry_of(kind, count, rng):
    found, names = Collector(kind), [b"", *(rng.randbytes(5) for _ in range(count))]
    if kind == "stream":
        ids = [f"1-{at // 3}" for at in range(len(names))]
        groups = [GroupValue(name, ids[-1], 1, names[:9], [(each, name, 2) for each in ids]) for name in names[:3]]
        found.stream.add(
            StreamValue([(each, [b"f", rng.randbytes(2)]) for each in ids], "9-9", 99, "2-2", groups), bytes
        )
    elif kind in ("set", "list"):
        found.add(names)
    else:
        expiries = [rng.choice((0, LATER_MS)) for _ in names] if kind == "hash" else ()
        found.add([word for name in names for word in (name, b"%d" % rng.randrange(9))], expiries)
    return Entry(b"k", [found.version(LATER_MS), Version("string", b"older")])


@pytest.mark.parametrize("kind", ["set", "hash", "zset", "list", "stream"])
@pytest.mark.parametrize("count", [5, 13, 60])
def test_parts_come_back_in_any_order(kind, count):
    entry = entry_of(kind, count, rng := random.Random(count))
    lines = list(key_lines("0", entry))
    rng.shuffle(lines)
    assert len(lines) > count / 7 and loaded(lines) == entry and loaded(lines).fingerprint() == entry.fingerprint()


def test_parts_that_do_not_fit_together_are_named():
    first, second, third = key_lines("0", entry_of("list", 20, random.Random(1)))
    for lines, reason in (
        ([second, third], "line 1: part 1 of this key is missing"),
        ([first, third], "line 1: part 2 of this key is missing"),
        ([first, second], "line 2: part 3 of this key is missing"),
        ([first, second, second, third], "line 3: .* same key and part"),
        ([first, second.replace(b"true", b"false"), third], 'line 3: .* lacks "more"'),
        ([first, second, third.replace(b'"list"', b'"set"')], "line 3: .* another type"),
    ):
        with pytest.raises(TransferError, match=reason):
            loaded(lines)


def test_memory_does_not_grow_with_a_collection():
    tracemalloc.start()
    try:
        found = Collector("list")
        for _ in range(400):
            found.add([b"x" * 10_000])
        entry = Entry(b"k", [found.version(0)])
        assert loaded(key_lines("0", entry)).fingerprint() == entry.fingerprint()
        assert tracemalloc.get_traced_memory()[1] < entry.size_bytes() / 2
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("count", [14, 15, 65_535])
def test_fingerprints_are_those_in_the_journals_of_earlier_releases(count):
    entry = entry_of("zset", count, random.Random(1))
    whole = "zset", sorted(entry.versions[0].value.items()), ["", 0], [("string", b"older", 0, "", 0)]
    assert entry.fingerprint() == (xxh3_128_digest(msgspec.msgpack.encode(whole)), LATER_MS)


def hash_of(**expiries_s):
    found = Collector("hash")
    found.add([word for name in expiries_s for word in (name.encode(), b"v")], [1000 * s for s in expiries_s.values()])
    return Entry(b"k", [found.version(0)]).fingerprint()


def test_a_hash_matches_its_earlier_self_only_if_nothing_but_expiry_has_changed_it(monkeypatch):
    monkeypatch.setattr(fingerprint, "wall_ms", lambda: 15_000)
    earlier = hash_of(a=0, b=10, c=20)
    assert earlier.matches(hash_of(a=0, c=20)) and hash_of(a=0, b=10).matches(hash_of(a=0))
    assert not any(map(earlier.matches, [hash_of(a=0), hash_of(a=0, c=30), hash_of(a=0, c=0), hash_of(c=20), ABSENT]))
    assert hash_of(b=10).matches(ABSENT) and not hash_of(c=20).matches(ABSENT)


def test_fields_that_have_expired_are_left_out():
    line = b'{"key":"k","type":"hash","value":[["a","1"],["b","2"]],"fields_expire_at_ms":[["a",5],["b",%d]]}'
    assert loaded([line % 0]).versions == [Version("hash", {b"b": b"2"})]
    assert not loaded([line % 6]).versions
    with pytest.raises(TransferError, match="looks like seconds"):
        loaded([line % (LATER_MS // 1000)])
