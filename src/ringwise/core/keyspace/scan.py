"""Scans: the keys of a bucket, page by page, in all slots (R9).

    scan(cursor, count) ─▶ R owners of every slot name their keys after the cursor ─▶ the page ends with the shortest answer
        ─▶ ordinary reads (reads/read.py) leave out the keys that were deleted ─▶ done(Page)

Each page is a job. name_round.py asks the owners, and key_lister.py answers there.
If the client wants only names, a key on which the owners agree needs no read (verdicts.py).

A cursor is a position (core/data/keys.py): the slot of a key, and the first bits of its hash. Slots count from the first one of
the bucket. No node keeps state for a cursor. A scan begins and ends with 0.

An owner that has just returned cannot skip empty slots until its counts are up to date, so it would keep every page short. It
is a *straggler* if it names keys in slots that the other owners skip, and its answer covers less than a quarter of the range of
each other answer. The scan then asks a quorum without the straggler. If that quorum is slow or fails, the scan asks the
straggler again. Each of these attempts has the whole request timeout.

Invariants
* A key that exists during the whole scan is never missed: the W owners that acknowledged it and the R owners that name their keys
  have one in common (R + W > N).
* Keys with the same position are on the same page.
* All owners of a page answer under the same topology; else they are asked again (T5).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.consistency import Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.record import head_of, size_of, state_of
from ringwise.core.errors import Failure, ReadNotAnswered
from ringwise.core.glob import EVERY_KEY, matcher
from ringwise.core.jobs.job import Job, never
from ringwise.core.keyspace.key_lister import KeyLister
from ringwise.core.keyspace.name_round import Listings, NameRound, Need
from ringwise.core.keyspace.verdicts import Names, agreed
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId, Scan
from ringwise.core.replication.reads.pending import waits_for_transactions
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.sink import OUTLINE, Collector, Then

# With more members than this, a page asks only the owners of some slots, so that it does not disturb all of them.
MEMBERS_ASKED_MAX = 8
SLOTS_ASKED = 512
# The records of a page stay in memory until it is complete. So a few are read at first, and then as many as their size allows.
FIRST_READS = 32
PAGE_BYTES = 1024 * 1024
# Someone may create many keys with one position, which all belong on one page. Only so many of them are read in a turn.
SAME_POSITION_READS = 256


class Page(NamedTuple):
    """One page of a scan. `cursor` is where the next one begins, or 0 after the last.

    `found` has the existing keys with their records. That of a large collection is an outline. If only names were asked for, a
    record may be b"".
    """

    cursor: int
    found: list[tuple[bytes, bytes]]


Done: TypeAlias = Callable[[Page | Failure], None]


class _Query(NamedTuple):
    """A client's request for one page of a scan."""

    bucket: Bucket
    start: int  # a position
    count_max: int  # of the names from each owner
    level: Level
    pattern: bytes
    is_judged: bool  # The owners add their verdicts, so that a key on which they agree needs no read.


class ScanCoordinator:
    """Coordinates scans, on any node."""

    def __init__(self, shared: SharedState, forming: Forming, reads: ReadCoordinator) -> None:
        self._shared = shared
        self._buckets = shared.buckets
        self._forming = forming
        self._reads = reads
        self.lister = KeyLister(shared)
        self._pages = 0  # Their number spreads the questions over the owners.

    def scan(
        self,
        cursor: int,
        count: int,
        level: Level,
        done: Done,
        bucket: Bucket | None = None,
        names_only: bool = False,
        pattern: bytes = EVERY_KEY,
    ) -> None:
        """Looks at about `count` keys from `cursor` on, and calls `done` once, now or later, with their page or a Failure."""
        if self._forming.holds_reads:
            again = partial(self.scan, cursor, count, level, done, bucket, names_only, pattern)
            self._forming.wait(again, Then(lambda _record: None, done), 0)
            return
        bucket = bucket or self._buckets.home
        if cursor >= len(bucket.slots) << POSITION_BITS:
            done(Page(0, []))
            return
        start = cursor + (bucket.slots.start << POSITION_BITS)
        count = max(1, min(count, self.lister.count_max))
        is_judged = names_only and not level.repair  # R3: these reads wait for the disks
        query = _Query(bucket, start, count, level, pattern, is_judged)
        # V8: a scan writes no record back. Its reads are requests, for which quiescence waits by itself.
        self._shared.jobs.start(partial(self._make_page, query, done), holds_records=never)

    def _make_page(self, query: _Query, done: Done, job: Job) -> None:
        self._pages += 1
        outcome: Page | Failure
        try:
            listings = _NameFinder(self._shared, job, query, self.lister, self._pages).find()
            outcome = _PageReader(self._shared, job, query, self._reads, listings).read(self.lister.count_max)
        except Failure as error:
            outcome = error.with_traceback(None)  # The traceback would form a circle with this frame.
        done(outcome)


