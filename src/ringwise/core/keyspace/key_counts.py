"""How many keys a bucket has in the whole cluster, from the counts that the stores keep (S9).

A node asks all owners that it reaches, and census.py compares their answers.

DBSIZE needs as many owners that agree as its level reads. If there are too few, it gets no count, and reads the keys.
Before its first such count, an owner waits for the transactions that are pending there (R21).
INFO, and DBSIZE at a level that reads one owner, take the best count of a majority, or of those that answer in time.
If some slots have no count at all, as just after a start, INFO estimates them from the others.

Each count is a job at the node that asks, and one at each owner. They hold no record (V8).
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from math import inf
from operator import not_
from typing import NamedTuple

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import LOCAL, MAJORITY, ONE, Level
from ringwise.core.jobs.job import Job, never
from ringwise.core.jobs.question import Question
from ringwise.core.keyspace.census import Census, Report, Sample, samples_of
from ringwise.core.local.counts import Counts, total
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import KeyCounts, NodeId
from ringwise.core.slices import PACED_AT_ONCE

FRESH_MS = 250.0  # INFO uses a younger count again
SILENT_MS = 500.0  # then a count goes without the owners that have not answered
AGREE_MS = 1_500.0  # Owners that have to agree get so much time.
AGAIN_MS = 20.0  # before owners that differ are asked again, at least
SETTLED_AT_ONCE = 512  # written keys, in a step
SETTLE_STEPS_MAX = 40  # then the counts are taken as they are
SUMMED_AT_ONCE = 16_384  # slots that have records: a few milliseconds
JOBS_MAX = 1_000  # So many jobs may count the keys of this node at once.

_NO_REPORT = Report((), {})


class BucketKeys(NamedTuple):
    """Holds the number of keys that a bucket has in the whole cluster, with figures on their expiry and size."""

    keys: int
    expires: int  # keys with a time to live
    ttl_ms: int  # their mean time to live
    size_bytes: int = 0  # of one copy of their records


class KeyCounter:
    """Counts the keys of the whole cluster for this node's clients, and this node's own keys for other nodes."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self.buckets: dict[int, BucketKeys] = {}  # of the last `update`, by number, without empty ones
        self.record_bytes = 0  # the mean size of a record then
        self._updated_ms = -FRESH_MS
        self._waiting: list[Callable[[], None]] = []  # for an update
        self._reporter = _Reporter(shared)

    @property
    def stored(self) -> int:
        """Returns the number of keys that this node stores itself, in all buckets together."""
        return sum(counts.keys for prefix in self._live if (counts := self._store.counts(prefix, b"")))

    def count(self, bucket: Bucket, level: Level, done: Callable[[Counts | None], None]) -> None:
        """Calls `done` with the counts of a bucket, or with None if too few owners of some slot answer or agree for `level`."""

        def exact(job: Job) -> None:
            count = _Count(self._shared, self._reporter, job, [bucket], level.read_scope, level.r)
            done(count.census.total(bucket.number) if count.ask_until_owners_agree() else None)

        # Owners that evict need never have the same keys.
        if level.r == 1 or bucket.rules.evicts:
            self.count_each([bucket], lambda _bucket, counts: done(counts), level.read_scope)
        else:
            self._shared.jobs.start(exact, holds_records=never)

    def count_each(
        self, buckets: list[Bucket], done: Callable[[Bucket, Counts | None], None], scope: int = ONE.read_scope
    ) -> None:
        """Asks each owner once, and calls `done` for each bucket, with its counts, or with None if some slot has no report."""

        def work(job: Job) -> None:
            count = _Count(self._shared, self._reporter, job, buckets, scope)
            count.ask_once()
            whole = {slots for slots, counted in count.counted_slots().items() if counted == len(slots)}
            for bucket in buckets:
                done(bucket, count.census.total(bucket.number) if bucket.slots in whole else None)

        self._shared.jobs.start(work, holds_records=never)

    def update(self, done: Callable[[], None]) -> None:
        """Counts the keys of all buckets anew, unless the last count is younger than FRESH_MS, and then calls `done`."""
        if self._now.now_ms < self._updated_ms + FRESH_MS:
            done()
            return
        self._waiting.append(done)
        if len(self._waiting) == 1:
            self._shared.jobs.start(self._update, holds_records=never)

    def _update(self, job: Job) -> None:
        count = _Count(self._shared, self._reporter, job, list(self._buckets), LOCAL)
        # The early figures are for an INFO that cannot wait for the other owners.
        count.ask_once(early=lambda: self._publish(count.estimates()))
        self._publish(count.estimates())
        self._updated_ms = self._now.now_ms
        waiting = self._waiting
        self._waiting = []
        for done in waiting:
            done()

    def _publish(self, found: dict[int, Counts]) -> None:
        """Stores the counts that were `found` in `buckets` and `record_bytes`. A bucket without a new count keeps its
        figures.
        """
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

    def receive(self, link: Link, message: KeyCounts) -> None:
        """Answers another node's request to count, or passes an answer to the job that waits for it."""
        if message.buckets is None:
            self._answer(link.peer, message)
            return
        samples = {
            bucket: {number: Sample(Counts(*counts), expired, root) for number, (counts, expired, root) in sets.items()}
            for bucket, sets in message.samples.items()
        }
        self._shared.jobs.receive(link.peer, message.id, Report(message.sets, samples))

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
        self._reporter.report(buckets, question.epoch, question.waits, reply)


