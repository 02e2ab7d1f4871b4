"""How many keys a bucket has in the whole cluster, from the counts that the stores keep (S9).

A node asks all owners that it reaches, and census.py compares their answers.

DBSIZE needs as many owners that agree as its level reads. If there are too few, it gets no count, and reads the keys.
Before its first such count, an owner waits for the transactions that are pending there (R21).
INFO, and DBSIZE at a level that reads one owner, take the best count of a majority, or of those that answer in time.
If some slots have no count at all, as just after a start, INFO estimates them from the others.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from math import inf
from operator import not_
from typing import NamedTuple

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import LOCAL, MAJORITY, ONE, Level
from ringwise.core.keyspace.census import Census, Report, Sample, samples_of
from ringwise.core.local.counts import Counts, total
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import KeyCounts, NodeId
from ringwise.core.slices import PACED_AT_ONCE

FRESH_MS = 250.0  # INFO uses a younger count again
SILENT_MS = 500.0  # then a count goes without the owners that have not answered
AGREE_MS = 1_500.0  # for owners that have to agree
AGAIN_MS = 20.0  # before owners that differ are asked again, at least
SETTLED_AT_ONCE = 512  # written keys, in a step
SETTLE_STEPS_MAX = 40  # then the counts are taken as they are
SUMMED_AT_ONCE = 16_384  # slots that have records: a few milliseconds
JOBS_MAX = 1_000


class BucketKeys(NamedTuple):
    """The keys of a bucket in the whole cluster."""

    keys: int
    expires: int  # keys with a time to live
    ttl_ms: int  # their mean time to live
    size_bytes: int = 0  # of one copy of their records


@dataclass(eq=False, slots=True)
class _Question:
    buckets: list[Bucket]
    census: Census
    epoch: int
    owner_set: list[int]  # of the topology in that epoch
    is_exact: bool
    done: Callable[[_Question], None]
    began_ms: float
    again_ms: float = 0.0
    pending: set[NodeId] = field(default_factory=set)
    counted: set[NodeId] = field(default_factory=set)

    def waits_at(self, owner: NodeId) -> bool:
        return self.is_exact and owner not in self.counted


class KeyCounter(NodeProtocol):
    """Counts keys for this node's clients, and its own for other nodes."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.buckets: dict[int, BucketKeys] = {}  # of the last `update`, by number, without empty ones
        self.record_bytes = 0  # the mean size of a record then
        self._updated_ms = -FRESH_MS
        self._waiting: list[Callable[[], None]] = []  # for an update
        self._questions: dict[int, _Question] = {}  # by id
        self._jobs: list[Iterator[None]] = []  # each counts this node's keys, a step in each run of the timer
        self._timer = self._timers.add(self._go_on)

    @property
    def stored(self) -> int:
        """The keys of all buckets of which this node has a copy."""
        return sum(counts.keys for prefix in self._live if (counts := self._store.counts(prefix, b"")))

    def count(self, bucket: Bucket, level: Level, done: Callable[[Counts | None], None]) -> None:
        """`done` gets None if some slots cannot be counted at this level."""

        def complete(question: _Question) -> None:
            census = question.census
            is_whole = not census.unsettled if question.is_exact else census.is_covered
            done(census.total(bucket.number) if is_whole else None)

        is_exact = level.r != 1 and not bucket.rules.evicts  # owners that evict need never have the same keys
        self._ask([bucket], level.read_scope, level.r if is_exact else None, complete)

    def count_each(self, buckets: list[Bucket], done: Callable[[Bucket, Counts | None], None]) -> None:
        """The same at level `one`, with one question for several buckets."""

        def complete(question: _Question) -> None:
            whole = {slots for slots, counted in _counted_slots(question).items() if counted == len(slots)}
            for bucket in buckets:
                done(bucket, question.census.total(bucket.number) if _slots(bucket) in whole else None)

        self._ask(buckets, ONE.read_scope, None, complete)

    def update(self, done: Callable[[], None]) -> None:
        """Calls `done` when `buckets` is up to date."""
        if self._now.now_ms < self._updated_ms + FRESH_MS:
            done()
            return
        self._waiting.append(done)
        if len(self._waiting) == 1:
            self._ask(list(self._buckets), LOCAL, None, self._updated)

    def _updated(self, question: _Question) -> None:
        self._publish(question)
        self._updated_ms = self._now.now_ms
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done()

    def _publish(self, question: _Question) -> None:
        found = _estimates(question)
        known = {
            number: each for number, each in self.buckets.items() if number not in found and self._buckets.get(number)
        }
        self.buckets = known | {
            number: BucketKeys(each.keys, each.expiring, max(0, each.ends_ms - self._now.wall_ms), each.size_bytes)
            for number, each in found.items()
            if each.keys
        }
        of_all = total(found.values())
        self.record_bytes = of_all.size_bytes // max(1, of_all.records)

    # -- asking

    def _ask(self, buckets: list[Bucket], scope: int, agreeing: int | None, done: Callable[[_Question], None]) -> None:
        """`agreeing` is like the R of a level. With None, the owners need not agree."""
        topology = self._topology
        numbers = set[int]().union(*(topology.owner_set[each.start : each.stop] for each in set(map(_slots, buckets))))
        if agreeing is None:
            census = Census(
                {each: topology.reachable(each, scope, self._peers.is_up) for each in numbers}, MAJORITY, ()
            )
        else:
            census = Census(
                {each: topology.in_scope(each, scope) for each in numbers}, agreeing, [each.number for each in buckets]
            )
        question = _Question(
            buckets, census, topology.epoch, topology.owner_set[:], agreeing is not None, done, self._now.now_ms
        )
        number = self._peers.next_id()
        self._questions[number] = question
        self._timer.after(AGAIN_MS)
        self._ask_owners(number, question)

    def _ask_owners(self, number: int, question: _Question) -> None:
        """Asks those of the unsettled sets, unless they owe an answer. The pauses between such rounds double."""
        me, now_ms = self._peers.me, self._now.now_ms
        question.again_ms = now_ms + max(AGAIN_MS, now_ms - question.began_ms)
        owners = {
            owner for replicas in question.census.unsettled.values() for owner in replicas.serving
        } - question.pending
        sampled = [bucket.number for bucket in question.buckets]
        for peer in self._peers.up(sorted(owners - {me})):
            question.pending.add(peer)
            message = KeyCounts(None, number, question.epoch, sampled=sampled, waits=question.waits_at(peer))
            self._peers.post_over_any_link(peer, message)
        if me in owners:
            question.pending.add(me)
            self._count_own(question.buckets, question.epoch, question.waits_at(me), partial(self._add, number, me))
        elif not question.pending:
            question.done(self._questions.pop(number))

    def _add(self, number: int, member: NodeId, report: Report) -> None:
        question = self._questions.get(number)
        if question is None or member not in question.pending:
            return
        question.pending.remove(member)
        if report.sets:
            question.counted.add(member)
        census = question.census
        census.add(member, report)
        if not census.unsettled or not (question.pending or (question.is_exact and census.may_settle)):
            question.done(self._questions.pop(number))
        elif member == self._peers.me and question.done == self._updated and census.is_covered:
            self._publish(question)  # for an INFO that cannot wait for the other owners

    def _go_on(self) -> float:
        jobs, self._jobs = self._jobs, []
        for job in jobs:
            self._step(job)
        now_ms = self._now.now_ms
        for number, question in list(self._questions.items()):
            is_late = now_ms >= question.began_ms + (AGREE_MS if question.is_exact else SILENT_MS)
            if is_late and self._peers.me not in question.pending:
                question.done(self._questions.pop(number))
            elif question.is_exact and now_ms >= question.again_ms:
                self._ask_owners(number, question)
        return now_ms + AGAIN_MS if self._questions else inf

    def receive(self, link: Link, message: KeyCounts) -> None:
        if message.buckets is None:
            self._answer(link.peer, message)
            return
        samples = {
            bucket: {number: Sample(Counts(*counts), expired, root) for number, (counts, expired, root) in sets.items()}
            for bucket, sets in message.samples.items()
        }
        self._add(message.id, link.peer, Report(message.sets, samples))

    # -- counting this node's keys

    def _answer(self, asker: NodeId, question: KeyCounts) -> None:
        def reply(report: Report) -> None:
            answer = KeyCounts(
                {},
                question.id,
                sets=sorted(report.sets),
                samples={bucket: {**sets} for bucket, sets in report.samples.items()},
            )
            self._peers.post_over_any_link(asker, answer)

        buckets = [bucket for bucket in self._buckets if bucket.number in question.sampled]
        self._count_own(buckets, question.epoch, question.waits, reply)

    def _count_own(self, buckets: list[Bucket], epoch: int, waits: bool, done: Callable[[Report], None]) -> None:
        if len(self._jobs) >= JOBS_MAX:
            done(Report((), {}))
        else:
            self._step(self._counting(buckets, epoch, waits, done))

    def _step(self, job: Iterator[None]) -> None:
        for _ in job:
            self._jobs.append(job)
            self._timer.wake()
            break

    def _await_transactions(self, buckets: list[Bucket]) -> Generator[None, None, bool]:
        """Returns whether those that are pending now have ended in time. Later ones had shown nothing when the count began."""
        rows, deadline_ms = self._shared.pending_rows, self._now.now_ms + AGREE_MS
        if rows.is_loading:
            return False
        prefixes = tuple(bucket.prefix for bucket in buckets)
        for walked, (name, changes) in enumerate(rows.snapshot(), 1):
            while name.startswith(prefixes) and rows.is_open(name, changes):
                if self._now.now_ms >= deadline_ms:
                    return False
                yield
            if not walked % PACED_AT_ONCE:
                yield
        return True

    def _counting(
        self, buckets: list[Bucket], epoch: int, waits: bool, done: Callable[[Report], None]
    ) -> Iterator[None]:
        """The numbers of the sets hold for one epoch, so in another one it reports nothing."""
        if waits and not (yield from self._await_transactions(buckets)):
            done(Report((), {}))
            return
        store, topology = self._store, self._topology
        for _ in range(SETTLE_STEPS_MAX):
            if store.settle(SETTLED_AT_ONCE) and store.fold(SETTLED_AT_ONCE):
                break
            yield
        sets = {number for number, replicas in enumerate(topology.sets) if self._peers.me in replicas.serving}
        if 0 in store.tree.ready:
            sets.difference_update(compress(topology.owner_set[: topology.slots], map(not_, store.tree.ready)))
        samples, summed = {}, 0
        for bucket in (each for each in buckets if store.counts_by_slot(each.prefix)[0]):
            if summed >= SUMMED_AT_ONCE:
                summed = 0
                yield
            packed, expired = store.counts_by_slot(bucket.prefix)
            tree = store.tree.buckets.get(bucket.prefix)
            samples[bucket.number] = samples_of(
                packed, expired, store.expired_bytes(bucket.prefix), tree.roots if tree else {}, topology.owner_set
            )
            summed += len(packed)
        done(Report(sets, samples) if topology.epoch == epoch else Report((), {}))


def _slots(bucket: Bucket) -> range:
    """Those that may have keys."""
    return bucket.slots[:1] if bucket.grouped else bucket.slots


def _counted_slots(question: _Question) -> dict[range, int]:
    """For the slots of each bucket: on how many of them an owner has reported."""
    census = question.census
    return {
        slots: len(slots)
        if census.is_covered
        else sum(map(census.is_reported, question.owner_set[slots.start : slots.stop]))
        for slots in set(map(_slots, question.buckets))
    }


def _estimates(question: _Question) -> dict[int, Counts]:
    """By the number of each bucket of which some slots were counted."""
    census, found = question.census, {}
    counted = _counted_slots(question)
    for bucket in question.buckets:
        if sampled := counted[slots := _slots(bucket)]:
            counts = census.total(bucket.number)
            found[bucket.number] = Counts(*(each * len(slots) // sampled for each in counts))._replace(
                ends_ms=counts.ends_ms
            )
    return found
