"""Replicas of one record, and the laws of their merge."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import permutations

from tests.core.changes import Change, Expire, Increment

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data import record
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.types import counter as counters
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.operations.counters import increment_once
from ringwise.core.operations.working_copy import WorkingCopy

LIMIT = 1 << 30  # bytes of a collection
NOW_MS = 1_000_000


@dataclass
class Replica:
    """A node with its copy of one key; `known`: the operations in it, in the model."""

    name: int
    dots: DotSource = field(init=False)
    state: bytes = b""
    stamp: int = 0
    known: frozenset[int] = frozenset()

    def __post_init__(self) -> None:
        self.dots = DotSource(bytes([self.name]) * 6, b"here")

    def next_stamp(self) -> int:
        self.stamp = max(self.stamp, versions.max_stamp(self.state)) + 1
        return self.stamp

    def set(self, value: bytes, expiry_ms: int = 0, tombstone: bool = False) -> None:
        write = Write(value, expiry_ms=expiry_ms, tombstone=tombstone)
        self.state = self.dots.write(self.state, write, self.next_stamp())

    def incr(self, amount: int | str = 1, wall_ms: int = NOW_MS) -> bytes:
        number = amount if isinstance(amount, int) else counters.decimal_of(amount.encode())
        self.state = Increment(number).apply(self.dots, self.state, self.next_stamp(), wall_ms)
        shown = self.value(wall_ms)
        assert shown is not None
        return shown

    def once(self, amount: int, counter: int, session: bytes = b"s", wall_ms: int = NOW_MS) -> bytes | None:
        change = Change(increment_once, amount, session, counter)
        self.state = change.apply(self.dots, self.state, self.next_stamp(), wall_ms)
        return self.value(wall_ms)

    def expire(self, expiry_ms: int, wall_ms: int = NOW_MS) -> None:
        self.state = Expire(expiry_ms).apply(self.dots, self.state, self.next_stamp(), wall_ms)

    def value(self, wall_ms: int = NOW_MS) -> bytes | None:
        return reading.value_of(self.state, wall_ms)

    def merge(self, state: bytes) -> None:
        self.state = versions.merge(self.state, state)


def run(replica, operation, *arguments):
    clock = HybridClock(0, replica.next_stamp())
    working_copy = WorkingCopy(replica.state, NOW_MS, NOW_MS, replica.dots, clock, Bucket(BucketRules()))
    result = operation(working_copy, *arguments)
    replica.state, replica.stamp = working_copy.record, clock.last
    return result


def replicas(count: int = 3) -> list[Replica]:
    return [Replica(name + 1) for name in range(count)]


def meet(*nodes: Replica) -> None:
    for a in nodes:
        for b in nodes:
            a.merge(b.state)


def merge_keeps_its_laws(*states: bytes) -> None:
    """Commutative, associative, idempotent, and one encoding for one state."""

    def merge(x: bytes, y: bytes) -> bytes:
        return record.encoded(versions.merge(x, y))

    for x, y, z in permutations(states):
        assert merge(x, y) == merge(y, x)
        assert merge(merge(x, y), z) == merge(x, merge(y, z))
        assert merge(x, merge(x, y)) == merge(x, y)
        assert record.encode(record.decode(merge(x, y))) == merge(x, y)
