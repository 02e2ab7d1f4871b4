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
    """A part of the node that may hold records in memory, and write them later.

    Tombstone collection has to wait until it holds none, because an old record could bring back a deleted value. Only parts
    that do not run as background jobs implement this, since the quiescence barrier sees all jobs by itself (core/jobs/).
    """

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
    """Tells when all work that was under way on this node at some moment has finished.

    A *question* is one call of `ask` that waits for this. Questions are few, because each member of the cluster asks one at a
    time. A *turn* is one iteration of the event loop.
    """

    def __init__(
        self,
        shared: SharedState,
        hints: HintedHandoff,
        background: Sequence[Background],
        has_steps: Callable[[int], bool],
    ) -> None:
        """Creates the barrier.

        `has_steps` tells the barrier about forwarded updates and scripts, which their senders may still repeat (R19). It
        takes the id of one of this node's requests. It returns whether such an operation began no later than that request,
        and is still unfinished.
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
        """Calls `then` at the end of a turn, once all work that is under way now has finished, including the work that it
        starts.

        The call replaces any unanswered question of the same `asker`. Undelivered hints count as unfinished work, except for
        the hints for the `absent` members (V12).
        """
        self._new[asker or then] = then, absent
        self._turn.asked |= turn_end.QUIESCENCE

    def end_turn(self) -> None:
        """Registers the questions of this turn, and answers those whose work has ended.

        It runs at the end of a turn of the event loop, when all requests of the turn have been sent. So every unfinished
        operation shows as a pending request to a peer or to the disk.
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
        """Calls the question's callback if the awaited work has finished and the commit log is synced. Returns whether it has
        made the call.

        Work can start more work as it finishes, as a read starts a read repair. So the question waits GENERATIONS times, each
        time for the work that is under way when the previous wait ends.
        """
        if not (self._hints.is_quiescent_without(question.absent) if question.absent else self._hints.is_quiescent):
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
        """Returns whether the commit log is synced far enough to answer the question.

        The first call for a question notes the present end of the log, and asks for a sync up to there. Without that sync, a
        power failure could bring back records that this node has handed over to another node and then deleted.
        """
        store = self._store
        if question.log_offset < 0:
            question.log_offset = store.log_offset
            store.sync_soon()
        return not store.failed and (store.sync_mode == "off" or store.synced >= question.log_offset)
