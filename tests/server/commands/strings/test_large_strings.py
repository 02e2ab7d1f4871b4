"""Changes of some bytes of a long string cost what they change, and mean what they would if all of it were written (V3)."""

from __future__ import annotations

import random
from functools import partial
from urllib.parse import quote_from_bytes

import pytest
from sim.engine import Medium, ModelEngine
from tests.server.racing import Grouped, Racing, says

from ringwise.core.cluster.ring import ALL_SLOTS, slot_of
from ringwise.core.data import record as records
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.validation import check_record
from ringwise.core.data.strings import large_string
from ringwise.core.data.strings.pages import Pages
from ringwise.core.peers import messages
from ringwise.storage.log.replay import Replay

MEGABYTE = 1_000_000


def stored(node, key=b"k"):
    return node.store.records.get(node.bucket.row_key(key), b"")


def replayed(node, chunks=None):
    tables = [{} for _ in range(ALL_SLOTS)]
    replay = Replay(ModelEngine(Medium()), tables)
    for chunk in node.store.log if chunks is None else chunks:
        replay.apply(chunk)
    return tables[slot_of(b"k")].get(node.bucket.row_key(b"k"), b"")


class Meter:
    """The bytes that all nodes log and send, and those that they join or cut into pages."""

    def __init__(self, cluster, monkeypatch):
        self.cluster, self.sent, self.copied = cluster, 0, 0
        frame, part, pages_of, value_of = messages.frame, Pages.__getitem__, Pages.of, reading.value_of

        def note(name, data):
            setattr(self, name, getattr(self, name) + len(data or b""))
            return data

        monkeypatch.setattr(messages, "frame", lambda body: frame(note("sent", body)))
        monkeypatch.setattr(Pages, "__getitem__", lambda pages, span: note("copied", part(pages, span)))
        monkeypatch.setattr(Pages, "of", lambda value: pages_of(note("copied", value)))
        monkeypatch.setattr(reading, "value_of", lambda *given: note("copied", value_of(*given)))

    def of(self, work):
        """(logged, sent, copied)"""
        logged, self.sent, self.copied = self._logged(), 0, 0
        work()
        self.cluster.run()
        return self._logged() - logged, self.sent, self.copied

    def _logged(self):
        return sum(store.log_offset for store in self.cluster.stores)


LINES = [
    "SETBIT {k} %d 1",
    "SETRANGE {k} %d abc",
    "APPEND {k} %d",
    "BITFIELD {k} INCRBY u8 %d 3",
    "SETBIT {k} %d 1;EXPIRE {k} 1000",
    "MULTI;SETBIT {k} %d 1;APPEND {k} x;EXEC",
    "EVAL return%%20redis.call('setbit',KEYS[1],ARGV[1],1) 1 {k} %d",
    "GETBIT {k} %d",
    "GETRANGE {k} %d 90",
    "RW.AT strong GETBIT {k} %d;STRLEN {k}",
    "BITCOUNT {k} %d 90",
]


@pytest.mark.parametrize(
    ("kind", "rules", "first"),
    [("tag", "", "PING"), ("grouped", "", "PING"), ("tag", "TTL 500", "PING"), ("tag", "", "SET {k} v NX")],
    ids=["plain", "grouped", "with a time to live", "linearizable"],
)
def test_a_megabyte_costs_at_most_three_times_100_bytes(kind, rules, first, monkeypatch):
    cluster = Grouped(kind, 4, rules=rules)
    nodes = (
        cluster.owners if "NX" in first else cluster.nodes
    )  # a node without a copy gets all of a register for a read
    clients, meter = [cluster.client(node) for node in nodes], Meter(cluster, monkeypatch)

    def run(line, key):
        replies = [client(line.replace("{k}", key) % at) for at, client in enumerate(clients * 2)]
        assert not any(str(reply).startswith("-") for reply in replies), replies

    for key, size in (("{k}small", 100), ("{k}large", MEGABYTE)):
        clients[0](first.replace("{k}", key))
        clients[0](f"SETBIT {key} {8 * size - 1} 1")
        run("SETBIT {k} 9%d 1;STRLEN {k}", key)  # each node gets the string once
    for line in LINES:
        small, large = (meter.of(lambda key=key, line=line: run(line, key)) for key in ("{k}small", "{k}large"))
        assert large[0] <= 3 * small[0] and large[1] <= 3 * small[1] and large[2] < 1_000, (line, small, large)