class _NameFinder:
    """Asks the owners which keys they have for one page of a scan. One round is usually enough."""

    def __init__(self, shared: SharedState, job: Job, query: _Query, lister: KeyLister, rotation: int) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self._config = shared.config
        self._job = job
        self._query = query
        self._lister = lister
        self._rotation = rotation
        self._deadline_ms = self._now.now_ms + self._peers.timeout_ms
        self._unskipped: list[int] = []  # Owners have to name the dead keys of these slots.

    def find(self) -> Listings:
        """Returns the merged lists of the owners. Raises a Failure if too few of them answer for the scan's level."""
        had_straggler = False  # A page is tried only once without a straggler.
        while True:
            began_ms = self._now.now_ms
            end, needs = self._plan()
            listings = self._ask(end, needs)
            if listings is not None and not had_straggler and (straggler := self._straggler(listings, needs)):
                had_straggler = True
                # While a node takes its hints, all answers are slow. So the first round sets the pace for the second.
                listings = self._ask_without(straggler, end, needs, 2 * (self._now.now_ms - began_ms))
            if listings is not None:
                if not (in_doubt := listings.slots_in_doubt()):
                    return listings
                self._unskipped += in_doubt

    def _plan(self) -> tuple[int, list[Need]]:
        """Returns the position at which the page ends at the latest, and the quorums that the slots up to there need."""
        topology = self._topology
        bucket = self._query.bucket
        level = self._query.level
        topology.check_member(self._peers.me)
        bucket.check()
        first = self._query.start >> POSITION_BITS
        last = bucket.slots.stop
        if len(topology.members) > MEMBERS_ASKED_MAX:
            last = min(last, first + SLOTS_ASKED)
        needs = []
        for number in sorted(set(topology.owner_set[first:last])) if len(topology.sets) > 1 else [0]:
            level.check(len(topology.sets[number].owners))
            if level.sloppy:
                replicas = topology.reachable(number, level.read_scope, self._peers.is_up)
            else:
                replicas = topology.in_scope(number, level.read_scope)
            needs += [Need(part.serving, part.needed(level.r)) for part in replicas.groups]
        return last << POSITION_BITS, needs

    def _ask(self, end: int, needs: list[Need], delay_ms: float = 0.0, *, must_hedge: bool = False) -> Listings | None:
        """Asks the owners once for their keys up to the position `end`, and returns the result of `NameRound.run`. It waits
        `delay_ms` longer than usual before it asks a further owner.
        """
        bucket, start, count, _, pattern, is_judged = self._query
        request_id = self._peers.next_id()
        epoch = self._topology.epoch
        message = Scan(request_id, epoch, bucket.prefix, start, end, count, is_judged, pattern, self._unskipped)
        one_round = NameRound(self._shared, self._job, self._lister, bucket, message, needs, self._rotation)
        # A round that begins late still gets the usual time of an answer.
        deadline_ms = max(self._deadline_ms, self._now.now_ms + self._config.hedge_ms)
        try:
            return one_round.run(self._config.hedge_ms + delay_ms, deadline_ms, must_hedge=must_hedge)
        finally:
            self._job.close_questions()

    def _straggler(self, listings: Listings, needs: list[Need]) -> NodeId | None:
        """Returns the straggler of a round, if there is one, and the other live owners can meet the `needs` without it."""
        if (straggler := listings.straggler(self._query.start)) is None:
            return None
        others = _without(straggler, needs)
        return straggler if all(sum(map(self._peers.is_up, owners)) >= answers for owners, answers in others) else None

    def _ask_without(self, straggler: NodeId, end: int, needs: list[Need], delay_ms: float) -> Listings | None:
        """Runs a round without the straggler. Returns None if it fails, and then the next round gets a whole new timeout."""
        self._deadline_ms = self._now.now_ms + self._peers.timeout_ms
        try:
            # If there is no other owner to hedge with, the straggler is the last one.
            return self._ask(end, _without(straggler, needs), delay_ms, must_hedge=True)
        except Failure:
            self._deadline_ms = self._now.now_ms + self._peers.timeout_ms
            return None


def _without(node: NodeId, needs: list[Need]) -> list[Need]:
    return [Need(tuple(owner for owner in owners if owner != node), answers) for owners, answers in needs]


