"""Updates take turns (R11, B5): runs the steps on an ordinary key one after another, whichever nodes they come through.

    steps wait for their key ─▶ reserving.py: a majority of the owners ─▶ read.py, only if their records differ
        ─▶ each step runs on the record that the one before has left ─▶ write.py: one write to W owners ─▶ release, and replies

A node takes one turn at a time on a key. Steps that come meanwhile share the next one, so a hot key costs few writes.
"""

from __future__ import annotations

from functools import partial
from itertools import filterfalse
from typing import TypeAlias, cast

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.consistency import LINEARIZABLE, Level, level_named
from ringwise.core.coordinator.forwarding import Forwarding
from ringwise.core.coordinator.linearizable_keys import Registers
from ringwise.core.coordinator.read import ReadCoordinator
from ringwise.core.coordinator.read_batch import Names
from ringwise.core.coordinator.reserving import Claim, Reserving
from ringwise.core.coordinator.write import WriteCoordinator
from ringwise.core.data import versions
from ringwise.core.data.causal_context import Context
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, REGISTER, UNKNOWN
from ringwise.core.data.register import is_register
from ringwise.core.errors import Busy, Failure, Overloaded, QuorumNotReached, as_unknown
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.strings import DELETE
from ringwise.core.operations.table import COMMANDS, Step, outcome_of
from ringwise.core.peers.messages import NodeId
from ringwise.core.replica.eviction import Eviction
from ringwise.core.replica.reservations import IN_REGISTER, Reservations
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.sink import Sink

WAITING_MAX = 10_000  # steps on one key
# Of the steps of one turn: a few milliseconds, and half a frame, because the names of replaced members go twice (B3).
TURN_PARTS_MAX = 500
TURN_BYTES_MAX = 128 * 1024
# Request timeouts until a step is refused: longer than a reservation lasts, and shorter than a forwarding node waits (R1).
DEADLINE_TIMEOUTS = 1.15
KEY_IS_BUSY = "other updates have held the key for a request timeout, nothing was done; try again"
SECOND_READ = 1  # its index

Waiting: TypeAlias = tuple[Step, Level, Sink, int, float]  # with the index for the sink, and the time of arrival


