"""A saved value and a present one become one, for each type (S13)."""

import random

import hiredis
import pytest
from msgspec import msgpack
from sim.small_trees import small_trees
from tests.server.fake import Connection, FakeNode
from tests.server.real_node import RealConnection

from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.reading import visible_version
from ringwise.core.errors import DisksFull
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.operations import saved_values
from ringwise.core.operations.load import Verdict
from ringwise.core.operations.saved_merge import merge_part
from ringwise.core.operations.saved_values import Member, SavedPart, parts_of
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.undo.order import verdict_of_both

WRITTEN, EQUAL, NEWER, OTHER_TYPE, MERGED, EXPIRED = Verdict
LATER = 1_800_000_000_000
GROUP = "XGROUP CREATE k g 0 MKSTREAM"
READ = "XREADGROUP GROUP g c STREAMS k >"


class Key:
    """The key `k` on one node. Availability is chosen there, so a value moves in several steps."""

    def __init__(self):
        self.node = FakeNode(ordered=True)
        self.connection = Connection(self.node)

    def run(self, *words):
        reader = hiredis.Reader(encoding="latin-1")
        reader.feed(self.connection.run(*words))
        return reader.gets()

    def __call__(self, lines):
        replies = [self.run(*line.split()) for line in lines.split(";") if line]
        assert not any(isinstance(each, Exception) for each in replies), replies
        return replies[-1] if replies else None

    def record(self):
        return self.node.records[b"k"]

    def save(self):
        record = self.record()
        wall_ms = self.node.now.wall_ms
        return [*parts_of(record, visible_version(record, wall_ms), wall_ms)]

    def flush(self):
        saved = self.save()
        self.node.records.clear()
        self.wait()
        return saved

    def wait(self, ms=1000):
        self.node.now.wall_ms += ms
        self.node.clock.advance(self.node.now.wall_ms)

    def merge(self, parts):
        verdict = EQUAL
        for part in parts:
            reply = self.run("RW.MERGE", "k", msgpack.encode(part))
            assert isinstance(reply, int), reply
            verdict = verdict_of_both(verdict, reply)
        return verdict


class RealKey(Key):
    """The key `k` on a real node with default settings, where a value moves in a transaction."""

    def __init__(self):
        self.connection = RealConnection()
        self.node = self.connection.node

    def record(self):
        return self.connection.cluster.record("k")

    def flush(self):
        saved = self.save()
        self("FLUSHDB")
        self.wait()
        return saved

    def wait(self, ms=1000):
        self.connection.cluster.pass_time(ms)


@pytest.fixture
def key(monkeypatch, request):
    monkeypatch.setattr(saved_values, "PART_MEMBERS_MAX", 2)
    return getattr(request, "param", Key)()


on_both_nodes = pytest.mark.parametrize("key", [RealKey, Key], indirect=True)


def entries(*ids):
    return [["k", [[f"{each}-0", ["f", "v"]] for each in ids]]]


def added(*ids):
    return ";".join(f"XADD k {each} f v" for each in ids)


