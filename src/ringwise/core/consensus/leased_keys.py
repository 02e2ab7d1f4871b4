"""What a leaseholder does with a key (R11): it reads the key, makes a working copy of it, and checks that it may be written."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from msgspec import structs

from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.chosen import ChosenChanges
from ringwise.core.consensus.key_queue import PROMISE, KeyQueue
from ringwise.core.consensus.leased_key import SECOND_READ, LeasedKey
from ringwise.core.consensus.linearizable_expiry import certain_ms
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.consensus.racing_sets import PASSED_TIMEOUTS, RacingSets
from ringwise.core.consensus.recovery import FORGET_SHARE
from ringwise.core.consensus.rounds import Rounds
from ringwise.core.consensus.step_pause import StepPause
from ringwise.core.consensus.step_terms import StepTerms
from ringwise.core.consensus.write_barrier import ROOM, WriteBarriers
from ringwise.core.consistency import MAJORITY, Level, level_named, with_sync
from ringwise.core.data.causal_context import Context
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import agreed, versions
from ringwise.core.data.merging.linearizable import is_linearizable, needs_settling
from ringwise.core.data.record import CHECKSUM
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.keyspace.scan import ScanCoordinator
from ringwise.core.leases.acquirer import Lease, Leases, Prepare
from ringwise.core.leases.fence import Fences
from ringwise.core.leases.granter import EVICTED
from ringwise.core.leases.poll import Polls
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.linearizable_flag import has_expired, with_flag, without_expired
from ringwise.core.operations.strings import DELETE_KEY
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, Read, ReadReply, encode
from ringwise.core.peers.requests import Peers
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.writes.write import WriteCoordinator
from ringwise.core.sink import Sink
from ringwise.core.transfer.copying import Copying


@dataclass(eq=False)
class _HintQuestion(Request):
    """A request that asks owners whether they have evicted a write of a key that another owner has missed (S7). It calls
    `then` for each owner that has a hint for the key, but no record.
    """

    id: int
    started_ms: float
    peers: Peers
    then: Callable[[], None]

    def answer(self, link: Link, message: Answer) -> None:
        self.peers.answered(link.peer, self.id)
        if isinstance(message, ReadReply) and message.hinted and not message.differing:
            self.then()


class LeasedKeys:
    """Reads the keys whose lease this node holds, and makes their working copies.

    It also gives steps access to other parts of the node, such as the acceptor and the write coordinator.
    """

    delay_sets: Callable[[int, bytes], Callable[[], None]]  # It is in core/transactions/locking.py.

    def __init__(
        self,
        shared: SharedState,
        reads: ReadCoordinator,
        writes: WriteCoordinator,
        scans: ScanCoordinator,
        eviction: Eviction,
        acceptor: StepAcceptor,
        copying: Copying,
        linearizable: LinearizableKeys,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self._long_steps = shared.long_steps
        self._reads = reads
        self._eviction = eviction
        self.writes = writes
        self.scan = scans.scan
        self.copying = copying
        self.acceptor = acceptor
        self.granter = acceptor.granter
        polls = Polls(shared)
        self.write_barriers = WriteBarriers(shared, writes.floors)
        self.leases = Leases(shared, self.granter)
        self.fences = Fences(shared, polls, self.granter)
        self.rounds = Rounds(shared, polls, acceptor, self.leases)
        self.racing_sets = RacingSets(shared, writes, acceptor)
        self.chosen = ChosenChanges(shared, reads, writes, self.granter, self.racing_sets)
        self.terms = StepTerms(shared, linearizable)
        self.pause = StepPause(shared.long_steps)
        self._lag = stamp_at(self._config.update_lag_ms)
        self._half_lag = self._lag // 2
        self.holding: set[object] = set()  # the read sets that hold records of other owners
        self.inquiries = 0  # the number of inquiries that have begun (inquiry.py)
        self._proposals = shared.proposals

    @property
    def is_quiescent(self) -> bool:
        """Whether tombstones may be collected. They may not while running steps hold a record from other owners, because the
        steps could write it back much later, and so revive a deleted value (V8).
        """
        return not self.holding

    def ask_owners(self, key: LeasedKey, again: bool = False) -> None:
        """Starts a read at R owners, with `key` as its sink. With `again`, it asks all owners that are up in this data centre,
        because the first R may have evicted the key (S7).
        """
        level = key.level
        if again:
            serving = self._topology.serving[key.slot]
            count = sum(self._peers.is_up(owner) and owner not in self._topology.distant for owner in serving)
            key.note_second_read(count == len(serving))
            level = level_named(b"r=%d,w=1" % count)
            level = with_sync(level, len(serving)) if key.level.synced else level
        if key.bucket.evicts:
            self._ask_for_hints(key)
        self._reads.get(key.key, level, key, SECOND_READ * again, key.bucket, key.names, ordered=False, raw=True)

    def _ask_for_hints(self, key: LeasedKey) -> None:
        """Asks the owners whether one has evicted a write of the key that another has missed, and notes that in `key` (S7).

        Nothing waits for the answers. They arrive in time, because the caller's read follows on the same connections. If this
        node lacks the key, and anti-entropy has already compared this node with all those owners, nobody is asked.
        """
        peers = self._peers
        slot = key.slot
        row_key = key.row_key
        own = self._store.find(slot, row_key)

        def note_remnant() -> None:
            if self._store.find(slot, row_key) == own:  # else the answer is late
                key.note_evicted_write()

        owners = [each for each in peers.up(self._topology.serving[slot]) if each not in self._topology.distant]
        if own == b"" and self._eviction.has_evicted_missed_write(row_key):
            note_remnant()
        elif own or not self._eviction.compared.issuperset(owners):
            question = _HintQuestion(peers.next_id(), self._now.now_ms, peers, note_remnant)
            frame = encode(Read(question.id, self._topology.epoch, False, [slot], [row_key], [b""]))
            for owner in owners:
                peers.ask(owner, question, frame)

    def is_stale(self, lease: Lease) -> bool:
        """Returns whether the lease's slot has moved, or its bucket was flushed, since the lease was requested."""
        return self._topology.changed[lease.slot] > lease.epoch or lease.row_key[:BUCKET_BYTES] not in self._live

    def has_regained_majority(self, lease: Lease) -> bool:
        """Returns whether a majority of the owners is up again, after this node has taken the lease without one at a sloppy
        level. That majority may grant the lease to another node.
        """
        if lease.owners or lease.is_exact:
            return False
        replicas = self._topology.in_scope(self._topology.owner_set[lease.slot], lease.level.read_scope)
        up = [self._peers.me, *filter(replicas.may_be_needed, self._peers.up(replicas.writers))]
        return replicas.needed(lease.level.r) >= replicas.needed(MAJORITY) and replicas.is_majority(up)

    def may_check(self, queue: KeyQueue) -> bool:
        """Returns whether the queue's steps may just compare checksums, by a read-only check, instead of sending a prepare
        (R12). For that, the owners that were chosen for the lease must be enough for both a read and a write at its level.
        """
        lease = queue.lease
        replicas = self._topology.in_scope(self._topology.owner_set[lease.slot], lease.level.read_scope)
        has_enough_owners = len(lease.owners) >= replicas.needed(lease.level.r)
        if not has_enough_owners or replicas.moves or self._writes_more(lease.slot, lease.level):
            return False
        return queue.needs != PROMISE and lease.prepare is None and not self.acceptor.is_open(lease.row_key)

    def is_promised(self, lease: Lease, prepare: Prepare, record: bytes) -> bool:
        """Returns whether the promise that came with the grant still holds for `record`, so that no prepare is needed (R12)."""
        # hot path
        if record[CHECKSUM] != prepare.checksum or None in lease.told or lease.is_doubted or lease.has_lapsed:
            return False
        if self._store.failed:
            return False
        if (needs_settling if prepare.is_synced else is_linearizable)(record):
            return False
        if self._now.now_ms - prepare.asked_ms >= self._config.request_timeout_ms * FORGET_SHARE:
            return False  # a step may have ended here since, and be forgotten
        if self._topology.epoch != lease.epoch and self.is_stale(lease):
            return False
        return self.acceptor.is_calm(lease.row_key, prepare.ballot, prepare.settled)

    def share_used(self, lease: Lease) -> float:
        """Returns the lease's age as a fraction of the request timeout. The age counts from the last long step in the lease's
        slot (B6), if that is later.
        """
        return (self._now.now_ms - self._long_steps.since_ms(lease.slot, lease.began_ms)) / self._peers.timeout_ms

    def working_copy_of(self, key: LeasedKey, record: bytes, is_merged: bool, lease: Lease) -> WorkingCopy:
        """Returns a working copy of `record`, and notes in `key` the record and the stamp that the steps will write with.
        `is_merged` says that the record includes versions from other owners.
        """
        # hot path
        wall_ms = self._now.wall_ms
        if key.row_key in self._proposals:  # V2: a transaction whose lease has ended early has proposed it.
            self.writes.batches.avoid_proposed(key.row_key)
        if is_merged:
            self._clock.follow(versions.max_stamp(record), wall_ms)
        evicted_stamp = None
        stamp = 0
        if record or key.all_answered is None:
            if lease.is_exact and not (key.bucket.grouped or lease.level.synced):
                stamp = self._stamp(lease, record)
        elif not key.all_answered:  # S7: the key may have been evicted, so its writes are later than that.
            evicted_stamp = max(1, self._eviction.may_lack_upto(key.slot, key.row_key))
            self._clock.follow(evicted_stamp + 2, wall_ms)  # They are also later than the tombstone.
        key.record, key.floor = record, stamp  # type: ignore[misc]
        return WorkingCopy(record, wall_ms, wall_ms, self._dots, self._clock, key.bucket, evicted_stamp, stamp)

    def hide_evicted(self, working_copy: WorkingCopy, slot: int, row_key: bytes) -> None:
        """Arranges for a tombstone to be written along with the working copy's changes, with an older stamp than theirs.

        This is for a key that a majority may have evicted. The tombstone deletes any old value that another owner still has
        (S7).
        """
        upto = max(self._eviction.may_lack_upto(slot, row_key), working_copy.stamp)
        working_copy.evicted_stamp = max(1, min(upto, self._shared.eviction_marks.upto(row_key)))
        working_copy.stamp = 0
        self._clock.follow(working_copy.evicted_stamp + 2, self._now.wall_ms)

    def make_linearizable(self, working_copy: WorkingCopy, row_key: bytes) -> None:
        """Prepares a working copy for linearizable steps (R7).

        If the key is linearizable already, this also removes the values and fields that have expired by the clocks of all
        nodes.
        """
        # hot path
        working_copy.is_linearizable = True
        if not is_linearizable(record := working_copy.written):
            return
        state = with_flag(record, self._dots)
        working_copy.wall_ms = certain_ms(self._now, state)
        working_copy.record = after = without_expired(state, working_copy.wall_ms, self._dots)
        if after is not state and self._shared.has_key_events and has_expired(state, working_copy.wall_ms):
            self._shared.note_vanished(row_key, state)

    def _stamp(self, lease: Lease, record: bytes) -> int:
        """Returns the stamp for an update's writes. It lags behind the clock, so that plain SETs under way count as later. If an
        earlier leaseholder may have written after losing its lease, the stamp is raised above that write (R11).
        """
        # hot path
        now = self._clock.issue()
        if now > (latest := lease.renewed_stamp + self._half_lag):  # another node may hold the key by now
            now = latest
        stamp = now - self._lag if not lease.barrier_stamp else max(now - self._lag, min(lease.barrier_stamp, now))
        if lease.is_doubted:
            return max(stamp, now - self._half_lag, min(versions.max_stamp(record), now) + ROOM)
        return stamp

    def with_tombstone(self, working_copy: WorkingCopy) -> bytes:
        """Returns the record to write for a working copy, with a tombstone added if the key may have been evicted (S7).

        The tombstone deletes old members and increments that another owner may still have. A record that has a plain value or
        a tombstone needs none.
        """
        record = working_copy.whole()
        if working_copy.evicted_stamp is None or (record and versions.newest(record) is not None):
            return record
        tombstone = self._dots.write(
            b"", structs.replace(DELETE_KEY, context=Context(stamp=working_copy.evicted_stamp)), 0
        )
        tombstone = agreed.with_linearizable_flag(tombstone) if is_linearizable(record) else tombstone
        return versions.merge(record, tombstone) if record else tombstone

    def evicted_upto(self, queue: KeyQueue) -> int:
        """Returns the greatest stamp that an evicted write of the queue's keys may have had, or 0 if the bucket does not evict. A
        pending change that is no newer, and whose key is absent, may already have been stored and evicted (S7).
        """
        if not queue.bucket.evicts:
            return 0
        old = self._clock.last - stamp_at(PASSED_TIMEOUTS * self._config.request_timeout_ms)
        prefix = queue.bucket.prefix
        return min(max(old, self._eviction.may_lack_upto(queue.slot, prefix)), self._shared.eviction_marks.upto(prefix))

    def has_lost_last_write(self, lease: Lease) -> bool:
        """Returns whether the grants show that one owner has evicted the key's last write, and another has missed it (S7)."""
        own = self.granter.checksum(lease.row_key, self._store.find(lease.slot, lease.row_key))
        return EVICTED in (own, *lease.told)

    def without_remnant(self, record: bytes) -> bytes:
        """Returns the record with a tombstone in place of its value. The caller has found that this value may be outdated,
        because other owners may have evicted a later write of the key (S7).
        """
        self._dots.retire(record)  # V2: a plain SET may come before this tombstone is stored
        return self._dots.write(record, DELETE_KEY, versions.max_stamp(record) + 1)

    def admits(self, key: LeasedKey, again: Callable[[], None], sink: Sink) -> bool:
        """Returns whether a write of the key could begin now. If not, `sink` gets the refusal, or `again` is called later."""
        return self.writes.batch_for(key.slot, key.row_key, key.level, False, again, sink, 0, key.bucket) is not None

    def is_on_too_few(self, key: LeasedKey) -> bool:
        """Returns whether the record that was read may be on fewer than W owners, so that it has to be written back."""
        return key.differs or self._writes_more(key.slot, key.level)

    def _writes_more(self, slot: int, level: Level) -> bool:
        """Returns whether a write at this consistency level may need owners that a read at the same level does not ask."""
        if level.read_scope != level.write_scope:
            return True
        if level.w == level.r:
            return False
        replicas = self._topology.in_scope(self._topology.owner_set[slot], level.write_scope)
        return replicas.needed(level.w) > replicas.needed(level.r)