class Updates(NodeProtocol):
    """Runs steps on an owner of their key, or forwards them to one."""

    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        forwarding: Forwarding,
        registers: Registers,
        reads: ReadCoordinator,
        writes: WriteCoordinator,
        reservations: Reservations,
        eviction: Eviction,
    ) -> None:
        super().__init__(shared)
        self._me = self._peers.me
        self._forming = forming
        self._forwarding = forwarding
        self._registers = registers
        self._reads = reads
        self._writes = writes
        self._reservations = reservations
        self._eviction = eviction
        self.reserving = Reserving(shared, reservations)
        self._turns: dict[bytes, _Turn] = {}  # by row key

    def run(self, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        """The sink gets `updated`, or `replied` for a step of commands. HOT"""
        if self._forming.holds_writes:
            self._forming.wait(partial(self.run, key, step, level, sink, index, bucket), sink, index)
            return
        slot, rkey = bucket.slot_of(key), bucket.row_key(key)
        turn, is_owner = self._turns.get(rkey), self._me in self._topology.serving[slot]
        record = self._store.find(slot, rkey) if is_owner and turn is None else None
        if level.linearizable or (record and record[FORM_AT] == REGISTER):
            self._registers.update(key, step, sink, index, bucket)
        elif not is_owner or bucket.dropped:
            self._forwarding.send_step(key, step, level, sink, index, bucket)
        elif turn is None:
            waiting = [(step, level, sink, index, self._now.now_ms)]
            turn = self._turns[rkey] = _Turn(self, self._me, key, slot, rkey, bucket, waiting)
            self.reserving.reserve(turn, level)
        elif len(turn.waiting) < WAITING_MAX:
            turn.waiting.append((step, level, sink, index, self._now.now_ms))
        else:
            sink.failed(index, Overloaded("key", WAITING_MAX))

    def begin(self, turn: _Turn, in_register: bool = False) -> None:
        """Begins the next turn on a key, or this one again."""
        turn.waiting[:0], turn.running = turn.running, []
        is_owner = self._me in self._topology.serving[turn.slot] and turn.rkey[:BUCKET_BYTES] in self._live
        if turn.waiting and is_owner and not in_register:
            self.reserving.reserve(turn, turn.waiting[0][1])
            return
        del self._turns[turn.rkey]
        for step, level, sink, index, _ in turn.waiting:
            self.run(turn.key, step, LINEARIZABLE if in_register else level, sink, index, turn.bucket)

    def read(self, turn: _Turn) -> None:
        """The key is reserved: finds its newest record. HOT"""
        if not turn.running:
            turn.take_steps()
        if not turn.running:  # they are past their deadline
            self.end(turn)
        elif (checksum := self._reservations.checksum(turn.slot, turn.rkey)) is None:
            self._loader.load(turn.slot, turn.rkey, partial(self.read, turn), partial(turn.failed, 0))
        elif checksum == IN_REGISTER or IN_REGISTER in turn.told:
            self.reserving.release(turn)
            self.begin(turn, in_register=True)
        elif turn.told.count(checksum) == len(turn.told) and checksum != UNKNOWN:
            self.apply(turn, b"")
        else:
            self._reads.get(turn.key, turn.level, turn, 0, turn.bucket, turn.names, ordered=False, raw=True)

    def apply(self, turn: _Turn, found: bytes) -> None:
        """Runs the steps on this node's record, merged with what the other owners have. HOT"""
        slot, rkey, bucket, topology = turn.slot, turn.rkey, turn.bucket, self._topology
        is_stale = topology.epoch != turn.epoch and (
            topology.changed[slot] > turn.epoch or rkey[:BUCKET_BYTES] not in self._live
        )
        local = b"" if is_stale else self._store.find(slot, rkey)
        if local is None:
            self._loader.load(slot, rkey, partial(self.apply, turn, found), partial(turn.failed, 0))
            return
        if is_stale or (local and local[FORM_AT] == REGISTER) or (found and is_register(found)):
            self.reserving.release(turn)
            self.begin(turn, in_register=not is_stale)
            return
        record = versions.merge(local, found) if found else local
        if not record and bucket.rules.evicts and turn.all_answered is None:
            self._read_again(turn)
            return
        batch = self._writes.batch_for(slot, rkey, turn.level, False, turn.held, turn, 0, bucket)
        if batch is None:
            return
        wall_ms = self._now.wall_ms
        if found:
            self._clock.follow(versions.max_stamp(record), wall_ms)
        evicted_stamp = 0 if turn.all_answered is None else self._eviction.may_lack_upto(slot)
        draft = Draft(record, wall_ms, wall_ms, self._dots, self._clock, bucket, topology.format, evicted_stamp)
        for step, _, _, _, _ in turn.running:
            before = b"" if step.name == COMMANDS else draft.record
            outcome = outcome_of(step, draft, self._conditions)
            turn.outcomes.append((before, draft.record) if outcome is None else outcome)
        after = draft.record
        if not after and turn.all_answered is False:
            # S7: a tombstone replaces the copy that another owner may have of an evicted key, but no newer key.
            after = self._dots.write(b"", structs.replace(DELETE, context=Context(stamp=evicted_stamp)), 0)
        # R2: W owners must have what the replies rest on. A write has all of a small record, but only the changes of a large one.
        confirms = record and (after is record or type(record) is not bytes) and self._is_on_too_few(turn, batch.need)
        names = turn.names() if confirms else None
        if after is not record:
            turn.written, turn.writes = after[:CHECKSUM_BYTES], 1
            self._writes.batches.add(batch, slot, rkey, local, after, turn, 0)
        if confirms and (after is record or names is not None):
            turn.writes += 1
            self._writes.confirm(turn.key, after, turn.level, turn, 0, bucket, names)
        elif not turn.writes:
            self.end(turn)

    def _is_on_too_few(self, turn: _Turn, need: int) -> bool:
        """Whether fewer owners than a write needs may have the record that was read."""
        level = turn.level
        replicas = self._topology.in_scope(self._topology.owner_set[turn.slot], level.write_scope)
        return turn.differs or level.read_scope != level.write_scope or need > replicas.needed(level.r)

    def _read_again(self, turn: _Turn) -> None:
        """S7: R owners have no record, but they may only have evicted it. All that are up in this data centre are asked."""
        serving = self._topology.serving[turn.slot]
        count = sum(self._peers.is_up(owner) and owner not in self._topology.distant for owner in serving)
        turn.all_answered = count == len(serving)
        level = level_named(b"r=%d,w=1" % count)
        self._reads.get(turn.key, level, turn, SECOND_READ, turn.bucket, turn.names, ordered=False, raw=True)

    def end(self, turn: _Turn) -> None:
        """Releases the key, and answers the steps. HOT"""
        self.reserving.release(turn, turn.written)
        running, turn.running, turn.tries = turn.running, [], 0
        failure = as_unknown(turn.failure) if turn.failure and turn.written else turn.failure
        outcomes, at = turn.outcomes or [b""] * len(running), 0
        for _, _, sink, index, _ in running:
            outcome, at = outcomes[at], at + 1
            if failure is None and isinstance(outcome, bytes):
                sink.replied(index, outcome)
            elif failure is None and isinstance(outcome, tuple):
                sink.updated(index, *outcome)
            else:
                sink.failed(index, outcome if isinstance(outcome, Failure) else cast("Failure", failure))
        if turn.waiting:
            self.begin(turn)
        else:
            del self._turns[turn.rkey]

    def tick(self) -> None:
        """Refuses the steps that have waited past their deadline."""
        self.reserving.tick()
        late_ms = self._now.now_ms - DEADLINE_TIMEOUTS * self._config.request_timeout_ms
        for turn in [each for each in self._turns.values() if each.waiting and each.waiting[0][4] <= late_ms]:
            late = list(filter(self._is_late, turn.waiting))
            turn.waiting[:] = filterfalse(self._is_late, turn.waiting)
            is_silent = turn.tries and not turn.running
            for _, _, sink, index, _ in late:
                sink.failed(index, QuorumNotReached(len(turn.owners), 1) if is_silent else Busy(KEY_IS_BUSY))

    def _is_late(self, waiting: Waiting) -> bool:
        """A slow node waits longer (B3), but not with a DEL, which its sender may have given to another owner (R1)."""
        step, _, _, _, arrived_ms = waiting
        timeout_ms = self._config.request_timeout_ms if step.name == "delete" else self._timeout_ms
        return arrived_ms + DEADLINE_TIMEOUTS * timeout_ms <= self._now.now_ms


class _Turn(Claim, Sink):
    """The steps of this node on one key, and the sink of their read and their write."""

    __slots__ = (
        "_updates", "all_answered", "bucket", "differs", "failure", "key", "outcomes", "running", "waiting", "writes", "written"
    )  # fmt: skip

    def __init__(
        self, updates: Updates, me: NodeId, key: bytes, slot: int, rkey: bytes, bucket: Bucket, waiting: list[Waiting]
    ) -> None:
        self._updates, self.reserving, self.tries = updates, updates.reserving, 0
        self.key, self.slot, self.rkey, self.bucket = key, slot, rkey, bucket
        self.peer, self.waiting = me, waiting
        self.running: list[Waiting] = []

    def take_steps(self) -> None:
        """Those that wait and have the level of the reservation, as many as one turn may have."""
        waiting = self.waiting
        if len(waiting) == 1 and waiting[0][1] is self.level:
            self.running, self.waiting = waiting, []
        else:
            count = parts = size = 0
            for step, level, _, _, _ in waiting:
                parts, size = parts + 1 + len(step.parts()), size + sum(map(len, step.parts()))
                if level.code != self.level.code or (count and (parts > TURN_PARTS_MAX or size > TURN_BYTES_MAX)):
                    break
                count += 1
            self.running, self.waiting = waiting[:count], waiting[count:]
        self.outcomes: list[bytes | tuple[bytes, bytes] | Failure] = []
        self.differs = False  # fewer than R owners have all of the record
        self.all_answered: bool | None = None  # in the second read, if there was one (S7)
        self.written, self.writes = b"", 0  # the checksum, and how many writes have still to end
        self.failure: Failure | None = None

    def names(self) -> Names:
        """The members that the steps are about; None: all."""
        each = [step.names() for step, _, _, _, _ in self.running]
        return None if None in each else {name for names in each for name in names or ()}

    def begin(self) -> None:
        self._updates.begin(self)

    def held(self) -> None:
        self._updates.read(self)

    def owners_differ(self, index: int) -> None:
        self.differs = True

    def fallback_counted(self, index: int) -> None:
        for _, _, sink, number, _ in self.running:
            sink.fallback_counted(number)

    def found(self, index: int, record: bytes) -> None:
        self._updates.apply(self, record)

    def stored(self, index: int, record: bytes) -> None:
        self.writes -= 1
        if self.writes <= 0:
            self._updates.end(self)

    def failed(self, index: int, error: Failure) -> None:
        if index == SECOND_READ:  # the first one had its quorum, so one more owner must not fail the steps
            self.all_answered = False
            self.found(index, b"")
        else:
            self.failure = error
            self.stored(index, b"")
