"""Lets a job ask a peer as it would call a function: each method sends a question, and waits for the answer.

Requests come first: one question is under way, and none is sent while the link is full. A late answer does not make the peer look
dead, because it may have waited for the disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.keys import slots_of_range
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, DigestsReply, HashesReply, NodeId, ReadReply, WriteReply
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.repair.hash_responder import pack_slots
from ringwise.core.repair.job import Job
from ringwise.core.repair.report import Reason, reason_of
from ringwise.core.repair.tally import RepairTally
from ringwise.core.timers import SOON

A = TypeVar("A", bound=Answer)

ANSWER_TIMEOUTS = 5  # request timeouts that a question may take


class SyncFailed(Exception):
    """The sync with a peer cannot go on at present. `refusal` is the peer's code, if it has refused a question."""

    def __init__(self, reason: Reason, refusal: int = 0) -> None:
        super().__init__(reason.value)
        self.reason, self.refusal = reason, refusal


def cannot_copy(shared: SharedState, peer: NodeId) -> Reason | None:
    """Returns why this node cannot take the records of a peer at present, or None."""
    if not shared.peers.is_up(peer):
        return Reason.DOWN
    return Reason.OVERLOADED if shared.store.failed or shared.store.overloaded else None


class Remote(NodeProtocol):
    """Stands for one peer, on its present link. The constructor and all methods that wait may raise SyncFailed."""

    def __init__(
        self,
        job: Job,
        peer: NodeId,
        obstacle: Callable[[], Reason | None] = lambda: None,
        tally: RepairTally | None = None,
        timeouts: float = ANSWER_TIMEOUTS,
    ) -> None:
        """`obstacle` returns a reason if the job has to give up. `tally` counts the bytes of questions about hashes and keys."""
        super().__init__(job.shared)
        if peer not in self._peers.links:
            raise SyncFailed(Reason.DOWN)
        self.job, self.peer, self._link = job, peer, self._peers.links[peer]
        self._obstacle, self._tally = obstacle, tally or RepairTally()
        self._patience_ms = timeouts * self._config.request_timeout_ms
        self._request_id = 0
        self._answers: list[Answer] = []

    def hashes(self, level: int, numbers: list[int]) -> list[int | None]:
        """Returns the root, the hashes of all groups, those of the slots of some groups, or the leaves of some slots."""
        self._tally.hash_bytes += self._send(messages.GetHashes, level, numbers)
        reply = self._only_answer(HashesReply)
        self._raise_if(reply.refused)
        return reply.hashes

    def page(self, start: int, end: int, limit: int, wanted: bytes, **options: Any) -> DigestsReply:
        """Returns the first rows with start <= position < end. The `options` are further fields of `GetDigests`."""
        slots = pack_slots(wanted, *slots_of_range(start, end)) if wanted else b""
        self._tally.hash_bytes += self._send(messages.GetDigests, start, end, limit, slots, **options)
        reply = self._only_answer(DigestsReply)
        self._raise_if(reply.refused)
        if not reply.whole:
            raise SyncFailed(Reason.UNREADABLE)
        return reply

    def write(self, chunk: bytes) -> list[tuple[int, int]]:
        """Has the peer merge records. Returns the position and the code of each one that it refuses."""
        self._send(messages.Write, self._clock.last, chunk)
        return self._only_answer(WriteReply).refused

    def ask(self, kind: Callable[..., messages.Message], answer: type[A], *fields: object) -> Callable[[], A]:
        """Sends any question, and returns a function that waits for its answer. So several peers can work side by side."""
        self._send(kind, *fields)
        return lambda: self._only_answer(answer)

    def read(self, rkeys: list[bytes], digests: list[bytes]) -> Iterator[dict[int, bytes | None]]:
        """Asks at once for the records of one incarnation that have other digests. The caller has to `close`.

        The result waits for each part of the answer, and yields such records by their positions, with None for a refusal.
        """
        self._send(messages.Read, False, list(map(slot_of_row, rkeys)), rkeys, digests, background=True)
        return self._records(range(len(rkeys)))

    def _records(self, positions: Sequence[int]) -> Iterator[dict[int, bytes | None]]:
        unanswered = set(positions)
        while unanswered:
            reply = self._next_answer(ReadReply)
            self._raise_if(next((code for _, code in reply.refused if code in (messages.BEHIND, messages.STALE)), 0))
            refused = dict.fromkeys(at for at, _ in reply.refused)
            yield {at: record for at, record in (*reply.differing, *refused.items()) if at in unanswered}
            unanswered.difference_update({*reply.positions, *refused} or positions)

    def close(self) -> None:
        """Ignores further answers to the last question."""
        self._peers.end_in_background(self.peer, self._request_id)
        self._answers.clear()

    # -- waiting

    def check(self) -> None:
        """Raises SyncFailed if the link is broken, or if the job has to give up."""
        if reason := self._obstacle() if self._peers.links.get(self.peer) is self._link else Reason.DOWN:
            raise SyncFailed(reason)

    def pause(self, until_ms: float = SOON) -> None:
        self.job.pause(until_ms)
        self.check()

    def wait_for_link(self, not_before_ms: float = SOON) -> None:
        self.check()
        while self._now.now_ms < not_before_ms or not self._link.ready():
            self.pause(not_before_ms)

    def _send(self, kind: Callable[..., messages.Message], *fields: object, **options: object) -> int:
        """Returns the size of the frame."""
        self.wait_for_link()
        self._request_id = self._peers.next_id()
        frame = messages.encode(kind(self._request_id, self._topology.epoch, *fields, **options))
        self._peers.ask_in_background(self._link, self._request_id, self, frame)
        return len(frame)

    def answer(self, link: Link, message: Answer) -> None:
        self._answers.append(message)
        self.job.resume()

    def _next_answer(self, kind: type[A]) -> A:
        deadline_ms = self._now.now_ms + self._patience_ms
        while not self._answers:
            if self._now.now_ms >= deadline_ms:
                raise SyncFailed(Reason.NO_ANSWER)
            self.pause(deadline_ms)
        if not isinstance(message := self._answers.pop(0), kind):
            raise SyncFailed(Reason.UNREADABLE)
        return message

    def _only_answer(self, kind: type[A]) -> A:
        try:
            return self._next_answer(kind)
        finally:
            self.close()

    def _raise_if(self, refusal: int) -> None:
        if refusal:
            sync_topology(self._peers, self._topology, self._link, {refusal})
            raise SyncFailed(reason_of(refusal), refusal)
