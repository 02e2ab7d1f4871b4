"""The lifetime of a record says the same as a look at it at any time (V7, V8)."""

import random
from contextlib import suppress

import pytest
from sim.witness import removed_members
from tests.core import changes
from tests.core.data.replicas import Replica

from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.lifetime import LINGER_MS, NEVER, lifetime
from ringwise.core.data.merging.register import Register
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import encoded
from ringwise.core.data.types.or_map import HASH
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.counters import increment_once

ROOM = 1 << 20


def history(seed):
    """The states of three replicas that change and merge one key. Most seeds keep to few kinds of changes."""
    chance, now_ms = random.Random(seed), 1_000_000
    replicas = [Replica(number) for number in (1, 2, 3)]
    kinds = chance.sample(range(10), chance.choice((1, 2, 3, 10)))
    for _ in range(40):
        now_ms += chance.choice((0, 1, 4_000, 30_000))
        replica, name = chance.choice(replicas), b"%d" % chance.randrange(3)
        expiry_ms = chance.choice((0, now_ms + 1, now_ms + 5_000, now_ms + 90_000))
        stamp = max(stamp_at(now_ms), versions.max_stamp(replica.state)) + 1
        change = [
            Write(b"1", expiry_ms=expiry_ms),
            Write(b"", tombstone=True),
            changes.Increment(1),
            changes.Change(increment_once, 1, b"session", now_ms),
            changes.AddMembers([name], ROOM),
            changes.RemoveMembers([name]),
            changes.SetFields([(name, b"1")], ROOM),
            changes.AddToField(name, 1, ROOM),
            changes.RemoveFields(HASH.entry, [name]),
            changes.SetScores([(name, 1.0)], 0, ROOM),
        ][chance.choice(kinds)]
        change = changes.Expire(expiry_ms) if chance.random() < 0.25 else change
        if isinstance(change, Write):
            replica.state = replica.dots.write(replica.state, change, stamp)
        else:
            with suppress(Failure):  # the key has another type
                replica.state = encoded(change.apply(replica.dots, replica.state, stamp, now_ms))
        if chance.random() < 0.6:
            replica.state = encoded(versions.merge(replica.state, chance.choice(replicas).state))
        if replica.state:
            yield replica.state, now_ms


@pytest.mark.parametrize("first_seed", range(0, 200, 100))
def test_a_key_ends_at_its_end_and_nothing_is_collected_before_it_is_due(first_seed):
    for record, now_ms in (state for seed in range(first_seed, first_seed + 100) for state in history(seed)):
        life = lifetime(record)
        expiries = {each.expiry_ms for each in versions.living_versions(record)}
        for ms in {max(now_ms, each + step) for each in expiries | {now_ms + 10**6} for step in (-1, 0, 1)}:
            assert (reading.visible_version(record, ms) is not None) == (ms < life.ends_ms)
            assert ms >= life.due_ms or not (reading.is_dead(record, ms) or removed_members(record, ms))
        if 0 < life.due_ms < NEVER:
            assert reading.is_dead(record, max(life.due_ms, now_ms + 1)), "or it would be looked at again and again"
        if 0 < life.ends_ms < NEVER and not life.lingers and life.due_ms:
            assert reading.is_dead(record, max(life.ends_ms, now_ms + 1) + LINGER_MS)


def test_the_form_of_a_record_makes_no_difference(monkeypatch):
    """The counts of a store would drift if a collection had another lifetime in memory than on the disk."""
    records = [record for seed in range(150) for record, _ in history(seed)]
    expected = list(map(lifetime, records))
    assert [lifetime(Register(NO_BALLOT, NO_BALLOT, record).encode()) for record in records] == expected
    monkeypatch.setattr(indexed_collection, "INDEX_FROM_BYTES", 1)
    indexed = list(map(indexed_collection.indexed_if_large, records))
    assert any(isinstance(each, indexed_collection.IndexedCollection) for each in indexed)
    for life, usual in zip(map(lifetime, indexed), expected, strict=True):
        assert (life.ends_ms, life.lingers) == (usual.ends_ms, usual.lingers)
