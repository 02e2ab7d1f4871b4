"""A cluster in one process that moves only when it is told to, for tests and benchmarks.

`step` ends a turn of one node, `carry` brings the frames of one link, and `run` does both until all is quiet. Frames take no
time, and the clocks stand still until `pass_time`. A history has the same nodes and links, but its seed orders their events.
"""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

import msgspec

from ringwise.core.cluster.document import Document, Member
from ringwise.core.cluster.paxos_messages import Join
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.node import Node
from ringwise.core.peers.messages import NodeId
from ringwise.core.slices import Slices
from sim.link import MemoryLink
from sim.nodes import EPOCH_MS, build_node

if TYPE_CHECKING:  # `make cost` also runs this file in the last release, whose modules have other names.
    from ringwise.core.local.interface import Store


class LockstepCluster[S: "Store"](ABC):
    """A cluster of real nodes in one process, whose turns, messages and clocks move only when a test moves them.

    All members are linked. `links[a, b]` carries the requests from a to b, and `back[a, b]` carries the answers.
    """

    def __init__(self, document: Document, config: NodeConfig | None = None) -> None:
        self.now_ms = 1000.0
        self.wall_ms = EPOCH_MS
        self.config = config or NodeConfig()
        self.stores = [self.new_store(member) for member in document.members]
        self.nodes: list[Node] = []
        for member, store in zip(document.members, self.stores, strict=True):
            self.nodes.append(self._start(member, document, store))
        self.by_id = {node.id: node for node in self.nodes}
        self.links: dict[tuple[NodeId, NodeId], MemoryLink] = {}
        self.back: dict[tuple[NodeId, NodeId], MemoryLink] = {}
        self.udp = True  # datagrams arrive
        for a in self.nodes:
            for b in self.nodes:
                if a is not b:
                    self.connect(a, b)

    @abstractmethod
    def new_store(self, member: Member) -> S:
        """Returns an empty store for the member."""

    def new_slices(self) -> Slices:
        return Slices()

    # Nodes.

    def _start(self, member: Member, document: Document, store: S) -> Node:
        topology = Topology()
        topology.me = member.id
        topology.install(document)
        node = self._node(member, topology, store)
        node.paxos._document = document.encode()  # as if it had been loaded
        return node

    def _node(self, member: Member, topology: Topology, store: S) -> Node:
        node = build_node(Node, member, topology, store, self.config, self.wall_ms, slices=self.new_slices())
        self.begin(node)
        return node

    def restart(self, node: Node, peer_port: int) -> Node:
        """Restarts a node with its old store at another peer port, one millisecond later, and returns the new node.

        The new node has no links, and the other nodes know nothing of it yet.
        """
        for other in self.nodes:
            if other is not node:
                self.cut(node, other)
        self.wall_ms += 1
        index = self.nodes.index(node)
        document = node.topology.document
        assert document is not None
        moved = msgspec.structs.replace(node.member, peer_port=peer_port)
        self.nodes[index] = self.by_id[node.id] = self._start(moved, document, self.stores[index])
        return self.nodes[index]

    def die(self, number: int) -> Node:
        """Removes the node at index `number` with its store and links, tells the others that it has stopped, and returns it."""
        dead = self.nodes[number]
        for other in self.nodes:
            if other is not dead:
                self.cut(dead, other)
                other.note_stopped(dead.id)
                for pair in ((dead.id, other.id), (other.id, dead.id)):
                    del self.links[pair], self.back[pair]
        del self.nodes[number], self.stores[number], self.by_id[dead.id]
        return dead

    def start_empty(self, number: int, old: Member) -> Node:
        """Starts and returns a node with the name of `old`, a new id and an empty store, at index `number`.

        The node has links to all other nodes, but has not joined the cluster yet.
        """
        member = msgspec.structs.replace(old, id=bytes([old.id[0] + 100]) * 6)
        store = self.new_store(member)
        node = self._node(member, Topology(), store)
        self.nodes.insert(number, node)
        self.stores.insert(number, store)
        self.by_id[node.id] = node
        for other in self.nodes:
            if other is not node:
                self.connect(node, other)
                self.connect(other, node)
        return node

    def ask_to_join(self, node: Node, seed: Node) -> None:
        node.paxos.outbox.append((seed.id, Join(node.member)))
        for _ in range(50):
            self.pass_time(10)
            if node.topology.epoch:
                return

    # Links.

    def connect(self, a: Node, b: Node) -> None:
        link = self.links[a.id, b.id] = MemoryLink(b.id)
        twin = self.back[a.id, b.id] = MemoryLink(a.id)
        link.pair_with(twin)
        a.link_up(link)

    def cut(self, a: Node, b: Node) -> None:
        """Breaks both connections between two nodes. The frames that were on their way are lost."""
        for x, y in ((a, b), (b, a)):
            self.close_end(x, self.back[y.id, x.id])
            self.close_end(x, self.links[x.id, y.id])

    def close_end(self, node: Node, link: MemoryLink) -> None:
        """Takes a node's end of a connection down, as if the peer had closed it. Tells the node if it had dialled the
        connection.
        """
        link.up = False
        if link is self.links[node.id, link.peer]:
            node.link_down(link)

    # Turns, frames and time.

    def begin(self, node: Node) -> None:
        """Begins a turn of a node at the cluster's current time."""
        node.begin(self.wall_ms, self.now_ms)

    def step(self, node: Node) -> None:
        """Ends the current turn of a node, and begins its next turn."""
        node.end_turn()
        self.begin(node)

    def carry(self, link: MemoryLink) -> None:
        """Delivers the frames that were sent on a link to the peer, without ending the peer's turn."""
        for message in link.take():
            self.by_id[link.peer].receive(link.other, message)

    def deliver(self) -> bool:
        """Delivers all datagrams, and the frames on all links that are up. Returns whether anything was delivered."""
        moved = self.deliver_datagrams()
        for links in (self.links, self.back):
            for link in links.values():
                if link.wire and link.up:
                    self.carry(link)
                    moved = True
        return moved

    def deliver_datagrams(self) -> bool:
        """Delivers the pending gossip datagrams, and returns whether any arrived. Between nodes without a working link they
        are lost.
        """
        moved = False
        for node in self.nodes:
            if not node.liveness.datagrams:
                continue
            packets = node.liveness.datagrams[:]
            node.liveness.datagrams[:] = []
            for packet in packets:
                link = self.links.get((node.id, packet.to))
                if self.udp and link is not None and link.up:
                    self.by_id[packet.to].liveness.receive(packet.payload, self.now_ms)
                    moved = True
        return moved

    def run(self) -> None:
        """Ends turns and delivers messages until no node sends anything more. No time passes."""
        for node in self.nodes:
            self.step(node)
        while self.deliver():
            for node in self.nodes:
                self.step(node)

    def pass_time(self, ms: float) -> None:
        """Advances the clocks, runs the timers that are due, and delivers messages until the cluster is quiet."""
        self.now_ms += ms
        self.wall_ms += int(ms)
        for node in self.nodes:
            self.begin(node)
            if node.timers.due_ms <= self.now_ms:
                node.run_timers()
        self.run()
