"""Planted faults in the moves of slots (T4), each with a scene: a few steps after which the promise holds, or is broken.

Random histories (tests/sim/test_move_faults.py) rarely have the one order of events that such a fault needs.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TypeAlias

import pytest
from msgspec import structs
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT, Moves
from tests.core.transcript import plays_as_written
from tests.sim.move_faults import (
    earlier_owner_counts_alone,
    new_owner_counts_alone,
    read_before_it_is_copied,
    slot_is_dropped_without_a_proof,
)
from tests.sim.planted import Patch

from ringwise.core.cluster import slot_moves
from ringwise.core.cluster.document import PreferenceList
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import ALL, STRONG
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Write
from ringwise.core.rebalancing.scheduler import Rebalancing
from ringwise.core.rebalancing.surplus_copies import SurplusCopies
from ringwise.core.replication.replica import Replica
from ringwise.core.tombstones.quiescence import QuiescenceBarrier
from ringwise.core.tombstones.search import DeadRecordSearch

Scene: TypeAlias = Callable[[], bool]  # returns whether the promise was kept
COLLECTING = replace(FORGETFUL, collect_after_ms=10, collect_interval_ms=10)


def write_that_reaches_one_partner(*, switched: bool) -> bool:
    """c and d share a vote. Only one of them gets a write, and the other one answers a read."""
    cluster = Moves()
    (a, b, c), (d, _) = cluster.owners, cluster.others
    cluster.write(a, OLD, ALL)
    cluster.copy(a, b, d)
    if switched:
        cluster.switch(d, a)
    readers = b, d if switched else c
    heard = Heard()
    a.put(KEY, NEW, STRONG, heard, 0)
    cluster.step(a)
    for reader in readers:
        cluster.links[a.id, reader.id].wire.clear()
    cluster.run()
    cluster.split(*readers)
    return not cluster.is_acknowledged(heard) or cluster.shows(NEW, b)


def majority_that_missed_the_switch() -> bool:
    """b and c do not hear that d answers reads in the place of c. So they still answer reads, too."""
    cluster = Moves()
    (a, b, c), (d, _) = cluster.owners, cluster.others
    cluster.write(a, OLD, ALL)
    cluster.copy(a, b, d)
    cluster.split(b, c)
    cluster.switch(d, a)
    for _ in range(100):
        cluster.pass_time(10)
    return not cluster.write(a, NEW, STRONG) or cluster.shows(NEW, b)


def write_from_before_the_move() -> bool:
    """c gets a write of a when d has copied the key. a does not know of d."""
    cluster = Moves()
    (a, b, c), (d, e) = cluster.owners, cluster.others
    cluster.write(a, OLD, ALL)
    for other in (b, d, e):
        cluster.cut(a, other)
    heard = Heard()
    a.put(KEY, NEW, STRONG, heard, 0)
    cluster.step(a)
    slow = [links[pair] for links in (cluster.links, cluster.back) for pair in ((a.id, c.id), (c.id, a.id))]
    for link in slow:
        link.up = False
    cluster.copy(b, a, d)
    for link in slow:
        link.up = True
    acknowledged = cluster.is_acknowledged(heard)
    cluster.cut(a, c)
    cluster.switch(d, b)
    return not acknowledged or cluster.shows(NEW, b)


def write_that_the_reader_missed(replaced: int) -> bool:
    """Only b and c have a write. One or both of them hand their places over, and a asks the last new owner."""
    cluster = Moves(config=FORGETFUL)
    (a, b, _), (d, e) = cluster.owners, cluster.others
    cluster.split(a)
    assert cluster.write(b, NEW, STRONG)
    cluster.heal()
    planned = (a, b, d) if replaced == 1 else (a, d, e)
    new = planned[-1]
    cluster.move(*planned)
    cluster.until(lambda: new.id in a.topology.serving[SLOT])
    cluster.split(a, new)
    return cluster.shows(NEW, a)


def deletion_that_the_new_owner_missed() -> bool:
    """d has copied the key, and misses that it is deleted."""
    cluster = Moves(config=COLLECTING)
    (a, b, _), (d, _) = cluster.owners, cluster.others
    cluster.until(cluster.is_quiescent)
    cluster.write(a, OLD, ALL)
    cluster.copy(a, b, d)
    cluster.split(d)
    heard = Heard()
    a.update(KEY, "delete", (), STRONG, heard, 0)
    assert cluster.is_acknowledged(heard)
    cluster.heal()
    for _ in range(500):
        cluster.pass_time(10)
    cluster.switch(d, a)
    return not cluster.shows(OLD, a, ALL)


def every_acknowledgement_is_a_vote(patch: Patch) -> None:
    """W is counted over the earlier and the new owners together."""
    patch.setattr(Replicas, "votes", lambda _self, nodes, *_, **__: len(nodes))


def earlier_owner_is_out_too_soon(patch: Patch) -> None:
    """The earlier owner is out before enough others know that the new one answers reads."""
    patch.setattr(Rebalancing, "_is_known", lambda *_: True)


def old_epoch_is_accepted(patch: Patch) -> None:
    """An owner takes a frame that was meant for the owners of an earlier epoch."""
    write = Replica.write

    def accept(self: Replica, link: Link, message: Write) -> None:
        write(self, link, structs.replace(message, epoch=max(message.epoch, self._topology.epoch)))

    patch.setattr(Replica, "write", accept)


def two_owners_move_at_once(patch: Patch) -> None:
    def steps(_present: PreferenceList, planned: PreferenceList, _host_of: object) -> list[PreferenceList]:
        return [planned]

    patch.setattr(slot_moves, "steps", steps)


def surplus_copy_is_deleted_unasked(patch: Patch) -> None:
    """A copy is deleted, although no owner has said that it has the record."""

    def delete(self, digests):
        for row_key in digests:
            self._hints.copies.note_unneeded(row_key)
        return True

    patch.setattr(SurplusCopies, "_ask_owners", delete)


def hint_for_an_earlier_owner_is_forgotten(patch: Patch) -> None:
    """The present owners do not get what the fallback node kept for the earlier one."""
    patch.setattr(HintedHandoff, "_redirect", HintedHandoff._delete)


def tombstone_of_a_moving_slot_is_collected(patch: Patch) -> None:
    def own_slots(self: DeadRecordSearch) -> bytes:
        return bytes(owners[0] == self._peers.me for owners in self._topology.owners)

    patch.setattr(DeadRecordSearch, "_own_slots", own_slots)
    patch.setattr(QuiescenceBarrier, "_is_on_disk", lambda *_: True)  # the disk of the new owner is slow


while_copying = partial(write_that_reaches_one_partner, switched=False)
when_switched = partial(write_that_reaches_one_partner, switched=True)
FAULTS: list[tuple[Callable[[Patch], None], Scene]] = [
    (every_acknowledgement_is_a_vote, while_copying),
    (new_owner_counts_alone, while_copying),
    (earlier_owner_counts_alone, when_switched),
    (earlier_owner_is_out_too_soon, majority_that_missed_the_switch),
    (old_epoch_is_accepted, write_from_before_the_move),
    (read_before_it_is_copied, partial(write_that_the_reader_missed, 1)),
    (two_owners_move_at_once, partial(write_that_the_reader_missed, 2)),
    (surplus_copy_is_deleted_unasked, partial(plays_as_written, "moves/only_an_earlier_owner_has_the_write")),
    (slot_is_dropped_without_a_proof, partial(plays_as_written, "moves/only_an_earlier_owner_has_the_write")),
    (hint_for_an_earlier_owner_is_forgotten, partial(plays_as_written, "moves/only_a_fallback_node_has_the_write")),
    (tombstone_of_a_moving_slot_is_collected, deletion_that_the_new_owner_missed),
]


@pytest.mark.parametrize(("fault", "scene"), FAULTS, ids=[fault.__name__ for fault, _ in FAULTS])
def test_the_promise_is_kept_and_the_fault_breaks_it(
    fault: Callable[[Patch], None], scene: Scene, monkeypatch: Patch
) -> None:
    assert scene()
    fault(monkeypatch)
    assert not scene()
