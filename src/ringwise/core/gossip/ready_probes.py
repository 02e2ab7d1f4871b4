"""Asks the other members how well they serve, for readiness.py (R16).

A node asks only while it starts, or while another one could serve better. So a healthy cluster sends nothing, and neither
does one that still waits for members.
"""

from __future__ import annotations

from math import inf
from typing import Protocol

from ringwise.core.gossip.readiness import PROBES_MISSED_MAX, SETTLED, STARTING, Readiness
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, ReadyProbe, encode
from ringwise.core.peers.requests import Peers
from ringwise.core.status_conditions import Conditions

LOOK_INTERVAL_MS = 50.0
PROBE_INTERVAL_MS = 250.0
PEERS_PER_INTERVAL = 8  # with more, the interval grows


class Connections(Protocol):
    """Tells which members are known not to be running, which only runtime/peers.py can know."""

    def stopped(self) -> set[NodeId]: ...


class ReadyProbes:
    """Asks the other members how well they serve while this node starts or is impaired, and answers their probes."""

    def __init__(self, peers: Peers, readiness: Readiness, conditions: Conditions) -> None:
        self._peers = peers
        self._readiness = readiness
        self.connections: Connections | None = None
        self._probed_ms = -inf
        self._rest_ms = 0.0  # after many probes. It holds even if members come and go, as they do in an overload
        self._timer = peers.timers.add(self._look, conditions.changed)

    def start(self, connections: Connections) -> None:
        """Marks this node as starting, and begins to probe. Until then, the node only answers probes."""
        self.connections = connections
        self._readiness.stage = STARTING
        self._timer.wake()

    def _look(self) -> float:
        if self.connections is None:
            return inf
        now_ms = self._peers.now.now_ms
        readiness = self._readiness
        readiness.update()
        if readiness.absence() or (readiness.stage == SETTLED and readiness.is_whole):
            return inf
        readiness.stopped = self.connections.stopped()
        rested_ms = self._probed_ms + self._rest_ms * self._peers.now.slowness
        if now_ms >= rested_ms + (PROBE_INTERVAL_MS if readiness.missed else 0):
            self._probe()
        return now_ms + (PROBE_INTERVAL_MS if now_ms + PROBE_INTERVAL_MS < rested_ms else LOOK_INTERVAL_MS)

    def _probe(self) -> None:
        readiness = self._readiness
        self._probed_ms = self._peers.now.now_ms
        self._rest_ms = PROBE_INTERVAL_MS * max(0, len(readiness.up) / PEERS_PER_INTERVAL - 1)
        for peer in readiness.up:
            readiness.missed[peer] += 1
            if readiness.missed[peer] > PROBES_MISSED_MAX:
                readiness.reports.pop(peer, None)
            self._peers.post_over_any_link(peer, ReadyProbe())

    def receive(self, link: Link, probe: ReadyProbe) -> None:
        if probe.ready is None:
            self._peers.post(link, encode(self._readiness.report()))
        elif probe.standing is not None and link.peer in self._readiness.missed:
            self._readiness.note_report(link.peer, probe.ready, probe.standing)
