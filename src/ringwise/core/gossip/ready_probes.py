"""Asks the other members how well they serve, for readiness.py (R16).

A node asks only while it starts, or while another one could serve better. So a healthy cluster sends nothing.
"""

from __future__ import annotations

from typing import Protocol

from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.gossip.readiness import PROBES_MISSED_MAX, SETTLED, STARTING, Readiness
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, ReadyProbe, Standing, encode
from ringwise.core.peers.requests import Peers

LOOK_INTERVAL_MS = 50.0
PROBE_INTERVAL_MS = 250.0
PEERS_PER_INTERVAL = 8  # with more, the interval grows
FAULTS_UNKNOWN = 1_000  # more than any node has


class Connections(Protocol):
    """What only the runtime knows (runtime/peers.py)."""

    def stopped(self) -> set[NodeId]: ...
    def has_dialled(self, peer: NodeId) -> bool: ...


class ReadyProbes:
    def __init__(self, peers: Peers, topology: Topology, readiness: Readiness) -> None:
        self._peers, self._topology, self._readiness = peers, topology, readiness
        self._connections: Connections | None = None
        self._look_ms = self._probe_ms = 0.0  # when each is due

    def start(self, connections: Connections) -> None:
        """Until this call, the node only answers probes."""
        self._connections = connections
        self._readiness.stage = STARTING

    def tick(self, now_ms: float) -> None:
        if self._connections is None or now_ms < self._look_ms:
            return
        self._look_ms, readiness = now_ms + LOOK_INTERVAL_MS, self._readiness
        readiness.update()
        if readiness.stage == SETTLED and readiness.is_whole:
            return
        readiness.stopped = self._connections.stopped()
        if now_ms < self._probe_ms and readiness.missed:
            return
        self._probe_ms = now_ms + PROBE_INTERVAL_MS * max(1, len(readiness.up) / PEERS_PER_INTERVAL)
        for peer in readiness.up:
            readiness.missed[peer] += 1
            if readiness.missed[peer] > PROBES_MISSED_MAX:
                readiness.reports.pop(peer, None)
            if self._topology.formats.get(peer, 0) >= FORMAT_STEPS:
                self._peers.post_over_any_link(peer, ReadyProbe())
            else:  # T6: it knows no probes, so this node is ready only if none can be better
                self._note(peer, True, None)

    def receive(self, link: Link, probe: ReadyProbe) -> None:
        if probe.ready is None:
            self._peers.post(link, encode(self._readiness.report()))
        elif link.peer in self._readiness.missed:
            self._note(link.peer, probe.ready, probe.standing)

    def _note(self, peer: NodeId, is_ready: bool, standing: Standing | None) -> None:
        self._readiness.missed[peer] = 0
        self._readiness.reports[peer] = is_ready, standing or self._assumed(peer, is_ready)

    def _assumed(self, peer: NodeId, is_ready: bool) -> Standing:
        """T6: version 0.3.0 tells no standing. It is ready if it has no severe condition, and a majority for every slot."""
        assert self._connections is not None
        me = self._peers.me
        reaches = [me] if self._connections.has_dialled(peer) else []
        if not is_ready:
            return Standing(FAULTS_UNKNOWN, 0, STARTING, reaches)
        reaches += [each for each in self._topology.members if each != me and each not in self._peers.dead]
        return Standing(0, SLOTS, SETTLED, reaches)