@pytest.mark.parametrize("events", ["E", "KEAm"])
def test_what_needs_no_value_joins_no_pages(events, monkeypatch):
    cluster = Racing()
    client, meter = cluster.client(), Meter(cluster, monkeypatch)
    client(f"CONFIG SET notify-keyspace-events {events};SETBIT k 800000 1")
    cluster.run()  # the last owner has the string, too
    reads = ["GETBIT k 99", "BITCOUNT k 50 60", "EXISTS k", "TTL k", "TYPE k", "SCAN 0 COUNT 99999 TYPE string"]
    lines = [*reads, "SETBIT k 5 1", "APPEND k a", "EXPIRE k 1000"]
    assert [line for line in lines if meter.of(partial(client, line))[2] > 100] == []


@pytest.mark.parametrize("expiry", ["", ";EXPIRE k 100", " EX 100"])
def test_a_value_that_was_set_is_read_in_place_and_gets_patches(expiry, monkeypatch):
    cluster = Racing()
    client, meter = cluster.client(), Meter(cluster, monkeypatch)
    client(f"SET k {'a' * 100_000}{expiry}")
    assert meter.of(lambda: client("GETBIT k 9;GETRANGE k 5 7;STRLEN k"))[2] == 0
    assert (client("STRLEN k"), client("GETRANGE k -2 -1")) == (100_000, "aa")
    assert sum(meter.of(lambda: client("SETRANGE k 99999 bc"))[:2]) < 3_000
    assert (client("GET k"), client("TTL k")) == ("a" * 99_999 + "bc", 100 if expiry else -1)


@pytest.mark.parametrize("key", ["k", "{k}of-a-group"])
def test_writers_at_all_nodes_lose_nothing_and_send_no_string(key, monkeypatch):
    """Their patches overtake each other, and readers meet owners that are ahead or behind."""
    cluster = Racing(4, seed=1)
    cluster.client()(f"SETBIT {key} {8 * MEGABYTE} 1")
    cluster.race(says(f"STRLEN {key}") for _ in cluster.nodes)
    programs = [
        says(*(f"SETBIT {key} {8 * at + client} 1;GETBIT {key} {8 * at + client}" for at in range(40)))
        for client in range(8)
    ]
    history = []
    logged, sent, _ = Meter(cluster, monkeypatch).of(lambda: history.extend(cluster.race(programs)))
    assert {each.reply for each in history} == {1}
    assert logged + sent < MEGABYTE
    assert {reading.value_of(stored(node, key.encode()), 0)[:41] for node in cluster.owners} == {b"\xff" * 40 + b"\0"}


def change(model, rng):
    """Changes the model, and returns the command with its reply."""
    at, part = rng.randrange(len(model) + 9_000), rng.randbytes(rng.choice((1, 3, 3, 200, 9_000)))
    kind = rng.choice(("SETBIT", "SETRANGE", "APPEND", "BITFIELD", "EXPIRE"))
    if kind == "EXPIRE":
        return "EXPIRE k 100000", 1
    if kind == "APPEND":
        model += part
        return f"APPEND k {quote_from_bytes(part)}", len(model)
    size = {"SETBIT": 1, "BITFIELD": 3}.get(kind, len(part))
    model += bytes(max(0, at + size - len(model)))
    if kind == "SETRANGE":
        model[at : at + size] = part
        return f"SETRANGE k {at} {quote_from_bytes(part)}", len(model)
    if kind == "SETBIT":
        old = model[at] >> 7
        model[at] ^= 0x80
        return f"SETBIT k {8 * at} {1 - old}", old
    old, third = int.from_bytes(model[at : at + 2]), model[at + 2]
    model[at : at + 3] = bytes((0x12, 0x34, third ^ 0xFF))
    line = f"BITFIELD k SET u16 {8 * at} {0x1234} SET u8 {8 * at + 16} {third ^ 0xFF} GET u16 {8 * at + 8}"
    return line, [old, third, 0x3400 | third ^ 0xFF]


