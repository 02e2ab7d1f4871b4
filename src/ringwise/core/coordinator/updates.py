"""Updates take turns (R11, B5): runs the steps on an ordinary key one after another, whichever nodes they come through.

    steps wait for their key ─▶ reserving.py: a majority of the owners ─▶ read.py, only if their records differ
        ─▶ each step runs on the record that the one before has left ─▶ write.py: one write to W owners ─▶ release, and replies

A node takes one turn at a time on a key. Steps that come meanwhile share the next one, so a hot key costs few writes.
The keys of a group (R12) have one name and take their turns together; group_turn.py runs their steps. A script on a key
without a hash tag could use such keys, too, but hardly ever does. So it runs here, until it needs more.

Invariant: a step uses only a read that began after it arrived, because a plain SET reserves nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import filterfalse
from typing import cast

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.ring import HASHTAG
from ringwise.core.consistency import LINEARIZABLE, Level
from ringwise.core.coordinator.forwarding import Forwarding
from ringwise.core.coordinator.group_turn import CHANGES_BYTES_MAX, GroupTurn, size_of_change
from ringwise.core.coordinator.held_keys import HeldKeys
from ringwise.core.coordinator.linearizable_keys import Registers
from ringwise.core.coordinator.reserving import Reserving
from ringwise.core.coordinator.turn import Turn, Waiting
from ringwise.core.data import versions
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, REGISTER, UNKNOWN
from ringwise.core.data.register import is_register
from ringwise.core.errors import Busy, Failure, Overloaded, QuorumNotReached, UnknownOutcome, as_unknown
from ringwise.core.operations.group import Interrupted, OnOneKey, WideStep
from ringwise.core.operations.table import COMMANDS, Step, outcome_of
from ringwise.core.replica.reservations import IN_REGISTER, Reservations
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.sink import Sink

WAITING_MAX = 10_000  # steps on one key or group
# Request timeouts until a step is refused: longer than a reservation lasts, and shorter than a forwarding node waits (R1).
DEADLINE_TIMEOUTS = 1.15
KEY_IS_BUSY = "other updates have held the key for a request timeout, nothing was done; try again"


class Updates(NodeProtocol):
    """Runs steps on an owner of their key, or forwards them to one."""

    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        forwarding: Forwarding,
        registers: Registers,
        keys: HeldKeys,
        reservations: Reservations,
    ) -> None:
        super().__init__(shared)
        self._me = self._peers.me
        self._forming = forming
        self._forwarding = forwarding
        self._registers = registers
        self._keys, self._writes = keys, keys.writes
        self._reservations = reservations
        self.reserving = Reserving(shared, reservations)
        self._turns: dict[bytes, Turn] = {}  # by the row key of their name
        self._resting: list[Callable[[], None]] = []  # until the next tick

    def run(self, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        """The sink gets `updated`, or `replied` for a step of commands. HOT"""
        if self._forming.holds_writes:
            self._forming.wait(partial(self.run, key, step, level, sink, index, bucket), sink, index)
            return
        slot = bucket.slot_of(key)
        name, rkey = key, bucket.heads[len(key)] + key
        reserved, waits, is_wide = rkey, step, step.is_several
        if HASHTAG in key or bucket.grouped:
            name, waits = bucket.group_of(key), step if isinstance(step, WideStep) else OnOneKey(key, step)
            reserved, is_wide = bucket.row_key(name), True
        turn, is_owner = self._turns.get(reserved), self._me in self._topology.serving[slot]
        record = self._store.find(slot, rkey) if is_owner and (turn is None or name != key) else None
        if (level.linearizable or (record and record[FORM_AT] == REGISTER)) and not step.is_several:
            self._registers.update(key, step, sink, index, bucket)
        elif not is_owner or bucket.dropped:
            self._forwarding.send_step(key, step, level, sink, index, bucket)
        elif turn is None:
            waiting = [(waits, level, sink, index, self._now.now_ms)]
            turn = self._turns[reserved] = Turn(self, self._me, name, slot, reserved, bucket, waiting)
            turn.is_wide = is_wide
            self.reserving.reserve(turn, level)
        elif len(turn.waiting) < WAITING_MAX:
            turn.is_wide |= is_wide
            turn.waiting.append((waits, level, sink, index, self._now.now_ms))
            if not turn.running:
                turn.note_arrival()
        else:
            sink.failed(index, Overloaded("key", WAITING_MAX))

    def begin(self, turn: Turn, in_register: bool = False) -> None:
        """Begins the next turn on a key, or this one again. `in_register`: the key with its name is linearizable."""
        turn.waiting[:0], turn.running = turn.running, []
        is_owner = self._me in self._topology.serving[turn.slot] and turn.rkey[:BUCKET_BYTES] in self._live
        if turn.waiting and is_owner and not in_register:
            self.reserving.reserve(turn, turn.waiting[0][1])
            return
        del self._turns[turn.rkey]
        for waiting in turn.waiting:
            self.run_anew(turn, waiting, in_register and not isinstance(waiting[0], WideStep))

    def run_anew(self, turn: Turn, waiting: Waiting, in_register: bool) -> None:
        step, level, sink, index, _ = waiting
        key, step = (step.key, step.sent()) if isinstance(step, WideStep) else (turn.key, step)
        self.run(key, step, LINEARIZABLE if in_register else level, sink, index, turn.bucket)

    def begin_again(self, turn: Turn, in_register: bool = False) -> None:
        self.reserving.release(turn)
        self.begin(turn, in_register)

    def rest(self, go_on: Callable[[], None]) -> None:
        self._resting.append(go_on)

    def put_off(self, turn: Turn) -> None:
        """No step can run now."""
        self.reserving.release(turn)
        self.rest(partial(self.begin, turn))

    def read(self, turn: Turn) -> None:
        """The key is reserved: finds its newest record. HOT"""
        if not turn.running:
            turn.take_steps()
        checksum = self._reservations.checksum(turn.slot, turn.rkey)
        agree = turn.told.count(checksum) == len(turn.told) and checksum != UNKNOWN
        if not turn.running:  # they are past their deadline
            self.end(turn)
        elif agree and checksum is not None and checksum != IN_REGISTER and not turn.is_wide:
            self.apply(turn, b"")
        elif turn.is_wide or (turn.may_widen() and not turn.are_grants_alike(checksum)):
            self._widen(turn, agree and checksum is not None)
        elif checksum is None:
            self._loader.load(turn.slot, turn.rkey, partial(self.read, turn), partial(turn.failed, 0))
        elif checksum == IN_REGISTER or IN_REGISTER in turn.told:
            self.begin_again(turn, in_register=True)
        else:
            self._keys.ask_owners(turn)

    def _widen(self, turn: Turn, is_read: bool) -> None:
        """Runs the steps, from the first, on the whole group."""
        turn.outcomes = []
        GroupTurn(self, self._keys, self._shared, turn, is_read).run()

    def apply(self, turn: Turn, found: bytes) -> None:
        """Runs the steps on this node's record, merged with what the other owners have. HOT"""
        slot, rkey, bucket = turn.slot, turn.rkey, turn.bucket
        is_stale = self._topology.epoch != turn.epoch and self._keys.is_stale(turn)
        local = b"" if is_stale else self._store.find(slot, rkey)
        if local is None:
            self._loader.load(slot, rkey, partial(self.apply, turn, found), partial(turn.failed, 0))
            return
        if is_stale or (local and local[FORM_AT] == REGISTER) or (found and is_register(found)):
            self.begin_again(turn, in_register=not is_stale)
            return
        record = versions.merge(local, found) if found else local
        if not record and bucket.rules.evicts and turn.all_answered is None:
            if turn.may_widen():
                self._widen(turn, is_read=True)
            else:
                self._keys.ask_owners(turn, again=True)
            return
        batch = self._writes.batch_for(slot, rkey, turn.level, False, turn.held, turn, 0, bucket)
        if batch is None:
            return
        draft = self._keys.draft_of(turn, record, bool(found))
        try:
            for step, _, _, _, _ in turn.running:
                before = b"" if step.name == COMMANDS else draft.record
                outcome = outcome_of(step, draft, self._conditions)
                turn.outcomes.append((before, draft.record) if outcome is None else outcome)
            if draft.is_unbounded and size_of_change(record, draft.record) > CHANGES_BYTES_MAX:
                raise Interrupted
        except Interrupted:
            turn.is_wide = True
            self._widen(turn, is_read=not found)
            return
        after = draft.record or self._keys.with_tombstone(turn, b"")
        # R2: W owners must have what the replies rest on. A write has all of a small record, but only the changes of a large one.
        confirms = (
            record and (after is record or type(record) is not bytes) and self._keys.is_on_too_few(turn, batch.need)
        )
        names = turn.names() if confirms else None
        if after is not record:
            turn.written, turn.writes = after[:CHECKSUM_BYTES], 1
            self._writes.batches.add(batch, slot, rkey, local, after, turn, 0)
        if confirms and (after is record or names is not None):
            turn.writes += 1
            self._writes.confirm(turn.key, after, turn.level, turn, 0, bucket, names)
        elif not turn.writes:
            self.end(turn)

    def end(self, turn: Turn) -> None:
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
            elif isinstance(outcome, Failure):
                sink.failed(index, outcome)
            elif not (
                type(failure) is UnknownOutcome
                and outcome
                and isinstance(outcome, bytes)
                and sink.holds_on(index, partial(sink.replied, index, outcome))
            ):
                sink.failed(index, cast("Failure", failure))
        if turn.waiting:
            self.begin(turn)
        else:
            del self._turns[turn.rkey]

    def tick(self) -> None:
        """Refuses the steps that have waited past their deadline."""
        self.reserving.tick()
        if self._resting:
            resting, self._resting = self._resting, []
            for go_on in resting:
                go_on()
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
