"""Serves the queues of a node's keys: it gets the lease for the first steps, has them attempted, and answers them (R11, B5).

    steps wait (consensus/key_queue.py) ─▶ the lease is granted (leases/acquirer.py) ─▶ one attempt (attempt.py)
        ─▶ release, and replies ─▶ the steps that came meanwhile share the next lease, so a hot key costs few writes

Steps that only read a group first try without any grant, by a read-only check (consensus/agreement.py). The lease of a grouped
bucket is kept after an attempt, until another node wants it or no step comes (R12).

Invariant: a node has one queue for a key or group, and at most one attempt on it.
"""

from __future__ import annotations

from functools import partial
from itertools import chain
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.fast_path import FastPath
from ringwise.core.consensus.inquiry import Inquiry
from ringwise.core.consensus.key_queue import AGAIN, GRANT, NOTHING, Ending, KeyQueue, Waiting
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.proposer import Proposers, Resolve
from ringwise.core.consensus.short_cut import ShortCut
from ringwise.core.consistency import EVERYWHERE, MAJORITY
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.errors import (
    Abandoned,
    Failure,
    NoMajority,
    NotHere,
    QuorumNotReached,
    ReadNotAnswered,
    UnknownOutcome,
    as_unknown,
)
from ringwise.core.leases.acquirer import Lease, Prepare
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import WideStep
from ringwise.core.operations.receipt import StepWithReceipt
from ringwise.core.operations.table import BUNDLE, DECIDE, HAS_PLACED, MARK, READ_LATEST
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.routes import Run
from ringwise.core.updates.attempt import Attempt, Means
from ringwise.core.updates.bundling import Bundling
from ringwise.core.updates.queue_timers import QueueTimers

# A lease is kept for so long without a step. If its node hangs meanwhile, others wait for a request timeout.
KEPT_MS = 20
# These steps wait for no lock, because the transaction that has the lock may need them (R20).
PASS_LOCKS = frozenset({DECIDE, HAS_PLACED, MARK, READ_LATEST})


