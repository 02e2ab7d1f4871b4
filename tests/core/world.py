"""Nodes in several data centres, in one process."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, NEW, SLOT, Moves
from tests.core.replacing import FAST

from ringwise.core.cluster import bucket_rules
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.document import Document
from ringwise.core.config import NodeConfig
from ringwise.core.errors import Failure
from ringwise.core.node import Node

TWO, THREE = ("eu", "us"), ("eu", "us", "asia")


class World(Moves):
    def __init__(self, count: int = 6, config: NodeConfig = FAST, datacenters: tuple[str, ...] = TWO) -> None:
        self.crossed: list[bytes] = []  # frames between data centres
        self.silent: set[bytes] = set()  # nodes that get no frames, although their links stand
        super().__init__(count, config, datacenters)
        self.eu, self.us = self.nodes_in("eu"), self.nodes_in("us")

    def nodes_in(self, datacenter: str) -> list[Node]:
        """The owners of the key come first."""
        return [node for node in (*self.owners, *self.others) if node.member.dc == datacenter]

    def deliver(self) -> bool:
        for (sender, receiver), link in self.links.items():
            if receiver in self.silent:
                link.wire.clear()
            if self.by_id[sender].member.dc != self.by_id[receiver].member.dc:
                self.crossed += link.wire
        return super().deliver()

    def holders(self, value: bytes) -> set[Node]:
        return {node for node in self.nodes if value in (node.store.find(SLOT, node.bucket.row_key(KEY)) or b"")}

    def decide(self, request: Callable[[Callable[[Document | Failure], None]], None]) -> Document | Failure:
        results: list[Document | Failure] = []
        request(results.append)
        self.until(lambda: bool(results))
        return results[0]

    def create(self, name: str, settings: Settings) -> None:
        change = partial(bucket_rules.create, name=name, settings=settings)
        assert isinstance(self.decide(partial(self.eu[0].topology_requests.change_buckets, change)), Document)

    def write_in(self, name: str, node: Node) -> bool:
        heard, view = Heard(), node.select(name)
        assert view is not None
        view.put(KEY, NEW, view.bucket.level or view.bucket.default, heard, 0)
        return self.is_acknowledged(heard)

    def remove_eu(self) -> None:
        self.heal()
        self.split(*self.eu)
        self.until(
            lambda: isinstance(
                self.decide(partial(self.us[0].topology_requests.remove_datacenters, ["eu"], True)), Document
            )
        )

    def finish_moves(self, node: Node) -> None:
        for _ in range(2_000):
            self.pass_time(100)
            if not self.is_moving(node):
                return
        raise AssertionError("slots still move")
