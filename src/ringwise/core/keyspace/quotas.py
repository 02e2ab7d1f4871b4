"""Finds out which buckets have reached their quota (S11).

    the first live member counts the bytes of a bucket (key_counts.py) ─ BucketFull ─▶ all members refuse or allow growth

No write waits for a count. So a bucket may exceed its quota by what is written between two of them, which come more often as it
gets fuller. In a partition, each side has a member that counts.
"""

from __future__ import annotations

from math import ceil, inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.keyspace.key_counts import KeyCounter
from ringwise.core.local.counts import Counts
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import BucketFull

BETWEEN_COUNTS_MS = 200  # each takes every owner a few milliseconds
PAUSE_MS_MIN, PAUSE_MS_MAX = 500, 5_000  # between two counts of one bucket
COUNTS_IN_A_ROUND = 20  # reach all buckets, so that none waits longer. With more buckets, each count takes several
BYTES_PER_MS = 50_000  # that a bucket is taken to grow meanwhile


class Quotas:
    """Marks a bucket as full, so that it refuses growth, when it has reached its quota or its owners' disks are full."""

    def __init__(self, shared: SharedState, counter: KeyCounter) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._now = shared.now
        self._conditions = shared.conditions
        self.full: set[Bucket] = set()
        self._over_quota: set[Bucket] = set()
        self._lacking_disk: set[Bucket] = set()
        self._counter = counter
        self._limits: dict[Bucket, tuple[bytes, int]] = {}  # the incarnation and the quota of each that has one
        self._due_ms: dict[Bucket, float] = {}  # in the order of their last counts
        self._next_ms = 0.0
        self.apply_topology(TopologyChange(frozenset(), False))
        self._timer = shared.timers.add(self._count_next)

    def apply_topology(self, change: TopologyChange) -> None:
        """Takes the quotas of a new topology. A bucket that was emptied or has another quota counts as
        below it until it is measured.
        """
        before = self._limits
        self._limits = {each: (each.prefix, each.rules.quota_mb) for each in self._buckets if each.rules.quota_mb}
        same = {each for each, limit in self._limits.items() if before.get(each) == limit}
        kept = {each: due_ms for each, due_ms in self._due_ms.items() if each in same}
        # A changed bucket keeps its place in the order, so that its flushes delay neither its own count nor others.
        self._due_ms = {each: kept.get(each, 0.0) for each in (*self._due_ms, *self._limits) if each in self._limits}
        for bucket in self._over_quota - same:
            self._set(bucket, False)

    def _count_next(self) -> float:
        """At the first live member, begins to measure the buckets that are due. Returns when to run again."""
        topology = self._topology
        now_ms = self._now.now_ms
        has_quotas = self._limits and topology.formed
        if not (has_quotas and is_first(tuple(topology.members), self._peers.me, self._peers.is_up)):
            return inf
        if now_ms < (due_ms := max(self._next_ms, min(self._due_ms.values()))):
            return due_ms
        due = [bucket for bucket, due_ms in self._due_ms.items() if due_ms <= now_ms]
        limits = {bucket: self._limits[bucket] for bucket in due[: ceil(len(self._limits) / COUNTS_IN_A_ROUND)]}
        for bucket in limits:
            del self._due_ms[bucket]
            self._due_ms[bucket] = now_ms + PAUSE_MS_MAX
        self._next_ms = now_ms + BETWEEN_COUNTS_MS
        self._counter.count_each(list(limits), lambda bucket, counts: self._counted(bucket, limits[bucket], counts))
        return self._next_ms

    def _counted(self, bucket: Bucket, limit: tuple[bytes, int], counts: Counts | None) -> None:
        """Decides whether a bucket has reached its quota, tells the other members, and schedules the next count.

        Without `counts`, the earlier decision stands. The count is ignored if the bucket's `limit` has changed since it began.
        """
        if self._limits.get(bucket) != limit:
            return
        room_bytes = (limit[1] << 20) - counts.size_bytes if counts is not None else 0
        self._due_ms[bucket] = self._now.now_ms + min(max(room_bytes / BYTES_PER_MS, PAUSE_MS_MIN), PAUSE_MS_MAX)
        self._timer.at(self._due_ms[bucket])
        if counts is not None:
            self._set(bucket, room_bytes <= 0)
            for peer in self._peers.up(self._topology.members):
                self._peers.post_over_any_link(peer, BucketFull(bucket.number, *limit, room_bytes <= 0))

    def receive(self, _link: Link, message: BucketFull) -> None:
        bucket = self._buckets.get(message.bucket)
        if bucket is not None and self._limits.get(bucket) == (message.incarnation, message.quota_mb):
            self._set(bucket, message.is_full)

    def set_lacking_disk(self, buckets: set[Bucket]) -> None:
        """Makes exactly these buckets refuse growth for lack of disk space (S12)."""
        if buckets != self._lacking_disk:
            self._lacking_disk = buckets
            self._apply()

    def _apply(self) -> None:
        before = self.full
        self.full = self._over_quota | self._lacking_disk
        for bucket in before | self.full:
            bucket.is_full = bucket in self.full
            bucket.lacks_disk = bucket in self._lacking_disk
        self._buckets.tell_watchers()

    def _set(self, bucket: Bucket, is_over: bool) -> None:
        if (bucket in self._over_quota) == is_over:
            return
        self._over_quota ^= {bucket}
        self._apply()
        if labels := ", ".join(sorted(each.label for each in self._over_quota)):
            self._conditions.set(
                "bucket_full",
                f"writes that add data are refused in bucket {labels}, because its quota is reached",
                "delete keys there, or give it more room with 'ringwise bucket set' and --quota-mb",
            )
        else:
            self._conditions.clear("bucket_full")
