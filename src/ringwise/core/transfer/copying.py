"""Builds a large copy, and brings it to the owners of its target (V11). Any node does that.

    a worker builds the next chunk ─┬─▶ both have ended ─▶ the next round
    the owners stage the last one ─┘

So a copy is as fast as its slowest owner. An owner that fails drops out, and catches up later (V4).
If the source of a step has changed during its copy, only the rows that differ follow (amending.py).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from itertools import count
from math import inf
from typing import Any, NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data.collections.amending import Amendment, amend, can_amend
from ringwise.core.data.collections.building import CollectionChunk, Content, Source, build
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.record import size_of
from ringwise.core.errors import Busy, Failure, QuorumNotReached, WritesStopped
from ringwise.core.fibers import Future, Semaphore, Work
from ringwise.core.jobs.job import Job, never
from ringwise.core.jobs.question import Question
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.table import failure_of
from ringwise.core.peers.messages import AmendStaged, FindStaged, NodeId, StageChunk, StagedReply
from ringwise.core.peers.refusals import LACKING, NOT_READY
from ringwise.core.transfer.staged_copies import KEPT_TIMEOUTS, NextChunk, StagedCopies

BUILT_AT_ONCE = 3  # each may have the memory of two runs of a sort. Further copies wait
# The sources of so many of the latest copies are kept, for amendments. Each holds on to the pages of an earlier state.
SOURCES_KEPT = BUILT_AT_ONCE
SILENT_TIMEOUTS = KEPT_TIMEOUTS // 2  # an owner may have to wait for two flushes
ATTEMPTS_MAX = 4  # of one step: plain SETs and repairs may change its keys although they are leased
TOO_OFTEN = f"the keys have changed during {ATTEMPTS_MAX} copies, nothing was done; try again"


class Staged(NamedTuple):
    actor: bytes
    size: int  # how many versions it has. For an amended copy, it is the number of the source's rows
    stamp: int
    vector: Mapping[bytes, int]


Outcome: TypeAlias = Staged | Failure | None  # None: too few owners are up, so it has not begun
type _Chunks[P] = Generator[P | Tree, Any]  # as `Building`
Answers: TypeAlias = dict[NodeId, int]  # 0, or the reason for a refusal


class _Earlier(NamedTuple):
    """An earlier staged copy and its source. If the source changes, only the differences from this copy are sent."""

    source: Source
    staged: Staged


class _Attempt(NamedTuple):
    command: object
    sources: object
    outcome: Outcome
    number: int
    ended_ms: float


class Copying:
    """Builds the large collections of commands such as COPY, and has the owners of the target key stage them."""

    def __init__(self, shared: SharedState, local: StagedCopies) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self._long_steps = shared.long_steps
        self.local = local
        self._owners = _Owners(shared, local)
        self._building = Semaphore(BUILT_AT_ONCE, partial(shared.timers.after, 0))
        self._attempts: dict[int, _Attempt] = {}  # by the identity of their command
        self._earlier: dict[int, _Earlier] = {}  # by the identity of their command, the oldest first
        self._timer = shared.timers.add(self._forget_attempts)

    def stage(
        self, bucket: Bucket, key: bytes, content: Content, level: Level, then: Callable[[Outcome], None]
    ) -> None:
        """Builds a copy of `content`, and stages it at the owners of the key. `then` gets a `Staged` once enough of them have
        it.
        """
        self._start(bucket, key, content, level, None, then)

    def _start(
        self,
        bucket: Bucket,
        key: bytes,
        content: Content,
        level: Level,
        earlier: _Earlier | None,
        then: Callable[[Outcome], None],
    ) -> None:
        def run(job: Job) -> None:
            copy = _Copy(self._shared, job, self._owners, bucket, key, level)
            outcome = copy.amend(earlier, content.source) if earlier and content.source else None
            if outcome is None:
                with self._building:
                    outcome = copy.build(content)
            then(outcome)

        # V8: the job need not hold up the collection of tombstones. A copy has only new dots, so it cannot bring back a
        # deleted version.
        self._shared.jobs.start(run, holds_records=never)

    def stage_in_step(
        self, command: object, sources: object, bucket: Bucket, key: bytes, content: Content
    ) -> Outcome | Unstaged:
        """Returns the staged copy of `content` for a command, or an `Unstaged` if the copy has yet to be made.

        The command runs under a lease, and cannot wait. So the caller stages the copy through the `Unstaged`, and runs
        `command` again. If `sources` are unchanged then, the result is a `Staged` or a Failure. Otherwise it is another
        `Unstaged`, or Busy after ATTEMPTS_MAX copies.
        """
        last = self._attempts.get(id(command))
        if last is not None and (last.sources == sources or last.number == ATTEMPTS_MAX):
            return last.outcome if last.sources == sources else Busy(TOO_OFTEN)

        def stage(level: Level, then: Work) -> None:
            def staged(outcome: Outcome) -> None:
                number = last.number + 1 if last else 1
                self._attempts[id(command)] = _Attempt(command, sources, outcome, number, self._now.now_ms)
                if content.source and isinstance(outcome, Staged):
                    self._keep(id(command), _Earlier(content.source, outcome))
                self._timer.wake()
                end_busy()
                then()

            end_busy = self._long_steps.keep_busy(bucket.slot_of(key))
            self._start(bucket, key, content, level, self._earlier.pop(id(command), None), staged)

        return Unstaged(stage, is_first=last is None)

    def _keep(self, command: int, earlier: _Earlier) -> None:
        self._earlier[command] = earlier
        if len(self._earlier) > SOURCES_KEPT:
            del self._earlier[next(iter(self._earlier))]

    def _forget_attempts(self) -> float:
        """Forgets the results of `stage_in_step` whose copies the owners have dropped by now. Returns when the next one
        expires.
        """
        kept_ms = KEPT_TIMEOUTS * self._peers.timeout_ms
        since_ms = self._now.now_ms - kept_ms
        self._attempts = {key: each for key, each in self._attempts.items() if each.ended_ms > since_ms}
        self._earlier = {key: each for key, each in self._earlier.items() if key in self._attempts}
        return min((each.ended_ms + kept_ms for each in self._attempts.values()), default=inf)

    def ask_if_lost(self, slot: int, row_key: bytes, stub: bytes, then: Callable[[bool], None]) -> None:
        """Asks the owners for the copy that `stub` names. `then` gets True if all answer that they have neither staged nor
        stored it.
        """
        topology = self._topology
        owners = [each for each in topology.sets[topology.owner_set[slot]].writers if each not in topology.former]
        question = FindStaged(self._peers.next_id(), topology.epoch, slot, row_key, stub)
        self._owners.ask(owners, question, 0.5, lambda answers: then({*answers.values()} == {LACKING}))


class _Owners:
    """Sends the messages of a copy to its owners, which may include this node. A slow answer makes no owner suspect (R6)."""

    def __init__(self, shared: SharedState, local: StagedCopies) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._now = shared.now
        self._local = local

    def ask(
        self,
        owners: Sequence[NodeId],
        message: NextChunk | FindStaged,
        timeouts: float,
        then: Callable[[Answers], None],
    ) -> None:
        """Calls `then` with the answers of these owners. One that is down, or silent for `timeouts` request timeouts, is
        NOT_READY.
        """
        end_ms = self._now.now_ms + timeouts * self._peers.timeout_ms
        self._shared.jobs.start(lambda job: then(self._answers(job, owners, message, end_ms)), holds_records=never)

    def _answers(self, job: Job, owners: Sequence[NodeId], message: NextChunk | FindStaged, end_ms: float) -> Answers:
        me = self._peers.me
        sent = job.ask_each([each for each in owners if each != me], message, StagedReply, background=True)
        questions: list[Question[StagedReply]] = [*sent]
        if me in owners:
            own = job.expect(me)
            questions.append(own)
            self._local.answer(message, lambda refused: own.take(StagedReply(message.id, refused)))

        def is_awaited(question: Question[StagedReply]) -> bool:
            return question.reply is None and self._peers.may_answer(question.peer)

        def is_over() -> bool:
            return self._now.now_ms >= end_ms or not any(map(is_awaited, questions))

        while not job.wait_until(is_over, min(end_ms, self._now.now_ms + self._peers.timeout_ms)):
            for question in filter(is_awaited, sent):
                question.send()
        return {each.peer: NOT_READY if each.reply is None else each.reply.refused for each in questions}


class _Copy:
    """Builds one copy on the fiber of a job, and sends it to the owners chunk by chunk."""

    def __init__(
        self, shared: SharedState, job: Job, owners: _Owners, bucket: Bucket, key: bytes, level: Level
    ) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._conditions = shared.conditions
        self._job = job
        self._owners = owners
        self._level = level
        self._slot = bucket.slot_of(key)
        self._row_key = bucket.row_key(key)
        self._bytes_max = shared.config.collection_limit(in_pages=True)

    def build(self, content: Content) -> Outcome:
        actor = self._dots.single_use_actor()
        stamp = self._clock.issue()
        chunks = build(content, actor, stamp, self._bytes_max)
        last = self._send(chunks, lambda number, chunk: StageChunk(*self._head(), actor, content.role, number, chunk))
        if not isinstance(last, CollectionChunk):
            return last
        assert last.totals is not None
        return Staged(actor, last.totals.count, stamp, {actor: last.totals.count})

    def amend(self, earlier: _Earlier, source: Source) -> Outcome:
        """Stages the copy by sending only the rows in which `source` differs from an earlier copy. Returns a `Staged` or a
        Failure. Returns None if the copy has to be built whole instead, as when an owner lacks the earlier one.
        """
        is_within_limit = size_of(source.record) <= self._bytes_max
        if not (is_within_limit and can_amend(earlier.source, source)):
            return None
        actor = self._dots.single_use_actor()
        before = earlier.staged
        chunks = amend(earlier.source, before.vector, source, actor, before.stamp)
        last = self._send(chunks, lambda number, chunk: AmendStaged(*self._head(), actor, before.actor, number, chunk))
        if not isinstance(last, Amendment):
            return last
        return Staged(actor, source.rows.size, before.stamp, {**before.vector, actor: last.last_counter})

    def _head(self) -> tuple[int, int, int, bytes]:
        return self._peers.next_id(), self._topology.epoch, self._slot, self._row_key

    def _send[P: (CollectionChunk, Amendment)](
        self, chunks: _Chunks[P], message_of: Callable[[int, P], NextChunk]
    ) -> P | Failure | None:
        """Sends the owners one chunk after another, while a worker builds the next. Returns the last chunk once enough owners
        have all chunks.

        Returns a Failure if a chunk cannot be built, or if too many owners drop out. Returns None if too few owners are up at
        the start. Also returns None if the chunks have only the differences from an earlier copy, and an owner lacks that
        copy.
        """
        replicas = self._topology.in_scope(self._topology.owner_set[self._slot], self._level.write_scope)
        need = replicas.needed(self._level.w)
        left = [each for each in replicas.writers if self._peers.is_up(each) and each not in replicas.distant]
        if replicas.votes(left) < need:
            return None
        numbers = count()
        chunk = self._build_chunk(chunks)
        while not isinstance(chunk, Failure):
            sent = chunk
            answered = Future()
            self._owners.ask(left, message_of(next(numbers), sent), SILENT_TIMEOUTS, answered.set)
            if not sent.is_last:
                chunk = self._build_chunk(chunks)
            refusals: Answers = answered.get()
            if isinstance(sent, Amendment) and LACKING in refusals.values():
                return None
            left = [each for each in left if not refusals[each]]
            if (votes := replicas.votes(left)) < need:
                return QuorumNotReached(need, votes)
            if sent.is_last:
                break
        return chunk

    def _build_chunk[P: (CollectionChunk, Amendment)](self, chunks: _Chunks[P]) -> P | Failure:
        """Returns the next chunk, which a worker builds, or a Failure. A sort too large for memory first writes runs to the
        disk.
        """
        try:
            built = self._compute(chunks, None)
            while isinstance(built, Tree):
                built = self._compute(chunks, self._spill(built))
        except PageUnreadable as fault:
            return fault.failure
        except Failure as failure:
            return failure
        except Exception as mistake:
            return failure_of(mistake, self._conditions)
        return built

    def _compute[P: (CollectionChunk, Amendment)](self, chunks: _Chunks[P], spilled: Tree | None) -> P | Tree:
        built: P | Tree = self._job.wait(partial(self._store.compute, partial(chunks.send, spilled)))
        return built

    def _spill(self, run: Tree) -> Tree:
        """Writes a sorted run to the disk, and returns an equal tree that refers to the written pages. Raises WritesStopped."""
        try:
            trees: list[Tree] = self._job.wait(partial(self._store.stage, self._slot, self._row_key, [run]))
        except Exception as error:
            raise WritesStopped(self._store.failure or f"the copy cannot be stored: {error}") from error
        return trees[0]
