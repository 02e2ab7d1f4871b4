"""One attempt to run the first steps of a queue, from the grant of their lease to their `Ending` (R11).

    write barrier ─▶ routes.py chooses ─┬─ consensus/fast_path.py or consensus/proposer.py ─────────────────┬─▶ ended
                                        └─ read, if the owners differ ─▶ run ─▶ one write ─▶ leases/fence.py ─┘

The lower route is that of updates that merge, such as INCR, and it stands in this file.

Invariant: a step uses only a read that began after it arrived, because a plain SET needs no lease.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.fast_path import FastPath
from ringwise.core.consensus.key_queue import AGAIN, DONE, Ending, KeyQueue
from ringwise.core.consensus.leased_key import SECOND_READ, LeasedKey
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.proposer import Proposers
from ringwise.core.consensus.short_cut import ShortCut
from ringwise.core.consensus.write_barrier import WriteBarrier, is_strict
from ringwise.core.consistency import Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure
from ringwise.core.fibers import current
from ringwise.core.leases.acquirer import Lease
from ringwise.core.leases.granter import EVICTED, IN_GROUP, IS_LINEARIZABLE
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import WideStep
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.replication.reads.batch import Names
from ringwise.core.replication.writes.batch import WriteBatch
from ringwise.core.updates.routes import (
    AGREEMENT,
    ANY_KEY,
    EQUAL,
    FAST_PATH,
    GROUP,
    LINEARIZE,
    LOAD,
    MERGE,
    ONE_KEY,
    PROMISED,
    PROPOSER,
    READ_ALL,
    Finding,
    choose_route,
)

_NO_CHECKSUM = frozenset({None, IS_LINEARIZABLE, IN_GROUP})  # An owner reports these in the place of a checksum.


class Means(Struct):
    """The parts of a node that all its attempts use. `then` is called with the `Ending` of each attempt."""

    shared: SharedState
    keys: LeasedKeys
    short_cut: ShortCut
    fast_path: FastPath
    proposers: Proposers
    then: Callable[[KeyQueue, Ending], None]


class Attempt(Struct, LeasedKey, eq=False):
    """One attempt, which is also the sink of its own read and write of the key."""

    _means: Means
    _queue: KeyQueue
    _lease: Lease
    key: bytes
    slot: int
    row_key: bytes
    bucket: Bucket
    level: Level
    differs: bool = False
    all_answered: bool | None = None
    is_remnant: bool = False
    record: bytes = b""
    floor: int = 0
    _written: bytes = b""  # This becomes `Ending.written`.
    _writes: int = 0  # the number of writes under way
    _failure: Failure | None = None  # the failure of one of the writes

    def begin(self) -> None:
        """Chooses a route for the steps, after the write barrier of the newest step if it has one."""
        # hot path
        running = self._queue.running
        barrier = running[-1].barrier if running else None
        if barrier is not None and barrier.epoch != self._lease.epoch:  # It may have asked other owners.
            barrier = running[-1].barrier = self._means.keys.write_barriers.join(self.slot, self.level, self.bucket)
        if barrier is None:
            self._take_route()
        elif barrier.is_over:
            self._pass_barrier(barrier)
        else:
            barrier.waiting.append(partial(self._pass_barrier, barrier))

    def _pass_barrier(self, barrier: WriteBarrier) -> None:
        if not is_strict(self.level) or barrier.missing.isdisjoint(self._means.shared.topology.serving[self.slot]):
            self._lease.note_barrier(barrier.stamp)
        self._take_route()

    def _take_route(self) -> None:
        # hot path
        means = self._means
        queue = self._queue
        lease = self._lease
        local = means.shared.store.find(self.slot, self.row_key)
        own = means.keys.granter.checksum(self.row_key, local)
        is_equal = lease.compare(own) and own not in _NO_CHECKSUM
        if not queue.running:  # They are past their deadline.
            self._end(DONE)
            return
        promised = None if lease.prepare is None else means.fast_path.promised_record(queue, lease.prepare)
        finding = PROMISED if promised is not None else EQUAL if is_equal else self._finding(own)
        if queue.is_wide or self.level.synced:
            need = GROUP
        elif queue.may_decide and queue.must_agree():
            need = AGREEMENT
        else:
            need = ANY_KEY if queue.has_scripts and queue.may_widen() else ONE_KEY
        route = choose_route(need, finding)
        if route is MERGE and self.level.repair and means.shared.store.sync_mode == "batch":
            means.keys.ask_owners(self)  # R3: unlike a promise, a plain grant does not wait for the disk.
        elif route is MERGE:
            self._merge(b"", local)
        elif route is FAST_PATH:
            assert lease.prepare is not None and promised is not None
            means.fast_path.run(queue, lease.prepare, promised, self._end)
        elif route is PROPOSER:
            self._propose(is_read=is_equal and not self.level.synced)
        elif route is LOAD:
            means.shared.loader.load(self.slot, self.row_key, self._take_route, partial(self.failed, 0))
        elif route is LINEARIZE:
            self._linearize()
        elif route is READ_ALL:
            self._ask_all()
        else:
            means.keys.ask_owners(self)

    def _finding(self, own: bytes | None) -> Finding:
        """Returns what the checksums in the grants show about the key, such as that the records differ or a step is open.

        It is called when these checksums cannot replace a read. `own` is the checksum that this node's grant would have.
        """
        lease = self._lease
        told = {own, *lease.told}
        if IN_GROUP in told:
            return Finding.OPEN_STEP
        if own is None:
            return Finding.ON_DISK
        if IS_LINEARIZABLE in told:
            return Finding.LINEARIZABLE
        may_be_evicted = self.bucket.evicts and (b"" in told or EVICTED in told) and self.all_answered is None
        if may_be_evicted and None not in told and self._means.shared.topology.distant.isdisjoint(lease.owners):
            return Finding.EVICTED
        return Finding.WERE_EQUAL if {*lease.told} == {None, own} else Finding.DIFFERENT

    def _propose(self, is_read: bool) -> None:
        self._means.proposers.start(self._queue, is_read, self._end)

    def _linearize(self) -> None:
        """Raises the steps on this key to the linearizable level, and ends the attempt so that they get a new lease.

        Scripts keep their level. If the first step is a script, a proposer takes over instead, and finds out which level it
        needs.
        """
        queue = self._queue
        for each in (*queue.running, *queue.waiting):
            if each.key == self.key and not isinstance(each.step, WideStep):
                self._means.keys.terms.make_linearizable(each, self.bucket)
        if queue.running[0].level.synced:
            self._end(AGAIN)
        else:
            queue.widen()
            self._propose(is_read=False)

    def _ask_all(self) -> None:
        """Reads the key at all owners, because those that have answered may have evicted it or its last change (S7). If a step
        may use other keys too, a proposer takes over instead.
        """
        keys = self._means.keys
        self.is_remnant = keys.has_lost_last_write(self._lease)
        if self._queue.may_widen():
            self._propose(is_read=True)
        else:
            keys.ask_owners(self, again=True)

    # -- the route of updates that merge

    def _merge(self, found: bytes, local: bytes | None = None) -> None:
        """Runs the steps on the merge of this node's record and `found`, which a read has returned, and writes the result.
        `local` is this node's record, if the caller has just checked that it is in memory and not linearizable.
        """
        # hot path
        means = self._means
        lease = self._lease
        keys = means.keys
        is_stale = means.shared.topology.epoch != lease.epoch and keys.is_stale(lease)
        if lease.has_lapsed or is_stale or (not lease.owners and keys.has_regained_majority(lease)):
            self._end(AGAIN)
            return
        if local is None and (local := self._ordinary_record(found)) is None:
            return
        try:
            record = versions.merge(local, found) if found else local
        except PageUnreadable as fault:
            self._recover(fault)
            return
        if self.bucket.evicts:
            if self.all_answered is None and not record:
                self._ask_all()
                return
            if record and self.all_answered is not None and self.is_remnant:
                record = keys.without_remnant(record)
        batch = keys.writes.batch_for(
            self.slot, self.row_key, self.level, False, self._take_route, self, 0, self.bucket
        )
        if batch is None:
            return
        working_copy = keys.working_copy_of(self, record, found != b"", lease)
        means.shared.fibers.start(self._run_and_write, local, working_copy, batch)

    def _ordinary_record(self, found: bytes) -> bytes | None:
        """Returns this node's record of the key, or None if the steps cannot run on it now. In that case, it either loads the
        record and calls `_merge` again, or raises the steps to the linearizable level.
        """
        shared = self._means.shared
        if (local := shared.store.find(self.slot, self.row_key)) is None:
            shared.loader.load(self.slot, self.row_key, partial(self._merge, found), partial(self.failed, 0))
        elif is_linearizable(local) or is_linearizable(found):
            self._linearize()
            return None
        return local

    def _run_and_write(self, local: bytes, working_copy: WorkingCopy, batch: WriteBatch) -> None:
        # hot path
        means = self._means
        queue = self._queue
        record = self.record
        fiber = current()
        try:
            after = means.shared.long_steps.run(self.slot, means.short_cut.run_steps, queue, working_copy, fiber)
            if after is None or fiber.waits or fiber.is_long:
                is_plain = record is local and not self.differs and self.all_answered is None
                kept = working_copy if after is not None and is_plain else None
                means.short_cut.give_way(queue, self.key, record, kept, is_plain, self._end)
                return
            if working_copy.evicted_stamp is not None:
                after = means.keys.with_tombstone(working_copy)
            if after is not record:
                means.keys.writes.batches.add(batch, self.slot, self.row_key, local, after, self, 0)
                self._written = after[CHECKSUM]
                self._writes = 1
        except PageUnreadable as fault:
            self._recover(fault)
            return
        if after is record or type(record) is not bytes:
            self._confirm(record, after)

    def _confirm(self, record: bytes, after: bytes) -> None:
        """Makes sure that W owners have the `record` on which the steps' replies depend, by writing it back if need be (R2).

        That is not needed if the steps are writing a whole new record `after`. If no write is under way, the attempt ends
        here.
        """
        keys = self._means.keys
        if record and keys.is_on_too_few(self) and ((names := self.names()) is not None or after is record):
            self._writes += 1
            keys.writes.repairs.confirm(self.key, after, self.level, self, 0, self.bucket, names)
        elif not self._writes:
            self._end(DONE)

    def _recover(self, fault: PageUnreadable) -> None:
        """Has a damaged page of the key's collection repaired, and then begins again, as no step has had an effect yet (S4)."""
        self._queue.forget_outcomes()
        self._means.shared.loader.recover(fault, partial(self._end, AGAIN), partial(self.failed, 0))

    # -- the end

    def _end(self, ending: Ending) -> None:
        """Passes `ending` to `Means.then`. A write without Paxos first has to pass the fence (leases/fence.py)."""
        # hot path
        lease = self._lease
        if ending.needs_fence and not lease.is_safe() and lease.is_exact and ending.written and ending.failure is None:
            self._means.keys.fences.check(lease, ending.written, partial(self._end_fenced, ending.written))
        else:
            self._means.then(self._queue, ending)

    def _end_fenced(self, written: bytes, failure: Failure | None) -> None:
        self._means.then(self._queue, Ending(failure, written))

    # -- as the sink of its read and its write

    def names(self) -> Names:
        return self._queue.names()

    def fallback_counted(self, index: int) -> None:
        self._queue.note_fallback()

    def few_owners_have(self, index: int) -> None:
        self.is_remnant = True

    def found(self, index: int, record: bytes) -> None:
        if self._queue.is_wide:
            self._take_route()
        else:
            self._merge(record)

    def acknowledged(self, owner: bytes, batch_id: int, term: int) -> None:
        # hot path
        self._lease.note_acknowledgement(owner, batch_id, term)

    def hides(self, record: bytes, written: bytes) -> None:
        self._means.keys.racing_sets.raise_set(self, record, written)

    def stored(self, index: int, record: bytes) -> None:
        # hot path
        self._writes -= 1
        if not self._writes:
            self._end(Ending(self._failure, self._written, None, True))

    def failed(self, index: int, error: Failure) -> None:
        if index == SECOND_READ:  # A quorum is enough, so one more owner must not fail the steps.
            self.all_answered = False
            self._take_route()
        elif self._writes:
            self._failure = error
            self.stored(index, b"")
        else:
            self._end(Ending(error))
