"""Large collections in the registers of earlier releases (V10), in engines and as changes in logs."""

from __future__ import annotations

import pytest
from harness.registers import logged_change
from tests.core.changes import AddMembers, RemoveMembers
from tests.storage.fakes import row
from tests.storage.machine import Machine

from ringwise.core.data.ballots import ballot_of
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large
from ringwise.core.data.merging import logged
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import Register
from ringwise.core.data.record import LargeRegister, encoded, is_intact, state_of
from ringwise.core.peers.chunks import encode_chunk, encode_rows

LIMIT = 1 << 25
SLOT, RKEY = row(1)
BALLOTS = [ballot_of(stamp, b"node01runs") for stamp in range(10)]


@pytest.fixture
def record() -> bytes:
    members = AddMembers(tuple(b"member-%d" % each for each in range(300)), LIMIT)
    return Register(BALLOTS[0], BALLOTS[0], members.apply(DotSource(b"node02", b"inc1"), b"", 1, 0)).encode()


def test_the_record_is_the_same_in_memory_and_as_bytes(record: bytes) -> None:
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
        change = logged_change(before, after)
        assert len(change) < 300
        machine.store.put(SLOT, RKEY, before[:8], after)
        machine.store.append([encode_chunk([SLOT], [RKEY], [before[:8]], [change])])
        machine.open()
        machine.load(1, lambda: None)
        machine.store.end_turn()
        machine.worker.drain()
        record = machine.find(1)
        assert record is not None and encoded(record) == encoded(after)
        assert state_of(encoded(record)) == encoded(state)
        before = after


def test_a_node_starts_although_a_purge_was_faster_than_the_log() -> None:
    """FLUSHDB removes the stored record, while the log still has a change of it."""
    machine, dots = Machine(), DotSource(b"node01", b"inc1")
    state = AddMembers(tuple(b"member-%d" % each for each in range(300)), LIMIT).apply(dots, b"", 1, 0)
    before = Register(BALLOTS[1], BALLOTS[0], state).encode()
    after = Register(BALLOTS[2], BALLOTS[1], RemoveMembers((b"member-2",)).apply(dots, state, 2, 0)).encode()
    change = logged_change(before, after)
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


def test_a_change_of_another_state_is_noticed(record: bytes) -> None:
    dots = DotSource(b"node01", b"inc1")
    assert isinstance(record, LargeRegister)
    other = AddMembers((b"other",), LIMIT).apply(dots, record.collection, 1 << 62, 0)
    between = Register(BALLOTS[1], BALLOTS[0], other).encode()
    after = Register(BALLOTS[2], BALLOTS[1], AddMembers((b"last",), LIMIT).apply(dots, other, 1 << 62, 0)).encode()
    change = logged_change(between, after)
    assert logged.changed_register(between, change) == after
    assert logged.changed_register(record, change) is None
