"""The parts that this node holds for coordinators (R17).

Two steps without locks (R20) may each hold a group for which the other one waits. So a step that holds groups waits for another
step only for about as long as it is old. Then it lets go, and begins again under a lock.
"""

from __future__ import annotations

from binascii import crc32
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import NamedTuple

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.intents import placement_in
from ringwise.core.consensus.part import ABORTED, PREPARED, QUEUED, RAN, STORING, Commands, Part, PartStep
from ringwise.core.consensus.phantoms import NOTED_MAX
from ringwise.core.consistency import level_named
from ringwise.core.errors import Busy, Failure, Flushed
from ringwise.core.fibers import Work
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.table import COMMANDS
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    ABORT,
    ALIVE,
    BEGIN,
    COMMIT,
    PLACE,
    PREPARE,
    RELEASE,
    RUN,
    WATCH,
    PartReply,
    PartRequest,
    encode,
)
from ringwise.core.replication.routes import Routes
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.timers import SOON
from ringwise.core.transactions.recovery import resolve
from ringwise.core.updates.updates import Updates

Reply = Callable[[bytes | Failure], None]
LONG_SHARE = 0.25  # of a request timeout
ENDED_AT_ONCE = 64  # parts: a few milliseconds
OLD_SHARE = 0.5  # of the time for which a tombstone is kept at least
SHARED_ROUNDS = 2  # of a watch. Each further one keeps other steps back, for LONG_SHARE at most
NOT_WATCHED = "the owners have lost track of the keys that the script lists, nothing was done; try again"


class WatchRound(NamedTuple):
    """Asks for the keys that a watch has noted (listings.py)."""

    pattern: bytes
    epoch: int
    number: int  # 0 begins the watch


class MustYield(Busy):
    code = "YIELD"  # no client gets it
    text = "another step holds this group"


class Locked(MustYield):
    """A part never waits for a lock. Its transaction lets go, and queues for one of its own (R20)."""

    text = "another transaction has locked this group"


@dataclass(eq=False, slots=True)
class _Step:
    """Of one attempt of a coordinator."""

    since_ms: float
    heard_ms: float
    parts: dict[bytes, Part] = field(default_factory=dict)  # by the row key of the group's name
    busy: dict[Part, Work] = field(default_factory=dict)  # each ends that the slot of a part counts as busy (B6)
    is_ending: bool = False  # its decision is known, or asked for


