"""Large collections under linearizable keys (R7): a change costs what it changes, and not what the collection holds."""

from __future__ import annotations

import pytest
from tests.core.changes import AddMembers, RemoveMembers
from tests.core.nodes import Cluster, Heard
from tests.storage.fakes import row
from tests.storage.machine import Machine

from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large
from ringwise.core.data.merging import register_changes, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import Register, ballot_of
from ringwise.core.data.record import LargeRegister, encoded, is_intact, state_in_register
from ringwise.core.node import Node
from ringwise.core.peers.chunks import encode_chunk, encode_rows

KEY = b"k"
LIMIT = 1 << 25
COUNT = 3_000
SMALL = 4_000  # bytes, where the collection has some two hundred thousand
SLOT, RKEY = row(1)
BALLOTS = [ballot_of(stamp, b"node01runs") for stamp in range(10)]


class Scene(Cluster):
    """Counts the bytes on its wires, and those in its logs."""

    def __init__(self) -> None:
        super().__init__()
        self.heard = Heard()
        self.sent = 0

    def deliver(self) -> bool:
        self.sent += sum(len(frame) for link in (*self.links.values(), *self.back.values()) for frame in link.wire)
        return super().deliver()

    def update(self, node: Node, operation: str, *arguments: bytes | int) -> int:
        """Returns the number of bytes that were sent and logged."""
        index, before = len(self.heard.outcomes), self.sent + self._logged
        node.update(KEY, operation, arguments, LINEARIZABLE, self.heard, index)
        self.run()
        if index not in self.heard.outcomes:
            self.pass_time(10)  # B6: a long step begins in the next tick
        assert self.heard.outcomes[index][0] == "updated"
        return self.sent + self._logged - before

    @property
    def _logged(self) -> int:
        return sum(len(chunk) for store in self.stores for chunk in store.log)

    @property
    def records(self) -> list[bytes]:
        return [store.records[self.nodes[0].bucket.row_key(KEY)] for store in self.stores]

    def members(self, node: Node) -> set[bytes]:
        self.heard.outcomes.pop(-1, None)
        before = self.sent
        node.get(KEY, LINEARIZABLE, self.heard, -1)
        self.run()
        kind, record = self.heard.outcomes[-1]
        assert kind == "found" and isinstance(record, bytes) and self.sent < before + SMALL
        return set(versions.members(record, self.wall_ms) or ())


@pytest.fixture
def scene() -> Scene:
    scene = Scene()
    scene.update(scene.nodes[0], "set_add", LIMIT, *[b"member-%d" % each for each in range(COUNT)])
    scene.update(scene.nodes[0], "set_add", LIMIT, b"one more")
    return scene


def test_a_change_is_sent_and_logged_as_such(scene: Scene) -> None:
    for node in scene.nodes:
        name = node.name.encode()
        assert scene.update(node, "set_add", LIMIT, name) < SMALL
        assert scene.update(node, "set_remove", b"member-%b" % name[1:]) < SMALL
    assert all(isinstance(record, LargeRegister) for record in scene.records)
    assert len({encoded(record)[:8] for record in scene.records}) == 1
    assert len({frozenset(scene.members(node)) for node in scene.nodes}) == 1


def test_an_owner_that_has_missed_a_change_gets_the_state(scene: Scene) -> None:
    first, away = scene.nodes[0], scene.nodes[2]
    scene.cut(first, away)
    scene.cut(scene.nodes[1], away)
    scene.update(first, "set_add", LIMIT, b"missed")
    for node in scene.nodes[:2]:
        scene.connect(node, away)
        scene.connect(away, node)
    scene.update(first, "set_add", LIMIT, b"last")
    for _ in range(10):
        scene.pass_time(10)
    assert {b"missed", b"last"} < scene.members(away)


def test_the_record_is_the_same_in_memory_and_as_bytes(scene: Scene) -> None:
    record = scene.records[0]
    stored = encoded(record)
    assert is_intact(stored) and not is_intact(stored[:-1] + b"x")
    loaded = indexed_if_large(stored)
    assert isinstance(loaded, LargeRegister) and loaded == record and encoded(loaded) == stored


def test_a_start_restores_a_linearizable_collection_from_engine_and_log() -> None:
    machine, dots = Machine(), DotSource(b"node01", b"inc1")
    state = AddMembers(tuple(b"member-%d" % each for each in range(300)), LIMIT).apply(dots, b"", 1, 0)
    before = Register(BALLOTS[1], BALLOTS[0], state).encode()
    machine.store.put(SLOT, RKEY, b"", before)
    machine.store.append([encode_rows([(SLOT, RKEY, b"", before)])])
    for number, flushed in enumerate((False, True, False), 2):
        if flushed:
            machine.flush_and_forget()
        assert isinstance(state, IndexedCollection)
        state = RemoveMembers((b"member-%d" % number,)).apply(dots, state, number, 0)
        after = Register(BALLOTS[number], BALLOTS[number - 1], state).encode()
        change = register_changes.change(before, after)
        assert change is not None and len(change) < 300
        machine.store.put(SLOT, RKEY, before[:8], after)
        machine.store.append([encode_chunk([SLOT], [RKEY], [before[:8]], [change])])
        machine.open()
        machine.load(1, lambda: None)
        machine.store.end_turn()
        machine.worker.drain()
        record = machine.find(1)
        assert record is not None and encoded(record) == encoded(after)
        assert state_in_register(encoded(record)) == encoded(state)
        before = after


def test_a_node_starts_although_a_purge_was_faster_than_the_log() -> None:
    """FLUSHDB removes the stored record, while the log still has a change of it."""
    machine, dots = Machine(), DotSource(b"node01", b"inc1")
    state = AddMembers(tuple(b"member-%d" % each for each in range(300)), LIMIT).apply(dots, b"", 1, 0)
    before = Register(BALLOTS[1], BALLOTS[0], state).encode()
    after = Register(BALLOTS[2], BALLOTS[1], RemoveMembers((b"member-2",)).apply(dots, state, 2, 0)).encode()
    change = register_changes.change(before, after)
    assert change is not None
    machine.store.append([encode_chunk([SLOT], [RKEY], [before[:8]], [change])])
    machine.open()
    assert not machine.find(1)
    # A flush has stored the newer record, and its changes are still in the log.
    machine.store.put(SLOT, RKEY, b"", after)
    machine.store.append(
        [encode_rows([(SLOT, RKEY, b"", after)]), encode_chunk([SLOT], [RKEY], [before[:8]], [change])]
    )
    machine.open()
    record = machine.find(1)
    assert record is not None and encoded(record) == encoded(after)


def test_a_change_of_another_state_is_noticed(scene: Scene) -> None:
    dots, record = DotSource(b"node01", b"inc1"), scene.records[0]
    assert isinstance(record, LargeRegister)
    other = AddMembers((b"other",), LIMIT).apply(dots, record.collection, 1 << 62, 0)
    between = Register(BALLOTS[1], BALLOTS[0], other).encode()
    after = Register(BALLOTS[2], BALLOTS[1], AddMembers((b"last",), LIMIT).apply(dots, other, 1 << 62, 0)).encode()
    change = register_changes.change(between, after)
    assert change is not None
    assert register_changes.changed(between, change) == after
    assert register_changes.changed(record, change) is None