class Leaseholder:
    """Keeps and serves this node's queues of steps, one for each key or group in use. A step that cannot stay in its queue is
    passed to the callback `run`, which routes it anew.
    """

    def __init__(
        self,
        shared: SharedState,
        keys: LeasedKeys,
        forwarding: Forwarding,
        bundling: Bundling,
        run: Run,
        resolve: Resolve,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._now = shared.now
        self._timers = shared.timers
        self._turn = shared.turn
        self._config = shared.config
        self._locked = shared.locked
        self._me = self._peers.me
        self._keys = keys
        self._leases = keys.leases
        self._forwarding = forwarding
        self._bundling = bundling
        self._run = run
        proposers = Proposers(shared, keys, run, resolve)
        short_cut = ShortCut(shared, proposers)
        self._means = Means(shared, keys, short_cut, FastPath(shared, keys, short_cut), proposers, self._end_attempt)
        self.by_name: dict[bytes, KeyQueue] = {}  # the queues, by the row key of their lease
        self._deadlines = QueueTimers(shared, self.by_name, keys, self._end_abandoned).deadlines
        # The queues that keep a lease without steps, and since when.
        self._kept: dict[bytes, tuple[KeyQueue, float]] = {}
        self._kept_deadlines = self._timers.watch(self._kept, KEPT_MS, self._check_kept)

    def open(self, name: bytes, slot: int, row_key: bytes, bucket: Bucket, first: Waiting, is_wide: bool) -> None:
        """Makes the queue of a key or group for its first step, and asks for the lease."""
        # hot path
        lease = Lease(self._leases, self._begin_attempt, self._me, slot, row_key)
        is_script = isinstance(first.step, WideStep)
        queue = KeyQueue(name, slot, row_key, bucket, lease, [first], is_wide, first.decides, is_script)
        self.by_name[row_key] = queue
        if not self._deadlines.has_new:
            self._deadlines.note_new()
        if is_wide or first.decides:
            self._ask_owners(queue)
        else:
            self._leases.acquire(lease, first.level)

    def join(self, queue: KeyQueue, waiting: Waiting, is_wide: bool) -> None:
        """Adds a step to an existing queue. If the queue is idle and has a kept lease, an attempt begins in this turn."""
        if type(step := waiting.step) is StepWithReceipt and step.step.name == BUNDLE:
            self._bundling.note_contended(queue.row_key)
        queue.add(waiting, is_wide)
        if not queue.running:
            queue.lease.note_arrival()
            if self._kept.pop(queue.row_key, None) is not None:
                self._use_kept_lease(queue)

    # -- what other protocols ask

    def runs_without_lease(self, name: bytes) -> bool:
        return name in self.by_name and not self.by_name[name].lease.owners

    def has_step_from(self, until_ms: float) -> bool:
        """Returns whether a step that arrived by `until_ms` is unanswered, or any operation waits for a transaction's lock."""
        firsts = (each for queue in self.by_name.values() for each in (queue.running or queue.waiting)[:1])
        return self._locked.has_waiting or any(each.arrived_ms <= until_ms for each in firsts)

    def has_step_on(self, name: bytes, until_ms: float) -> bool:
        """Returns whether a step on this key or group that arrived by the time `until_ms` is still unanswered."""
        queue = self.by_name.get(name)
        return queue is not None and any(each.arrived_ms <= until_ms for each in chain(queue.running, queue.waiting))

    # -- getting the lease

    def _begin(self, queue: KeyQueue) -> None:
        """Asks for the next lease of a queue that holds none. The queue is removed instead if no step waits, or if this node no
        longer owns the key. Its steps then go back to `run`.
        """
        assert not queue.lease.is_held, "a queue has at most one attempt"
        queue.keep(0)
        is_owner = self._me in self._topology.serving[queue.slot] and queue.row_key[:BUCKET_BYTES] in self._live
        if queue.waiting and is_owner:
            self._ask_owners(queue)
            return
        del self.by_name[queue.row_key]
        for each in queue.waiting:
            self._run(each.key, each.step, each.asked, each.sink, each.index, queue.bucket)

    def _ask_owners(self, queue: KeyQueue) -> None:
        """Asks the owners for the lease that the queue's first step needs. A step that only reads a group first tries without
        a lease. The request is put off while a script's KEYS or SCAN holds back the bucket's steps.
        """
        # hot path
        first = queue.waiting[0]
        if queue.is_wide and queue.needs == NOTHING and first.step.only_reads:
            self._try_without_grants(queue)
        elif self._keys.acceptor.phantoms.watches and self._is_kept_back(queue):
            self._leases.acquire(queue.lease, first.level, only_chooses=True)
            self._timers.after(0, partial(self._begin, queue))
        else:
            self._leases.acquire(queue.lease, first.level, False, self._prepare_for(queue, first))

    def _prepare_for(self, queue: KeyQueue, first: Waiting) -> Prepare | None:
        """Returns a Paxos prepare to send along with the request for the lease, if the step `first` uses one key and needs
        Paxos. Otherwise returns None.
        """
        # hot path
        step = first.step
        bucket = queue.bucket
        is_agreed = (first.decides or first.key != queue.key) and not (step.is_several or step.only_reads)
        if not is_agreed or queue.needs != NOTHING or bucket.grouped:
            return None
        settled = self._keys.acceptor.settled(queue.row_key, EVERYWHERE)
        receipt = bucket.row_key(step.receipt_key) if type(step) is StepWithReceipt else b""
        return Prepare(first.key, bucket.row_key(first.key), settled, first.level.synced, receipt)

    def _is_kept_back(self, queue: KeyQueue) -> bool:
        """Returns whether the steps should wait for a script's KEYS or SCAN on their bucket (R17). They wait for at most half a
        request timeout, and not at all if the script may need one of them, such as the step that writes its decision.
        """
        now_ms = self._now.now_ms
        has_time = now_ms - queue.waiting[0].arrived_ms < self._config.request_timeout_ms / 2
        is_needed = any(each.step.name in PASS_LOCKS for each in queue.waiting)
        return has_time and not is_needed and self._keys.acceptor.phantoms.keeps_back(queue.row_key, now_ms)

    def _try_without_grants(self, queue: KeyQueue) -> None:
        """Begins an attempt without grants later in this turn, if all waiting steps only read and the group has no open step.
        Otherwise it asks for the lease as usual.
        """
        keys = self._keys
        lease = queue.lease

        def go_on() -> None:
            is_calm = is_read and not (keys.acceptor.is_open(queue.row_key) or keys.is_stale(lease))
            if is_calm and queue.waiting and all(each.step.only_reads for each in queue.waiting):
                self._begin_attempt(lease)
            else:
                queue.require(GRANT)
                self._begin(queue)

        self._leases.acquire(lease, queue.waiting[0].level, only_chooses=True)
        is_read = lease.forgo_grants()
        if is_read:
            self._turn.later(go_on)
        else:
            go_on()

    # -- attempts

    def _begin_attempt(self, lease: Lease, is_granted: bool = True) -> None:
        """Begins an attempt with the first steps of the lease's queue, or asks for the lease again if it was not granted."""
        # hot path
        queue = self.by_name[lease.row_key]
        if lease.was_queued:
            self._bundling.note_queued(queue, len(self.by_name) - 1)
        if not is_granted:
            self._begin(queue)
            return
        if not lease.owners and self._refuses_without_majority(queue):
            self._end_attempt(queue, AGAIN)
            return
        queue.start(lease.level)
        Attempt(self._means, queue, lease, queue.key, queue.slot, queue.row_key, queue.bucket, lease.level).begin()

    def _refuses_without_majority(self, queue: KeyQueue) -> bool:
        """Refuses the waiting steps that need a majority, after no majority could be asked for the lease (R23). Returns
        whether it has refused any.
        """
        level = queue.lease.level
        if queue.bucket.agreed(level) is level:
            return False
        refused = [each for each in queue.waiting if each.level is level and each.step.needs_majority]
        queue.drop(refused)
        replicas = self._topology.in_scope(self._topology.owner_set[queue.slot], EVERYWHERE)
        failure = QuorumNotReached(replicas.needed(MAJORITY), 1 + len(self._peers.up(replicas.serving)))
        for each in refused:
            each.refuse(failure)
        return bool(refused)

    def _end_attempt(self, queue: KeyQueue, ending: Ending) -> None:
        """Releases or keeps the lease, answers the attempt's steps unless they have to run again, and goes on with the queue."""
        # hot path
        lease = queue.lease
        failure = ending.failure
        if ending.runs_again:
            self._leases.release(lease)
            self._begin(queue)
            return
        steps = queue.finish()
        if lease.tries:
            lease.forget_tries()
        keeps = lease.keeps and failure is None
        if not keeps:  # An owner that has acknowledged the write needs its checksum only to end a doubt.
            is_known = lease.is_confirmed and lease.are_records_equal and failure is None
            self._leases.release(lease, b"" if is_known else ending.written)
        if failure is None:
            for each in steps:
                if type(reply := each.outcome) is bytes:  # As in `answer`, whose call takes half a percent of an INCR.
                    each.sink.replied(each.index, reply)
                elif type(reply) is Abandoned:
                    self._end_abandoned(queue, each)
                else:
                    each.answer()
        else:
            self._fail(queue, steps, ending, as_unknown(failure) if ending.written else failure)
        if keeps:
            self._keep_lease(queue)
        elif queue.waiting:
            self._begin(queue)
        else:
            del self.by_name[queue.row_key]

    def _end_abandoned(self, queue: KeyQueue, waiting: Waiting) -> None:
        """Handles a step that was skipped because its client seemed to have given up (R22). The step runs anew if the client
        turns out to be still waiting, and is refused otherwise. A forwarded step is always refused.
        """
        sink = waiting.sink
        again = partial(self._run, waiting.key, waiting.step, waiting.asked, sink, waiting.index, queue.bucket)
        if sink.is_forwarded():  # Its sender knows the order of the steps.
            sink.failed(waiting.index, Abandoned())
        else:
            self._shared.abandoned.resume(sink, waiting.index, again)

    def _fail(self, queue: KeyQueue, steps: list[Waiting], ending: Ending, failure: Failure) -> None:
        """Gives the steps of an attempt their failure. If the outcome is unknown, an `Inquiry` first tries to find it out. If
        this node's record is too far behind, the steps of its own clients are forwarded to another owner.
        """
        for each in steps:
            if type(each.outcome) is Abandoned:
                self._end_abandoned(queue, each)
        steps = [each for each in steps if type(each.outcome) is not Abandoned]
        if queue.lease.level.synced and type(failure) in (QuorumNotReached, ReadNotAnswered):
            assert isinstance(failure, QuorumNotReached)
            failure = NoMajority(failure.needed, failure.acknowledged)
        if type(failure) is UnknownOutcome:
            Inquiry(self._shared, self._run, self._keys, queue, ending, steps, failure).begin()
        elif type(failure) is NotHere:  # V4: this owner is far behind, whatever the steps have found in its record.
            for each in steps:
                if each.sink.is_forwarded():
                    each.sink.failed(each.index, failure)
                else:
                    self._forwarding.send_step(each.key, each.step, each.asked, each.sink, each.index, queue.bucket)
        else:
            for each in steps:
                each.refuse(failure)

    # -- keeping the lease of a grouped bucket

    def _keep_lease(self, queue: KeyQueue) -> None:
        name = queue.row_key
        lease = queue.lease
        self._keys.granter.when_wanted(self._me, queue.slot, name, partial(self.give_up_lease, name))
        if not lease.keeps:
            self._leases.release(lease)
            self._begin(queue)
        elif queue.waiting:
            self._use_kept_lease(queue)
        else:
            self._kept[name] = queue, self._now.now_ms
            self._kept_deadlines.note_new()

    def _use_kept_lease(self, queue: KeyQueue) -> None:
        """Begins the next attempt under a kept lease, late in this turn so that it includes all steps that arrive until then. If
        the lease cannot serve these steps, it is released and requested anew.
        """
        lease = queue.lease

        def go_on() -> None:
            is_same_level = queue.waiting and queue.waiting[0].level.code == lease.level.code
            if lease.keeps and not lease.has_lapsed and is_same_level:
                lease.reuse(self._now.now_ms)
                self._begin_attempt(lease)
            else:
                self._leases.release(lease)
                self._begin(queue)

        self._turn.later(go_on)

    def give_up_lease(self, name: bytes) -> None:
        """Releases the kept lease of a grouped bucket, at once if no attempt runs, and otherwise after that attempt."""
        if (queue := self.by_name.get(name)) is not None:
            queue.lease.keep(False)
            if self._kept.pop(name, None) is not None:
                self._leases.release(queue.lease)
                self._begin(queue)

    def _check_kept(self, kept: tuple[KeyQueue, float]) -> float:
        queue, since_ms = kept
        if self._now.now_ms < since_ms + KEPT_MS:
            return since_ms + KEPT_MS
        self.give_up_lease(queue.row_key)
        return inf
