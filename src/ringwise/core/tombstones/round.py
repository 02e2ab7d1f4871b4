"""One round of tombstone collection (V8): it proves that no old copy of some dead records can come back, and drops them.

    CHECK     all N owners have exactly this record on their disks, or none    no owner can bring back an old value
    QUIESCE   this node notes a stamp, and every member answers when all       nor can a node that has read the old value,
              that it had under way at that time has ended                     has a hint for it, or was about to write it
              and all have stored a later mark of its disk (T9)                nor can an earlier copy of a disk
    CHECK     again                                                            an owner without a record may have got it since
    DROP      the owners drop the record, if it is still the same, and         nor can a frame that was long on its way
              refuse frames from before the stamp

A key that is written meanwhile is no longer the same, and stays. If a lost frame leaves the record on one owner, repair brings it
back to the others, and it is collected again.

Each record is checked by itself, because the Merkle trees of a slot that is written all the time are never equal. The stamp needs
no disk: a frame from before it can only come on a connection from before a restart.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf
from typing import Any, TypeAlias

from ringwise.core.jobs.job import Job
from ringwise.core.jobs.question import Question
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import (
    CheckReply,
    CheckTombstones,
    DropReply,
    DropTombstones,
    NodeId,
    Quiesce,
    QuiesceReply,
)
from ringwise.core.timers import SOON
from ringwise.core.tombstones.local_tombstones import DeadRecord, LocalTombstones
from ringwise.core.tombstones.pace import CollectionPace
from ringwise.core.tombstones.search import Candidates

DROPS_IN_FLIGHT = 2  # frames to one owner; checks have no such limit, because their answers wait for a sync
PHASE_MS = 500.0  # The frames of a phase are spread over so long,
PHASE_KEYS = 2_500  # and those with fewer keys for an owner over less.
DEADLINES = 10  # request timeouts that a phase of a round may take after its last frame

Ask: TypeAlias = Callable[[NodeId, list[DeadRecord]], Question[Any]]


class RoundFailed(Exception):
    """The round has ended early. `members` have refused a question, or still owe an answer."""

    def __init__(self, members: Iterable[NodeId]) -> None:
        super().__init__()
        self.members = set(members)


class Round:
    """One round, on a fiber that the collector resumes in each of its steps. Each method that waits may raise RoundFailed."""

    def __init__(
        self, shared: SharedState, job: Job, local: LocalTombstones, pace: CollectionPace, candidates: Candidates
    ) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self._job = job
        self._local = local
        self._pace = pace
        self._candidates = candidates
        self._sent_ms = 0.0  # when the present phase began, or sent its last frame
        self._unsent: dict[NodeId, int] = {}  # by owner: where the records begin that this phase has still to send

    @property
    def is_sending(self) -> bool:
        """Returns whether the round has sent frames in this step of the collector, and has more to send in the next."""
        return bool(self._unsent) and self._sent_ms == self._now.now_ms

    def run(self) -> None:
        self._check(floor=0)
        if self._candidates.records:
            stamp = self._wait_for_quiescence()
            self._check(floor=stamp)
            if self._candidates.records:
                self._drop(stamp)

    # -- the phases

    def _check(self, floor: int) -> None:
        """Keeps only the records that every owner agrees to drop. `floor` is 0 in the first check, and the stamp in the
        second.
        """
        for owner, records, reply in self._ask_owners(self._candidates.by_owner, partial(self._ask_to_check, floor)):
            self._note_agreement(owner, records, reply.ordinals)

    def _note_agreement(self, _owner: NodeId, records: list[DeadRecord], ordinals: Iterable[int]) -> None:
        for ordinal in set(range(len(records))).difference(ordinals):
            self._candidates.records.discard(records[ordinal])

    def _wait_for_quiescence(self) -> int:
        """Issues a stamp, waits until all nodes have finished the work that was running at that time, and returns the stamp."""
        me = self._peers.me
        stamp = self._clock.issue()
        self._sent_ms = self._now.now_ms
        message = Quiesce(self._peers.next_id(), self._candidates.epoch, stamp)
        others = self._job.ask_each(
            sorted(self._topology.members.keys() - {me}), message, QuiesceReply, background=True
        )
        own = self._job.expect(me)
        self._local.quiesce(partial(own.take, QuiesceReply(message.id)), me)
        while awaited := [each.peer for each in (own, *others) if each.reply is None]:
            # The next round would need new disk marks, so this one waits as long as the slowest disk needs for them (T9).
            self._give_up_if_late(awaited, self._deadline_ms + self._local.publish_ms)
            self._job.pause(self._deadline_ms + self._local.publish_ms)
        return stamp

    def _drop(self, stamp: int) -> None:
        """Has all owners drop the records. This node is the last, so that it finds them again if another owner misses the
        request.
        """
        self._clock.floor = max(self._clock.floor, min(stamp, self._clock.last))  # V7: it may have been set back
        me = self._peers.me
        for owners in self._candidates.by_owner.keys() - {me}, {me}:
            for _ in self._ask_owners(owners, partial(self._ask_to_drop, stamp), DROPS_IN_FLIGHT):
                pass

    def _ask_to_check(self, floor: int, owner: NodeId, records: list[DeadRecord]) -> Question[CheckReply]:
        request_id = self._peers.next_id()
        if owner != self._peers.me:
            message = CheckTombstones(request_id, self._candidates.epoch, *_columns(records), floor)
            return self._job.ask(owner, message, CheckReply, background=True)
        own = self._job.expect(owner)
        self._local.check(records, lambda ordinals: own.take(CheckReply(request_id, ordinals, 0)), floor)
        return own

    def _ask_to_drop(self, stamp: int, owner: NodeId, records: list[DeadRecord]) -> Question[DropReply]:
        request_id = self._peers.next_id()
        if owner != self._peers.me:
            message = DropTombstones(request_id, self._candidates.epoch, stamp, *_columns(records))
            return self._job.ask(owner, message, DropReply, background=True)
        own = self._job.expect(owner)
        self._local.drop(records, stamp, partial(own.take, DropReply(request_id, 0)))
        return own

    # -- frames

    def _ask_owners(
        self, owners: Iterable[NodeId], ask: Ask, in_flight_max: float = inf
    ) -> Iterator[tuple[NodeId, list[DeadRecord], Any]]:
        """Sends each owner its records by `ask`, and yields (owner, records, reply) for each frame. An owner gets at most one
        frame in a step, so that the event loop is never held up for long.
        """
        began_ms = self._sent_ms = self._now.now_ms
        self._unsent = dict.fromkeys(sorted(owners), 0)
        asked: dict[Question[Any], list[DeadRecord]] = {}
        while self._unsent or asked:
            step = self._pace.steps
            self._job.pause(SOON if self._unsent else self._deadline_ms)
            self._give_up_if_late({*self._unsent, *(each.peer for each in asked)}, self._deadline_ms)
            for owner in list(self._unsent) if self._pace.steps != step else ():
                has_room = sum(each.peer == owner for each in asked) < in_flight_max
                if has_room and (records := self._take_frame(owner, began_ms)):
                    asked[ask(owner, records)] = records
            for question in [each for each in asked if each.replies]:
                if question.replies[0].refused:
                    raise RoundFailed([question.peer])
                yield question.peer, asked.pop(question), question.replies[0]

    def _take_frame(self, owner: NodeId, began_ms: float) -> list[DeadRecord]:
        """Returns the next records for an owner, or none if its link is down or full, or the next frame is not due yet."""
        link = self._peers.links.get(owner)
        if owner != self._peers.me and (link is None or not link.ready()):
            return []
        start = self._unsent[owner]
        records = self._candidates.by_owner[owner]
        if start > max(PHASE_KEYS, len(records)) * (self._now.now_ms - began_ms) / PHASE_MS:
            return []
        self._sent_ms = self._now.now_ms
        self._unsent[owner] = end = start + self._pace.portion
        if end >= len(records):
            del self._unsent[owner]
        return [record for record in records[start:end] if record in self._candidates.records]

    @property
    def _deadline_ms(self) -> float:
        return self._sent_ms + DEADLINES * self._config.request_timeout_ms

    def _give_up_if_late(self, awaited: Iterable[NodeId], deadline_ms: float) -> None:
        """Raises RoundFailed if the deadline has passed, the topology has changed, or this node's store has failed."""
        if self._now.now_ms > deadline_ms or self._candidates.epoch != self._topology.epoch or self._store.failed:
            raise RoundFailed(awaited)


def _columns(records: list[DeadRecord]) -> tuple[list[bytes], bytes, list[bytes | None]]:
    """Splits dead records into the fields of a message: the row keys, the concatenated digests, and the removed members.

    The last list is empty if all records are whole keys, and none is a member of a collection.
    """
    members = [member for _, _, member in records]
    has_members = members.count(None) < len(members)
    digests = b"".join([digest for _, digest, _ in records])
    return [row_key for row_key, _, _ in records], digests, members if has_members else []
