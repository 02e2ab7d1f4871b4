"""An owner takes the chunks of a large collection only if they are what a node would have stored (S8)."""

import pytest
from tests.core.tombstones.deletions import ROW
from tests.core.transfer.restoring import assembled

from ringwise.core.data.collections.indexed_collection import index_state, indexed_if_large, with_trees
from ringwise.core.data.record import Record, Sibling, encoded
from ringwise.core.data.types.or_map import SORTED, entry_of, score_bytes
from ringwise.core.errors import RecordDamaged
from ringwise.core.transfer import older_restores
from ringwise.sim.small_trees import small_trees

ACTOR = bytes(16)


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(older_restores, "CHUNK_BYTES", 300)
    with small_trees(20):
        yield


def board(seen=30, first_score=1.0):
    values = [entry_of(b"%d" % at, score_bytes(first_score + at)) for at in range(30)]
    siblings = [Sibling(ACTOR, at, at, 0, 0, SORTED.entry, False, value) for at, value in enumerate(values, 1)]
    state = index_state(Record([(ACTOR, seen)], [], siblings), [(ACTOR, 3)])
    state.in_order()
    return state


def test_the_whole_record_of_an_earlier_release_goes_in_parts():
    chunks = list(older_restores.chunks_of(ROW, indexed_if_large(encoded(board()))))
    state = assembled(chunks)
    assert len(chunks) > 5 and (state.state(), state.progress) == (board().state(), board().progress)
    assert list(state.in_order()) == list(board().in_order())


def test_no_part_may_be_missing_or_come_twice():
    chunks = list(older_restores.chunks_of(ROW, board()))
    for at in range(len(chunks)):
        with pytest.raises(RecordDamaged):
            assembled(chunks[:at] + chunks[at + 1 :])
        with pytest.raises(RecordDamaged):
            assembled([*chunks[: at + 2], *chunks[max(1, at) :]])


def test_trees_that_no_node_would_have_are_refused():
    rows, removed, index = (state := board()).trees
    key, name = next(rows.keys_from(0)), next(iter(rows))
    for wrong, reason in (
        (board(seen=29), "not covered"),
        (board(first_score=float("nan")), "does not fit its type"),
        (with_trees(state, [rows, removed, board(first_score=2.0).in_order()]), "do not add up"),
        (with_trees(state, [rows, removed.with_entries({name: bytes(8)}), index]), "do not add up"),
        (with_trees(state, [rows.with_entries({bytes(8) + name: rows.find(key)}), removed, index]), "its hash"),
        (with_trees(state, [rows.with_row(b"other", rows[name])[0], removed, index]), "another member"),
        (with_trees(state, [rows.with_row(name, rows[name] * 3)[0], removed, index]), "out of order"),
        (with_trees(state, [rows.with_entries({key: b"\x90"}), removed, index]), "canonical"),
    ):
        with pytest.raises(RecordDamaged, match=reason):
            assembled(older_restores.chunks_of(ROW, wrong))
