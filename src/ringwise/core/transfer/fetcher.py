"""Asks another owner for the changes of one key, for a node that catches up (catch_up.py). fetch_responder.py answers.

The questions are in the foreground, because a client may wait for them. So a peer that has to make its answer first refuses at
once, and is asked again. If it waited with its answer, it would count as late.
"""

from __future__ import annotations

from math import inf

from ringwise.core.data.record import is_intact
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.remote import NoAnswer, RemoteFailed
from ringwise.core.peers import refusals
from ringwise.core.peers.messages import Answer, Fetch, FetchReply, Message, NodeId, Read, ReadReply

RETRY_MS_MIN, RETRY_MS = 5.0, 50.0
TRIES_MAX = 200


class Fetcher:
    """Asks one peer about one key, on the fiber of a job. Its methods raise RemoteFailed if they get no answer."""

    def __init__(self, job: Job, peer: NodeId, slot: int, row_key: bytes) -> None:
        self._job = job
        self._peer = peer
        self._slot = slot
        self._row_key = row_key

    def read(self, digest: bytes) -> bytes | None:
        """Returns the changes that this node lacks, or None if there are none. `digest` tells the peer what this node has. If
        the changes do not fit into one message, the result is a stub.
        """
        reply = self._ask(Read(*self._head(), False, [self._slot], [self._row_key], [digest]), ReadReply)
        if reply is None or reply.refused:
            raise RemoteFailed
        return reply.differing[0][1] if reply.differing else None

    def fetch(self, question: bytes, *, waits_for_room: bool = False, survives_loss: bool = False) -> bytes:
        """Returns the peer's verified answer, which may take several messages. It asks again while the peer is making the
        answer.

        With `waits_for_room`, it also asks again if the peer is overloaded or behind, and with `survives_loss` if a message
        is lost.
        """
        passing = [refusals.NOT_READY, *([refusals.OVERLOADED, refusals.BEHIND] if waits_for_room else [])]
        for tries in range(TRIES_MAX):
            self._job.sleep(min(RETRY_MS, RETRY_MS_MIN * tries))
            try:
                answer = self._pages(question)
            except RemoteFailed as failure:
                if not (survives_loss if isinstance(failure, NoAnswer) else failure.refusal in passing):
                    raise
            else:
                if not is_intact(answer):
                    raise RemoteFailed
                return answer
        raise NoAnswer

    def _pages(self, question: bytes) -> bytes:
        pages: list[bytes] = []
        start = size = 0
        while not pages or start < size:
            reply = self._ask(Fetch(*self._head(), self._slot, self._row_key, question, start), FetchReply)
            if reply is None:
                raise NoAnswer
            if pages and reply.size != size:  # The peer makes its answer again.
                raise RemoteFailed(refusals.NOT_READY)
            if reply.refused:
                raise RemoteFailed(reply.refused)
            pages.append(reply.page)
            start += len(reply.page)
            size = reply.size
        return b"".join(pages)

    def _head(self) -> tuple[int, int]:
        return self._job.peers.next_id(), self._job.topology.epoch

    def _ask[A: Answer](self, message: Message, kind: type[A]) -> A | None:
        question = self._job.ask(self._peer, message, kind)
        self._job.wait_until(lambda: not question.is_open, inf)
        return question.reply
