"""All that a node does only for peers of release 0.3.0 (T6). It goes when this version no longer runs beside that one.

Their messages lack the newer fields. This module completes or answers them, so the protocols know only today's messages.
A few places in server/, admin/ and cli/ read a field or a reply that 0.3.0 leaves out; they name T6.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.coordinator.keyspace.key_counts import BucketKeys, KeyCounter
from ringwise.core.gossip.readiness import SETTLED, STARTING
from ringwise.core.gossip.ready_probes import ReadyProbes
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import KeyCounts, NodeId, ReadyProbe, Standing
from ringwise.core.peers.requests import Peers

FAULTS_UNKNOWN = 1_000  # more than any node has


def config_in_force(config: NodeConfig, topology: Topology) -> NodeConfig:
    """With the sizes that clients may write now. A node of 0.3.0 would tell its clients that a longer key does not exist."""
    if topology.is_upgraded or topology.document is None:
        return config
    return replace(
        config,
        key_bytes_max=min(config.key_bytes_max, config.old_key_bytes_max),
        value_bytes_max=min(config.value_bytes_max, config.old_value_bytes_max),
    )


class PreviousRelease:
    """Receives the types of messages that have changed since."""

    def __init__(
        self,
        peers: Peers,
        topology: Topology,
        counter: KeyCounter,
        probes: ReadyProbes,
        receive_probe: Callable[[Link, ReadyProbe], None],
    ) -> None:
        self._peers, self._topology = peers, topology
        self._counter = counter
        self._probes, self._receive_probe = probes, receive_probe

    def receive_counts(self, link: Link, message: KeyCounts) -> None:
        """Release 0.3.0 counts no share. It asks for an estimate of the whole cluster, and answers with one."""
        counter = self._counter
        if message.id:
            counter.receive(link, message)
        elif message.buckets is None:
            counter.update(lambda: self._peers.post_over_any_link(link.peer, KeyCounts({**counter.buckets})))
        else:
            counter.buckets |= {number: BucketKeys(*each) for number, each in message.buckets.items()}
            counter.expect_no_share(link.peer)

    def receive_probe(self, link: Link, probe: ReadyProbe) -> None:
        """Release 0.3.0 tells only whether it is ready."""
        if probe.ready is not None and probe.standing is None:
            probe = ReadyProbe(probe.ready, self._standing(link.peer, probe.ready))
        self._receive_probe(link, probe)

    def _standing(self, peer: NodeId, is_ready: bool) -> Standing:
        """It is ready if it has no severe condition, and a majority for every slot."""
        me, connections = self._peers.me, self._probes.connections
        reaches = [me] if connections is not None and connections.has_dialled(peer) else []
        if not is_ready:
            return Standing(FAULTS_UNKNOWN, 0, STARTING, reaches)
        reaches += [each for each in self._topology.members if each != me and each not in self._peers.dead]
        return Standing(0, SLOTS, SETTLED, reaches)
