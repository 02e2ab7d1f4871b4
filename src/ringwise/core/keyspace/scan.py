"""Scans: the keys of a bucket, page by page, in all slots (R9).

    scan(cursor, count) ─▶ R owners of every slot name their keys after the cursor ─▶ the page ends with the shortest answer
        ─▶ ordinary reads (reads/read.py) leave out the keys that were deleted ─▶ done(Page)

If the client wants only names, a key on which the owners agree needs no read (verdicts.py).

A cursor is a position (core/data/keys.py): the slot of a key, and the first bits of its hash. Slots count from the first one of
the bucket. No node keeps state for a cursor. A scan begins and ends with 0.

Invariants
* A key that exists during the whole scan is never missed: the W owners that acknowledged it and the R owners that name their keys
  have one in common (R + W > N).
* Keys with the same position are on the same page.
* All owners of a page answer under the same topology; else they are asked again (T5).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from heapq import nsmallest
from itertools import compress, islice
from typing import NamedTuple, TypeAlias

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.consistency import Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import KEY_AT, POSITION_BITS, USUAL_KEY_BYTES, position_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.record import head_of, size_of, state_of
from ringwise.core.errors import Failure, Overloaded, ReadNotAnswered
from ringwise.core.glob import EVERY_KEY, matcher
from ringwise.core.keyspace.verdicts import ByOwner, DeadCopies, Names, agreed, verdict_on
from ringwise.core.local.pending_rows import keys_in
from ringwise.core.local.shared_state import NodeProtocol, SharedState, TopologyChange
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, NodeId, ScanReply, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replication.reads.pending import waits_for_transactions
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.sink import OUTLINE, Collector, Then
from ringwise.core.slices import paced

# With more members than this, a page asks only the owners of some slots, so that it does not disturb all of them.
MEMBERS_ASKED_MAX = 8
SLOTS_ASKED = 512
# The records of a page stay in memory until it is complete. So a few are read at first, and then as many as their size allows.
FIRST_READS = 32
PAGE_BYTES = 1024 * 1024
# Someone may create many keys with one position, which all belong on one page. Only so many of them are read in a turn.
SAME_POSITION_READS = 256
# An owner is a straggler if all other answers reach so many times as far, because they skip slots that it cannot skip yet.
STRAGGLER_FACTOR = 4


class Page(NamedTuple):
    """`cursor` is that of the next page, 0 after the last one. `found` has the keys that exist, with records or outlines,
    or perhaps with b"" if only names were asked for."""

    cursor: int
    found: list[tuple[bytes, bytes]]


Done: TypeAlias = Callable[[Page | Failure], None]


@dataclass(eq=False)
class _PageInProgress:
    start: int  # a position
    count: int
    level: Level
    done: Done
    deadline_ms: float
    bucket: Bucket
    is_judged: bool
    pattern: bytes
    unskipped: list[int] = field(default_factory=list)  # Owners have to name the dead keys of these slots.
    had_straggler: bool = False  # A page is tried only once without a straggler.
    alive: set[bytes] = field(default_factory=set)  # keys that need no read
    changing: set[bytes] = field(default_factory=set)  # An owner has named these keys as pending (R21).
    unread: Names = field(default_factory=list)
    end: int = 0  # the position at which `unread` ends
    position: int = -1  # of the last key that was read
    found: list[tuple[bytes, bytes]] = field(default_factory=list)
    size: int = 0  # bytes of the records that were read


@dataclass(eq=False)
class _NameRequest(Request):
    """Asks owners for the keys of a page."""

    scans: ScanCoordinator
    page: _PageInProgress
    needs: list[tuple[tuple[NodeId, ...], int]]  # the sets of owners of the slots, and how many of each must answer
    end: int  # where the shortest answer ends
    id: int
    epoch: int
    started_ms: float
    prefix: bytes  # the incarnation of the bucket
    question: messages.Scan
    frame: bytes
    straggler: NodeId | None  # This owner is left out of `needs`.
    hedge_ms: float
    dead: DeadCopies = field(default_factory=DeadCopies)
    names: dict[bytes, int] = field(default_factory=dict)  # their positions
    verdicts: ByOwner = field(default_factory=dict)
    asked: set[NodeId] = field(default_factory=set)
    pending: set[NodeId] = field(default_factory=set)
    answered: dict[NodeId, int] = field(default_factory=dict)  # Each answer ends at this position.
    hedges: int = 0

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ScanReply) and link.peer in self.pending:
            self.scans.receive(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.pending.discard(peer)
        self.scans.ask_more(self)


class ScanCoordinator(NodeProtocol):
    """Coordinates scans, on any node, and names this node's keys to other coordinators."""

    def __init__(self, shared: SharedState, forming: Forming, reads: ReadCoordinator) -> None:
        super().__init__(shared)
        self._forming = forming
        self._me = self._peers.me
        self._reads = reads
        self._requests: dict[int, _NameRequest] = {}  # unanswered, by id
        self._deadlines = self._timers.watch(self._requests, self._config.hedge_ms, self._check)
        self._rotation = 0  # spreads the requests over the owners
        # As many names as fit into a frame. The store ends a page of long ones earlier.
        self.count_max = max(1, self._config.frame_bytes_max // (USUAL_KEY_BYTES + 8))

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
        """Makes the page at a cursor, from about `count` keys, which may be deleted or not match the pattern.
        Calls `done` once, now or later."""
        if self._forming.holds_reads:
            again = partial(self.scan, cursor, count, level, done, bucket, names_only, pattern)
            self._forming.wait(again, Then(lambda _record: None, done), 0)
            return
        bucket = bucket or self._buckets.home
        if cursor >= len(bucket.slots) << POSITION_BITS:
            done(Page(0, []))
            return
        start = cursor + (bucket.slots.start << POSITION_BITS)
        deadline_ms = self._now.now_ms + self._timeout_ms
        count = max(1, min(count, self.count_max))
        is_judged = names_only and not (level.repair or level.linearizable)  # R3: these reads wait for the disks
        self._begin(_PageInProgress(start, count, level, done, deadline_ms, bucket, is_judged, pattern))

    # -- names

    def _begin(self, page: _PageInProgress, straggler: NodeId | None = None, hedge_delay_ms: float = 0.0) -> None:
        topology = self._topology
        first, last = page.start >> POSITION_BITS, page.bucket.slots.stop
        if len(topology.members) > MEMBERS_ASKED_MAX:
            last = min(last, first + SLOTS_ASKED)
        needs: list[tuple[tuple[NodeId, ...], int]] = []
        try:
            topology.check_member(self._me)
            page.bucket.check()
            for number in sorted(set(topology.owner_set[first:last])) if len(topology.sets) > 1 else [0]:
                page.level.check(len(topology.sets[number].owners))
                replicas = topology.in_scope(number, page.level.read_scope)
                if page.level.sloppy:
                    replicas = topology.reachable(number, page.level.read_scope, self._peers.is_up)
                needs += [(part.serving, part.needed(page.level.r)) for part in replicas.groups]
        except Failure as error:
            page.done(error)
            return
        if straggler is not None:
            needs = [(tuple(owner for owner in owners if owner != straggler), need) for owners, need in needs]
        number, epoch, prefix, end = self._peers.next_id(), topology.epoch, page.bucket.prefix, last << POSITION_BITS
        question = messages.Scan(
            number, epoch, prefix, page.start, end, page.count, page.is_judged, page.pattern, page.unskipped
        )
        now_ms, frame, hedge_ms = self._now.now_ms, encode(question), self._config.hedge_ms + hedge_delay_ms
        self._ask(
            _NameRequest(self, page, needs, end, number, epoch, now_ms, prefix, question, frame, straggler, hedge_ms)
        )

    def _ask(self, request: _NameRequest) -> None:
        self._requests[request.id] = request
        self._deadlines.note_new()
        if any(self._me in owners for owners, _ in request.needs):
            request.asked.add(self._me)
            request.pending.add(self._me)
            self._shared.pending_rows.after_loading(partial(self._list_own, request))
        self.ask_more(request)

    def _list_own(self, request: _NameRequest) -> None:
        if request.id in self._requests and not self._list(request.question, partial(self._add_own, request)):
            self._fail(request, Overloaded("scan", self._config.cold_queue_max))

    def ask_more(self, request: _NameRequest, extra: int = 0) -> None:
        """Asks as many further owners of each set as it needs, and `extra` ones; fails the page if too few can answer."""
        if request.id not in self._requests:
            return
        self._rotation += 1
        is_complete = True
        for owners, need in request.needs:
            answered = sum(owner in request.answered for owner in owners)
            if answered >= need:
                continue
            is_complete = False
            expected = answered + sum(owner in request.pending for owner in owners)
            if expected < need + extra:
                expected += self._ask_owners(request, owners, need + extra - expected)
            if expected < need + (extra if request.straggler else 0):  # The last owner to hedge with is the straggler.
                self._fail(request, ReadNotAnswered(needed=need, acknowledged=expected))
                return
        if is_complete:
            self._read_names(request)

    def _ask_owners(self, request: _NameRequest, owners: tuple[NodeId, ...], missing: int) -> int:
        candidates = [owner for owner in self._peers.up(owners) if owner not in request.asked]
        shift = self._rotation % len(candidates) if candidates else 0
        count = 0
        for owner in self._nearest(candidates[shift:] + candidates[:shift]):
            if count == missing:
                break
            if self._peers.ask(owner, request, request.frame):
                request.asked.add(owner)
                request.pending.add(owner)
                count += 1
        return count

    def _add_own(self, request: _NameRequest, listed: ScanReply) -> None:
        request.pending.discard(self._me)
        self._add_listed(request, self._me, listed)

    def _add_listed(self, request: _NameRequest, owner: NodeId, listed: ScanReply) -> None:
        if not listed.refused:
            slot_of, earlier = request.page.bucket.slot_of, request.names
            names = {key: position_of(slot_of(key), key) for key in request.dead.add(listed) if key not in earlier}
            request.verdicts[owner] = dict(zip(listed.keys, listed.verdicts, strict=False))
            request.page.changing.update(listed.keys[len(listed.keys) - listed.pending :])
            self._add(request, owner, names, listed.end)
        self.ask_more(request)

    def _add(self, request: _NameRequest, owner: NodeId, names: dict[bytes, int], end: int) -> None:
        request.answered[owner] = end
        request.names.update(names)
        request.end = min(request.end, end)

    def receive(self, request: _NameRequest, link: Link, message: ScanReply) -> None:
        """An owner has named its keys, or refuses."""
        peer = link.peer
        sync_topology(self._peers, self._topology, link, {message.refused})
        if message.refused == messages.BEHIND:
            self._peers.ask(peer, request, request.frame)
            return
        self._peers.answered(peer, message.id)
        if message.refused == messages.STALE:  # it sends its topology, and then the page begins again
            return
        request.pending.discard(peer)
        self._add_listed(request, peer, message)

    def apply_topology(self, change: TopologyChange) -> None:
        """T5: asks again for names that other owners have now."""
        for request in list(self._requests.values()):
            if self._is_old(request):
                del self._requests[request.id]
                self._begin(request.page)

    def _is_old(self, request: _NameRequest) -> bool:
        return request.epoch < self._topology.changed_max or request.prefix not in self._buckets.live

    def _straggler_of(self, request: _NameRequest) -> NodeId | None:
        """Returns the owner that alone keeps the page short, if the others that are up make a quorum."""
        ends, page = request.answered, request.page
        if len(ends) < 2:
            return None
        shortest, second = nsmallest(2, ends, key=ends.__getitem__)
        is_straggler = (
            STRAGGLER_FACTOR * (ends[shortest] - page.start) < ends[second] - page.start
            and request.dead.any_skipped(map(page.bucket.slot_of, request.verdicts[shortest]))
            and all(sum(map(self._peers.is_up, {*owners} - {shortest})) >= need for owners, need in request.needs)
        )
        return shortest if is_straggler else None

    # -- records

    def _read_names(self, request: _NameRequest) -> None:
        del self._requests[request.id]
        page = request.page
        if not page.had_straggler and (straggler := self._straggler_of(request)) is not None:
            page.had_straggler, page.deadline_ms = True, self._now.now_ms + self._timeout_ms
            # While a node takes its hints, all answers are slow. So the first round sets the pace for the second.
            self._begin(page, straggler, 2 * (self._now.now_ms - request.started_ms))
            return
        in_doubt = request.dead.slots_in_doubt(page.bucket.slot_of, request.end)
        if in_doubt or self._is_old(request):
            page.unskipped += in_doubt
            self._begin(page)
            return
        page.end = request.end
        page.unread = sorted([(position, key) for key, position in request.names.items() if position < page.end])
        if page.pattern != EVERY_KEY:  # Owners name all keys of pending transactions, whatever the pattern.
            matches = matcher(page.pattern)
            page.unread = [name for name in page.unread if matches(name[1])]
        if page.is_judged:
            page.alive = agreed(page.unread, request.verdicts, self._topology)
        self._read(page, FIRST_READS)

    def _read(self, page: _PageInProgress, count: int) -> None:
        """Reads the next keys, or ends the page."""
        names = page.unread
        if not names or (page.size >= PAGE_BYTES and names[0][0] != page.position):
            end, slots = names[0][0] if names else page.end, page.bucket.slots
            is_last = end >= slots.stop << POSITION_BITS
            page.done(Page(0 if is_last else end - (slots.start << POSITION_BITS), page.found))
            return
        unjudged = list(islice((at for at, (_, key) in enumerate(names) if key not in page.alive), count))
        taken = unjudged[-1] + 1 if len(unjudged) == count else len(names)
        batch, page.unread, keys = names[:taken], names[taken:], [names[at][1] for at in unjudged]
        page.position = batch[-1][0]

        def read_copies(index: int, error: Failure) -> None:
            key, level, topology = keys[index], page.level, self._topology
            replicas = topology.in_scope(topology.owner_set[page.bucket.slot_of(key)], level.read_scope)
            if key in page.changing and waits_for_transactions(level, replicas):  # The copies may lack the change.
                reads.failed(index, error)
            else:
                self._reads.get(key, level, reads, index, page.bucket, ordered=False, raw=True)

        if not keys:
            page.found += [(key, b"") for _, key in batch]
            self._read(page, count)
            return
        reads = _Reads(len(keys), partial(self._add_records, page, batch), read_copies, self._now.wall_ms)
        for index, key in enumerate(keys):
            self._reads.get(key, page.level, reads, index, page.bucket)

    def _add_records(self, page: _PageInProgress, batch: Names, reads: _Reads) -> None:
        if reads.failures:
            page.done(reads.failures.popitem()[1])
            return
        wall_ms = self._now.wall_ms
        page.size += reads.size
        records = iter(reads.records)
        for _, key in batch:
            if key in page.alive:
                page.found.append((key, b""))
            elif versions.visible_version(head_of(record := next(records)), wall_ms) is not None:
                page.found.append((key, record))
            elif reads.sloppy:  # owners have gone since they named the key, and the one that is left may have missed it
                page.done(ReadNotAnswered(needed=2, acknowledged=1))
                return
        if page.unread and page.unread[0][0] == page.position:
            self._timers.after(0, partial(self._read, page, SAME_POSITION_READS))
            return
        mean = reads.size // len(reads.records) + 1
        self._read(page, min(self.count_max, max(1, (PAGE_BYTES - page.size) // mean)))

    # -- for other coordinators

    def name_keys(self, link: Link, message: messages.Scan) -> None:
        """Answers with the keys that this node has, deleted ones included."""
        self._shared.pending_rows.after_loading(partial(self._name_keys, link, message))

    def _name_keys(self, link: Link, message: messages.Scan) -> None:
        topology = self._topology
        first, last = message.start >> POSITION_BITS, (message.end - 1) >> POSITION_BITS
        reply = partial(self._reply, link, message.id)
        refused = 0
        if message.epoch > topology.epoch:
            refused = messages.BEHIND
        elif message.bucket not in self._buckets.live or (
            message.epoch < topology.changed_max
            and message.epoch < max(islice(topology.changed, first, last + 1), default=0)
        ):
            refused = messages.STALE
        elif not self._list(message, reply):
            refused = messages.OVERLOADED
        if refused:
            self._peers.post(link, encode(ScanReply(message.id, 0, [], refused)))

    def _reply(self, link: Link, request_id: int, listed: ScanReply) -> None:
        self._peers.post(link, encode(structs.replace(listed, id=request_id)))

    def _list(self, question: messages.Scan, then: Callable[[ScanReply], None]) -> bool:
        """Lists this node's keys, in a reply without an id. False if too many walks wait."""
        prefix, start, end, count = question.bucket, question.start, question.end, min(question.limit, self.count_max)
        matches = None if question.pattern == EVERY_KEY else matcher(question.pattern)
        damaged, wanted, roots = ScanReply(0, 0, [], messages.DAMAGED), bytearray(), dict[int, int]()
        if self._pending_groups:  # They are noted before the walk, which may miss what is stored meanwhile.
            then = partial(self._add_pending, question, self._shared.pending_rows.snapshot(), then)

        def named(names: Names | None, upto: int) -> None:
            keys = [key for _, key in names or () if matches is None or matches(key)]
            then(damaged if names is None else ScanReply(0, upto, keys, 0))

        def with_verdicts(rows: list[tuple[bytes, bytes]] | None, upto: int) -> None:
            if rows and matches is not None:
                rows = [row for row in rows if matches(row[0][KEY_AT:])]
            keys, verdicts = [rkey[KEY_AT:] for rkey, _ in rows or ()], [verdict for _, verdict in rows or ()]
            then(damaged if rows is None else ScanReply(0, upto, keys, 0, verdicts, roots))

        if not question.judge:
            return self._store.names(prefix, start, end, count, named)
        if question.unskipped is not None:
            wanted, end, roots = self._store.with_keys(prefix, start, end, count)
            for slot in question.unskipped:
                if roots.pop(slot, 0):
                    wanted[slot] = 1
        verdict = partial(verdict_on, self._now.wall_ms)
        return self._store.judge(prefix, start, end, count, verdict, with_verdicts, bytes(wanted), matches)

    def _add_pending(
        self,
        question: messages.Scan,
        groups: Iterable[tuple[bytes, bytes]],
        then: Callable[[ScanReply], None],
        listed: ScanReply,
    ) -> None:
        if listed.refused:
            then(listed)
        else:
            shared = self._shared
            shared.fibers.start(lambda: then(shared.slices.run(self._with_pending, question, groups, listed)))

    def _with_pending(
        self, question: messages.Scan, groups: Iterable[tuple[bytes, bytes]], listed: ScanReply
    ) -> ScanReply:
        """R21: a key without a verdict is read, and that waits for its transaction. Many such keys end the page earlier."""
        end, count = listed.end, max(1, min(question.limit, self.count_max))
        pending = keys_in(groups, question.bucket, question.start, end)
        if len(pending) > count:
            end = nsmallest(count, paced(pending.values()))[-1] + 1
        added = [key for key, position in paced(pending.items()) if position < end]
        stays = [key not in pending for key in listed.keys]
        keys, verdicts = [*compress(listed.keys, stays), *added], [*compress(listed.verdicts, stays)]
        return structs.replace(listed, end=end, keys=keys, verdicts=verdicts, pending=len(added))

    # -- deadlines

    def _fail(self, request: _NameRequest, error: Failure) -> None:
        """Fails the page, or begins it again with all owners and a new deadline if a straggler was left out."""
        if self._requests.pop(request.id, None) is None:
            return
        if request.straggler is None:
            request.page.done(error)
        else:
            request.page.deadline_ms = self._now.now_ms + self._timeout_ms
            self._begin(request.page)

    def _check(self, request: _NameRequest) -> float:
        """Asks one more owner if answers are slow, and fails a page that is past its deadline."""
        now_ms, hedge_ms = self._now.now_ms, request.hedge_ms
        if now_ms >= request.page.deadline_ms:
            need, answered = min(
                ((need, sum(owner in request.answered for owner in owners)) for owners, need in request.needs),
                key=lambda counts: counts[1] - counts[0],
            )
            self._fail(request, ReadNotAnswered(needed=need, acknowledged=answered))
        elif now_ms - request.started_ms >= hedge_ms * (1 + request.hedges):
            request.hedges += 1
            self.ask_more(request, extra=1)
        return min(request.page.deadline_ms, request.started_ms + hedge_ms * (1 + request.hedges))


class _Reads(Collector):
    """Collects the records of some keys. `done` is called when all reads have ended.

    If no majority can agree on a linearizable key, `read_copies` reads it at the level of the scan, which promises no more.
    """

    def __init__(
        self, count: int, done: Callable[[_Reads], None], read_copies: Callable[[int, Failure], None], wall_ms: int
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
            self._read_copies(index, error)
            return
        super().failed(index, error)

    def complete(self) -> None:
        self._done(self)
