"""A job runs its work on a fiber (core/fibers.py), so the work waits by calling a function.

    questions = job.ask_each(owners, message, Reply)
    job.wait_until(lambda: any(each.reply for each in questions), deadline_ms)

A reply or a lost question resumes the job at once, and a new topology does so for a short job. A peer that comes or goes resumes
it in the next run of the timers. Code that changes any other condition of the job calls `resume`.

Invariant: a pause may end early, as a timer may run early. So every wait is a loop that tests its condition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Any, TypeAlias

from ringwise.core.cluster.topology import Topology
from ringwise.core.fibers import Cancelled, Fibers, Future
from ringwise.core.jobs.question import (
    Asker,
    PeerQuestion,
    PostedQuestion,
    PostedQuestions,
    Question,
    SameTopologyQuestion,
)
from ringwise.core.peers.messages import Answer, Message, NodeId, encode
from ringwise.core.peers.requests import Peers
from ringwise.core.timers import SOON, Timer

# Returns whether the work has a record at present that it may still store or send. An old one could undo a deletion (V8).
HoldsRecords: TypeAlias = Callable[[], bool]


def always() -> bool:
    return True


def never() -> bool:
    return False


class Job:
    """Lets one piece of work wait for times, callbacks and the replies of peers. Each method that waits may raise Cancelled."""

    def __init__(self, peers: Peers, topology: Topology, fibers: Fibers, posted: PostedQuestions, timer: Timer) -> None:
        self.peers = peers
        self.topology = topology
        self.timer = timer
        self.due_ms = inf  # The present pause ends then.
        self.cancellations = 0
        self._fibers = fibers
        self._now = peers.now
        self._posted = posted
        self._pause: Future | None = None
        self._open_questions: dict[Question[Any], None] = {}

    def resume(self) -> None:
        """Wakes the job's work if it is paused. The work runs within this call, until it waits again or ends."""
        pause = self._pause
        self._pause = None
        self.due_ms = inf
        if pause is not None:
            pause.set()

    # -- waiting

    def pause(self, until_ms: float = SOON) -> None:
        """Suspends the job's work until `resume` is called, or until `until_ms`. It may return earlier, so call it in a loop."""
        cancellations = self.cancellations
        self._pause = Future()
        self.due_ms = until_ms
        self.timer.at(until_ms)
        self._pause.get()
        if cancellations != self.cancellations:
            raise Cancelled

    def wait_until(self, condition: Callable[[], object], deadline_ms: float) -> bool:
        """Waits until the condition holds, and returns True. Returns False if the deadline comes first."""
        while not condition():
            if self._now.now_ms >= deadline_ms:
                return False
            self.pause(deadline_ms)
        return True

    def sleep(self, delay_ms: float) -> None:
        self.wait_until(never, self._now.now_ms + delay_ms)

    def wait(self, request: Callable[[Callable[..., None]], object]) -> Any:
        """Calls `request` with a callback, which has to be called eventually, and waits for that. Returns the callback's
        argument, or raises it if it is an exception.
        """
        outcomes: list[object] = []

        def then(outcome: object = None) -> None:
            outcomes.append(outcome)
            self.resume()

        request(then)
        self.wait_until(lambda: outcomes, inf)
        if isinstance(outcomes[0], BaseException):
            raise outcomes.pop(0)  # type: ignore[misc]  # In a variable, it would form a circle with its traceback.
        return outcomes[0]

    def next_ended[T](self, questions: dict[NodeId, Question[T]], until_ms: float) -> Question[T] | None:
        """Removes and returns a question that is no longer open. If there is none, it pauses once, and may then return None.

        Test a deadline only after getting None. That way, a process that was frozen beyond it still takes all replies (B3).
        """
        if all(each.is_open for each in questions.values()):
            self.pause(until_ms)
        node = next((node for node, each in questions.items() if not each.is_open), None)
        return None if node is None else questions.pop(node)

    def list_rows(self, request: Callable[[Callable[..., None]], bool]) -> tuple[list[tuple[bytes, bytes]] | None, int]:
        """Waits for a listing of the store, and returns its rows (None if unreadable) and the cursor at which it has stopped.
        `request` starts the listing, and is called again later if it returns False.
        """
        pages: list[tuple[Any, int]] = []

        def listed(rows: list[tuple[bytes, bytes]] | None, upto: int) -> None:
            pages.append((rows, upto))
            self.resume()

        while not request(listed):
            self.pause()
        self.wait_until(lambda: pages, inf)
        return pages[0]

    def for_each[T](self, work: Callable[[T], None], items: Iterable[T], at_once: int) -> None:
        """Runs `work` for each item on a fiber of its own, at most `at_once` at a time, and waits for all of them. `work` has
        to return eventually, and must wait through `fibers.wait`, not through this job.
        """
        running = 0

        def run(item: T) -> None:
            nonlocal running
            work(item)
            running -= 1
            self.resume()

        for item in items:
            running += 1
            self._fibers.start(run, item)
            while running >= at_once:
                self.pause(inf)
        self.wait_until(lambda: not running, inf)

    # -- asking. None of these waits

    def ask[A: Answer](
        self, peer: NodeId, message: Message, kind: type[A], *, background: bool = False, in_parts: bool = False
    ) -> PeerQuestion[A]:
        """Sends a peer a request, and returns its question. With `in_parts`, that stays open for further replies."""
        return self.ask_each([peer], message, kind, background=background, in_parts=in_parts)[0]

    def ask_each[A: Answer](
        self,
        peers: Iterable[NodeId],
        message: Message,
        kind: type[A],
        *,
        background: bool = False,
        in_parts: bool = False,
    ) -> list[PeerQuestion[A]]:
        """Sends several peers the same request, and returns one question for each. The options are those of `ask`."""
        request_id: int = message.id  # type: ignore[union-attr]  # Each message that gets an `Answer` has one.
        asker = self._asker()
        frame = encode(message)
        questions = [PeerQuestion(asker, peer, request_id, frame, kind, background, in_parts) for peer in peers]
        for question in questions:
            question.send()
        return questions

    def ask_on_same_topology[A: Answer](self, peer: NodeId, message: Message, kind: type[A]) -> PeerQuestion[A]:
        """Sends a peer a request, and returns its question, which stays open if the peer refuses for a different topology
        (T5).
        """
        request_id: int = message.id  # type: ignore[union-attr]
        question = SameTopologyQuestion(self._asker(), peer, request_id, encode(message), kind, False, False)
        question.send()
        return question

    def post(self, peer: NodeId, request_id: int, message: Message) -> Question[Any]:
        """Sends a peer a request over any link, and returns its question.

        The reply has to be passed to `Jobs.receive`. The question stays open even if the link breaks.
        """
        self.peers.post_over_any_link(peer, message)
        return PostedQuestion(self._asker(), peer, request_id, self._posted)

    def expect(self, node: NodeId) -> Question[Any]:
        """Returns an open question without sending anything. The caller has to pass the reply of `node` to its `take`."""
        return Question(self._asker(), node)

    def close_questions(self) -> None:
        """Closes all open questions of this job, so that further replies are ignored. The end of the work does this, too."""
        for question in list(self._open_questions):
            question.close()

    def _asker(self) -> Asker:
        return Asker(self.peers, self.topology, self._open_questions, self.resume)
