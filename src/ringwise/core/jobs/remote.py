"""Lets a job ask a peer as it would call a function: it gets the answer, or an error is raised.

Requests come first: one question is under way, and none is sent while the link is full. The questions are in the background
(question.py), so a late answer does not make the peer look dead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.question import PeerQuestion
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.messages import Answer, NodeId, ReadReply
from ringwise.core.timers import SOON


class RemoteFailed(Exception):
    """A job cannot get an answer from a peer at present. `refusal` is the peer's code if it has refused, and otherwise 0."""

    def __init__(self, refusal: int = 0) -> None:
        super().__init__(refusal)
        self.refusal = refusal


class PeerDown(RemoteFailed):
    """The peer is down, or its link has broken."""


class NoAnswer(RemoteFailed):
    """The peer has not answered in time."""


class Remote:
    """A job's dialogue with one peer, over one link. The constructor and all methods that wait may raise RemoteFailed."""

    def __init__(self, job: Job, peer: NodeId, patience_ms: float, check: Callable[[], None] = lambda: None) -> None:
        """Begins a dialogue in which each answer may take `patience_ms`. `check` runs after each wait, and may raise
        RemoteFailed.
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

    def ask[A: Answer](
        self, kind: Callable[..., messages.Message], answer: type[A], *fields: object, **options: object
    ) -> Callable[[], A]:
        """Sends a request, and returns a function that waits for the answer. So a caller can ask several peers before it
        waits. The message of the class `kind` is built from a new id, the topology's epoch, `fields` and `options`.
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
        """Returns the encoded size of the last request in bytes."""
        return 0 if self._question is None else len(self._question.frame)

    def read(self, row_keys: list[bytes], digests: list[bytes]) -> Iterator[dict[int, bytes | None]]:
        """Asks for the peer's records whose checksums differ from `digests`. All keys must be of one bucket. Call `close`
        after.

        The iterator waits for each part of the answer, which maps ordinals to records, or to None for a refused key.
        """
        slots = list(map(slot_of_row, row_keys))
        question = self._send(messages.Read, False, slots, row_keys, digests, background=True)
        return self._records(question, range(len(row_keys)))

    def _records(self, question: PeerQuestion[Answer], ordinals: Sequence[int]) -> Iterator[dict[int, bytes | None]]:
        unanswered = set(ordinals)
        while unanswered:
            reply = self._next_answer(question, ReadReply)
            for _, code in reply.refused:
                if code in (refusals.BEHIND, refusals.STALE):
                    raise RemoteFailed(code)
            refused = dict.fromkeys(at for at, _ in reply.refused)
            yield {at: record for at, record in (*reply.differing, *refused.items()) if at in unanswered}
            unanswered.difference_update({*reply.ordinals, *refused} or ordinals)

    def close(self) -> None:
        """Ignores further answers to the last request."""
        if self._question is not None:
            self._question.close()

    # -- waiting

    def check(self) -> None:
        """Raises PeerDown if the link has broken. Then calls the constructor's `check`, which may raise RemoteFailed."""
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

    def _next_answer[A: Answer](self, question: PeerQuestion[Answer], kind: type[A]) -> A:
        deadline_ms = self._now.now_ms + self._patience_ms
        while not question.replies:
            if self._now.now_ms >= deadline_ms:
                raise NoAnswer
            self.pause(deadline_ms)
        if not isinstance(message := question.replies.pop(0), kind):
            raise RemoteFailed
        return message
