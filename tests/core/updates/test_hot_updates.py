"""B5: the updates that wait for one key are one write for its owners, and each writer gets its own result."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack
from tests.core.forms import both_forms as both_forms
from tests.core.nodes import Cluster, Heard

from ringwise.core.consistency import ALL, QUORUM, Level
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import encoded
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.replication.writes.batch import WriteRequest
from ringwise.core.replication.writes.frames import WriteFrames
from ringwise.server.commands.table import TABLE
from ringwise.server.execute.key_step import KeyStep

LIMIT = 1 << 20
Update = tuple[bytes, str, tuple[bytes | int, ...]]


def update_of(what: str, key: bytes, number: int) -> Update:
    member = b"%d" % (number % 3)
    every: dict[str, Update] = {
        "incr": (b"n" + key, "increment", (b"1", 0)),
        "sadd": (b"s" + key, "set_add", (LIMIT, member)),
        "srem": (b"s" + key, "set_remove", (member,)),
        "hset": (b"h" + key, "hash_set", (LIMIT, member, b"%d" % number)),
        "hincr": (b"h" + key, "hash_increment", (LIMIT, member, b"2", 0)),
        "hdel": (b"h" + key, "hash_remove", (member,)),
        "zadd": (b"z" + key, "score_set", (LIMIT, 0, member, score_bytes(number))),
        "append": (b"a" + key, "append", (b"x", LIMIT)),
        "del": (b"s" + key, "delete", ()),
        "expire": (b"h" + key, "expire", (1 << 50, 0)),
    }
    return every[what]


WHAT = ["incr", "sadd", "srem", "hset", "hincr", "hdel", "zadd", "append", "del", "expire"]
TURNS = st.lists(
    st.lists(
        st.tuples(st.sampled_from(WHAT), st.sampled_from([b"1", b"2"]), st.integers(0, 9)), min_size=1, max_size=12
    ),
    min_size=1,
    max_size=4,
)


def played(turns: Sequence[Sequence[tuple[str, bytes, int]]], together: bool = True) -> tuple[Cluster, Heard, int]:
    """Runs all turns; returns also how many rows the owners got. `together`: else each waits for the one before."""
    cluster, heard = Cluster(), Heard()
    index = 0
    for turn in turns:
        for each in turn:
            cluster.nodes[0].update(*update_of(*each), QUORUM, heard, index)
            index += 1
            if not together:
                cluster.run()
        cluster.run()
    sent = sum(len(decode_chunk(chunk).row_keys) for chunk in cluster.stores[0].log)
    return cluster, heard, sent


def shown(cluster: Cluster, number: int) -> dict[bytes, object]:
    """The members, fields, scores or value of each key on one node."""
    return {
        key_of(row_key): in_record(record, cluster.wall_ms)
        for row_key, record in cluster.stores[number].records.items()
    }


def in_record(record: bytes, now: int) -> object:
    """The members, fields, scores or value that it shows."""
    if members := reading.members(record, now):
        return sorted(members)
    if found := reading.fields(record, now) or reading.scores(record, now):
        return dict(found)
    present = reading.visible_version(record, now)
    return reading.value_of(record, now) if present is not None and reading.is_plain(present) else None


def checksums(cluster: Cluster, number: int) -> dict[bytes, bytes]:
    return {key: record[:8] for key, record in cluster.stores[number].records.items()}


def replies(heard: Heard) -> list[tuple[str, str]]:
    return [(outcome[0], type(outcome[1]).__name__) for _, outcome in sorted(heard.outcomes.items())]


def test_a_removal_that_finds_nothing_does_not_hide_earlier_changes() -> None:
    """DEL, SADD and SREM in one turn. The SREM is sent as an excerpt, and the DEL has to reach the others beside it."""
    first = [("sadd", b"2", 1), ("sadd", b"2", 2)]
    cluster, _, _ = played([first, [("del", b"2", 0), ("sadd", b"2", 0), ("srem", b"2", 1)]])
    for number in range(3):
        assert shown(cluster, number) == {b"s2": [b"0"]}
        assert checksums(cluster, number) == checksums(cluster, 0)


@pytest.mark.parametrize("what", ["incr", "sadd", "hset", "hincr", "zadd", "append"])
def test_fifty_writers_of_one_key_are_one_row(what: str) -> None:
    _, heard, sent = played([[(what, b"1", 0)], [(what, b"1", number) for number in range(50)]])
    assert [outcome for outcome, _ in replies(heard)] == ["updated"] * 51
    assert sent == 2, "the first one, and the fifty"


@settings(max_examples=30, deadline=None)
@given(TURNS)
def test_a_joint_change_shows_the_same_as_single_ones(turns: list[list[tuple[str, bytes, int]]]) -> None:
    cluster, heard, _ = played(turns)
    alone, heard_alone, _ = played(turns, together=False)
    assert replies(heard) == replies(heard_alone)
    assert before(heard, cluster) == before(heard_alone, alone)
    for number in range(3):
        assert shown(cluster, number) == shown(alone, number)
        assert checksums(cluster, number) == checksums(cluster, 0)


def before(heard: Heard, cluster: Cluster) -> list[object]:
    """What each update has read. The reply, such as the number of new members, depends on it."""
    told = [outcome[1][0] for _, outcome in sorted(heard.outcomes.items()) if isinstance(outcome[1], tuple)]
    return [in_record(record, cluster.wall_ms) for record in told]


def test_an_update_that_is_too_large_fails_alone() -> None:
    cluster, heard = Cluster(), Heard()
    for index, size in enumerate((10, 300, 20)):
        cluster.nodes[0].update(b"s", "set_add", (250, bytes([index]) * size), QUORUM, heard, index)
    cluster.run()
    assert replies(heard) == [("updated", "tuple"), ("failed", "CollectionTooLarge"), ("updated", "tuple")]
    for number in range(3):
        assert shown(cluster, number) == {b"s": [b"\0" * 10, b"\2" * 20]}


def test_each_writer_gets_its_own_result() -> None:
    cluster, heard, _ = played([[("incr", b"1", 0)] * 20])
    after = [heard.outcomes[index][1] for index in range(20)]
    assert [reading.value_of(pair[1], cluster.wall_ms) for pair in after if isinstance(pair, tuple)] == [
        b"%d" % (number + 1) for number in range(20)
    ]


def test_a_removal_that_finds_nothing_brings_that_to_all_owners() -> None:
    """An earlier removal may have reached only some owners, and this reply confirms it."""
    cluster, heard = Cluster(), Heard()
    a, b, c = cluster.nodes
    a.update(b"s", "set_add", (LIMIT, *(b"m%05d" % number for number in range(400))), ALL, heard, 0)
    cluster.run()
    a.update(b"s", "set_add", (LIMIT, b"x"), ALL, heard, 1)
    a.update(b"s", "set_remove", (b"m00000",), ALL, heard, 2)
    cluster.step(a)
    cluster.deliver()
    for node in (b, c):
        cluster.step(node)
    answers = {}
    for owner in (b, c):
        back = cluster.back[a.id, owner.id]
        answers[owner.id], back.wire = back.wire, []
    b.update(b"s", "set_remove", (b"m00000",), Level.parse(b"one"), heard, 3)
    cluster.step(b)
    cluster.step(b)
    cluster.links[b.id, c.id].wire.clear()  # c does not hear of it
    cluster.links[b.id, c.id].outbox.clear()
    cluster.deliver()
    for owner in (b, c):
        cluster.back[a.id, owner.id].wire[:0] = answers[owner.id]
    cluster.run()
    assert [outcome for outcome, _ in replies(heard)] == ["updated"] * 4
    for store in cluster.stores:
        (record,) = store.records.values()
        assert b"m00000" not in (reading.members(record, cluster.wall_ms) or ())


@pytest.fixture
def chunks(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The sizes of the chunks that are sent."""
    sizes: list[int] = []
    frame = WriteFrames.encode

    def measured(self: WriteFrames, request: WriteRequest) -> bytes:
        sizes.append(len(request.batch.chunk))
        return frame(self, request)

    monkeypatch.setattr(WriteFrames, "encode", measured)
    return sizes


