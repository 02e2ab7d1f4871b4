"""A question is one request of a job to one node. It keeps the reply until the job looks at it.

A question in the *foreground* is like the request of a client. It waits for room on the link (B3), and the peer counts as late if
it does not answer (R6). It always ends: with a reply, with the link, or after two request timeouts.

A question in the *background* may wait for the peer's disk, so it never makes the peer look dead. It is sent only if the link has
room. The job has to set a deadline, because the reply may never come.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import BEHIND, STALE, Answer, NodeId
from ringwise.core.peers.requests import Peers
from ringwise.core.peers.topology_sync import sync_topology

T = TypeVar("T")
A = TypeVar("A", bound=Answer)


class Asker(NamedTuple):
    """What a question needs of its job."""

    peers: Peers
    topology: Topology
    open_questions: dict[Question[Any], None]
    resume: Callable[[], None]


class Question(Generic[T]):
    """A job's request to one node, which keeps the reply until the job looks at it.

    This base class sends nothing: a callback brings the reply, such as the reply of this node to its own question.
    """

    def __init__(self, asker: Asker, peer: NodeId) -> None:
        self._asker = asker
        self.peer = peer
        self.replies: list[T] = []
        asker.open_questions[self] = None

    @property
    def reply(self) -> T | None:
        """Returns the first reply, or None if none has come."""
        return self.replies[0] if self.replies else None

    @property
    def is_open(self) -> bool:
        """Returns whether a reply may still come. If none has come to a question that is not open, the question is lost."""
        return self in self._asker.open_questions

    def take(self, reply: T) -> None:
        """Closes the question with its reply, and resumes the job. Does nothing if the question is not open."""
        if self.is_open:
            self.replies.append(reply)
            self.close()
            self._asker.resume()

    def close(self) -> None:
        """Ignores all further replies."""
        self._asker.open_questions.pop(self, None)


PostedQuestions: TypeAlias = dict[tuple[NodeId, int], Question[Any]]  # by peer and request id


class PostedQuestion(Question[T]):
    """Waits for a reply that is no `Answer`, and may come over any link. `Jobs.receive` finds it in `posted`."""

    def __init__(self, asker: Asker, peer: NodeId, request_id: int, posted: PostedQuestions) -> None:
        super().__init__(asker, peer)
        self._id = request_id
        self._posted = posted
        posted[peer, request_id] = self

    def close(self) -> None:
        if self.is_open:
            del self._posted[self.peer, self._id]
        super().close()


class PeerQuestion(Question[A], Request):
    """Waits for the reply of a peer to a frame."""

    def __init__(
        self, asker: Asker, peer: NodeId, request_id: int, frame: bytes, kind: type[A], background: bool, in_parts: bool
    ) -> None:
        super().__init__(asker, peer)
        self.id = request_id
        self.frame = frame
        self._kind = kind
        self._is_background = background
        self._in_parts = in_parts
        self._link: Link | None = None  # It has carried the frame.

    @property
    def is_open(self) -> bool:
        # Nobody tells a question in the background that its link has broken.
        return super().is_open and self._asker.peers.links.get(self.peer) is self._link

    def send(self) -> None:
        """Sends the frame, or sends it again and forgets the replies so far. The question is lost if the frame cannot be sent."""
        peers = self._asker.peers
        link = peers.links.get(self.peer)
        self.started_ms = peers.now.now_ms
        self.replies.clear()
        if link is None or (self._is_background and not link.ready()):
            if link is None or link is not self._link:  # Otherwise, an earlier frame may still get its reply.
                self.close()
            return
        self._link = link
        self._asker.open_questions[self] = None
        if self._is_background:
            peers.ask_in_background(link, self.id, self, self.frame)
        elif not peers.ask(self.peer, self, self.frame):
            self.close()

    def answer(self, link: Link, message: Answer) -> None:
        """Takes the peer's reply and resumes the job. If the reply refuses for a stale topology, the topologies are synced.

        A question in the foreground counts as answered even if the job no longer waits for it.
        """
        if not isinstance(message, self._kind):
            return
        peers = self._asker.peers
        sync_topology(peers, self._asker.topology, link, refusals_in(message))
        if not self._is_background:
            peers.answered(self.peer, self.id)
        if self._in_parts:
            self.replies.append(message)
            self._asker.resume()
        else:
            self.take(message)

    def lost(self, peer: NodeId) -> None:
        if super().is_open:
            self.close()
            self._asker.resume()

    forgotten = lost

    def close(self) -> None:
        super().close()
        self._asker.peers.end_in_background(self.peer, self.id)


class SameTopologyQuestion(PeerQuestion[A]):
    """Takes no refusal for a stale topology as its reply (T5).

    A peer that is behind gets the document, and then the question again. If this node is behind, the question stays open. The
    peer sends its document, which resumes the job.
    """

    def take(self, reply: A) -> None:
        refusals = refusals_in(reply)
        if refusals.isdisjoint((BEHIND, STALE)):
            super().take(reply)
        elif BEHIND in refusals and self.is_open:
            self.send()
            self._asker.resume()  # The question is lost if the frame could not be sent.


def refusals_in(message: Answer) -> set[int]:
    """Returns the codes with which a reply refuses its question, or some positions of it (core/peers/messages.py)."""
    refused: int | list[tuple[int, int]] = getattr(message, "refused", 0)
    if isinstance(refused, list):
        return {code for _, code in refused}
    return {refused} if refused else set()