QUICK_SEEDS = 0, 1, 2, 3, 28  # in the last one, both other owners count as late when an update is fenced


@pytest.mark.parametrize(
    "seed", [seed if seed in QUICK_SEEDS else pytest.param(seed, marks=pytest.mark.long) for seed in range(60)]
)
def test_owners_end_as_a_bytearray_does_if_changes_are_lost_repeated_and_late(seed, monkeypatch):
    monkeypatch.setattr(large_string, "REVISIONS_BYTES_MAX", 2_000 if seed % 2 else 500_000)
    rng, cluster, model = random.Random(seed), Racing(3 + seed % 3, seed), bytearray(b"a" * 5_000)
    clients = [cluster.client(node) for node in cluster.nodes]
    clients[0](f"SET k {model.decode()}")
    frames, victim = [], None  # all writes that were sent; the owner that misses them

    for owner in cluster.owners:

        def receive(link, message, owner=owner):
            frames.append((owner, link, message))
            if owner is not victim:
                owner.replication.replica.write(link, message)

        owner._receivers[messages.Write] = receive
    for _ in range(60):
        if rng.random() < 0.2:
            victim = rng.choice([None, *cluster.owners])
        if rng.random() < 0.05:
            model[:] = rng.choice((b"b", b"b" * 3_000))
            line, reply = f"SET k {model.decode()}", "OK"
        else:
            line, reply = change(model, rng)
        assert rng.choice(clients)(line) == reply, line[:80]
        for owner, link, message in rng.sample(frames[-12:], min(len(frames), rng.randrange(3))):
            cluster.begin(owner)
            owner.replication.replica.write(link, message)
            cluster.step(owner)
        start = rng.randrange(len(model))
        assert rng.choice(clients)(f"GETRANGE k {start} {start + 9_000}") == model[start : start + 9_001].decode(
            "latin-1"
        )
    victim = None
    cluster.until(lambda: len({stored(owner)[:8] for owner in cluster.owners}) == 1)
    for owner in cluster.owners:
        whole = records.encoded(stored(owner))
        assert reading.value_of(whole, 0) == model and check_record(whole)
        assert records.encoded(replayed(owner)) == whole


def test_an_owner_that_has_missed_changes_fetches_only_these_before_it_acknowledges(monkeypatch):
    cluster = Racing()
    first, second, third = cluster.owners
    client = cluster.client(first)
    client(f"SETBIT k {8 * MEGABYTE} 1")
    cluster.run()
    third._receivers[messages.Write] = lambda *_: None
    client("SETRANGE k 0 a;SETRANGE k 1 b")
    cluster.run()
    third._receivers[messages.Write] = third.replication.replica.write
    assert sum(Meter(cluster, monkeypatch).of(lambda: client("RW.AT r=2,w=3 SETRANGE k 2 c"))[:2]) < 3_000
    assert stored(third) == stored(second) and reading.value_of(stored(third), 0).startswith(b"abc\0")


def test_a_fallback_node_gets_the_whole_string_and_hands_it_over():
    cluster = Racing(4)
    first, _, third = cluster.owners
    client = cluster.client(first)
    client("SETRANGE k 5000 a")
    cluster.run()
    cluster.split(third)
    assert client("RW.AT one APPEND k b;RW.AT one APPEND k c") == 5_003  # an agreed step goes only to owners
    cluster.run()
    assert reading.value_of(stored(cluster.others[0]), 0) == bytes(5_000) + b"abc"
    cluster.heal()
    cluster.until(lambda: stored(third)[:8] == stored(first)[:8])


