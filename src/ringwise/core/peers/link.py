"""The interfaces of a link to a peer, and of a request on it."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Protocol, TypeAlias

from ringwise.core.peers.messages import Answer, NodeId


class Link(Protocol):
    """A connection to a peer. `outbox` collects the frames of a turn, which are sent in order at its end."""

    peer: NodeId
    outbox: list[bytes]

    def flush(self) -> bool:
        """Sends the outbox with one write, and clears it. Returns False if the link is broken or its buffer is too full (B3)."""
        ...

    def connected(self) -> bool:
        """Returns whether the connection is open, even if its buffer is full."""
        ...

    def abort(self) -> None:
        """Breaks the connection. This node is told that the link is down in a later turn."""
        ...

    def ready(self) -> bool:
        """Returns whether the connection is open, and its buffer has room."""
        ...


Receivers: TypeAlias = dict[type, Callable[[Link, Any], None]]  # by the type of the message


class Receiver(Protocol):
    """An object that has sent requests to peers, and gets their answers."""

    def answer(self, link: Link, message: Answer) -> None:
        """Handles a peer's answer, which may cover only a part of the request. Ignores an answer of an unexpected type."""
        ...


class Request:
    """A request with a deadline. It receives the peer's answers, or is told that none will come."""

    __slots__ = ()

    id: int
    started_ms: float
    # Whether the peer has to ask other nodes before it can answer. Such requests have a window of their own. Otherwise three
    # nodes with full windows could wait for one another.
    nested: ClassVar[bool] = False

    @property
    def origin_id(self) -> int:
        """Returns the id of the work that this request is part of, such as its batch, or else the request's own id. Tombstone
        collection waits for all work up to some id (V8).
        """
        return self.id

    @property
    def row_keys(self) -> Sequence[bytes]:
        """Returns the keys on which this request must not overtake earlier requests to the same peer."""
        return ()

    @property
    def is_awaited(self) -> bool:
        """Returns whether an operation still waits for the answer to this request."""
        return True

    @abstractmethod
    def answer(self, link: Link, message: Answer) -> None:
        """Handles an answer of the peer, which may cover only a part of the request. Ignores an answer of an unexpected type."""

    def lost(self, peer: NodeId) -> None:
        """Handles the news that the peer will not answer, because the link broke or the request was not sent in time."""

    def not_sent(self, peer: NodeId) -> None:
        """Handles the news that the peer became unavailable while the request was still in its queue."""
        self.lost(peer)

    def forgotten(self, peer: NodeId) -> None:
        """Handles the news that this node has stopped waiting for the answer, after two request timeouts."""
