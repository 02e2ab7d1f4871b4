"""A connection between two nodes of one process. Frames cross it as bytes, so every use tests the codec, too.

    node ─▶ outbox ── flush ──▶ wire ── take ──▶ messages ─▶ the peer, which answers on `other`

Nothing moves by itself. A test decides when frames arrive (lockstep.py), or the seed of a history does (network.py).
"""

from typing import Self

from ringwise.core.peers.messages import Message, NodeId, decode
from ringwise.wire.frame import FrameReader


class MemoryLink:
    """One end of a connection: the `Link` on which a node writes to `peer`."""

    other: Self

    def __init__(self, peer: NodeId) -> None:
        self.peer = peer
        self.outbox: list[bytes] = []
        self.wire: list[bytes] = []  # frames that were sent, and wait to be carried
        self.up = True
        self.full = False  # The send buffer is full.
        self.read = FrameReader(decode).feed  # makes messages of the bytes that were sent from here

    def pair_with(self, other: Self) -> None:
        self.other = other
        other.other = self

    def flush(self) -> bool:
        frames = self.outbox
        self.outbox = []
        if self.up:
            self.wire += frames
        return self.up

    def abort(self) -> None:
        self.up = False

    def connected(self) -> bool:
        return self.up

    def ready(self) -> bool:
        return self.up and not self.full

    def take(self) -> list[Message]:
        """Empties the wire, and returns its messages."""
        frames = self.wire
        self.wire = []
        return self.read(b"".join(frames))
