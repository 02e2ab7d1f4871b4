"""Asks the other members how well they serve, for readiness.py (R16).

A node asks only while it starts, or while another one could serve better. So a healthy cluster sends nothing.
"""

from __future__ import annotations

from typing import Protocol

from ringwise.core.gossip.readiness import PROBES_MISSED_MAX, SETTLED, STARTING, Readiness
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, ReadyProbe, encode
from ringwise.core.peers.requests import Peers

LOOK_INTERVAL_MS = 50.0
PROBE_INTERVAL_MS = 250.0
PEERS_PER_INTERVAL = 8  # with more, the interval grows


class Connections(Protocol):
    """What only the runtime knows (runtime/peers.py)."""

    def stopped(self) -> set[NodeId]: ...


class ReadyProbes:
    def __init__(self, peers: Peers, readiness: Readiness) -> None:
        self._peers, self._readiness = peers, readiness
        self.connections: Connections | None = None
        self._look_ms = self._probe_ms = 0.0  # when each is due

    def start(self, connections: Connections) -> None:
        """Until this call, the node only answers probes."""
        self.connections = connections
        self._readiness.stage = STARTING

    def tick(self, now_ms: float) -> None:
        if self.connections is None or now_ms < self._look_ms:
            return
        self._look_ms, readiness = now_ms + LOOK_INTERVAL_MS, self._readiness
        readiness.update()
        if readiness.stage == SETTLED and readiness.is_whole:
            return
        readiness.stopped = self.connections.stopped()
        if now_ms < self._probe_ms and readiness.missed:
            return
        self._probe_ms = now_ms + PROBE_INTERVAL_MS * max(1, len(readiness.up) / PEERS_PER_INTERVAL)
        for peer in readiness.up:
            readiness.missed[peer] += 1
            if readiness.missed[peer] > PROBES_MISSED_MAX:
                readiness.reports.pop(peer, None)
            self._peers.post_over_any_link(peer, ReadyProbe())

    def receive(self, link: Link, probe: ReadyProbe) -> None:
        if probe.ready is None:
            self._peers.post(link, encode(self._readiness.report()))
        elif probe.standing is not None and link.peer in self._readiness.missed:
            self._readiness.missed[link.peer] = 0
            self._readiness.reports[link.peer] = probe.ready, probe.standing