@pytest.mark.parametrize(
    ("before", "since", "verdict", "question", "answer"),
    [
        ("SET k old", "", WRITTEN, "GET k", "old"),
        ("SET k old", "SET k new", NEWER, "GET k", "new"),
        ("SET k old", "SET k new; DEL k", WRITTEN, "GET k", "old"),
        ("SET k 5", "SET k 7", NEWER, "GET k", "7"),
        ("SET k 5", "SET k 7; INCR k", NEWER, "GET k", "8"),
        ("SET k text", "INCR k", NEWER, "GET k", "1"),
        ("SET k 5", "INCR k", MERGED, "GET k", "6"),
        ("INCRBY k 5", "", WRITTEN, "INCR k", 6),
        ("INCRBY k 5", "INCRBY k 5", MERGED, "GET k", "10"),
        ("INCRBY k 5", "INCR k; DEL k", WRITTEN, "GET k", "5"),
        ("INCRBY k 5", "INCR k; DEL k; DECRBY k 2", MERGED, "GET k", "3"),
        ("INCRBYFLOAT k 0.5", "INCR k", MERGED, "GET k", "1.5"),
        ("RW.INCR k 5 SESSION s SEQ 1", "INCR k", MERGED, "RW.INCR k 5 SESSION s SEQ 1; GET k", "6"),
        ("INCRBY k 5", "SET k 1 NX", NEWER, "GET k", "1"),
        ("SET k first NX PX 90000", "SET k second NX PX 5000", NEWER, "PTTL k", 5000),
        ("SETBIT k 1 1", "SETBIT k 2 1", NEWER, "GETBIT k 1", 0),
        ("PFADD k a b c", "PFADD k c d", MERGED, "PFCOUNT k", 4),
        ("PFADD k a b c", "SET k text", OTHER_TYPE, "GET k", "text"),
        ("SADD k a b c", "SADD k c d", MERGED, "SORT k ALPHA", ["a", "b", "c", "d"]),
        ("SADD k a b c; SREM k b", "", WRITTEN, "SORT k ALPHA", ["a", "c"]),
        ("SADD k a b c", "RPUSH k x", OTHER_TYPE, "LRANGE k 0 -1", ["x"]),
        ("SET k old", "SADD k a", OTHER_TYPE, "SMEMBERS k", ["a"]),
        ("HSET k a old b old c 1", "HSET k b new", MERGED, "HMGET k a b c", ["old", "new", "1"]),
        (
            "HSET k a 5 b x; HINCRBY k c 2",
            "HINCRBY k a 1; HINCRBY k b 1; HINCRBY k c 2",
            MERGED,
            "HMGET k a b c",
            [*"614"],
        ),
        ("HINCRBY k a 5", "HSET k a 1", EQUAL, "HGET k a", "1"),
        (
            f"HINCRBY k a 1; HSET k b 1; HPEXPIREAT k {LATER} FIELDS 2 a b",
            "HSET k c 1",
            MERGED,
            "HPEXPIRETIME k FIELDS 3 a b c",
            [LATER, LATER, -1],
        ),
        ("HSET k a 1 b 1; HPEXPIRE k 500 FIELDS 1 a", "HSET k c 1", MERGED, "HMGET k a b", [None, "1"]),
        ("ZADD k 5 a 5 b 5 c", "ZADD k 1 a; ZINCRBY k 2 b", MERGED, "ZRANGE k 0 -1 WITHSCORES", [*"a1c5b7"]),
        (
            "RPUSH k b c; LPUSH k a; LINSERT k AFTER b x",
            "RPUSH k d b; LPUSH k z",
            MERGED,
            "LRANGE k 0 -1",
            [*"zabxcdb"],
        ),
        (added(1, 2, 3), added(7), MERGED, "XREAD STREAMS k 0", entries(1, 2, 3, 7)),
        (f"{added(1, 9)}; XDEL k 9", added(2), MERGED, "XADD k 9-* f v", "9-1"),
        (f"{GROUP}; {added(1, 2, 3)}; {READ}; {added(4, 5)}", "", WRITTEN, READ, entries(4, 5)),
        (f"{GROUP}; {added(1, 2, 3)}; {READ}; {added(4)}", added(7), MERGED, READ, entries(4, 7)),
        (
            f"{GROUP}; {added(1, 2, 3)}; {READ}; {added(4)}",
            f"{GROUP}; {added(7)}; {READ}; {added(8)}",
            MERGED,
            READ,
            entries(4, 8),
        ),
        (
            f"{GROUP}; {added(1, 2)}; {READ}; XACK k g 1",
            f"{GROUP}; {added(7)}; {READ}",
            MERGED,
            "XREADGROUP GROUP g c STREAMS k 0",
            entries(2, 7),
        ),
        (f"{GROUP}; {added(2)}; {READ}", f"{GROUP}; {added(1)}", MERGED, READ, entries(1, 2)),
        (GROUP, "", WRITTEN, f"{added(1)}; {READ}", entries(1)),
        (f"SADD k a b c; PEXPIREAT k {LATER}", "", WRITTEN, "PEXPIRETIME k", LATER),
        (f"INCR k; PEXPIREAT k {LATER}", "", WRITTEN, "PEXPIRETIME k", LATER),
        (f"SADD k a; PEXPIREAT k {LATER}", "SADD k b", MERGED, "PEXPIRETIME k", -1),
        ("INCR k", f"INCR k; PEXPIREAT k {LATER}", MERGED, "PEXPIRETIME k", LATER),
        ("SADD k a; PEXPIRE k 500", "SADD k b", EXPIRED, "SMEMBERS k", ["b"]),
    ],
)
def test_both_are_kept_and_a_second_merge_changes_nothing(key, before, since, verdict, question, answer):
    key(before)
    saved = key.flush()
    key(since)
    assert key.merge(saved) == verdict
    merged = dict(key.node.records)
    assert key.merge(saved) in (EQUAL, verdict if verdict not in (WRITTEN, MERGED) else EQUAL)
    assert key.node.records == merged
    assert key(question) == answer


