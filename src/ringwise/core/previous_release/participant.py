"""The parts, each of one group, that this node holds for coordinators.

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

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.hold import Hold
from ringwise.core.consensus.intents import placement_in
from ringwise.core.consistency import level_named
from ringwise.core.errors import Busy, Failure, Flushed
from ringwise.core.fibers import Work
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.group import Drafts
from ringwise.core.operations.table import COMMANDS
from ringwise.core.peers.messages import ALIVE, RELEASE, PartRequest
from ringwise.core.previous_release.commands import BEGIN, COMMIT, PLACE, PREPARE, RUN, PartCommands
from ringwise.core.previous_release.part import PREPARED, QUEUED, RAN, STORING, Part, PartStep
from ringwise.core.previous_release.proposer import PartProposer
from ringwise.core.replication.routes import Routes
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.timers import SOON
from ringwise.core.transactions.orders import ABORTED, ItemRunner
from ringwise.core.transactions.recovery import OLD_SHARE, resolve
from ringwise.core.transactions.requests import PartRequests, Reply
from ringwise.core.updates.updates import Updates

LONG_SHARE = 0.25  # of a request timeout
ENDED_AT_ONCE = 64  # parts: a few milliseconds


class MustYield(Busy):
    code = "YIELD"  # no client gets it
    text = "another transaction holds this group"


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


def _place_of(part: Part, hold: Hold) -> int | None:
    """Among the steps that wait."""
    steps = (each.step for each in hold.waiting)
    return next((at for at, step in enumerate(steps) if isinstance(step, PartStep) and step.part is part), None)


class GroupParts(NodeProtocol):
    def __init__(
        self,
        shared: SharedState,
        routes: Routes,
        updates: Updates,
        requests: PartRequests,
        runner_for: Callable[[Drafts], ItemRunner],
    ) -> None:
        super().__init__(shared)
        self._routes, self._updates, self._runner_for = routes, updates, runner_for
        requests.servers.update(dict.fromkeys((BEGIN, RUN, PREPARE, COMMIT, PLACE), self.serve))
        requests.hearers.append(self._hear)
        updates.part_proposer = PartProposer
        self.steps: dict[bytes, _Step] = {}  # by the key of their decision; the oldest come first
        self._ending: deque[Work] = deque()
        self._long_ms = LONG_SHARE * self._config.request_timeout_ms
        self._ending_timer = self._timers.add(self._end_some)
        self._deadlines = self._timers.watch(self.steps, self._config.hedge_ms, self._check)

    @property
    def is_quiescent(self) -> bool:
        """V8: a part keeps the records that it has read."""
        oldest = next(iter(self.steps.values()), None)
        return oldest is None or self._now.now_ms - oldest.since_ms < self._config.kept_dead_ms * OLD_SHARE

    def _hear(self, decision: bytes, word: int) -> None:
        if (step := self.steps.get(decision)) is not None:
            step.heard_ms = self._now.now_ms
            if word != ALIVE:
                self._end(step, word == RELEASE)

    def serve(self, request: PartRequest, reply: Reply) -> None:
        self._hear(request.decision, ALIVE)
        step = self.steps.get(request.decision)
        bucket = self._buckets.get(request.bucket)
        if bucket is None:
            reply(Flushed())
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

    def _begin(self, request: PartRequest, bucket: Bucket, name: bytes, reply: Reply) -> None:
        (commands := PartCommands(self._runner_for)).change(request.commands)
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
        hold = self._updates.hold_of(part.name)
        if part.stage is QUEUED and hold is not None and (at := _place_of(part, hold)) is not None:
            waiting = hold.waiting.pop(at)
            if not hold.waiting:
                self._updates.reserving.withdraw(hold)
            waiting.refuse(Busy(ABORTED))

    def _is_queued(self, part: Part) -> bool:
        """Whether it waits for other steps, here or at another owner."""
        if (hold := self._updates.hold_of(part.name)) is None or (at := _place_of(part, hold)) is None:
            return False
        return bool(at or hold.running) or self._updates.reserving.is_queued(hold)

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

    def _check(self, step: _Step) -> float:
        now_ms = self._now.now_ms
        if now_ms > step.since_ms + self._long_ms:
            self._keep_busy(step)
        for part in [each for each in step.parts.values() if each.is_waiting and each.yields_ms <= now_ms]:
            if self._is_queued(part):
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
