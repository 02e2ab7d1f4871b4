"""Work that may take long runs in *slices*, between which the node serves other clients (B6).

    slices.run(work)      on a fiber (fibers.py). Within it, `pause()` waits for the next slice, and a cold page for the disk

Such work may stop at any depth, and the node changes meanwhile. So it reads only states that never change, and has no effect
until it has ended. Anywhere else, as in a worker, `pause` does nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from contextvars import Context
from functools import partial
from itertools import chain, islice
from math import inf

from ringwise.core.fibers import Work, current, wait
from ringwise.core.timers import SOON, Signal

SLICE_MS = 20.0  # for each `go_on`, and each of these: work that has not paused, that has paused once, and that goes on
FIRST_SLICE_MS_MIN = 2.0  # work that has paused once shares its time, so short work does not wait behind each long one
UNDER_WAY_MAX = 16  # that take turns, since each may grow to the memory of a script. Further long work waits
REFILL_BELOW_MS = 0.9 * SLICE_MS  # so a short script does not wake the node again
PACED_AT_ONCE = 1_000  # items that take a few microseconds each


def is_in_slices() -> bool:
    return getattr(current(), "slices", None) is not None


def pause() -> None:
    """Lets other work run if the calling fiber has used up its slice. It also marks the fiber's work as long (`is_long`)."""
    if is_in_slices():
        fiber = current()
        fiber.is_long = True
        fiber.slices.check()


def beside_the_loop[T](work: Callable[[], T], is_long: bool = True) -> T:
    """Calls `work`, which blocks or cannot pause, and returns its result.

    Within `Slices.run`, a worker makes the call while the fiber waits, so `work` may use only immutable data.
    """
    if not is_in_slices():
        return work()
    outcomes: list[T | Exception] = []

    def job() -> None:
        try:
            outcomes.append(Context().run(work))
        except Exception as error:  # the fiber raises it
            outcomes.append(error)

    wait(partial(current().slices.in_worker, job, is_long=is_long))
    if isinstance(outcome := outcomes.pop(), Exception):
        raise outcome
    return outcome


def parts[T](items: Iterable[T], at_once: int = 0) -> Iterator[Iterable[T]]:
    """Yields the items in parts, and pauses between two parts. Each part has to be used up before the next one is taken."""
    left = iter(items)
    count = at_once or PACED_AT_ONCE
    yield islice(left, count)
    for first in left:
        pause()
        yield chain((first,), islice(left, count - 1))


def paced[T](items: Iterable[T], at_once: int = 0) -> Iterator[T]:
    """Returns an iterator over the items that lets other work run after every `at_once` of them, by default PACED_AT_ONCE."""
    return chain.from_iterable(parts(items, at_once))


def paced_if_many[T](items: Collection[T]) -> Iterable[T]:
    """Returns the items as they are if they are few, and otherwise an iterator that lets other work run from time to time."""
    # hot path
    return paced(items) if len(items) > PACED_AT_ONCE else items


class Slices:
    """Gives out the slices of one node. Without a clock, as in simulated time, no slice ever ends."""

    in_worker: Callable[..., None]  # `RecordLoader.read_pages`

    def __init__(self, clock_ms: Callable[[], float] = float) -> None:
        self.clock_ms = clock_ms
        self._new: deque[Work] = deque()  # these resume work that has paused once
        self._under_way: deque[Work] = deque()
        self._left_ms = SLICE_MS  # of the present slice
        self.wanted = Signal()  # asks for `go_on`, to resume paused work or to refill the time

    def run[*Ts, T](self, work: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Runs `work` in slices on the present fiber. Afterwards, the fiber's `is_long` tells whether the work has called
        `pause`, or has used up a slice.
        """
        # hot path
        fiber = current()
        if fiber.slices is not None:
            return work(*arguments)
        fiber.slices = self
        fiber.since_ms = None
        fiber.is_long = False
        fiber.pauses = 0
        try:
            return work(*arguments)
        finally:
            fiber.slices = None
            if fiber.since_ms is not None:
                self._left_ms -= self.clock_ms() - fiber.since_ms
                if self._left_ms < REFILL_BELOW_MS:
                    self.wanted.notify()

    def check(self) -> None:
        """Suspends the present fiber until its next time slice, if this one is used up. Call it only within `run`."""
        # hot path
        fiber = current()
        now_ms = self.clock_ms()
        if fiber.since_ms is not None:
            self._left_ms -= now_ms - fiber.since_ms
        fiber.since_ms = now_ms
        if self._left_ms <= 0:
            fiber.is_long = True
            fiber.pauses += 1
            wait(partial(self._enqueue, fiber.pauses))
            fiber.since_ms = self.clock_ms()

    def later(self, work: Work) -> None:
        """Queues `work` to be called when the next time slices are given out."""
        self._enqueue(1, work)

    def _enqueue(self, pauses: int, resume: Work) -> None:
        if pauses == 1:
            self._new.append(resume)
        elif pauses == 2:
            self._under_way.append(resume)
        else:  # it keeps its place among the first
            self._under_way.insert(UNDER_WAY_MAX - 1, resume)
        self.wanted.notify()

    def go_on(self) -> float:
        """Gives the paused work its next slices, and returns when to call it again. Work that has paused only once comes
        first, because it may be short: other work may have used up the slice that they shared.
        """
        for queue in (self._new, self._under_way) if self._new or self._under_way else ():
            end_ms = self.clock_ms() + SLICE_MS
            slice_ms = max(FIRST_SLICE_MS_MIN, SLICE_MS / len(queue)) if queue and queue is self._new else SLICE_MS
            for _ in range(len(queue)):
                self._left_ms = slice_ms
                queue.popleft()()
                if self.clock_ms() >= end_ms:
                    break
        self._left_ms = SLICE_MS
        return SOON if self._new or self._under_way else inf
