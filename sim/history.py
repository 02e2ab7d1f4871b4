"""The record of a history: what clients asked, which replies they got, and when. The checks compare it with what nodes wrote.

The outcome of an operation is

    ok        acknowledged at its level
    refused   certainly not applied: no read may ever show it
    unknown   the node said so, or the connection ended first: it may have been applied, or be applied later
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Any, Literal

N = 3  # copies of each key

Outcome = Literal["open", "ok", "refused", "unknown"]
Dot = tuple[bytes, int]
Vector = dict[bytes, int]  # by actor: the counter up to which its dots are covered

WRITES = frozenset({"set", "update", "put", "delete"})
READS = frozenset({"get", "inspect"})
SLOPPY = frozenset({"one", "quorum", "local_one", "local_quorum"})  # levels at which fallback nodes count
DEFAULT_LEVELS = frozenset({"quorum", "local_quorum"})
FLUSH_TIMEOUT_MS = 6_000.0  # more than the deadline of the node

# Buckets beside the default one. The first letter of a key names its bucket.
OTHER = 3
UNCORRECTED_MS_MAX = 2_000  # V7: a second of skew, and as much for the error of the slowest measurement
LAST_WINS, EXPIRING, MERGED = 4, 5, 6  # they have rules of their own (checks/bucket_rules.py)
RULED = {b"w": LAST_WINS, b"t": EXPIRING, b"m": MERGED}
BUCKETS = {b"b": OTHER, **RULED}
ALL_BUCKETS = -1  # of a flush


def bucket_of(key: bytes) -> int:
    return BUCKETS.get(key[:1], 0)


@dataclass(slots=True)
class Operation:
    """A command of a client, or its part about one key. `workload.command_of` shows the command for each kind."""

    number: int
    client: int
    node: str  # the node to which the client is connected
    kind: str
    key: bytes
    level: str
    r: int  # how many owners the read needs, if it promises to meet earlier writes; else 0
    w: int
    began_ms: float
    value: bytes = b""  # the value that it writes, which is unique in the history and so identifies the write
    command: str = ""
    ended_ms: float = 0.0
    outcome: Outcome = "open"
    error: str = ""
    result: bytes | None = None  # the value of a `get`, the old value of an `update`, the sum of an increment
    siblings: list[bytes] = field(default_factory=list)  # of an `inspect`; or the members of a collection
    context: bytes = b""  # the causal context that the client sends
    new_context: bytes = b""  # the causal context in the reply
    amount: int = 0  # of an increment: a bit of its own, so that the sum shows which increments count
    sequence: int = 0  # of an increment that can be repeated
    bucket: int = 0  # of a flush
    # On a linearizable key, or in a mixed history, these are the command without its key, and the reply.
    call: tuple[bytes, ...] = ()
    reply: Any = None
    dot: Dot | None = None  # of a delete, which has no value to identify it
    sloppy_w: int = 0  # So many machines have to store a SET for which a fallback node has counted.
    datacenter: str = ""  # at a local level: the one whose owners count

    def end(self, now_ms: float, reply: object) -> None:
        """Records the time of the reply, and the outcome that follows from the reply."""
        self.ended_ms = now_ms
        if isinstance(reply, Exception):
            self.error = str(reply)
            self.outcome = "unknown" if self.error.startswith("UNKNOWN") else "refused"
        else:
            self.outcome = "ok"
            self.reply = reply

    def shares_owners(self, other: Operation) -> bool:
        """Returns whether the quorums of both operations are counted among the same owners.

        That is so if both count in the same data centre or in the whole cluster, or if either needs a majority in every data
        centre (R10).
        """
        return self.datacenter == other.datacenter or not {self.level, other.level}.isdisjoint(("each_quorum", "all"))

    def meets(self, write: Operation) -> bool:
        """Returns whether the read quorum of this operation must overlap with the quorum of the write (R + W > N)."""
        return self.r + write.w > N and self.shares_owners(write)

    @property
    def writes(self) -> bool:
        return self.kind in WRITES

    @property
    def values(self) -> list[bytes]:
        """Returns all values that the reply shows: the siblings, and the result if there is one."""
        return self.siblings if self.result is None else [*self.siblings, self.result]

    def before(self, other: Operation) -> bool:
        """Returns whether this operation was acknowledged before `other` was sent."""
        return self.outcome == "ok" and self.ended_ms < other.began_ms

    def __str__(self) -> str:
        return f"#{self.number}"

    def describe(self) -> str:
        client = f"client {self.client} at {self.node}"
        reply = self.error or ", ".join(value.decode("ascii", "backslashreplace") for value in self.values)
        if self.call and self.outcome == "ok":
            reply = repr(self.reply)
        elif self.kind in READS and not reply:
            reply = "no value"
        ended = f" at {self.ended_ms:.1f}" if self.ended_ms else ""
        outcome = f"{self.outcome}{ended}{': ' if reply else ''}{reply}"
        return f"{self.began_ms:9.1f}  #{self.number} {client}: {self.command} ({self.level})  {outcome}"


@dataclass(frozen=True)
class Violation:
    """A broken promise: the check that found it, the key if it is about one, and the operations that show it."""

    check: str
    key: bytes
    text: str
    operations: tuple[Operation, ...] = ()

    def __str__(self) -> str:
        key = f"{self.key.decode()}: " if self.key else ""
        lines = [f"{self.check}: {key}{self.text}", *(operation.describe() for operation in self.operations)]
        return "\n        ".join(lines)


@dataclass(slots=True)
class Scan:
    """A scan of all keys. The client asks any node for each page, and asks again if a page gets no answer."""

    client: int
    level: str
    r: int
    count: int
    began_ms: float
    ended_ms: float = inf  # when the last page came
    cursor: int = 0
    keys: set[bytes] = field(default_factory=set)
    pages: list[Operation] = field(default_factory=list)

    def __str__(self) -> str:
        return f"the scan of client {self.client} at {self.level}, {self.began_ms:.1f} to {self.ended_ms:.1f} ms,"


@dataclass(slots=True)
class Death:
    """Records that one node called another node dead, although the other node was running."""

    observer: str
    member: str
    time_ms: float
    disturbed_ms: float  # when the member was last away, or the network worse than usual


@dataclass(slots=True)
class Partition:
    """A period in which nothing passes between the nodes of `side` and the other nodes."""

    side: list[str]
    began_ms: float
    ended_ms: float = inf

    def spans(self, operation: Operation) -> bool:
        return self.began_ms < operation.began_ms and operation.ended_ms < self.ended_ms

    def separates(self, one: Operation, other: Operation) -> bool:
        """Returns whether two answered operations have run wholly within this partition, on different sides."""
        return (one.node in self.side) != (other.node in self.side) and self.spans(one) and self.spans(other)


@dataclass(slots=True)
class Flush:
    """A FLUSHDB or FLUSHALL that was not refused. It takes effect between the two times, if at all."""

    began_ms: float
    ended_ms: float
    acknowledged: bool


class Flushes:
    """The FLUSHDB and FLUSHALL commands of a history that may have emptied one bucket."""

    def __init__(self, history: History, bucket: int) -> None:
        operations = history.operations
        sent = [operation for operation in operations if operation.kind == "flush" and operation.outcome != "refused"]
        acknowledged = [flush for flush in sent if flush.outcome == "ok"]
        self.all: list[Flush] = []
        for flush in sent:
            if flush.bucket in (bucket, ALL_BUCKETS) and not history.had_to_refuse(flush):
                # If the outcome is unknown, the flush may take effect until a later one does: one that began when the
                # coordinator had given up.
                later = [each.ended_ms for each in acknowledged if each.began_ms > flush.began_ms + FLUSH_TIMEOUT_MS]
                ended_ms = flush.ended_ms if flush.outcome == "ok" else min(later, default=inf)
                self.all.append(Flush(flush.began_ms, ended_ms, flush.outcome == "ok"))

    def may_remove(self, write: Operation, later: Operation) -> bool:
        """Returns whether a flush may have removed the write before the operation `later` ended.

        Even an earlier flush may remove a write whose client has asked for less than a majority, because the write may have
        gone to a node that had not heard of the flush (T5).
        """
        is_weak = write.level not in DEFAULT_LEVELS and write.w <= N // 2
        return any(
            flush.began_ms < later.ended_ms and (flush.ended_ms > write.began_ms or is_weak) for flush in self.all
        )

    def must_remove(self, write: Operation, later: Operation) -> bool:
        """Returns whether an acknowledged flush lies wholly between the end of the write and the start of the operation
        `later`.
        """
        return any(
            flush.acknowledged and write.ended_ms < flush.began_ms and flush.ended_ms < later.began_ms
            for flush in self.all
        )


@dataclass(slots=True)
class History:
    """All that clients did and saw in one run, and the faults that limit what was promised to them."""

    operations: list[Operation] = field(default_factory=list)
    scans: list[Scan] = field(default_factory=list)
    faults: int = 0
    steps: list[tuple[float, str]] = field(default_factory=list)  # what the nemesis did, and when
    disorder: list[tuple[float, float]] = field(default_factory=list)  # when frames could overtake each other
    partitions: list[Partition] = field(default_factory=list)
    fallbacks: list[tuple[bytes, float]] = field(default_factory=list)  # when fallback nodes counted, and for which key
    damaged: set[bytes] = field(default_factory=set)  # keys of which an owner's record was damaged
    emptied_ms: list[float] = field(default_factory=list)  # when a machine lost its disk
    removed: bool = False  # a dead member was removed, with its data
    members_changed: bool = False
    copies_changed: bool = False  # The number of copies differed from N for a while.
    merge_failures_ms: list[float] = field(default_factory=list)
    deaths: list[Death] = field(default_factory=list)
    skews_ms: list[int] = field(default_factory=list)  # how far off clocks were set
    has_corrected_clocks: bool = False  # Each node with a wrong clock knew the time of a right majority (V7).
    pipelines_from_ms: float = inf  # from when on the order within a pipeline is promised

    @property
    def clock_difference_ms(self) -> int:
        """Returns an upper bound for the difference between the times of any two nodes during the history."""
        limit_ms = UNCORRECTED_MS_MAX if self.has_corrected_clocks else inf
        skews_ms = [0, *(int(max(-limit_ms, min(each, limit_ms))) for each in self.skews_ms)]
        return max(skews_ms) - min(skews_ms)

    def had_to_refuse(self, flush: Operation) -> bool:
        """Returns whether a flush was answered with UNKNOWN, although the nodes that were cut off from it all the while
        could acknowledge a write at a default level (T3). Such a flush excuses no loss.
        """
        return flush.error.startswith("UNKNOWN") and any(
            partition.separates(flush, write)
            for write in self.operations
            if write.kind == "set" and write.outcome == "ok" and write.level in DEFAULT_LEVELS
            for partition in self.partitions
        )

    def with_fallbacks(self) -> Iterator[Operation]:
        """Yields the operations whose sloppy quorum may have counted a fallback node in place of an owner (R2)."""
        times: defaultdict[bytes, list[float]] = defaultdict(list)
        for key, time_ms in self.fallbacks:
            times[key].append(time_ms)
        for operation in self.operations:
            counted_ms = times[operation.key] if operation.level in SLOPPY else []
            if any(operation.began_ms <= time_ms <= operation.ended_ms for time_ms in counted_ms):
                yield operation

    def weaken_promises(self) -> None:
        """Lowers the outcome, R and W of operations to what is still promised after the faults of this history.

        Lost disks, damaged records, changes of the members or of N, and fallback nodes each weaken some promises.
        """
        for operation in self.operations:
            # A write that less than a majority acknowledged may have been on the one lost disk or damaged record alone (T4, S4).
            lost = operation.key in self.damaged or any(operation.began_ms < time_ms for time_ms in self.emptied_ms)
            if (lost or self.removed) and operation.outcome == "ok" and operation.w <= N // 2:
                operation.outcome = "unknown"
            if self.members_changed:  # the earlier and the present owners have a majority in common, and not more (T4)
                operation.r *= operation.r > N // 2
                operation.w *= operation.w > N // 2
            if self.copies_changed:  # numbers may be no majority any more, and `all` may be two
                majority = 0 if operation.level.startswith("r=") else N // 2 + 1
                operation.r = min(operation.r, majority)
                operation.w = min(operation.w, majority)
        for operation in self.with_fallbacks():
            if operation.kind == "set":
                operation.sloppy_w = operation.sloppy_w or operation.w
            operation.r = operation.w = 0  # its quorum need not meet others (R2)

    def in_order(self, from_ms: float, to_ms: float) -> bool:
        """Returns whether every link delivered its frames in order, as TCP does, during the whole of this period."""
        return not any(begin <= to_ms and from_ms <= end for begin, end in self.disorder)