ADDITIONS = {
    "INCRBY k {number}": "GET k",
    "HINCRBY k {name} {number}": "HMGET k " + " ".join("abcdefgh"),
    "ZINCRBY k {number} {name}": "ZRANGE k 0 -1 WITHSCORES",
    "ZADD k {number} {name}": "ZRANGE k 0 -1 WITHSCORES",
    "SADD k {name}": "SORT k ALPHA",
    "{side}PUSH k {name}": "LRANGE k 0 -1",
}


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("addition", ADDITIONS)
def test_merges_give_what_the_key_would_have_without_the_flushes(key, addition, seed):
    """Backups are taken in between, and each is merged at once, into a key that has all of it. Writes go on between merges."""
    rng = random.Random(seed)
    unflushed = Key()

    def write():
        for _ in range(rng.randint(1, 10)):
            line = addition.format(number=rng.randint(1, 9), name=rng.choice("abcdefgh"), side=rng.choice("LR"))
            key(line)
            unflushed(line)

    with small_trees(100 if seed % 2 else 4000):
        flushes = []
        for _ in range(3):
            write()
            backup = key.save()
            write()
            assert key.merge(backup) in (EQUAL, NEWER)
            flushes.append(key.flush())
        for saved in 2 * flushes[::-1]:
            write()
            key.merge(saved)
        assert key(ADDITIONS[addition]) == unflushed(ADDITIONS[addition])


def dump_and_restore(key):
    payload = key.run("DUMP", "k").encode("latin-1")
    assert key.run("RESTORE", "k", "0", payload, "REPLACE") == "OK"


REMAKES = {
    "rename": lambda key: key("RENAME k other; RENAME other k"),
    "rename in a transaction": lambda key: key("MULTI; RENAME k {k}other; RENAME {k}other k; EXEC"),
    "copy": lambda key: key("COPY k other; COPY other k REPLACE; DEL other"),
    "dump": dump_and_restore,
    "dump twice": lambda key: (dump_and_restore(key), dump_and_restore(key)),
    "dump and rename": lambda key: (dump_and_restore(key), key("RENAME k other; RENAME other k")),
}
LIST = "LRANGE k 0 -1"
VALUES = {
    "RPUSH k a b a; LPUSH k a c; LINSERT k AFTER b a": LIST,
    "RPUSH k " + " ".join(f"element{number % 20}" for number in range(50)): LIST,
    "INCRBY k 5": "GET k",
    "HINCRBY k a 5; HINCRBY k b 1": "HMGET k a b",
    "ZINCRBY k 5 a": "ZSCORE k a",
    f"{GROUP}; {added(1, 2, 3)}; {READ}": "XRANGE k - +",
}


@pytest.mark.parametrize(
    ("old", "new", "read"),
    [
        ("SET k 100", "INCR k", "GET k"),
        ("HSET k a 100", "HINCRBY k a 1", "HGET k a"),
        ("ZADD k 100 a", "ZINCRBY k 1 a", "ZSCORE k a"),
    ],
)
def test_a_number_is_added_to_a_new_counter_whose_stamp_lags(key, old, new, read):
    key(new)
    counter = key.node.records.pop(b"k")
    key.wait(key.node.config.update_lag_ms)
    key(old)
    saved = key.flush()
    key.node.records[b"k"] = counter  # as an increment after the flush writes it, with a backdated stamp (R11)
    assert key.merge(saved) == MERGED and key(read) == "101"


