"""A cluster with a `memory` bucket, whose nodes evict a key when a test says so (S7)."""

from __future__ import annotations

from functools import partial

from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, SLOT, Moves
from tests.core.replacing import FAST

from ringwise.core.bucket_view import BucketView
from ringwise.core.cluster import bucket_rules
from ringwise.core.consistency import ALL, LOCAL_QUORUM, QUORUM, Level
from ringwise.core.node import Node


class Cache(Moves):
    def __init__(self, count=4, config=FAST, datacenters=("",), **settings) -> None:
        super().__init__(count, config, datacenters)
        self.level = LOCAL_QUORUM if datacenters[0] else QUORUM
        create = partial(bucket_rules.create, name="cache", settings=bucket_rules.Settings(engine="memory", **settings))
        self.nodes[0].topology_requests.change_buckets(create, lambda _: None)
        self.until(lambda: all(node.select("cache") for node in self.nodes))
        self.row_key = self.view(self.nodes[0]).bucket.row_key(KEY)

    def view(self, node: Node) -> BucketView:
        view = node.select("cache")
        assert isinstance(view, BucketView)
        return view

    def set(self, node: Node, value: bytes) -> None:
        self.view(node).put(KEY, value, self.level, heard := Heard(), 0)
        assert self.is_acknowledged(heard)

    def update(self, node: Node, operation: str, *arguments: bytes | int) -> None:
        self.view(node).update(KEY, operation, arguments, self.level, heard := Heard(), 0)
        assert self.is_acknowledged(heard), heard.outcomes

    def read(self, node: Node, level: Level = ALL) -> bytes:
        self.view(node).get(KEY, level, heard := Heard(), 0)
        self.until(lambda: 0 in heard.outcomes)
        _, record = heard.outcomes[0]
        assert isinstance(record, bytes), record
        return record

    def evict(self, *nodes: Node) -> None:
        for node in nodes:
            self.stores[self.nodes.index(node)].victims.append(self.row_key)
            self.step(node)

    def holders(self) -> list[Node]:
        return [node for node in self.nodes if node.store.find(SLOT, self.row_key)]