class Participant(NodeProtocol):
    def __init__(
        self,
        shared: SharedState,
        routes: Routes,
        updates: Updates,
        acceptor: StepAcceptor,
        commands: Callable[[Bucket], Commands],
    ) -> None:
        super().__init__(shared)
        self._routes, self._updates, self._commands = routes, updates, commands
        self._acceptor, self._phantoms = acceptor, acceptor.phantoms
        self.steps: dict[bytes, _Step] = {}  # by the key of their decision; the oldest come first
        self._ending: deque[Work] = deque()
        self._long_ms = LONG_SHARE * self._config.request_timeout_ms
        self._ending_timer, self._watch_timer = self._timers.add(self._end_some), self._timers.add(self._drop_watches)
        self._deadlines = self._timers.watch(self.steps, self._config.hedge_ms, self._check)

    @property
    def is_quiescent(self) -> bool:
        """V8: a part keeps the records that it has read."""
        oldest = next(iter(self.steps.values()), None)
        return oldest is None or self._now.now_ms - oldest.since_ms < self._config.kept_dead_ms * OLD_SHARE

    def receive(self, link: Link, request: PartRequest) -> None:
        self._shared.requests += 1
        self._clock.follow(request.stamp, self._now.wall_ms)

        def reply(outcome: bytes | Failure) -> None:
            code, data = ("", outcome) if isinstance(outcome, bytes) else (outcome.code, str(outcome).encode())
            self._peers.post(link, encode(PartReply(request.id, self._clock.last, code, data)))

        self.serve(request, reply)

    def serve(self, request: PartRequest, reply: Reply) -> None:
        """ALIVE, ABORT and RELEASE are about all parts of a step, and get no reply."""
        step = self.steps.get(request.decision)
        if step is not None:
            step.heard_ms = self._now.now_ms
        if request.kind in (ALIVE, ABORT, RELEASE):
            if request.kind == ALIVE:
                self._phantoms.renew(request.decision, self._now.now_ms)
                return
            self._phantoms.end(request.decision)
            if step is not None:
                self._end(step, request.kind == RELEASE)
            return
        bucket = self._buckets.get(request.bucket)
        if bucket is None:
            reply(Flushed())
            return
        if request.kind == WATCH:
            reply(self._watch(request.decision, bucket, msgpack.decode(request.commands, type=WatchRound)))
            return
        name = bucket.row_key(bucket.group_of(request.key))
        part = step.parts.get(name) if step else None
        if request.kind == BEGIN and part is None and self._locked.is_locked_by_other(request.decision, name):
            reply(Locked())
        elif request.kind == BEGIN and part is None:
            self._begin(request, bucket, name, reply)
        elif part is None or part.stage is not (PREPARED if request.kind == COMMIT else RAN):
            reply(Busy(ABORTED))
        else:
            part.reply, part.yields_ms = reply, self._now.now_ms + self._timeout_ms
            if request.kind == RUN:
                part.run_further(request.commands)
            elif request.kind in (PREPARE, PLACE):
                part.prepare(placement_in(request.commands), is_last=request.kind == PLACE)
            else:
                part.end(True)

    def _watch(self, decision: bytes, bucket: Bucket, asked: WatchRound) -> bytes | Failure:
        now_ms = self._now.now_ms
        if not asked.number and (in_use := self._acceptor.keys_in_use()) is not None:
            self._phantoms.begin(decision, asked.pattern, bucket.prefix, in_use, now_ms)
            self._watch_timer.after(self._timeout_ms)
        watch = self._phantoms.watches.get((decision, asked.pattern))
        if watch is None or asked.epoch != self._topology.epoch or len(watch.keys) > NOTED_MAX:
            return Busy(NOT_WATCHED)
        if asked.number >= SHARED_ROUNDS:
            watch.exclusive_until_ms = now_ms + LONG_SHARE * self._config.request_timeout_ms
        return msgpack.encode(sorted(watch.keys))

    def _begin(self, request: PartRequest, bucket: Bucket, name: bytes, reply: Reply) -> None:
        (commands := self._commands(bucket)).change(request.commands)
        slot, now_ms = bucket.slot_of(request.key), self._now.now_ms
        part = Part(request.decision, name, bucket, slot, commands, self._forget, reply)
        if not request.holds_nothing:
            part.yields_ms = now_ms + self.patience_ms(request.began, request.decision)
        if request.decision not in self.steps:
            self.steps[request.decision] = _Step(now_ms, now_ms)
            self._deadlines.note_new()
        self.steps[request.decision].parts[name] = part
        step = PartStep(COMMANDS, (), request.key, True, part=part)
        self._routes.run_here(request.key, step, level_named(request.level), part, 0, bucket)

    def patience_ms(self, began: int, decision: bytes) -> float:
        """Of an attempt. It differs from one to the next, so that two steps of the same age do not let go together."""
        age_ms = min(wall_of(self._clock.last - began), self._timeout_ms / 2)
        return max(self._config.hedge_ms * self._now.slowness, age_ms) * (1 + crc32(decision) / 2**32)

    def _forget(self, part: Part) -> None:
        step = self.steps[part.decision]
        del step.parts[part.name]
        if part in step.busy:
            step.busy.pop(part)()
        if not step.parts:
            del self.steps[part.decision]

    def _end(self, step: _Step, decision: bool | Failure) -> None:
        step.is_ending = True
        self._end_parts([*step.parts.values()], decision)

    def _end_parts(self, parts: list[Part], decision: bool | Failure) -> None:
        """B6: most of very many end in later turns. None of them gets an intent meanwhile."""
        for part in parts:
            part.is_given_up |= part.stage not in (PREPARED, STORING)
        self._ending += [partial(self._end_part, part, decision) for part in parts[ENDED_AT_ONCE:]]
        if self._ending:
            self._ending_timer.wake()
        for part in parts[:ENDED_AT_ONCE]:
            self._end_part(part, decision)

    def _end_part(self, part: Part, decision: bool | Failure) -> None:
        part.end(decision)
        if part.stage is QUEUED:
            self._updates.withdraw(part)

    def _keep_busy(self, step: _Step) -> None:
        """So that other steps wait for it without a deadline. A part that has lost its group may need a grant to lapse."""
        for part in [each for each in step.busy if each.is_waiting]:
            step.busy.pop(part)()
        for part in step.parts.values() if len(step.busy) < len(step.parts) else ():
            if part.proposer is not None and not part.is_waiting and part not in step.busy:
                step.busy[part] = self._long_steps.keep_busy(part.slot)

    def _end_some(self) -> float:
        for _ in range(min(len(self._ending), ENDED_AT_ONCE)):
            self._ending.popleft()()
        return SOON if self._ending else inf

    def _drop_watches(self) -> float:
        self._phantoms.drop_silent(self._now.now_ms - self._timeout_ms)
        return min((each.heard_ms for each in self._phantoms.watches.values()), default=inf) + self._timeout_ms

    def _check(self, step: _Step) -> float:
        now_ms = self._now.now_ms
        if now_ms > step.since_ms + self._long_ms:
            self._keep_busy(step)
        for part in [each for each in step.parts.values() if each.is_waiting and each.yields_ms <= now_ms]:
            if self._updates.is_queued(part):
                part.answer(MustYield())
        if step.heard_ms + self._timeout_ms < now_ms and not step.is_ending:
            self._shared.fibers.start(self._abandon, step)
        return now_ms + self._config.hedge_ms

    def _abandon(self, step: _Step) -> None:
        """Ends the parts of a coordinator that is silent. If one has an intent, the step is aborted unless it has committed."""
        prepared = [each for each in step.parts.values() if each.stage is PREPARED]
        self._end_parts(
            [each for each in step.parts.values() if not (each.is_given_up or each.stage is PREPARED)], False
        )
        if prepared:
            step.is_ending, first, is_synced = True, prepared[0], any(each.is_synced for each in prepared)
            decision: bool | Failure
            try:
                decision = resolve(self._routes.run, first.bucket, first.intent._replace(is_synced=is_synced))
            except Failure as failure:
                decision = failure
            self._end(step, decision)
