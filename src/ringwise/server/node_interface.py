"""What client connections need of a node (core/node.py)."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from typing import Any, Protocol, TypeVar

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.cluster.paxos import Change
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import Level
from ringwise.core.coordinator.explain import Explanation
from ringwise.core.coordinator.key_estimate import KeyEstimate
from ringwise.core.coordinator.merge_functions import MergeFunctions
from ringwise.core.coordinator.read_batch import About
from ringwise.core.coordinator.reserving import Reserving
from ringwise.core.coordinator.scan import Done
from ringwise.core.coordinator.write_relay import RelaySender
from ringwise.core.data.versions import Write
from ringwise.core.errors import Failure, NotReady
from ringwise.core.gossip.liveness import Liveness
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.operations.table import Step
from ringwise.core.repair.anti_entropy import AntiEntropy
from ringwise.core.repair.bootstrap import Bootstrap
from ringwise.core.replica.late_writes import LateWrites
from ringwise.core.replica.reservations import Reservations
from ringwise.core.replica.restore import RestoreReceiver
from ringwise.core.sink import Sink
from ringwise.core.status_conditions import Conditions
from ringwise.core.tombstones.collector import TombstoneCollector
from ringwise.core.topology_requests import LostMember
from ringwise.core.turn_clock import TurnClock

T = TypeVar("T")


class Node(Protocol):
    """The whole node, or its view of one bucket (core/node.py)."""

    id: NodeId
    topology: Topology
    config: NodeConfig
    dirty: list[Any]  # sessions with replies ready; the node calls flush() on each at the end of the turn
    now: TurnClock
    rng: random.Random
    linked_since: dict[NodeId, int]  # members with a link dialled from here, and its wall-clock time in ms
    bucket: Bucket  # the bucket that its operations are on
    conditions: Conditions
    repair: AntiEntropy
    hints: HintedHandoff
    late_writes: LateWrites
    reserving: Reserving
    reservations: Reservations
    fallbacks: Fallbacks
    relays: RelaySender
    liveness: Liveness
    restore: RestoreReceiver
    bootstrap: Bootstrap
    tombstones: TombstoneCollector
    merging: MergeFunctions
    key_estimate: KeyEstimate

    @property
    def name(self) -> str: ...
    def put(self, key: bytes, value: bytes, level: Level, sink: Sink, index: int) -> None: ...
    def get(self, key: bytes, level: Level, sink: Sink, index: int, *, about: About | None = None) -> None: ...
    def write(self, key: bytes, write: Write, level: Level, sink: Sink, index: int) -> None: ...
    def run(self, key: bytes, step: Step, level: Level, sink: Sink, index: int) -> None: ...
    def scan(self, cursor: int, count: int, level: Level, done: Done, first_only: bool = False) -> None: ...
    def select(
        self, label: str
    ) -> Any: ...  # the node with another bucket; None if there is none of that name or number
    def flush(self, done: Callable[[Failure | None], None]) -> None: ...
    def flush_all(self, done: Callable[[Failure | None], None]) -> None: ...
    def change_buckets(self, change: Change, done: Callable[[Document | Failure], None]) -> None: ...
    def replace(self, name: str, done: Callable[[LostMember | Failure], None]) -> None: ...
    def set_pace(self, keys_per_s: int, done: Callable[[Document | Failure], None]) -> None: ...
    def set_weight(self, name: str, weight: float, done: Callable[[Document | Failure], None]) -> None: ...
    def remove(self, name: str, done: Callable[[Document | Failure], None]) -> None: ...
    def remove_datacenters(
        self,
        names: Collection[str],
        force: bool,
        done: Callable[[Document | Failure], None],
        drop: Collection[str] = (),
    ) -> None: ...
    def abort(self, done: Callable[[Document | Failure], None]) -> None: ...
    def explain(self, key: bytes, done: Callable[[Explanation | Failure], None]) -> None: ...
    def compute(self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None: ...
    def after(self, delay_ms: float, call: Callable[[], None]) -> None: ...
    def cut_turn(self) -> None: ...
    def is_up(self, node: NodeId) -> bool: ...


def default_level(node: Node) -> Level:
    """R2: the level if neither request, connection nor bucket has one."""
    name = node.config.default_level
    return Level.parse(name.encode()) if name else node.bucket.default


def is_up(node: Node, member: NodeId) -> bool:
    return member == node.id or node.is_up(member)


def members_up(node: Node) -> set[NodeId]:
    return {member for member in node.topology.members if is_up(node, member)}


def check_in_cluster(topology: Topology) -> None:
    if not topology.epoch:
        raise NotReady("this node is in no cluster yet")
