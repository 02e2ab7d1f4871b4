"""Builds a large copy, and brings it to the owners of its target (V11). Any node does that.

    a worker builds the next part ─┬─▶ both have ended ─▶ the next round
    the owners stage the last one ─┘

So a copy is as fast as its slowest owner. An owner that fails drops out, and catches up later (V4).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from math import inf
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data.collections.building import Content, Part, build
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.tree import Tree
from ringwise.core.errors import Busy, Failure, QuorumNotReached, WritesStopped
from ringwise.core.fibers import Future, Semaphore, Work
from ringwise.core.jobs.job import Job, never
from ringwise.core.jobs.question import Question
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.table import failure_of
from ringwise.core.peers import messages
from ringwise.core.peers.messages import FindStaged, NodeId, StagedReply, StagePart
from ringwise.core.transfer.staged_copies import KEPT_TIMEOUTS, StagedCopies

BUILT_AT_ONCE = 3  # each may have the memory of two runs of a sort. Further copies wait
SILENT_TIMEOUTS = KEPT_TIMEOUTS // 2  # an owner may have to wait for two flushes
ATTEMPTS_MAX = 4  # of one step: plain SETs and repairs may change its keys although they are reserved
TOO_OFTEN = f"the keys have changed during {ATTEMPTS_MAX} copies, nothing was done; try again"


class Staged(NamedTuple):
    actor: bytes
    size: int  # how many versions it has


Outcome: TypeAlias = Staged | Failure | None  # None: too few owners are up, so it has not begun
Answers: TypeAlias = dict[NodeId, int]  # 0, or the reason for a refusal


class _Attempt(NamedTuple):
    command: object
    sources: object
    outcome: Outcome
    number: int
    ended_ms: float


class Copying(NodeProtocol):
    """The large copies that this node makes.

    Its jobs do not hold up quiescence (V8). A body has versions of a new actor, and only a step makes a record of it.
    """

    def __init__(self, shared: SharedState, local: StagedCopies) -> None:
        super().__init__(shared)
        self.local = local
        self._owners = _Owners(shared, local)
        self._building = Semaphore(BUILT_AT_ONCE, partial(self._timers.after, 0))
        self._attempts: dict[int, _Attempt] = {}  # by the identity of their command
        self._timer = self._timers.add(self._forget_attempts)

    def stage(
        self, bucket: Bucket, key: bytes, content: Content, level: Level, then: Callable[[Outcome], None]
    ) -> None:
        """Calls `then` when enough owners of the key have the body."""

        def copy(job: Job) -> None:
            with self._building:
                outcome = _Copy(self._shared, job, bucket, key, content).stage(self._owners, level)
            then(outcome)

        self._shared.jobs.start(copy, holds_records=never)

    def stage_in_step(
        self, command: object, sources: object, bucket: Bucket, key: bytes, content: Content
    ) -> Outcome | Unstaged:
        """Returns Unstaged, unless an earlier run of this very command has seen equal sources."""
        last = self._attempts.get(id(command))
        if last is not None and (last.sources == sources or last.number == ATTEMPTS_MAX):
            return last.outcome if last.sources == sources else Busy(TOO_OFTEN)

        def stage(level: Level, then: Work) -> None:
            def staged(outcome: Outcome) -> None:
                number = last.number + 1 if last else 1
                self._attempts[id(command)] = _Attempt(command, sources, outcome, number, self._now.now_ms)
                self._timer.wake()
                end_busy()
                then()

            end_busy = self._long_steps.keep_busy(bucket.slot_of(key))
            self.stage(bucket, key, content, level, staged)

        return Unstaged(stage, is_first=last is None)

    def _forget_attempts(self) -> float:
        """Forgets the attempts whose bodies the owners have given up."""
        kept_ms = KEPT_TIMEOUTS * self._timeout_ms
        since_ms = self._now.now_ms - kept_ms
        self._attempts = {key: each for key, each in self._attempts.items() if each.ended_ms > since_ms}
        return min((each.ended_ms + kept_ms for each in self._attempts.values()), default=inf)

    def ask_if_lost(self, slot: int, row_key: bytes, stub: bytes, then: Callable[[bool], None]) -> None:
        """Calls `then` with True if all owners have said that they have neither the state of a stub nor its body."""
        topology = self._topology
        owners = [each for each in topology.sets[topology.owner_set[slot]].writers if each not in topology.former]
        question = FindStaged(self._peers.next_id(), topology.epoch, slot, row_key, stub)
        self._owners.ask(owners, question, 0.5, lambda answers: then({*answers.values()} == {messages.LACKING}))


class _Owners(NodeProtocol):
    """Asks the owners of a target, this node among them. A slow answer does not make an owner count as late (R6)."""

    def __init__(self, shared: SharedState, local: StagedCopies) -> None:
        super().__init__(shared)
        self._local = local

    def ask(
        self,
        owners: Sequence[NodeId],
        message: StagePart | FindStaged,
        timeouts: float,
        then: Callable[[Answers], None],
    ) -> None:
        """Calls `then` with the answer of each owner. One that is gone, or silent for so many `timeouts`, counts as NOT_READY."""
        end_ms = self._now.now_ms + timeouts * self._timeout_ms
        self._shared.jobs.start(lambda job: then(self._answers(job, owners, message, end_ms)), holds_records=never)

    def _answers(self, job: Job, owners: Sequence[NodeId], message: StagePart | FindStaged, end_ms: float) -> Answers:
        me = self._peers.me
        sent = job.ask_each([each for each in owners if each != me], message, StagedReply, background=True)
        questions: list[Question[StagedReply]] = [*sent]
        if me in owners:
            questions.append(own := job.expect(me))
            self._local.answer(message, lambda refused: own.take(StagedReply(message.id, refused)))

        def is_awaited(question: Question[StagedReply]) -> bool:
            return question.reply is None and self._peers.may_answer(question.peer)

        def is_over() -> bool:
            return self._now.now_ms >= end_ms or not any(map(is_awaited, questions))

        while not job.wait_until(is_over, min(end_ms, self._now.now_ms + self._timeout_ms)):
            for question in filter(is_awaited, sent):
                question.send()
        return {each.peer: messages.NOT_READY if each.reply is None else each.reply.refused for each in questions}


class _Copy(NodeProtocol):
    """Builds one body, on the fiber of a job."""

    def __init__(self, shared: SharedState, job: Job, bucket: Bucket, key: bytes, content: Content) -> None:
        super().__init__(shared)
        self._job, self._role = job, content.role
        self._slot, self._row_key = bucket.slot_of(key), bucket.row_key(key)
        self._actor = self._dots.single_use_actor()
        self._parts = build(content, self._actor, self._clock.issue(), self._config.collection_limit(in_pages=True))

    def stage(self, owners: _Owners, level: Level) -> Outcome:
        """Sends the owners one part after another, and returns when enough of them have all parts, or too few are left."""
        replicas = self._topology.in_scope(self._topology.owner_set[self._slot], level.write_scope)
        need = replicas.needed(level.w)
        left = [each for each in replicas.writers if self._peers.is_up(each) and each not in replicas.distant]
        if replicas.votes(left) < need:
            return None
        numbers = count()
        part: Part | Staged | Failure = self._build_part()
        while isinstance(part, Part):
            head = self._peers.next_id(), self._topology.epoch, self._slot, self._row_key
            message, answered = StagePart(*head, self._actor, self._role, next(numbers), part), Future()
            owners.ask(left, message, SILENT_TIMEOUTS, answered.set)
            part = self._build_part() if part.totals is None else Staged(self._actor, part.totals.count)
            refusals: Answers = answered.get()
            left = [each for each in left if not refusals[each]]
            if (votes := replicas.votes(left)) < need:
                return QuorumNotReached(need, votes)
        return part

    def _build_part(self) -> Part | Failure:
        """Has a worker build the next part. On the way, a sort may need some of its runs on the disk."""
        try:
            built = self._compute(None)
            while isinstance(built, Tree):
                built = self._compute(self._spill(built))
        except PageUnreadable as fault:
            return fault.failure
        except Failure as failure:
            return failure
        except Exception as mistake:
            return failure_of(mistake, self._conditions)
        return built

    def _compute(self, spilled: Tree | None) -> Part | Tree:
        built: Part | Tree = self._job.wait(partial(self._store.compute, partial(self._parts.send, spilled)))
        return built

    def _spill(self, run: Tree) -> Tree:
        """Returns an equal tree whose pages are on the disk. Raises WritesStopped."""
        try:
            trees: list[Tree] = self._job.wait(partial(self._store.stage, self._slot, self._row_key, [run]))
        except Exception as error:
            raise WritesStopped(self._store.failure or f"the copy cannot be stored: {error}") from error
        return trees[0]
