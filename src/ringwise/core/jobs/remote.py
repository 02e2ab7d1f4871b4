"""Lets a job ask a peer as it would call a function: it gets the answer, or an error is raised.

Requests come first: one question is under way, and none is sent while the link is full. The questions are in the background
(question.py), so a late answer does not make the peer look dead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.question import PeerQuestion
from ringwise.core.peers import messages
from ringwise.core.peers.messages import Answer, NodeId, ReadReply
from ringwise.core.timers import SOON

A = TypeVar("A", bound=Answer)


class RemoteFailed(Exception):
    """The dialogue with a peer cannot go on at present. `refusal` is the peer's code, if it has refused a question."""

    def __init__(self, refusal: int = 0) -> None:
        super().__init__(refusal)
        self.refusal = refusal


class PeerDown(RemoteFailed):
    """The peer is down, or its link has broken."""


class NoAnswer(RemoteFailed):
    """The peer has not answered in time."""


class Remote:
    """Stands for one peer, on its present link. The constructor and all methods that wait may raise RemoteFailed."""

    def __init__(self, job: Job, peer: NodeId, patience_ms: float, check: Callable[[], None] = lambda: None) -> None:
        """Binds a job to the peer's present link, or raises PeerDown if there is none.

        Each answer may take `patience_ms`. `check` is called after each pause, and raises RemoteFailed if the job gives up.
        """
        if peer not in job.peers.links:
            raise PeerDown
        self.job = job
        self.peer = peer
        self._link = job.peers.links[peer]
        self._patience_ms = patience_ms
        self._check = check
        self._now = job.peers.now
        self._question: PeerQuestion[Answer] | None = None

    def ask(
        self, kind: Callable[..., messages.Message], answer: type[A], *fields: object, **options: object
    ) -> Callable[[], A]:
        """Sends a question, and returns a function that waits for its answer. So several peers can work side by side.

        The `fields` and `options` are those of the message, after its id and its epoch.
        """
        question = self._send(kind, *fields, **options)

        def only_answer() -> A:
            try:
                return self._next_answer(question, answer)
            finally:
                question.close()

        return only_answer

    @property
    def asked_bytes(self) -> int:
        """Returns the size of the frame of the last question."""
        return 0 if self._question is None else len(self._question.frame)

    def read(self, row_keys: list[bytes], digests: list[bytes]) -> Iterator[dict[int, bytes | None]]:
        """Asks the peer for those records that differ from these digests, and returns an iterator over the parts of its
        answer.

        The iterator waits for each part, and yields the differing records by their positions, with None for a refusal. All
        keys must be of one incarnation of a bucket. The caller has to call `close` afterwards.
        """
        slots = list(map(slot_of_row, row_keys))
        question = self._send(messages.Read, False, slots, row_keys, digests, background=True)
        return self._records(question, range(len(row_keys)))

    def _records(self, question: PeerQuestion[Answer], positions: Sequence[int]) -> Iterator[dict[int, bytes | None]]:
        unanswered = set(positions)
        while unanswered:
            reply = self._next_answer(question, ReadReply)
            for _, code in reply.refused:
                if code in (messages.BEHIND, messages.STALE):
                    raise RemoteFailed(code)
            refused = dict.fromkeys(at for at, _ in reply.refused)
            yield {at: record for at, record in (*reply.differing, *refused.items()) if at in unanswered}
            unanswered.difference_update({*reply.positions, *refused} or positions)

    def close(self) -> None:
        """Ignores further answers to the last question."""
        if self._question is not None:
            self._question.close()

    # -- waiting

    def check(self) -> None:
        """Raises RemoteFailed if the link is broken, or if the job has to give up."""
        if self.job.peers.links.get(self.peer) is not self._link:
            raise PeerDown
        self._check()

    def pause(self, until_ms: float = SOON) -> None:
        self.job.pause(until_ms)
        self.check()

    def wait_for_link(self, not_before_ms: float = SOON) -> None:
        self.check()
        while self._now.now_ms < not_before_ms or not self._link.ready():
            self.pause(not_before_ms)

    def _send(self, kind: Callable[..., messages.Message], *fields: object, **options: object) -> PeerQuestion[Answer]:
        self.wait_for_link()
        message = kind(self.job.peers.next_id(), self.job.topology.epoch, *fields, **options)
        self._question = self.job.ask(self.peer, message, Answer, background=True, in_parts=True)
        return self._question

    def _next_answer(self, question: PeerQuestion[Answer], kind: type[A]) -> A:
        deadline_ms = self._now.now_ms + self._patience_ms
        while not question.replies:
            if self._now.now_ms >= deadline_ms:
                raise NoAnswer
            self.pause(deadline_ms)
        if not isinstance(message := question.replies.pop(0), kind):
            raise RemoteFailed
        return message
