"""The first frame on a link between two nodes: who they are, and whether they may work together (T6, T9)."""

from __future__ import annotations

from contextlib import suppress

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.formats import FORMAT, FORMAT_BEFORE
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.lineage import Copy
from ringwise.core.cluster.paxos import Paxos
from ringwise.core.cluster.topology import Topology
from ringwise.core.errors import UPGRADE, StampTooFar
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.peers import messages
from ringwise.core.peers.copy_guard import CopyGuard
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Hello
from ringwise.core.turn_clock import TurnClock


class Handshake:
    """Makes this node's Hello, and checks those of peers."""

    def __init__(
        self,
        member: Member,
        started_ms: int,
        topology: Topology,
        paxos: Paxos,
        forming: Forming,
        clock: HybridClock,
        now: TurnClock,
        guard: CopyGuard,
    ) -> None:
        self._guard = guard
        self._member = member
        self._started_ms = started_ms
        self._topology = topology
        self._paxos = paxos
        self._forming = forming
        self._clock = clock
        self._now = now

    def hello(self) -> Hello:
        """Returns this node's Hello. It has the last saved epoch, because peers rely on that after a
        crash (`Paxos.has_document`).
        """
        document = self._topology.document
        cluster = document.cluster if document is not None else b""
        member = self._member
        return Hello(
            messages.PROTOCOL_VERSION,
            cluster,
            member.id,
            self._topology.members.get(member.id, member).name or member.id.hex(),
            self._started_ms,
            self._topology.saved_epoch,
            member.host,
            member.peer_port,
            self._clock.last,
            format=FORMAT,
            origin=self._guard.origin(),
        )

    def check_hello(self, hello: Hello, link: Link | None = None) -> str | Copy | None:
        """Returns the reason to close a link, or None. From an accepted Hello, it takes the peer's epoch, format and stamp."""
        if hello.version != messages.PROTOCOL_VERSION:
            return f"it speaks protocol version {hello.version}, this node {messages.PROTOCOL_VERSION}: {UPGRADE}"
        document = self._topology.document
        if document is not None and hello.cluster and hello.cluster != document.cluster:
            return f"it belongs to another cluster ({hello.cluster.hex()}, this one is {document.cluster.hex()})"
        if (copy := self._guard.judge(hello, link)) is not None:
            return copy
        # An empty node gets a link to a member, so that it hears why it cannot join.
        is_newcomer = document is not None and not hello.epoch
        if is_newcomer or hello.format >= self._topology.format:
            self._topology.formats[hello.node] = hello.format  # while an older member runs, the format stays as it is
        if hello.format < max(self._topology.format, FORMAT_BEFORE) and not is_newcomer:
            return f"it runs an older version of ringwise, which does not run beside this one: {UPGRADE}"
        self._paxos.observe_epoch(hello.node, hello.epoch, self._now.now_ms)
        if hello.node in self._topology.members:
            self._forming.observe_epoch(hello.epoch)
        with suppress(StampTooFar):
            self._clock.observe(hello.stamp, self._now.wall_ms)
        return None