def fits(cluster: Cluster, chunks: list[int]) -> bool:
    """B3: whether each chunk fits into a frame, or has a single record that is larger."""
    largest = max(len(encoded(record)) for record in cluster.stores[0].records.values())
    return max(chunks) <= max(cluster.nodes[0].config.frame_bytes_max, largest) + 1000


def test_changes_that_do_not_fit_into_one_frame_are_not_coalesced(chunks: list[int]) -> None:
    cluster, heard = Cluster(), Heard()
    big = cluster.nodes[0].config.frame_bytes_max // 5
    for index in range(12):
        member = b"%d" % index + bytes(big)
        cluster.nodes[0].update(b"s", "set_add", (1 << 30, member), QUORUM, heard, index)
    cluster.run()
    for _ in range(10):  # workers index the large records
        cluster.pass_time(10)
    assert [outcome for outcome, _ in replies(heard)] == ["updated"] * 12
    assert checksums(cluster, 0) == checksums(cluster, 1) == checksums(cluster, 2)
    assert fits(cluster, chunks)


def test_a_joint_change_fits_into_a_frame(chunks: list[int]) -> None:
    cluster, heard = Cluster(), Heard()
    cluster.nodes[0].update(b"s", "set_add", (1 << 30, *(b"%05d" % number for number in range(500))), QUORUM, heard, 0)
    cluster.run()
    for index in range(128):
        members = [b"%02x%03d" % (index, number) for number in range(100)]
        cluster.nodes[0].update(b"s", "set_add", (1 << 30, *members), QUORUM, heard, 1 + index)
    cluster.run()
    assert [outcome for outcome, _ in replies(heard)] == ["updated"] * 129
    assert fits(cluster, chunks)


def incremented(amounts):
    cluster, heard = Cluster(), Heard()
    node, heard.replied = cluster.nodes[0], heard.outcomes.__setitem__
    for index, amount in enumerate(amounts):
        step = KeyStep.forwarded(TABLE, node, msgpack.encode((2, 0, [b"INCRBY", b"n", b"%d" % amount], None)))
        node.run(b"n", step, QUORUM, heard, index)
    cluster.run()
    return cluster, heard.outcomes


@settings(max_examples=30, deadline=None)
@given(st.lists(st.sampled_from([1, 2, 0, -1, 2**62, -(2**62)]), min_size=2, max_size=10))
def test_each_increment_of_a_turn_gets_its_own_sum_or_its_own_overflow(amounts):
    (cluster, told), total = incremented(amounts), 0
    for index, amount in enumerate(amounts):
        if -(2**63) <= total + amount < 2**63:
            total += amount
            assert told[index] == b":%d\r\n" % total
        else:
            assert b"overflow" in told[index]
    assert shown(cluster, 1) == {b"n": b"%d" % total}


def test_fifty_increments_of_a_turn_need_one_dot():
    (record,) = incremented([1] * 50)[0].stores[0].records.values()
    assert list(versions.seen_dots(record).vector.values()) == [1]
