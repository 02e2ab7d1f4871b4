"""A cluster in which the owners of one slot change, as a test says (T4)."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import structs
from tests.core.nodes import Cluster, Heard
from tests.core.replacing import FAST

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.slot_moves import plan_moves
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM, Level
from ringwise.core.node import Node

KEY = b"k"
SLOT = slot_of(KEY)
OLD, NEW = b"old value", b"new value"
# An owner that misses a write does not get it later.
FORGETFUL = NodeConfig(repair_interval_ms=0, hints_max=0, step_pause_ms=0)


class Moves(Cluster):
    """Nodes of which three own the key. Only its slot moves."""

    def __init__(self, count: int = 5, config: NodeConfig = FAST, datacenters: tuple[str, ...] = ("",)) -> None:
        super().__init__(count, config, datacenters=datacenters)
        self.owners = [self.by_id[owner] for owner in self.nodes[0].topology.owners[SLOT]]
        self.others = [node for node in self.nodes if node not in self.owners]
        for store in self.stores:
            store.sync_mode = "off"

    def split(self, *some: Node) -> None:
        """From now on, these nodes reach only each other."""
        for node in some:
            for other in self.nodes:
                if other not in some:
                    self.cut(node, other)

    def heal(self) -> None:
        for (a, b), link in list(self.links.items()):
            if not link.up:
                self.connect(self.by_id[a], self.by_id[b])

    def until(self, done: Callable[[], bool]) -> None:
        for _ in range(2_000):
            if done():
                return
            self.pass_time(10)
        raise AssertionError("it does not happen")

    def write(self, node: Node, value: bytes, level: Level) -> bool:
        """Returns whether the write was acknowledged."""
        heard = Heard()
        node.put(KEY, value, level, heard, 0)
        return self.is_acknowledged(heard)

    def is_acknowledged(self, heard: Heard) -> bool:
        self.until(lambda: 0 in heard.outcomes)
        return heard.outcomes[0][0] in ("stored", "updated")

    def shows(self, value: bytes, node: Node, level: Level = QUORUM) -> bool:
        heard = Heard()
        node.get(KEY, level, heard, 0)
        self.until(lambda: 0 in heard.outcomes)
        outcome, record = heard.outcomes[0]
        assert outcome == "found" and isinstance(record, bytes), record
        return value in record

    def move(self, *planned: Node) -> None:
        """Plans these owners for the slot. The first of them proposes it."""

        def plan(document: Document) -> Document:
            owners = document.owners()
            owners[SLOT] = tuple(node.id for node in planned)
            settled = [(member.id, member.weight) for member in document.members]
            return plan_moves(structs.replace(document, settled=settled), owners)

        planned[0].paxos.propose(plan, lambda _: None, self.now_ms)
        self.until(lambda: self.is_moving(planned[0]))

    def is_moving(self, node: Node) -> bool:
        """As far as this node knows."""
        return node.topology.document is not None and bool(node.topology.document.settled)

    def copy(self, *planned: Node) -> None:
        """The last of these owners is new, and has copied the key. Its disk is slow, so it answers no reads yet."""
        new = planned[-1]
        new.store.sync_mode = "periodic"
        self.move(*planned)
        self.until(lambda: new.maintenance.bootstrap.active and new.maintenance.bootstrap.share == 1)

    def switch(self, new: Node, asked: Node) -> None:
        """The disk of the new owner has everything, so it answers reads, and `asked` knows it."""
        new.store.sync_mode = "off"
        self.until(lambda: new.id in asked.topology.serving[SLOT])

    def is_quiescent(self) -> bool:
        """The slot has moved, and no other node has a copy or a hint."""
        known = len({node.topology.epoch for node in self.nodes}) == 1 and not self.is_moving(self.nodes[0])
        return known and all(
            node.maintenance.surplus_copies.is_quiescent and node.hints.is_quiescent for node in self.nodes
        )
