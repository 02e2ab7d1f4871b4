"""Topology sync (T5): two nodes with different documents bring each other up to date after a refused request."""

from __future__ import annotations

from collections.abc import Container, Iterable

from ringwise.core.cluster.paxos_messages import EpochReport, Learn
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import encode
from ringwise.core.peers.refusals import BEHIND, STALE
from ringwise.core.peers.requests import Peers


def sync_topology(peers: Peers, topology: Topology, link: Link, reasons: Container[int]) -> None:
    """Brings this node or a peer up to date, after the peer has refused a request for these `reasons`. If the peer is BEHIND,
    it sends the peer this node's document. If the request was STALE, it asks for the peer's document.
    """
    if BEHIND in reasons and topology.document is not None:
        peers.post(link, encode(Learn(topology.document.encode())))
    if STALE in reasons:
        # The peer answers an older epoch with its document.
        peers.post(link, encode(EpochReport(topology.saved_epoch, False)))


def ask_for_epochs(peers: Peers, topology: Topology, nodes: Iterable[bytes]) -> None:
    for node in nodes:
        if (link := peers.links.get(node)) is not None and link.ready():
            peers.post(link, encode(EpochReport(topology.saved_epoch, True)))
