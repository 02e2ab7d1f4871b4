"""A question is one request of a job to one node. It keeps the reply until the job looks at it.

A question in the *foreground* is like the request of a client. It waits for room on the link (B3), and the peer counts as late if
it does not answer (R6). It always ends: with a reply, with the link, or after two request timeouts.

A question in the *background* may wait for the peer's disk, so it never makes the peer look dead. It is sent only if the link has
room. The job has to set a deadline, because the reply may never come.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, NodeId
from ringwise.core.peers.refusals import BEHIND, STALE
from ringwise.core.peers.requests import Peers
from ringwise.core.peers.topology_sync import sync_topology


class Asker(NamedTuple):
    """What a question needs of the job that has asked it."""

    peers: Peers
    topology: Topology
    open_questions: dict[Question[Any], None]
    resume: Callable[[], None]


class Question[T]:
    """A question is *open* while a reply may still come. This base class sends nothing, and gets its reply through `take`."""

    def __init__(self, asker: Asker, peer: NodeId) -> None:
        self._asker = asker
        self.peer = peer
        self.replies: list[T] = []
        asker.open_questions[self] = None

    @property
    def reply(self) -> T | None:
        return self.replies[0] if self.replies else None

    @property
    def is_open(self) -> bool:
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


class PostedQuestion[T](Question[T]):
    """A question whose reply may come over any link. `Jobs.receive` finds it in `posted`."""

    def __init__(self, asker: Asker, peer: NodeId, request_id: int, posted: PostedQuestions) -> None:
        super().__init__(asker, peer)
        self._id = request_id
        self._posted = posted
        posted[peer, request_id] = self

    def close(self) -> None:
        if self.is_open:
            del self._posted[self.peer, self._id]
        super().close()


class PeerQuestion[A: Answer](Question[A], Request):
    """A question that sends a peer the encoded request `frame`, in the foreground or in the background."""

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
        """Sends the request, and discards the replies to an earlier sending. If it cannot be sent, the question is closed,
        unless it is in the background and an earlier sending over the same link may still get a reply.
        """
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
        """Stores the peer's reply and resumes the job. If the peer has refused the request because the two nodes have
        different topologies, the node with the older topology is brought up to date.

        Unless this is a `background` question, the peer is also noted as having answered, even if the job no longer waits.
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


class SameTopologyQuestion[A: Answer](PeerQuestion[A]):
    """A question that stays open if the peer refuses it because their topology documents differ (T5).

    A peer that is behind gets the document, and the request again. One that is ahead sends its document, which resumes the
    job.
    """

    def take(self, reply: A) -> None:
        refusals = refusals_in(reply)
        if refusals.isdisjoint((BEHIND, STALE)):
            super().take(reply)
        elif BEHIND in refusals and self.is_open:
            self.send()
            self._asker.resume()  # The question is lost if the frame could not be sent.


def refusals_in(message: Answer) -> set[int]:
    """Returns the codes of core/peers/refusals.py with which a reply refuses a whole request, or single keys of it."""
    refused: int | list[tuple[int, int]] = getattr(message, "refused", 0)
    if isinstance(refused, list):
        return {code for _, code in refused}
    return {refused} if refused else set()