class _PageReader:
    """Builds a page from the listed keys. Each is read, unless the owners agree that it exists and only names are wanted."""

    def __init__(
        self, shared: SharedState, job: Job, query: _Query, reads: ReadCoordinator, listings: Listings
    ) -> None:
        self._topology = shared.topology
        self._now = shared.now
        self._job = job
        self._query = query
        self._reads = reads
        self._listings = listings
        names = sorted([(position, key) for key, position in listings.positions.items() if position < listings.end])
        if query.pattern != EVERY_KEY:  # Owners name all keys of pending transactions, whatever the pattern.
            matches = matcher(query.pattern)
            names = [name for name in names if matches(name[1])]
        self._unread: Names = names
        # The owners agree that these keys exist, so they need no read.
        self._alive = agreed(names, listings.verdicts, self._topology) if query.is_judged else set()
        self._found: list[tuple[bytes, bytes]] = []

    def read(self, reads_max: int) -> Page:
        """Reads the keys in batches of up to `reads_max`, until the records reach PAGE_BYTES. Raises the Failure of a read."""
        count = FIRST_READS
        size = 0
        while self._unread:
            batch, keys = self._next_batch(count)
            if not keys:
                self._found += [(key, b"") for _, key in batch]
                break
            reads: _Reads = self._job.wait(partial(self._begin_reads, keys))
            self._add_found(batch, reads)
            size += reads.size
            if self._unread and self._unread[0][0] == batch[-1][0]:  # Keys with one position are on the same page.
                count = SAME_POSITION_READS
                self._job.pause()
            elif size >= PAGE_BYTES:
                break
            else:
                mean = reads.size // len(keys) + 1
                count = min(reads_max, max(1, (PAGE_BYTES - size) // mean))
        return Page(self._next_cursor(), self._found)

    def _next_batch(self, count: int) -> tuple[Names, list[bytes]]:
        """Removes the next listed keys from those still to do, up to the `count`-th key that needs a read. Returns all
        removed keys, and separately those that need a read.
        """
        names = self._unread
        alive = self._alive
        unjudged = list(islice((at for at, (_, key) in enumerate(names) if key not in alive), count))
        taken = unjudged[-1] + 1 if len(unjudged) == count else len(names)
        self._unread = names[taken:]
        return names[:taken], [names[at][1] for at in unjudged]

    def _begin_reads(self, keys: list[bytes], done: Callable[[_Reads], None]) -> None:
        reads = _Reads(len(keys), done, partial(self._read_copies, keys), self._now.wall_ms)
        level = self._query.level
        bucket = self._query.bucket
        for index, key in enumerate(keys):
            self._reads.get(key, level, reads, index, bucket)

    def _read_copies(self, keys: list[bytes], reads: _Reads, index: int, error: Failure) -> None:
        """Reads a key again without Paxos, after its linearizable read has failed with `error`. If a pending transaction may
        be changing the key, it reports the error instead, because the owners' copies may lack that change (R21).
        """
        key = keys[index]
        level = self._query.level
        bucket = self._query.bucket
        topology = self._topology
        replicas = topology.in_scope(topology.owner_set[bucket.slot_of(key)], level.read_scope)
        if key in self._listings.changing and waits_for_transactions(level, replicas):
            reads.failed(index, error)
        else:
            self._reads.get(key, level, reads, index, bucket, ordered=False, raw=True)

    def _add_found(self, batch: Names, reads: _Reads) -> None:
        """Adds the existing keys of a batch to the page. Raises a Failure if a read has failed, or a
        sloppy one has found nothing.
        """
        if reads.failures:
            raise reads.failures.popitem()[1]
        wall_ms = self._now.wall_ms
        records = iter(reads.records)
        for _, key in batch:
            if key in self._alive:
                self._found.append((key, b""))
            elif reading.visible_version(head_of(record := next(records)), wall_ms) is not None:
                self._found.append((key, record))
            elif reads.sloppy:
                # Owners have gone since they named the key, and the one that is left may have missed it.
                raise ReadNotAnswered(needed=2, acknowledged=1)

    def _next_cursor(self) -> int:
        slots = self._query.bucket.slots
        end = self._unread[0][0] if self._unread else self._listings.end
        return 0 if end >= slots.stop << POSITION_BITS else end - (slots.start << POSITION_BITS)


class _Reads(Collector):
    """The results of a batch of reads. If no majority can agree on a linearizable key, `read_copies` reads it without Paxos,
    because a scan does not promise linearizable results.
    """

    def __init__(
        self,
        count: int,
        done: Callable[[_Reads], None],
        read_copies: Callable[[_Reads, int, Failure], None],
        wall_ms: int,
    ) -> None:
        self._wall_ms = wall_ms
        self.size = 0  # bytes of the whole records
        self._read_copies = read_copies
        self._read_again: set[int] = set()
        self._done = done
        super().__init__(count)

    def need(self) -> int:
        return OUTLINE

    def found(self, index: int, record: bytes) -> None:
        record = state_of(record) if index in self._read_again else record
        self.size += size_of(record)
        try:
            record = outline(record, self._wall_ms)
        except PageUnreadable as fault:
            super().failed(index, fault.failure)
        else:
            super().found(index, record)

    def failed(self, index: int, error: Failure) -> None:
        if not (isinstance(error, ReadNotAnswered) or index in self._read_again):
            self._read_again.add(index)
            self._read_copies(self, index, error)
            return
        super().failed(index, error)

    def complete(self) -> None:
        self._done(self)