def test_changes_in_a_partition_become_siblings():
    cluster = Racing()
    first, _, third = cluster.owners
    cluster.client(first)("SETRANGE k 5000 a")
    cluster.run()
    cluster.split(third)
    assert cluster.client(first)("APPEND k b") == 5_002
    cluster.pass_time(10)
    assert cluster.client(third)("RW.AT one APPEND k c") == 5_002
    cluster.heal()
    cluster.until(lambda: len({stored(owner)[:8] for owner in cluster.owners}) == 1)
    assert [each.value[-2:] for each in reading.siblings(stored(first), 0)] == [b"ac", b"ab"]
    assert cluster.client(first)("APPEND k d;GETRANGE k -3 -1") == "acd"
    assert len(reading.siblings(stored(first), 0)) == 1


def test_expiry_copies_and_other_types_are_as_with_any_string():
    cluster = Racing()
    client, text = cluster.client(), "\0" * 5_000 + "a"
    assert client("SETRANGE k 5000 a;GETEX k PX 500") == text
    assert client("COPY k copy;PERSIST copy;GET copy") == text
    assert [client(line) for line in ("TYPE k", "APPEND k b", "BITPOS k 1")] == ["string", 5_002, 40_001]
    assert client("INCR k").startswith("-ERR value is not") and client("HSET k f v").startswith("-WRONGTYPE")
    cluster.pass_time(501)
    assert [client(line) for line in ("STRLEN k", "EXISTS k", "SETRANGE k 2000 c", "TTL k")] == [0, 0, 2_001, -1]
    assert (client("GET k"), client("EXPIRE k -1;GET k")) == ("\0" * 2_000 + "c", None)
    assert client("SETRANGE k 2000 c;DEL k;HSET k f v;DEL k;SETRANGE k 2000 d;GET k") == "\0" * 2_000 + "d"


def test_a_replay_takes_the_chunks_of_a_turn_in_any_order():
    cluster = Racing()
    first = cluster.owners[0]
    client = cluster.client(first)
    for line in (f"SET k {'a' * 2_000}", "APPEND k b", "EXPIRE k 100", "SETRANGE k 0 c"):
        client(line)
    for seed in range(8):
        chunks = random.Random(seed).sample(first.store.log, len(first.store.log))
        assert records.encoded(replayed(first, chunks)) == stored(first).encoded()


def test_the_merge_of_both_forms_is_that_of_the_states():
    cluster = Racing()
    client, states = cluster.client(cluster.owners[0]), []
    for line in ("SETRANGE k 2000 a", "EXPIRE k 100", "APPEND k b", "SET k v", "APPEND k " + "c" * 2_000):
        client(line)
        states += [stored(cluster.owners[0]), records.encode(records.unpack(stored(cluster.owners[0])))]
    states += map(records.encoded, states.copy())
    for a in states:
        for b in states:
            merged = versions.merge(a, b)
            assert records.encoded(merged) == records.encoded(versions.merge(b, a))
            assert records.decode(merged) == versions.merge_states(records.decode(a), records.decode(b))


@pytest.mark.parametrize("option", ["", "EX 500"])
def test_the_first_expiry_of_a_long_value_does_not_send_it(monkeypatch, option):
    cluster, value = Racing(), "v" * MEGABYTE
    client = cluster.client()
    client(f"RW.AT all SET k {value} {option}")
    logged, sent, _ = Meter(cluster, monkeypatch).of(lambda: client("EXPIREAT k 4000000000"))
    assert logged + sent < 5_000 and client("EXPIRETIME k") == 4000000000
    assert {records.encoded(replayed(node)) for node in cluster.nodes} == {records.encoded(stored(cluster.nodes[0]))}
    assert client("GETEX k PERSIST") == value and client("TTL k") == -1
