"""How many keys a bucket has in the whole cluster, from the counts that the stores keep (S9).

One owner counts each slot: the asking node, or else the first owner that it can reach. The question names the members that it
cannot, so all owners agree on their shares. The sum is exact while the owners of each slot have the same records,
but for keys that have expired since collection last looked.

If that fails, as just after a start, INFO shows an estimate from this node's own slots.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from functools import partial
from operator import and_
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import KeyCounts, NodeId
from ringwise.core.replica.counts import Counts, total
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

FRESH_MS = 250.0  # INFO uses a younger count again
SILENT_MS = 500.0  # then other owners count the share of a member
SETTLED_AT_ONCE = 512  # written keys, in a tick
SETTLE_TICKS_MAX = 40  # then the counts are taken as they are
SUMMED_AT_ONCE = 16_384  # slots that have records: a millisecond
JOBS_MAX = 1_000

ByBucket: TypeAlias = dict[int, Counts]  # by number, without those that could not be counted


class BucketKeys(NamedTuple):
    """The keys of a bucket in the whole cluster."""

    keys: int
    expires: int  # keys with a time to live
    ttl_ms: int  # their mean time to live


@dataclass(eq=False, slots=True)
class _Question:
    buckets: list[Bucket]
    down: frozenset[NodeId]
    done: Callable[[ByBucket], None]
    asked_ms: float
    pending: set[NodeId]
    shares: list[ByBucket] = field(default_factory=list)


class KeyCounter(NodeProtocol):
    """Counts keys for this node's clients, and its share for other nodes."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.buckets: dict[int, BucketKeys] = {}  # of the last `update`, by number, without empty ones
        self.record_bytes = 0  # the mean size of a record then
        self._updated_ms = -FRESH_MS
        self._waiting: list[Callable[[], None]] = []  # for an update
        self._questions: dict[int, _Question] = {}  # by id
        self._jobs: list[Iterator[None]] = []  # each counts a share, a step in a tick

    @property
    def stored(self) -> int:
        """The keys of all buckets of which this node has a copy."""
        return sum(counts.keys for prefix in self._live if (counts := self._store.counts(prefix, b"")))

    def count(self, bucket: Bucket, done: Callable[[Counts | None], None]) -> None:
        """`done` gets None if some slots cannot be counted."""
        self._ask([bucket], (), lambda counts: done(counts.get(bucket.number)))

    def update(self, done: Callable[[], None]) -> None:
        """Calls `done` when `buckets` is up to date."""
        if self._now.now_ms < self._updated_ms + FRESH_MS:
            done()
            return
        self._waiting.append(done)
        if len(self._waiting) == 1:
            self._ask(list(self._buckets), (), self._complete)

    def _complete(self, counted: ByBucket) -> None:
        """Estimates the buckets that were not counted, from this node's slots that are ready."""
        missing = [bucket for bucket in self._buckets if bucket.number not in counted]
        if not missing:
            self._updated(counted)
            return
        owned = self._topology.serving.where(lambda owners: self._peers.me in owners)
        sample = bytes(map(and_, owned, self._store.tree.ready))

        def scale(share: ByBucket) -> None:
            for bucket in missing:
                slots = bucket.slots[:1] if bucket.grouped else bucket.slots
                if (sampled := sample.count(1, slots.start, slots.stop)) and (counts := share.get(bucket.number)):
                    scaled = Counts(*(each * len(slots) // sampled for each in counts))
                    counted[bucket.number] = scaled._replace(ends_ms=counts.ends_ms)
            self._updated(counted)

        self._count_share(missing, sample, scale)

    def _updated(self, found: ByBucket) -> None:
        known = {
            number: each for number, each in self.buckets.items() if number not in found and self._buckets.get(number)
        }
        self.buckets = known | {
            number: BucketKeys(each.keys, each.expiring, max(0, each.ends_ms - self._now.wall_ms))
            for number, each in found.items()
            if each.keys
        }
        of_all = total(found.values())
        self._updated_ms, self.record_bytes = self._now.now_ms, of_all.size_bytes // max(1, of_all.records)
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done()

    # -- asking

    def _ask(self, buckets: list[Bucket], silent: Collection[NodeId], done: Callable[[ByBucket], None]) -> None:
        topology, me = self._topology, self._peers.me
        owners = {owner for replicas in topology.sets for owner in replicas.serving}
        down = frozenset(owners - {me, *self._peers.up(sorted(owners))}).union(silent)
        counters = {
            slots: {
                _counter(topology.sets[number], me, down)
                for number in set(topology.owner_set[slots.start : slots.stop])
            }
            for slots in {bucket.slots for bucket in buckets}
        }
        buckets = [bucket for bucket in buckets if None not in counters[bucket.slots]]
        asked = {each for bucket in buckets for each in counters[bucket.slots] if each is not None}
        if not asked:
            done({})
            return
        number = self._peers.next_id()
        self._questions[number] = _Question(buckets, down, done, self._now.now_ms, set(asked))
        message = KeyCounts(None, number, topology.epoch, sorted(down), [bucket.number for bucket in buckets])
        for peer in sorted(asked - {me}):
            self._peers.post_over_any_link(peer, message)
        if me in asked:
            self._count_share(buckets, self._share(me, down), partial(self._add, number, me))

    def _add(self, number: int, member: NodeId, share: ByBucket) -> None:
        question = self._questions.get(number)
        if question is None or member not in question.pending:
            return
        question.pending.remove(member)
        question.shares.append(share)
        if not question.pending:
            del self._questions[number]
            complete = set(share).intersection(*question.shares)
            question.done({bucket: total(each[bucket] for each in question.shares) for bucket in complete})

    def tick(self) -> None:
        jobs, self._jobs = self._jobs, []
        for job in jobs:
            self._step(job)
        for number, question in list(self._questions.items()):
            silent = question.pending - {self._peers.me}
            if silent and self._now.now_ms >= question.asked_ms + SILENT_MS:
                del self._questions[number]
                self._ask(question.buckets, question.down | silent, question.done)

    def receive(self, link: Link, message: KeyCounts) -> None:
        if message.buckets is not None:
            self._add(message.id, link.peer, {number: Counts(*each) for number, each in message.counts.items()})
        else:
            self._answer(link.peer, message)

    # -- counting a share

    def _answer(self, asker: NodeId, question: KeyCounts) -> None:
        def reply(share: ByBucket) -> None:
            self._peers.post_over_any_link(asker, KeyCounts({}, question.id, counts={**share}))

        buckets = [bucket for bucket in self._buckets if bucket.number in question.numbers]
        is_same = question.epoch == self._topology.epoch
        self._count_share(buckets if is_same else [], self._share(asker, question.down), reply)

    def _share(self, asker: NodeId, down: Collection[NodeId]) -> bytes:
        return self._topology.slots_where(lambda replicas: _counter(replicas, asker, down) == self._peers.me)

    def _count_share(self, buckets: list[Bucket], slots: bytes, done: Callable[[ByBucket], None]) -> None:
        if len(self._jobs) >= JOBS_MAX:
            done({})
        else:
            self._step(self._counting(buckets, slots, done))

    def _step(self, job: Iterator[None]) -> None:
        for _ in job:
            self._jobs.append(job)
            break

    def _counting(self, buckets: list[Bucket], slots: bytes, done: Callable[[ByBucket], None]) -> Iterator[None]:
        epoch = self._topology.epoch
        for _ in range(SETTLE_TICKS_MAX):
            if self._store.settle(SETTLED_AT_ONCE):
                break
            yield
        share: ByBucket = {}
        summed = 0
        for bucket in buckets:
            if summed >= SUMMED_AT_ONCE:
                summed = 0
                yield
            if (counts := self._store.counts(bucket.prefix, slots)) is not None:
                expired = min(counts.expiring, self._store.expired(bucket.prefix, slots))
                share[bucket.number] = counts._replace(keys=counts.keys - expired, expiring=counts.expiring - expired)
                summed += min(counts.records, len(bucket.slots)) + min(expired, len(bucket.slots))
        done(share if self._topology.changed_max <= epoch else {})


def _counter(replicas: Replicas, asker: NodeId, down: Collection[NodeId]) -> NodeId | None:
    """The owner that counts these slots."""
    return asker if asker in replicas.serving else next((each for each in replicas.serving if each not in down), None)
