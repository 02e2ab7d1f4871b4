"""Refills the ranges of rows that this node has lost with a damaged block (S4).

    for each lost range, with one other owner after another:
        it lists its keys there, page by page ─▶ each one that is unknown here is fetched (core/local/record_loader.py)
    enough owners have listed ─▶ a key that none of them has is absent ─▶ the store ends the range

Enough owners meet each majority, so they know each key that a majority has acknowledged. Without them, as with N = 1, the range
stays lost until an operator gives it up. Copies of slots that this node does not store are not fetched.

The progress is not on disk. After a restart, another loss or a change of owners, the keys are listed again.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from math import inf
from typing import Protocol

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import POSITION_BITS, storage_key
from ringwise.core.errors import Failure
from ringwise.core.fibers import Work
from ringwise.core.jobs.job import Job, never
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.local.lost_range import LostRange
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.comparison import Comparison, DifferingKey
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.ranges import Range
from ringwise.core.repair.sync_peer import SyncPeer, cannot_copy

LOADS_MAX = 32  # So many records are loaded at once. Each is a read of its own at other owners.
RETRY_MS = 1_000.0


class _RangeRefill:
    """The refill of one lost range. It remembers how far each owner has listed its keys."""

    def __init__(self, shared: SharedState, job: Job, responder: HashResponder, lost: LostRange) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._loader = shared.loader
        self._job = job
        self._responder = responder
        self._lost = lost
        topology = self._topology
        me = self._peers.me
        numbers = sorted(set(topology.owner_set[lost.slots.start : min(lost.slots.stop, topology.slots)]))
        self._sets = [topology.sets[number] for number in numbers if me in topology.sets[number].writers]
        peers = sorted({peer for each in self._sets for peer in each.serving} - {me})
        self._unlisted = {peer: self._keys_of(peer) for peer in peers}

    def _keys_of(self, peer: NodeId) -> Range:
        wanted = self._topology.slots_where(lambda each: self._peers.me in each.writers and peer in each.serving)
        slots = self._lost.slots
        return Range(slots.start << POSITION_BITS, slots.stop << POSITION_BITS, wanted.ljust(ALL_SLOTS, b"\0"))

    def go_on(self) -> None:
        """Lists the range at one owner after another, and fetches the lost records, until enough owners have listed it.

        An owner that fails is skipped, and the next call continues at the same page.
        """
        for peer in self._unlisted:
            if not self.is_done:
                with suppress(RemoteFailed):  # `records_lost` stays, and the next call goes on at the same page
                    self._refill_from(peer)

    def _refill_from(self, peer: NodeId) -> None:
        obstacle = partial(cannot_copy, self._shared, peer)
        remote = SyncPeer(self._shared, self._job, peer, obstacle, self._responder.tally)
        for found in Comparison(remote, self._responder).pages(self._unlisted[peer]):
            lost = [key for key in found.differing if self._lost.covers(storage_key(key.slot, key.row_key))]
            failed: list[DifferingKey] = []
            for at in range(0, len(lost), LOADS_MAX):
                self._job.for_each(partial(self._load, failed), lost[at : at + LOADS_MAX], LOADS_MAX)
                remote.pause()
            if failed:
                return
            self._unlisted[peer] = self._unlisted[peer].behind(found.upto)
            remote.pause()

    def _load(self, failed: list[DifferingKey], key: DifferingKey) -> None:
        try:
            if self._store.find(key.slot, key.row_key) is None:
                self._loader.wait_for(key.slot, key.row_key)
        except Failure:
            failed.append(key)

    @property
    def is_done(self) -> bool:
        return all(map(self._is_listed, self._sets))

    def _is_listed(self, replicas: Replicas) -> bool:
        others = set(replicas.serving) - {self._peers.me}
        done = {peer for peer in others if not self._unlisted[peer]}

        def meet_each_majority(of: Replicas) -> bool:
            return len(set(of.owners) - done) < QUORUM.needed_writes(len(of.owners))

        local = self._topology.part(replicas, self._topology.datacenter)  # R10
        return meet_each_majority(replicas) and (meet_each_majority(local) or done == others)


class Votes(Protocol):
    """The interface by which a refill restores this node's lost Paxos votes (consensus/vote_table.py).

    No other node has a copy of these votes, so the acceptor writes the lost ones again from memory.
    """

    @property
    def is_loaded(self) -> bool: ...
    def load(self) -> None: ...
    def when_loaded(self, then: Work, /) -> None: ...
    def log_lost_rows(self) -> None: ...


class Refill:
    """Refills the ranges of rows that this node has lost with damaged blocks, from the other owners. A range that has to wait
    does not hold up the others.
    """

    def __init__(self, shared: SharedState, responder: HashResponder, steps: Votes) -> None:
        self._shared = shared
        self._topology = shared.topology
        self._conditions = shared.conditions
        self._loader = shared.loader
        self._responder = responder
        self._steps = steps
        self._losses = shared.store.losses
        self._noted = 0  # the number of the last loss
        self._job = shared.jobs.plan(self._plan, holds_records=never)  # It lists keys, and the loader fetches them.
        self.timer = self._job.timer

    def _plan(self) -> float:
        if self._losses.to_refill and self._topology.formed:
            self._job.run((self._losses.number, self._topology.epoch), self._refill)
            self._steps.load()
            self._report()
        else:
            self._job.cancel()
        return inf

    def _refill(self) -> None:
        losses = self._losses
        number = self._losses.number
        epoch = self._topology.epoch
        if self._noted != number:
            self._noted = number
            self._loader.note_loss()
            self._steps.when_loaded(self._steps.log_lost_rows)
        ranges: dict[LostRange, _RangeRefill] = {}
        while True:  # the store may name further ranges, until the plan finds none
            for lost in list(losses.to_refill):
                if lost not in ranges:
                    ranges[lost] = _RangeRefill(self._shared, self._job, self._responder, lost)
                ranges[lost].go_on()
                is_current = (number, epoch) == (losses.number, self._topology.epoch) and lost in losses.to_refill
                if is_current and ranges[lost].is_done and self._steps.is_loaded:
                    del ranges[lost]
                    losses.refilled(lost)
                    self._report()
            self._job.pause()
            if ranges:
                self._job.sleep(RETRY_MS)

    def _report(self) -> None:
        if slots := sum(len(lost.slots) for lost in self._losses.to_refill):
            self._conditions.set(
                "records_lost",
                f"this node has lost records in {slots:,} of its slots with a damaged block, and needs the other owners for them",
                severe=True,
            )
        else:
            self._conditions.clear("records_lost")
