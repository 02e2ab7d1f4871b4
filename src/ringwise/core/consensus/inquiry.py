"""Answers steps whose write has an unknown outcome. If they were proposed (R12), the node first asks what became of them.

    a step that changes nothing finishes or drops them, and looks for their dot ─┬─ it is there ─▶ their replies
                                                                                 ├─ it is not ───▶ they run again
                                                                                 └─ no majority ─▶ again later, or UNKNOWN

Invariant: no other write covers that dot unless it has seen the change. The node has retired the actor (V2), and asks nothing if
one of its own plain SETs has passed the proposal. No tombstone is collected meanwhile, because the inquiry is a job (V8).
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import ClassVar

from ringwise.core.consensus.key_queue import Ending, KeyQueue, Undecided, Waiting
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consistency import EACH, MAJORITY, without_fallbacks
from ringwise.core.data.merging.versions import seen_dots
from ringwise.core.data.record import CHECKSUM, Dot
from ringwise.core.errors import Busy, Failure
from ringwise.core.jobs.job import Job
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.replication.receipts import PAUSE_TIMEOUTS, may_learn_outcome
from ringwise.core.replication.routes import Run
from ringwise.core.sink import Then

OVERTAKEN = "another update of the key has come first, nothing was done; try again"
_TAKEN, _DROPPED, _UNTOLD = b"+", b"-", b"?"


class _Question(Step, kw_only=True):
    """A step that looks for a change's dot in the key's record, to learn whether the change has taken effect. If it is
    forwarded to another node, it runs there as a plain read, and gives no verdict.
    """

    key: bytes
    row_key: bytes
    dot: Dot

    decides: ClassVar[bool] = True

    def run(self, working_copy: WorkingCopy) -> bytes:
        if working_copy.bucket.row_key(self.key) != self.row_key:  # flushed
            return _UNTOLD
        if _has_seen(working_copy.record, self.dot):
            return _TAKEN
        return _UNTOLD if working_copy.bucket.evicts else _DROPPED


class _VerdictSink(Then):
    def replied(self, index: int, reply: bytes) -> None:
        self.done(reply)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self.done(_UNTOLD)


class Inquiry:
    """A job that finds out whether a write has taken effect, and answers its steps. Later steps on the key do not wait for it."""

    def __init__(
        self,
        shared: SharedState,
        run: Run,
        keys: LeasedKeys,
        queue: KeyQueue,
        ending: Ending,
        steps: list[Waiting],
        failure: Failure,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._dots = shared.dots
        self._config = shared.config
        self._run_step = run
        self._terms = keys.terms
        self._steps = steps
        self._failure = failure
        self._bucket = queue.bucket
        self._slot = queue.slot
        self._name = queue.row_key
        self._level = queue.lease.level
        self._fenced = ending.written if queue.lease.is_exact else b""
        self._undecided = ending.undecided
        keys.inquiries += 1
        self._dot = self._dot_of(ending.undecided) if ending.undecided else None

    def _dot_of(self, change: Undecided) -> Dot | None:
        """Returns the greatest dot that this node has issued for the change, or None if no dot can show that it took effect."""
        before, after = (seen_dots(each).last_counters(self._dots.prefix) for each in (change.before, change.after))
        issued = [dot for dot in after.items() if dot[1] > before.get(dot[0], 0)]
        return max(issued) if issued and change.is_traceable else None

    def begin(self) -> None:
        self._shared.jobs.start(self._run)

    def _run(self, job: Job) -> None:
        verdict = self._find_out(job)
        if verdict == _TAKEN:
            for each in self._steps:
                each.answer()
        elif verdict == _DROPPED:
            self._run_again()
        else:
            self._give_up()

    def _find_out(self, job: Job) -> bytes:
        """Returns _TAKEN if the change has taken effect, _DROPPED if it never will, or _UNTOLD if that cannot be found out."""
        level = self._level
        change = self._undecided
        # A level that needs more than a majority may not be reached by the leaseholder that finishes the steps.
        is_majority_enough = level.w == MAJORITY and level.write_scope == level.read_scope != EACH
        if change is None or self._dot is None or not is_majority_enough:
            return _UNTOLD
        question = _Question(READ_LATEST, key=change.key, row_key=change.row_key, dot=self._dot)
        while True:
            if self._is_majority_up():
                with suppress(Failure):  # It counts as a missing majority.
                    return self._ask(job, question)
            if not self._is_worth_waiting():
                return _UNTOLD
            job.sleep(PAUSE_TIMEOUTS * self._config.request_timeout_ms)

    def _is_majority_up(self) -> bool:
        topology = self._topology
        replicas = topology.in_scope(topology.owner_set[self._slot], self._level.read_scope)
        return replicas.is_majority([self._peers.me, *self._peers.up(replicas.writers)])

    def _ask(self, job: Job, question: _Question) -> bytes:
        """Runs `question` as a step, and returns its verdict. Raises a Failure if the step fails."""
        level = without_fallbacks(self._level)
        verdict: bytes = job.wait(
            lambda then: self._run_step(question.key, question, level, _VerdictSink(then, then), 0, self._bucket)
        )
        return verdict

    def _is_worth_waiting(self) -> bool:
        """Returns whether a client of this node waits for a deciding step, and a majority may still answer in time. A forwarded
        step does not count, because its sender asks again by itself (R19).
        """
        own = next((each for each in self._steps if each.decides and not each.sink.is_forwarded()), None)
        return own is not None and may_learn_outcome(self._shared, self._slot, self._level, own.arrived_ms)

    def _run_again(self) -> None:
        """Runs the steps again, after their write has had no effect. A step that was forwarded, or is past its deadline, is
        refused instead.
        """
        for each in self._steps:
            if each.sink.is_forwarded() or self._terms.is_late(self._slot, each):  # R1: its sender may have given up
                each.sink.failed(each.index, Busy(OVERTAKEN))
            else:
                self._run_step(each.key, each.step, each.asked, each.sink, each.index, self._bucket)

    def _give_up(self) -> None:
        """Fails the steps with an unknown outcome. A blocking pop may wait for its reply instead, until `_deliver` runs
        (R14).
        """
        for each in self._steps:
            outcome = each.outcome
            if not (
                isinstance(outcome, bytes) and outcome and each.sink.holds_on(each.index, partial(self._deliver, each))
            ):
                each.refuse(self._failure)

    def _deliver(self, waiting: Waiting) -> None:
        """Answers a blocking pop that has kept waiting after `_give_up`: with its reply if this node's record shows that the
        pop was written, and otherwise with the failure.

        After Paxos, the record only has to have seen the write's dot, because a later step has finished or dropped the write
        by now (R12). Without Paxos, it must be exactly the written record, because another update may have run meanwhile
        (R11).
        """
        if self._undecided is not None:
            record = self._store.find(self._slot, self._undecided.row_key)
            has_lasted = self._dot is not None and _has_seen(record or b"", self._dot)
        else:
            has_lasted = not self._fenced or (self._store.find(self._slot, self._name) or b"")[CHECKSUM] == self._fenced
        if has_lasted:
            waiting.answer()
        else:
            waiting.refuse(self._failure)


def _has_seen(record: bytes, dot: Dot) -> bool:
    return seen_dots(record).has(*dot)
