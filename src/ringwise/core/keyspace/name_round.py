"""One round of a scan (R9): enough owners of every slot name their keys behind a position.

This node is asked first, and then the nearest other owners. If an owner is slow, refuses or is lost, another one is asked.

Invariant: the names of a round count only if no slot has moved since it began, and the bucket was not flushed (T5).
"""

from __future__ import annotations

from functools import partial
from heapq import nsmallest
from typing import NamedTuple

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.keys import position_of
from ringwise.core.errors import Overloaded, ReadNotAnswered
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.question import Question
from ringwise.core.keyspace.key_lister import KeyLister
from ringwise.core.keyspace.verdicts import ByOwner, DeadCopies
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId, Scan, ScanReply
from ringwise.core.peers.refusals import OVERLOADED

# An owner is a straggler if all other answers reach so many times as far, because they skip slots that it cannot skip yet.
STRAGGLER_FACTOR = 4


class Need(NamedTuple):
    """The quorum that a scan needs for some slots: `answers` of the `owners` have to list their keys."""

    owners: tuple[NodeId, ...]
    answers: int


class Listings:
    """The merged answers of the owners for one page of a scan."""

    def __init__(self, bucket: Bucket, end: int) -> None:
        self._slot_of = bucket.slot_of
        self.end = end  # The shortest answer ends at this position.
        self.ends: dict[NodeId, int] = {}  # of each answer
        self.positions: dict[bytes, int] = {}  # of the keys that may exist
        self.verdicts: ByOwner = {}
        self.dead = DeadCopies()
        self.changing: set[bytes] = set()  # An owner has named these keys as pending (R21).

    def add(self, owner: NodeId, listed: ScanReply) -> None:
        slot_of = self._slot_of
        earlier = self.positions
        earlier.update({key: position_of(slot_of(key), key) for key in self.dead.add(listed) if key not in earlier})
        self.verdicts[owner] = dict(zip(listed.keys, listed.verdicts, strict=False))
        self.changing.update(listed.keys[len(listed.keys) - listed.pending :])
        self.ends[owner] = listed.end
        self.end = min(self.end, listed.end)

    def straggler(self, start: int) -> NodeId | None:
        """Returns the owner whose list ends far earlier than all others because it names keys in slots that they skip, if any."""
        ends = self.ends
        if len(ends) < 2:
            return None
        shortest, second = nsmallest(2, ends, key=ends.__getitem__)
        is_far_behind = STRAGGLER_FACTOR * (ends[shortest] - start) < ends[second] - start
        return (
            shortest if is_far_behind and self.dead.any_skipped(map(self._slot_of, self.verdicts[shortest])) else None
        )

    def slots_in_doubt(self) -> list[int]:
        """Returns the skipped slots whose dead records may differ, so that the owners have to list them
        after all (verdicts.py).
        """
        return self.dead.slots_in_doubt(self._slot_of, self.end)


class NameRound:
    """Asks owners to list their keys for one page, until each `Need` is met."""

    def __init__(
        self,
        shared: SharedState,
        job: Job,
        lister: KeyLister,
        bucket: Bucket,
        message: Scan,
        needs: list[Need],
        rotation: int,
    ) -> None:
        """Prepares a round that sends `message` to owners. `rotation` chooses among owners that are equally near."""
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._now = shared.now
        self._config = shared.config
        self._job = job
        self._lister = lister
        self._message = message
        self._needs = needs
        self._rotation = rotation
        self._asked: set[NodeId] = set()  # peers
        self._questions: dict[NodeId, Question[ScanReply]] = {}  # Their replies are not in the listings yet.
        self._listings = Listings(bucket, message.end)

    def run(self, hedge_ms: float, deadline_ms: float, *, must_hedge: bool = False) -> Listings | None:
        """Returns the merged lists, or None if a new topology has outdated them. One more owner is asked after each `hedge_ms`.

        Raises ReadNotAnswered at the deadline, or with `must_hedge` when no further owner is left. Raises Overloaded if this
        node's store is too busy.
        """
        next_hedge_ms = self._now.now_ms + hedge_ms
        self._ask_this_node()
        while not self._is_outdated():
            if not (unmet := [need for need in self._needs if self._answers(need) < need.answers]):
                return self._listings
            self._ask_more(unmet)
            question = self._job.next_ended(self._questions, min(next_hedge_ms, deadline_ms))
            if question is not None:
                self._take(question)
            elif self._is_outdated():
                break
            elif self._now.now_ms >= deadline_ms:
                worst = max(unmet, key=lambda need: need.answers - self._answers(need))
                raise ReadNotAnswered(needed=worst.answers, acknowledged=self._answers(worst))
            elif self._now.now_ms >= next_hedge_ms:
                next_hedge_ms += hedge_ms
                self._ask_more(unmet, extra=1, needs_extra=must_hedge)
        return None

    def _is_outdated(self) -> bool:
        return self._message.epoch < self._topology.changed_max or self._message.bucket not in self._live

    def _answers(self, need: Need) -> int:
        return len(self._listings.ends.keys() & need.owners)

    def _ask_this_node(self) -> None:
        me = self._peers.me
        if any(me in need.owners for need in self._needs):
            own = self._job.expect(me)
            self._shared.pending_rows.after_loading(partial(self._list_own, own))
            if own.is_open:
                self._questions[me] = own
            else:
                self._take(own)

    def _list_own(self, own: Question[ScanReply]) -> None:
        if own.is_open and not self._lister.list_keys(self._message, own.take):
            own.take(ScanReply(0, 0, [], OVERLOADED))

    def _take(self, question: Question[ScanReply]) -> None:
        """Merges an owner's reply, if it has listed its keys. Raises Overloaded if this node's own store was too busy."""
        if (listed := question.reply) is None:
            return
        if listed.refused == OVERLOADED and question.peer == self._peers.me:
            raise Overloaded("scan", self._config.cold_queue_max)
        if not listed.refused:
            self._listings.add(question.peer, listed)

    def _ask_more(self, unmet: list[Need], extra: int = 0, *, needs_extra: bool = False) -> None:
        """Asks further owners, until each `unmet` need has enough owners that have answered or are being asked, plus `extra`.

        Raises ReadNotAnswered if too few owners are left to meet a need. With `needs_extra`, the extra owners are required,
        too.
        """
        for need in unmet:
            expected = self._answers(need) + len(self._questions.keys() & need.owners)
            if expected < need.answers + extra:
                expected += self._ask_owners(need.owners, need.answers + extra - expected)
            if expected < need.answers + (extra if needs_extra else 0):
                raise ReadNotAnswered(needed=need.answers, acknowledged=expected)

    def _ask_owners(self, owners: tuple[NodeId, ...], missing: int) -> int:
        """Asks up to `missing` owners that are up and have not been asked, the nearest first. Returns how many it has asked."""
        candidates = [owner for owner in self._peers.up(owners) if owner not in self._asked]
        shift = self._rotation % len(candidates) if candidates else 0
        count = 0
        for owner in self._peers.nearest(candidates[shift:] + candidates[:shift]):
            if count == missing:
                break
            question = self._job.ask_on_same_topology(owner, self._message, ScanReply)
            if question.is_open:
                self._asked.add(owner)
                self._questions[owner] = question
                count += 1
        return count
