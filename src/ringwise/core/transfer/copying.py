"""Builds a large copy, and brings it to the owners of its target (V11). Any node does that.

    a worker builds the next part ─┬─▶ both have ended ─▶ the next round
    the owners stage the last one ─┘

So a copy is as fast as its slowest owner. An owner that fails drops out, and catches up later (V4).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data.collections.building import Content, Part, build
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.tree import Tree
from ringwise.core.errors import Busy, Failure, QuorumNotReached, WritesStopped
from ringwise.core.fibers import Work
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.table import failure_of
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, FindStaged, NodeId, StagedReply, StagePart, encode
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


@dataclass(eq=False)
class _Round:
    """One message to some owners. It has no deadline that could make them count as late (R6)."""

    copying: Copying
    message: StagePart | FindStaged
    awaited: list[NodeId]
    answers: Answers
    then: Callable[[Answers], None]
    end_ms: float
    sent_ms: float = -inf

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, StagedReply):
            self.copying.note(self, link.peer, message.refused)


class Copying(NodeProtocol):
    """The large copies that this node makes."""

    def __init__(self, shared: SharedState, local: StagedCopies) -> None:
        super().__init__(shared)
        self.local = local
        self._rounds: list[_Round] = []
        self._queued: deque[Work] = deque()
        self._building = 0
        self._attempts: dict[int, _Attempt] = {}  # by the identity of their command
        self._timer = self._timers.add(self._check_rounds)

    def stage(
        self, bucket: Bucket, key: bytes, content: Content, level: Level, then: Callable[[Outcome], None]
    ) -> None:
        """Calls `then` when enough owners of the key have the body."""

        def end(outcome: Outcome) -> None:
            self._building -= 1
            self._timer.wake()
            then(outcome)

        self._queued.append(lambda: _Copy(self._shared, self, bucket, key, content, level, end).begin())
        self._begin_queued()

    def _begin_queued(self) -> None:
        while self._queued and self._building < BUILT_AT_ONCE:
            self._building += 1
            self._queued.popleft()()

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
                end_busy()
                then()

            end_busy = self._long_steps.keep_busy(bucket.slot_of(key))
            self.stage(bucket, key, content, level, staged)

        return Unstaged(stage, is_first=last is None)

    def ask_if_lost(self, slot: int, rkey: bytes, stub: bytes, then: Callable[[bool], None]) -> None:
        """`then` gets True if all owners have said that they have neither the state of a stub nor its body."""
        topology = self._topology
        owners = [each for each in topology.sets[topology.owner_set[slot]].writers if each not in topology.former]
        question = FindStaged(self._peers.next_id(), topology.epoch, slot, rkey, stub)
        self.ask(owners, question, 0.5, lambda answers: then({*answers.values()} == {messages.LACKING}))

    def ask(
        self,
        owners: Iterable[NodeId],
        message: StagePart | FindStaged,
        timeouts: float,
        then: Callable[[Answers], None],
    ) -> None:
        round_ = _Round(self, message, list(owners), {}, then, self._now.now_ms + timeouts * self._timeout_ms)
        self._rounds.append(round_)
        self._timer.wake()
        self._send(round_)

    def _send(self, round_: _Round) -> None:
        round_.sent_ms, frame = self._now.now_ms, encode(round_.message)
        for owner in round_.awaited.copy():
            if owner == self._peers.me:
                self.local.answer(round_.message, partial(self.note, round_, owner))
            elif (link := self._peers.links.get(owner)) is not None and link.ready():
                self._peers.ask_in_background(link, round_.message.id, round_, frame)

    def note(self, round_: _Round, owner: NodeId, refused: int) -> None:
        if owner in round_.awaited:
            round_.awaited.remove(owner)
            round_.answers[owner] = refused
            self._peers.end_in_background(owner, round_.message.id)
            if not round_.awaited:
                self._rounds.remove(round_)
                round_.then(round_.answers)

    def _check_rounds(self) -> float:
        """Repeats what got no answer, and gives up owners."""
        now_ms, peers = self._now.now_ms, self._peers
        for round_ in self._rounds.copy():
            for owner in round_.awaited.copy():
                is_gone = owner != peers.me and (owner in peers.dead or owner not in peers.links)
                if is_gone or now_ms >= round_.end_ms:
                    self.note(round_, owner, messages.NOT_READY)
            if now_ms >= round_.sent_ms + self._timeout_ms:
                self._send(round_)
        if self._queued:
            self._begin_queued()
        if self._attempts:
            since_ms = now_ms - KEPT_TIMEOUTS * self._timeout_ms
            self._attempts = {key: each for key, each in self._attempts.items() if each.ended_ms > since_ms}
        kept_ms = [each.ended_ms + KEPT_TIMEOUTS * self._timeout_ms for each in self._attempts.values()]
        return min([inf, *kept_ms, *(min(each.end_ms, each.sent_ms + self._timeout_ms) for each in self._rounds)])


class _Copy(NodeProtocol):
    def __init__(
        self,
        shared: SharedState,
        copying: Copying,
        bucket: Bucket,
        key: bytes,
        content: Content,
        level: Level,
        then: Callable[[Outcome], None],
    ) -> None:
        super().__init__(shared)
        self._copying, self._then, self._role = copying, then, content.role
        self._slot, self._rkey, self._actor = bucket.slot_of(key), bucket.row_key(key), self._dots.single_use_actor()
        self._replicas = replicas = self._topology.in_scope(self._topology.owner_set[self._slot], level.write_scope)
        self._need = replicas.needed(level.w)
        self._owners = [each for each in replicas.writers if self._peers.is_up(each) and each not in replicas.distant]
        self._parts = build(content, self._actor, self._clock.issue(), self._config.collection_limit(in_pages=True))
        self._next: Part | Staged | Failure | None = None  # None while a worker builds it
        self._sent, self._is_sending = 0, False

    def begin(self) -> None:
        if self._replicas.votes(self._owners) < self._need:
            self._then(None)
        else:
            self._build(None)

    def _build(self, staged: Tree | None) -> None:
        self._store.compute(partial(self._parts.send, staged), self._built)

    def _built(self, result: Part | Tree | BaseException) -> None:
        if isinstance(result, Tree):
            self._store.stage(self._slot, self._rkey, [result], self._spilled)
            return
        if isinstance(result, PageUnreadable):
            result = result.failure
        self._next = result if isinstance(result, (Part, Failure)) else failure_of(result, self._conditions)
        self._go_on()

    def _spilled(self, trees: list[Tree] | BaseException) -> None:
        if isinstance(trees, BaseException):
            self._built(WritesStopped(self._store.failure or f"the copy cannot be stored: {trees}"))
        else:
            self._build(trees[0])

    def _answered(self, answers: Answers) -> None:
        self._owners, self._is_sending = [each for each in self._owners if not answers[each]], False
        self._go_on()

    def _go_on(self) -> None:
        if (part := self._next) is None or self._is_sending:
            return
        if (votes := self._replicas.votes(self._owners)) < self._need:
            self._then(QuorumNotReached(self._need, votes))
        elif isinstance(part, Part):
            head = self._peers.next_id(), self._topology.epoch, self._slot, self._rkey
            message = StagePart(*head, self._actor, self._role, self._sent, part)
            self._next = None if part.totals is None else Staged(self._actor, part.totals.count)
            self._sent, self._is_sending = self._sent + 1, True
            if part.totals is None:
                self._build(None)
            self._copying.ask(self._owners, message, SILENT_TIMEOUTS, self._answered)
        else:
            self._then(part)
