"""Work that may take long runs in *slices*, between which the node serves other clients (B6).

    try: work()                     most work is short, and runs at once
    except Later: slices.run(work)  it is long: it begins again, and now each `pause()` may let others come first

So work must have no effect until it has ended. Only one piece of code runs at a time, and work stops only where it calls `pause`.
It can do so at any depth, also under a Lua script, because it has a stack of its own (server/execute/threaded_slices.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context, ContextVar
from itertools import chain, islice
from math import inf
from typing import NamedTuple, TypeAlias, TypeVar

from ringwise.core.timers import SOON, Signal

T = TypeVar("T")

SLICE_MS = 20.0  # for each `go_on`, and each of these: work that runs at once, work that begins, and work that goes on
FIRST_SLICE_MS_MIN = (
    2.0  # work that begins in one run shares its time, so short work does not wait behind each long one
)
UNDER_WAY_MAX = 16  # each may have the memory of a script. Further work waits
REFILL_BELOW_MS = 0.9 * SLICE_MS  # so a short script does not wake the node again
PACED_AT_ONCE = 1_000  # items that take a few microseconds each

Work: TypeAlias = Callable[[], None]

_pause: ContextVar[Work | None] = ContextVar("pause", default=None)
# Work in slices reads the disk within this context, and touches nothing else there: the node may go on meanwhile.
reading: ContextVar[Callable[[], AbstractContextManager[None]]] = ContextVar("reading", default=nullcontext)


class Later(BaseException):
    """Ends work that is too long to run at once. No command or script catches it."""


def is_in_slices() -> bool:
    return _pause.get() is not None


def pause() -> None:
    """For work that knows that it is long: others come first if its slice is used up. Raises Later if it runs at once."""
    if (wait := _pause.get()) is None:
        raise Later
    wait()


def beside_the_loop(work: Callable[[], T]) -> T:
    """For long work that cannot pause, and touches only what never changes. The node goes on meanwhile, as beside a worker."""
    pause()
    with reading.get()():
        return Context().run(work)


def parts(items: Iterable[T], at_once: int = 0) -> Iterator[Iterable[T]]:
    """Divides long work: PACED_AT_ONCE or so many items at a time, with a `pause` in between. Each part has to be used up."""
    left, count = iter(items), at_once or PACED_AT_ONCE
    yield islice(left, count)
    for first in left:
        pause()
        yield chain((first,), islice(left, count - 1))


def paced(items: Iterable[T], at_once: int = 0) -> Iterator[T]:
    """The items of all `parts`."""
    return chain.from_iterable(parts(items, at_once))


def paced_if_many(items: Collection[T]) -> Iterable[T]:
    """The same, at no cost for a few. HOT"""
    return paced(items) if len(items) > PACED_AT_ONCE else items


class _Job(NamedTuple):
    work: Work
    then: Work
    run_slice: Callable[[], bool]


class Slices:
    """Those of one node. This class has no clock, so its first slice lasts until the work ends: simulated time stands still."""

    clock_ms: Callable[[], float] = float

    def __init__(self) -> None:
        self._new: deque[_Job] = deque()
        self._under_way: deque[_Job] = deque()
        self._waiting: deque[_Job] = deque()  # for room among those
        self._left_ms = SLICE_MS  # until the next `go_on`, for work that runs at once
        self._end_ms = 0.0  # of the present slice
        self._has_room = True  # for the present job to go on later
        self.wanted = Signal()  # `go_on` is, for a slice or for new time

    # -- for work whose length only the clock can tell: `with slices: … slices.check() …`

    def __enter__(self) -> None:
        """Raises Later if other work has used up the time. HOT"""
        if _pause.get() is None:
            if self._left_ms <= 0:
                raise Later
            self._end_ms = self.clock_ms() + self._left_ms

    def check(self) -> None:
        """Within `with`: pauses if the time is used up."""
        if self.clock_ms() >= self._end_ms:
            pause()

    def __exit__(self, *_raised: object) -> None:
        """HOT"""
        self._left_ms = self._end_ms - self.clock_ms()
        if self._left_ms < REFILL_BELOW_MS:
            self.wanted.notify()

    # -- for its caller

    def run(self, work: Work, then: Work) -> None:
        """Runs work in later turns, perhaps more than once. Calls `then` in the turn in which it has ended."""
        self._new.append(self._job(work, then))
        self.wanted.notify()

    def go_on(self) -> float:
        """New work comes first, because it may be short, and only have found the time used up."""
        while self._waiting and len(self._under_way) < UNDER_WAY_MAX:
            self._under_way.append(self._waiting.popleft())
        for queue in (self._new, self._under_way) if self._new or self._under_way else ():
            end_ms = self.clock_ms() + SLICE_MS
            slice_ms = max(FIRST_SLICE_MS_MIN, SLICE_MS / len(queue)) if queue and queue is self._new else SLICE_MS
            for _ in range(len(queue)):
                self._run_slice(queue.popleft(), queue is self._under_way, slice_ms)
                if self.clock_ms() >= end_ms:
                    break
        self._left_ms = SLICE_MS
        return SOON if self._new or self._under_way or self._waiting else inf

    def _run_slice(self, job: _Job, is_under_way: bool, slice_ms: float) -> None:
        self._end_ms = self.clock_ms() + slice_ms
        self._has_room = is_under_way or len(self._under_way) < UNDER_WAY_MAX
        try:
            has_ended = job.run_slice()
        except Later:
            self._waiting.append(self._job(job.work, job.then))
            return
        if has_ended:
            job.then()
        else:
            self._under_way.append(job)

    def _job(self, work: Work, then: Work) -> _Job:
        def with_pauses(stop: Work) -> None:
            def wait() -> None:
                if self.clock_ms() >= self._end_ms:
                    if not self._has_room:
                        raise Later
                    stop()

            token = _pause.set(wait)
            try:
                work()
            finally:
                _pause.reset(token)

        return _Job(work, then, self._on_own_stack(with_pauses))

    def _on_own_stack(self, work: Callable[[Work], None]) -> Callable[[], bool]:
        """Returns a function that runs the work until it calls its argument, and tells whether it has ended."""

        def run_all() -> bool:
            work(lambda: None)
            return True

        return run_all
