"""Random changes of a collection with a dozen members, and what its states show."""

from tests.core.changes import BUCKET, Stopped

from ringwise.core.data import record as records
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import reading
from ringwise.core.data.types import or_list
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.data.types.sorted_set import ranked
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import expiry, hashes, lists, sets, sorted_sets
from ringwise.core.operations.working_copy import WorkingCopy

LIMIT = 1 << 30
KINDS = "set", "hash", "zset", "list"


def draw(rng, kind, wall_ms):
    name, other, number = b"m%d" % rng.randrange(12), b"m%d" % rng.randrange(12), rng.randrange(9)
    score, left = score_bytes(number / 3), rng.random() < 0.5
    if rng.random() < 0.05:
        return expiry.expire, wall_ms + rng.choice((20, 10_000))
    by_kind = {
        "set": [(sets.set_add, LIMIT, name), (sets.set_add, LIMIT, name, other), (sets.set_remove, name)],
        "hash": [
            (hashes.hash_set, LIMIT, name, b"%d" % number),
            (hashes.hash_set, LIMIT, name, b"1", other, b"2"),
            (hashes.hash_increment, LIMIT, name, b"%d" % number),
            (hashes.hash_remove, name),
        ],
        "zset": [
            (sorted_sets.score_set, LIMIT, 0, name, score),
            (sorted_sets.score_set, LIMIT, 0, name, score, other, score),
            (sorted_sets.score_increment, LIMIT, 0, name, score),
            (sorted_sets.score_increment, LIMIT, 0, other, score),
            (sorted_sets.score_remove, name),
            (sorted_sets.score_pop, 1, left),
        ],
        "list": [
            (lists.list_push, LIMIT, left, True, name),
            (lists.list_push, LIMIT, left, True, name),
            (lists.list_push, LIMIT, left, True, name, other),
            (lists.list_pop, left, 1),
            (lists.list_pop, left, 2),
            (lists.list_set, LIMIT, number, name),
            (lists.list_insert, LIMIT, left, name, other),
        ],
    }
    return rng.choice(by_kind[kind])


def changed(rng, kind, state, dots, wall_ms):
    working_copy = WorkingCopy(state, wall_ms, wall_ms, dots, Stopped(0, stamp_at(wall_ms)), BUCKET)
    operation, *arguments = draw(rng, kind, wall_ms)
    try:
        result = operation(working_copy, *arguments)
    except Failure as failure:
        result = type(failure)
    return working_copy.record, result


def as_bytes(state):
    """Made of the versions alone, but with the checksum that the changes have kept."""
    if not isinstance(state, IndexedCollection):
        return records.encode(records.unpack(state))
    return records.encode(state.state(), state[:8])


def shown(kind, state, wall_ms):
    if kind == "zset":
        scores = reading.scores(state, wall_ms)
        return len(scores), dict(scores), list(ranked(scores))
    found = {"set": reading.members, "hash": reading.fields, "list": or_list.elements}[kind](state, wall_ms)
    return len(found), dict(found) if kind == "hash" else sorted(found) if kind == "set" else list(found)