class _Count:
    """Asks the owners of some buckets to count their keys, and adds their reports to its `census`."""

    def __init__(
        self,
        shared: SharedState,
        reporter: _Reporter,
        job: Job,
        buckets: list[Bucket],
        scope: int,
        agreeing: int | None = None,
    ) -> None:
        """Prepares a count in which `agreeing` owners of each set have to agree, like the R of a read. With None, a majority
        of each set has to report, but need not agree.
        """
        self._peers = shared.peers
        self._now = shared.now
        topology = shared.topology
        self._reporter = reporter
        self._job = job
        self._counted_buckets = buckets
        self._id = self._peers.next_id()
        self._began_ms = self._now.now_ms
        self._epoch = topology.epoch
        self._owner_set = topology.owner_set[:]
        self._questions: dict[NodeId, Question[Report]] = {}  # Their reports are not in the census yet.
        self._have_counted: set[NodeId] = set()
        ranges = {each.slots for each in buckets}
        numbers = set[int]().union(*(topology.owner_set[each.start : each.stop] for each in ranges))
        if agreeing is None:
            sets = {each: topology.reachable(each, scope, self._peers.is_up) for each in numbers}
            self.census = Census(sets, MAJORITY, ())
        else:
            sets = {each: topology.in_scope(each, scope) for each in numbers}
            self.census = Census(sets, agreeing, [each.number for each in buckets])

    def ask_once(self, early: Callable[[], None] = lambda: None) -> None:
        """Asks the owners, and waits for a majority of each set, at most for SILENT_MS. `early` is as for `_collect`."""
        self._ask_owners(waits=False)
        self._collect(self._began_ms + SILENT_MS, is_last=True, early=early)

    def ask_until_owners_agree(self) -> bool:
        """Asks the owners again and again, at doubling intervals. Returns whether enough of them have agreed in time."""
        deadline_ms = self._began_ms + AGREE_MS
        while True:
            self._ask_owners(waits=True)
            if not self._questions:
                break
            again_ms = self._now.now_ms + max(AGAIN_MS, self._now.now_ms - self._began_ms)
            is_last = again_ms >= deadline_ms
            self._collect(min(again_ms, deadline_ms), is_last=is_last)
            if is_last or not self.census.unsettled or not (self._questions or self.census.may_settle):
                break
            self._job.sleep(again_ms - self._now.now_ms)
        return not self.census.unsettled

    def _ask_owners(self, *, waits: bool) -> None:
        """Sends the request to count to the owners of the unsettled sets, except to those whose answer is still outstanding.
        With `waits`, an owner that has not counted yet first waits for its pending transactions (R21).
        """
        me = self._peers.me
        buckets = self._counted_buckets
        owners = {owner for replicas in self.census.unsettled.values() for owner in replicas.serving}
        owners -= self._questions.keys()
        waiting = owners - self._have_counted if waits else set()
        sampled = [bucket.number for bucket in buckets]
        for peer in self._peers.up(sorted(owners)):
            message = KeyCounts(None, self._id, self._epoch, sampled=sampled, waits=peer in waiting)
            self._questions[peer] = self._job.post(peer, self._id, message)
        if me in owners:
            self._questions[me] = self._job.expect(me)
            self._reporter.report(buckets, self._epoch, me in waiting, self._questions[me].take)

    def _collect(self, until_ms: float, *, is_last: bool, early: Callable[[], None] = lambda: None) -> None:
        """Adds arriving reports to the census until all sets of owners are settled, or until the time `until_ms`.

        With `is_last`, it waits for this node's own report even beyond that time. It calls `early` when that report arrives,
        if each set then has a preliminary count, but more reports are awaited.
        """
        me = self._peers.me
        census = self.census
        questions = self._questions
        while census.unsettled and questions:
            end_ms = inf if is_last and me in questions else until_ms
            question = self._job.next_ended(questions, end_ms)
            if question is not None and (report := question.reply) is not None:
                census.add(question.peer, report)
                if report.sets:
                    self._have_counted.add(question.peer)
                if question.peer == me and census.unsettled and questions and census.is_covered:
                    early()
            elif self._now.now_ms >= end_ms:
                return

    def counted_slots(self) -> dict[range, int]:
        """Returns, for the range of slots of each counted bucket, the number of slots for which some owner has reported."""
        census = self.census
        return {
            slots: len(slots)
            if census.is_covered
            else sum(map(census.is_reported, self._owner_set[slots.start : slots.stop]))
            for slots in {each.slots for each in self._counted_buckets}
        }

    def estimates(self) -> dict[int, Counts]:
        """Returns the counts by bucket, extrapolated from the slots with a report. A bucket without any is left out."""
        counted = self.counted_slots()
        found = {}
        for bucket in self._counted_buckets:
            if sampled := counted[slots := bucket.slots]:
                counts = self.census.total(bucket.number)
                scaled = Counts(*(each * len(slots) // sampled for each in counts))
                found[bucket.number] = scaled._replace(ends_ms=counts.ends_ms)
        return found


class _Reporter:
    """Counts the keys that this node stores, in a job that works in small portions."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._under_way = 0

    def report(self, buckets: list[Bucket], epoch: int, waits: bool, done: Callable[[Report], None]) -> None:
        """Calls `done` with this node's counts. With `waits`, it first awaits the pending transactions (R21).

        The report is empty if that takes too long, too many counts are under way, or the asker has another `epoch`, and so
        numbers the sets of owners differently.
        """

        def work(job: Job) -> None:
            self._under_way += 1
            may_count = not waits or self._await_transactions(job, buckets)
            report = self._count(job, buckets) if may_count else _NO_REPORT
            self._under_way -= 1
            done(report if self._topology.epoch == epoch else _NO_REPORT)

        if self._under_way >= JOBS_MAX:
            done(_NO_REPORT)
        else:
            self._shared.jobs.start(work, holds_records=never)

    def _await_transactions(self, job: Job, buckets: list[Bucket]) -> bool:
        """Waits for the transactions that are now pending in these buckets. Returns False if that takes too long, or if they are
        still being loaded. Later ones do not matter, because no client had seen their changes when the count began.
        """
        rows = self._shared.pending_rows
        deadline_ms = self._now.now_ms + AGREE_MS
        if rows.is_loading:
            return False
        prefixes = tuple(bucket.prefix for bucket in buckets)
        for walked, (name, changes) in enumerate(rows.snapshot(), 1):
            while name.startswith(prefixes) and rows.is_open(name, changes):
                if self._now.now_ms >= deadline_ms:
                    return False
                job.pause()
            if not walked % PACED_AT_ONCE:
                job.pause()
        return True

    def _count(self, job: Job, buckets: list[Bucket]) -> Report:
        """Counts this node's keys in `buckets`, and returns a report with a sample for each set of owners that includes this
        node. A set is left out if the store has yet to count one of its slots.
        """
        store = self._store
        topology = self._topology
        for _ in range(SETTLE_STEPS_MAX):
            if store.settle(SETTLED_AT_ONCE) and store.fold(SETTLED_AT_ONCE):
                break
            job.pause()
        sets = {number for number, replicas in enumerate(topology.sets) if self._peers.me in replicas.serving}
        if 0 in store.tree.ready:
            sets.difference_update(compress(topology.owner_set[: topology.slots], map(not_, store.tree.ready)))
        samples = {}
        summed = 0
        for bucket in (each for each in buckets if store.counts_by_slot(each.prefix)[0]):
            if summed >= SUMMED_AT_ONCE:
                summed = 0
                job.pause()
            packed, expired = store.counts_by_slot(bucket.prefix)
            tree = store.tree.buckets.get(bucket.prefix)
            samples[bucket.number] = samples_of(
                packed, expired, store.expired_bytes(bucket.prefix), tree.roots if tree else {}, topology.owner_set
            )
            summed += len(packed)
        return Report(sets, samples)
