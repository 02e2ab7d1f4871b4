"""Tells when all operations that were running on a node at a given time have ended (V8).

A member that has read an old value may write it back a while later: by a read repair, a read-modify-write, a hint, or a record
that had to be loaded. So before a tombstone is dropped, every member is asked to answer when it is quiescent:

    asked ─▶ all that was under way then has ended ─▶ also what that has started ─▶ and what that has started ─▶ answer
             generation 1                             2                             3
             and at the end of each: no hints, and no job or other protocol holds a record

An operation may start another one in the turn in which it ends: a read starts its repair. Or it hands a state to the
background, which starts another one, and that one a third. No chain is longer. A request without an answer is given up after
two request timeouts, and is a hint by then.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Protocol

from ringwise.core import turn_end
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.timers import SOON

GENERATIONS = 3


class Background(Protocol):
    """A part of the node that may hold records and write them later. Jobs need not implement it: they are all checked anyway."""

    @property
    def is_quiescent(self) -> bool:
        """Returns whether this part of the node holds no record that it might still write, here or at another node."""


@dataclass(eq=False, slots=True)
class _Question:
    last_request: int  # the requests and loads up to these numbers have to end
    last_load: int
    then: Callable[[], None]
    absent: Sequence[NodeId]
    generation: int = 1
    log_offset: int = -1  # up to which the log has to be on the disk


class QuiescenceBarrier:
    """Answers the questions for quiescence. They are few, because each member asks one at a time."""

    def __init__(
        self,
        shared: SharedState,
        hints: HintedHandoff,
        background: Sequence[Background],
        has_steps: Callable[[int], bool],
    ) -> None:
        """Takes the parts of the node that have to be quiescent: `hints`, `background`, and the forwarded steps.

        `has_steps` gets the id of a request of this node. It tells whether a forwarded step that began no later is
        unfinished, so that its sender may still repeat it (R19).
        """
        self._shared = shared
        self._peers = shared.peers
        self._store = shared.store
        self._timers = shared.timers
        self._turn = shared.turn
        self._loader = shared.loader
        self._hints = hints
        self._background = background
        self._has_steps = has_steps
        self._new: dict[Hashable, tuple[Callable[[], None], Sequence[NodeId]]] = {}  # questions of this turn
        self._questions: dict[Hashable, _Question] = {}  # by asker
        self._turn.on(turn_end.QUIESCENCE, self.end_turn)

    def ask(self, then: Callable[[], None], asker: Hashable = None, absent: Sequence[NodeId] = ()) -> None:
        """Calls `then` at the end of a turn, once this node is quiescent. It replaces an open question of the same `asker`.
        Hints for the `absent` members do not count (V12).
        """
        self._new[asker or then] = then, absent
        self._turn.asked |= turn_end.QUIESCENCE

    def end_turn(self) -> None:
        """Takes the new questions, and answers those whose work has ended. All requests of the turn are sent by now, so every
        unfinished operation shows as a pending request or load.
        """
        if self._new:
            new = self._new
            self._new = {}
            for asker, (then, absent) in new.items():
                self._questions[asker] = _Question(self._peers.last_id, self._loader.last_load, then, absent)
        may_answer = self._questions and self._shared.jobs.is_quiescent
        if may_answer and all(protocol.is_quiescent for protocol in self._background):
            self._questions = {asker: each for asker, each in self._questions.items() if not self._answer(each)}
        if self._questions:
            self._turn.next |= turn_end.QUIESCENCE

    def _answer(self, question: _Question) -> bool:
        """Answers a question if its last generation has ended and the log is synced, and returns whether it has."""
        if not self._hints.is_quiescent_without(question.absent):
            return False
        if self._peers.has_pending(question.last_request) or self._loader.has_pending(question.last_load):
            return False
        if self._has_steps(question.last_request):
            return False
        if question.generation < GENERATIONS:
            question.generation += 1
            self._timers.due_ms = SOON  # the next generation needs another turn
            question.last_request = self._peers.last_id
            question.last_load = self._loader.last_load
            return False
        if not self._is_on_disk(question):
            return False
        question.then()
        return True

    def _is_on_disk(self, question: _Question) -> bool:
        """Returns whether the commit log is synced up to the offset at which it ended when this question was first checked.

        Without that sync, a power failure could bring back records that this node has handed over and deleted.
        """
        store = self._store
        if question.log_offset < 0:
            question.log_offset = store.log_offset
            store.sync_soon()
        return not store.failed and (store.sync_mode == "off" or store.synced >= question.log_offset)