@pytest.mark.parametrize("value", VALUES, ids=lambda value: value[:14])
@pytest.mark.parametrize("remake", REMAKES)
@on_both_nodes
def test_a_value_that_was_made_anew_is_not_added_to_itself(key, remake, value):
    with small_trees(400):
        key(value)
        shown, older = key(VALUES[value]), key.save()
        key.wait(key.node.clock.max_offset_ms + 1000)
        REMAKES[remake](key)
        assert key.merge(older) in (EQUAL, NEWER) and key(VALUES[value]) == shown
        newer = key.flush()
        for first, second in ((older, newer), (newer, older)):
            for saved in (first, second, first):
                key.merge(saved)
            assert key(VALUES[value]) == shown
            key.flush()


@pytest.mark.parametrize(
    ("between", "since", "answer"),
    [
        ("LPOP k 2", "", "abaac"),
        ("LPUSH k z; RPUSH k a", "", "zabaaca"),
        ("", "LPUSH k a; RPUSH k c", "aabaacc"),
        ("LPOP k", "RPUSH k a", "abaaca"),
        ("", "LPOP k 2", "abaac"),
        ("DEL k; RPUSH k x y", "LPUSH k z", "zabaacxy"),
    ],
)
@pytest.mark.parametrize("remake", ["rename", "dump"])
@on_both_nodes
def test_a_list_that_was_made_anew_gets_just_what_it_lacks(key, monkeypatch, remake, between, since, answer):
    monkeypatch.setattr("ringwise.core.operations.saved_lists.COMPARED_AT_ONCE", 2)
    key("RPUSH k a b a a c")
    saved = key.save()
    key.wait()
    key(between)
    REMAKES[remake](key)
    key(since)
    key.merge(saved)
    assert sorted(merged := key(LIST)) == sorted(answer)
    if remake == "rename" or "LPOP" not in between + since:
        assert merged == [*answer]
    assert key.merge(saved) == EQUAL


def test_elements_that_were_popped_before_a_restore_come_back_in_front(key):
    key("RPUSH k a b c d")
    saved = key.save()
    key.wait()
    key("LPOP k 2")
    dump_and_restore(key)
    assert key.merge(saved) == MERGED and key(LIST) == [*"abcd"]


def test_equal_elements_that_were_pushed_after_a_restored_list_was_flushed_stay(key):
    key("RPUSH k a a")
    dump_and_restore(key)
    saved = key.flush()
    key("RPUSH k a; LPUSH k a")
    assert key.merge(saved) == MERGED and key(LIST) == [*"aaaa"]


def test_a_sum_that_overflows_changes_nothing(key):
    key(f"HSET k a 1; HINCRBY k b {2**63 - 1}")
    [part] = key.flush()
    key("HINCRBY k b 1")
    assert "overflow" in str(key.run("RW.MERGE", "k", msgpack.encode(part)))
    assert key("HGETALL k") == ["b", "1"]


@pytest.mark.parametrize(
    "part",
    [
        b"text",
        SavedPart("\0q", 0, [Member(b"a")]),
        SavedPart("\0s", 0, []),
        SavedPart("\0z", 0, [Member(b"a", b"short", 0, [1])]),
        SavedPart("\0h", 0, [Member(b"a", b"text", 0, [1], True)]),
        SavedPart("\0l", 0, [Member(b"no position", b"a")]),
        SavedPart("\0x", 0, [Member(b"", b"no row")]),
        SavedPart("\0p", 0, [Member(b"", b"no estimate")]),
        SavedPart("", 0, [Member(b"", b"1")], [(b"1", "", 0, 0)]),
        SavedPart("", 0, [], [(b"1", "\0c", 0, 0)]),
        SavedPart("", -1, [], [(b"1", "", 0, 0)]),
    ],
)
def test_a_part_that_no_backup_has_is_refused(key, part):
    assert str(key.run("RW.MERGE", "k", msgpack.encode(part))).startswith("ERR") and not key.node.records


@pytest.mark.parametrize("before", ["SET k old", "SADD k a b"])
def test_a_full_bucket_refuses_only_what_would_add_to_it(key, before):
    key(before)
    [part] = map(msgpack.encode, key.save())
    bucket = key.node.bucket
    bucket.is_full = True

    def working_copy(record):
        return WorkingCopy(record, 1, 1, DotSource(b"n" * 6, b"i" * 4), HybridClock(500), bucket)

    assert merge_part(working_copy(*key.node.records.values()), 0, part) == EQUAL
    with pytest.raises(DisksFull):
        merge_part(absent := working_copy(b""), 0, part)
    assert not absent.record
