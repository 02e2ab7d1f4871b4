"""The interfaces of a link to a peer, and of a request on it."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import ClassVar, Protocol

from ringwise.core.peers.messages import Answer, NodeId


class Link(Protocol):
    """A connection to a peer. Frames that a turn adds to `outbox` are sent at its end, in their order."""

    peer: NodeId
    outbox: list[bytes]

    def flush(self) -> bool:
        """Sends the outbox with one write, and clears it. False if the link is broken or its buffer too full (B3)."""
        ...

    def connected(self) -> bool:
        """Whether the connection stands, even if its buffer is full."""
        ...

    def abort(self) -> None:
        """Breaks the connection. Its node hears of that in a later turn."""
        ...

    def ready(self) -> bool:
        """Whether the connection stands, and its buffer has room."""
        ...


class Receiver(Protocol):
    """Gets the answers to its requests."""

    def answer(self, link: Link, message: Answer) -> None:
        """Handles an answer, which may be partial. Ignores one of an unexpected type."""
        ...


class Request:
    """A `Receiver` whose answers are awaited."""

    __slots__ = ()

    id: int
    started_ms: float
    # Whether the peer has to ask other nodes before it can answer. Such requests have a window of their own. Otherwise three
    # nodes with full windows could wait for one another.
    nested: ClassVar[bool] = False

    @property
    def origin_id(self) -> int:
        """The id with which its operations began. Quiescence waits for the request as for that one (V8)."""
        return self.id

    @property
    def row_keys(self) -> Sequence[bytes]:
        """The keys for which the order of requests matters."""
        return ()

    @property
    def is_awaited(self) -> bool:
        """Whether an operation still waits for the answer."""
        return True

    @abstractmethod
    def answer(self, link: Link, message: Answer) -> None:
        """See `Receiver`."""

    def lost(self, peer: NodeId) -> None:
        """The peer will not answer: the link broke, or the request was not sent in time."""

    def not_sent(self, peer: NodeId) -> None:
        """The request has waited for room at the peer, and will not leave this node."""
        self.lost(peer)

    def forgotten(self, peer: NodeId) -> None:
        """The peer was silent for two deadlines, so its answer is no longer awaited."""
