"""A node must not forget a vote on the topology that it has sent, so it saves its state first (T3)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.paxos import Paxos
from ringwise.core.cluster.paxos_messages import PaxosMessage
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.requests import Peers
from ringwise.core.status_conditions import Conditions


class TopologyVotes:
    """Sends the messages of `Paxos`. `compute` runs a function in a worker, and then calls back with its exception or None."""

    def __init__(
        self,
        paxos: Paxos,
        topology: Topology,
        peers: Peers,
        conditions: Conditions,
        save: Callable[[bytes], None],
        compute: Callable[..., None],
    ) -> None:
        self._paxos = paxos
        self._topology = topology
        self._peers = peers
        self._conditions = conditions
        self.save = save
        self._compute = compute
        self._saving = False
        topology.saved_epoch = topology.epoch

    def send(self) -> None:
        """Sends the waiting messages, after saving the state if it has changed. Does nothing while a save is under way."""
        paxos = self._paxos
        if self._saving or not (paxos.dirty or paxos.outbox):
            return
        outbox = paxos.outbox
        paxos.outbox = []
        if paxos.dirty:
            state = paxos.state()
            self._saving = True
            saved = partial(self._topology_saved, outbox, state, self._topology.epoch)
            self._compute(partial(self.save, state), saved)
        else:
            self._post_votes(outbox)

    def _topology_saved(
        self, outbox: list[tuple[NodeId, PaxosMessage]], state: bytes, epoch: int, error: BaseException | None
    ) -> None:
        self._saving = False
        if error is None:
            self._conditions.clear("topology_unsaved")
            self._paxos.dirty = self._paxos.state() != state
            self._paxos.changed.notify()
            self._topology.saved_epoch = epoch
            self._post_votes(outbox)
        elif isinstance(error, OSError):  # mostly a full disk. The messages are lost, and the receivers ask again
            self._conditions.set(
                "topology_unsaved",
                f"this node cannot save the topology, so it takes no part in changes of it: {error}",
                "free some space, or replace the disk; the node tries again by itself",
            )
        else:
            raise error

    def _post_votes(self, outbox: list[tuple[NodeId, PaxosMessage]]) -> None:
        for node, message in outbox:
            self._peers.post_over_any_link(node, message)
