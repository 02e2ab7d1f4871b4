"""The one way in which commands, scripts and transactions wait: a *fiber* calls a function, and goes on when that returns.

    record = wait(partial(read, key))      `read` takes a callback, as the protocols of a node do

A fiber is a greenlet, so it can wait at any depth, also under a Lua script. There is no scheduler: a fiber
runs within the call that starts it, or that brings what it waits for. So the inputs of a node alone decide the order.

Invariants
* The fibers of a node share one thread, and a fiber stops only where it waits. Code outside a fiber cannot wait.
* The callback of a wait has to be called. Otherwise the fiber stays in memory until the node stops.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, TypeAlias, cast

from greenlet import getcurrent, greenlet

from ringwise.core.errors import Failure

Work: TypeAlias = Callable[[], None]
Watcher: TypeAlias = Callable[[], Work | None]  # is called before each wait of a fiber, and its result afterwards

IDLE_MAX = 1024  # fibers of about 10 KB. A new one costs twenty times as much as one that was kept
_PENDING = object()


class Cancelled(BaseException):
    """Is raised in a fiber (a greenlet) to end its work, because the node has stopped or nobody wants the result.

    No command or script catches this exception.
    """


class Fiber(greenlet):
    __slots__ = ("fibers", "is_long", "pauses", "since_ms", "slices", "waits", "watchers")

    fibers: Fibers  # while it has work
    waits: int  # during that work
    watchers: tuple[Watcher, ...]
    # For slices.py:
    slices: Any  # while it may pause
    since_ms: float | None  # when it has last looked at the clock, unless it has waited since
    pauses: int
    is_long: bool


current = cast("Callable[[], Fiber]", getcurrent)


class Fibers:
    """Starts and resumes the *fibers* of one node, which are greenlets that run work that has to wait. Keeps idle fibers for
    reuse.
    """

    def __init__(self) -> None:
        self.waiting: dict[Fiber, None] = {}
        self._idle: list[Fiber] = []
        self._maker: greenlet | None = None

    def start[*Ts](self, work: Callable[[*Ts], object], *arguments: *Ts) -> None:
        """Runs `work` on a fiber, and returns as soon as `work` ends or waits for the first time.

        If `work` raises an exception before it waits, this call raises it. After a wait, the call that has resumed the fiber
        raises it.
        """
        # hot path
        fiber = self._idle.pop() if self._idle else self._new_fiber()
        fiber.parent = getcurrent()
        fiber.fibers = self
        fiber.waits = 0
        if fiber.switch(work, arguments):
            self._keep(fiber)

    def resume(self, fiber: Fiber) -> None:
        # hot path
        if fiber in self.waiting:  # else it was cancelled
            del self.waiting[fiber]
            fiber.parent = getcurrent()
            if fiber.switch():
                self._keep(fiber)

    def cancel_all(self) -> None:
        """Ends all waiting fibers by raising Cancelled in them, because the node has stopped.

        A fiber may have proposed a change by Paxos. Other nodes finish or drop that change, as they would after a crash
        (R12).
        """
        waiting = self.waiting
        self.waiting = {}
        for fiber in waiting:
            fiber.parent = getcurrent()
            with suppress(Cancelled):
                fiber.throw(Cancelled)

    def _keep(self, fiber: Fiber) -> None:
        del fiber.fibers  # the garbage collector cannot see through a fiber
        if len(self._idle) < IDLE_MAX:
            self._idle.append(fiber)

    def _new_fiber(self) -> Fiber:
        """Returns a new fiber, which a separate greenlet has made.

        A greenlet inherits the depth of the stack that starts it. If fibers made fibers, that depth would grow without end.
        """
        maker = self._maker = self._maker or greenlet(_make_fibers)
        maker.parent = getcurrent()
        made: list[Fiber] = []
        maker.switch(made)
        return made.pop()


def _make_fibers(made: list[Fiber]) -> None:
    while True:
        made.append(Fiber(_serve))
        made[0].watchers = ()
        made[0].slices = None
        made[0].switch()
        made = getcurrent().parent.switch()  # type: ignore[union-attr]


def _serve() -> None:
    while True:
        work, arguments = getcurrent().parent.switch(True)  # type: ignore[union-attr]
        work(*arguments)
        del work, arguments


class Future:
    """Holds an outcome for which one fiber (a greenlet) waits. Only the first call of `set` counts, so a timeout and an
    answer may both call it.
    """

    _outcome: Any = _PENDING
    _fiber: Fiber | None = None

    def set(self, outcome: object = None) -> None:
        # hot path
        if self._outcome is _PENDING:
            self._outcome = outcome
            if (fiber := self._fiber) is not None:
                fiber.fibers.resume(fiber)

    def get(self) -> Any:
        """Suspends the present fiber until the outcome is set, and returns it. An outcome that is a Failure is raised instead."""
        # hot path
        if self._outcome is _PENDING:
            fiber = self._fiber = current()
            assert type(fiber) is Fiber, "only a fiber can wait"
            fiber.waits += 1
            fiber.fibers.waiting[fiber] = fiber.since_ms = None
            if fiber.watchers:
                _wait_watched(fiber)
            else:
                fiber.parent.switch(False)  # type: ignore[union-attr]
        if isinstance(self._outcome, Failure):
            try:
                raise self._outcome
            finally:
                self._outcome = None  # or it would form a circle with its traceback
        return self._outcome


def _wait_watched(fiber: Fiber) -> None:
    ends = [watcher() for watcher in fiber.watchers]
    fiber.parent.switch(False)  # type: ignore[union-attr]
    for end in filter(None, ends):
        end()


def wait(request: Callable[[Callable[..., None]], object]) -> Any:
    """Calls `request` with a callback, and suspends the current fiber (a greenlet) until the callback is called. Returns the
    callback's argument, or raises that argument if it is a Failure.

    Long work on a fiber normally pauses now and then to let other work run. These pauses are off during the call of
    `request`.
    """
    future = Future()
    fiber = current()
    slices = fiber.slices
    fiber.slices = None
    try:
        request(future.set)
    finally:
        fiber.slices = slices
    return future.get()


def wait_for_each[K](
    request: Callable[[K, Callable[..., None]], object],
    items: Collection[K],
    at_once: int,
    until_failure: bool = False,
) -> dict[K, Any]:
    """Calls `request(item, callback)` for each item, and returns a dict from each item to the argument that its callback got.

    The items are requested in batches of `at_once`. The current fiber (a greenlet) waits for each batch. A Failure is put
    into the dict like any other argument, and is not raised. With `until_failure`, the function returns at the first Failure.
    """
    outcomes: dict[K, Any] = {}
    left = iter(items)
    has_failed = False

    def note(item: K, count: int, go_on: Work, outcome: object = None) -> None:
        nonlocal has_failed
        if not has_failed:
            outcomes[item] = outcome
            has_failed = until_failure and isinstance(outcome, Failure)
            if has_failed or len(outcomes) == count:
                go_on()

    def ask_some(go_on: Work) -> None:
        count = min(len(items), len(outcomes) + at_once)
        for item in islice(left, at_once):
            request(item, partial(note, item, count, go_on))

    while len(outcomes) < len(items) and not has_failed:
        wait(ask_some)
    return outcomes


class Semaphore:
    """Lets at most `count` fibers (greenlets) into a `with` block at a time. Further fibers wait, and enter in the order of
    their arrival.

    `later` schedules a function to run after the current work. The semaphore wakes the next fiber through `later`, so that
    this fiber does not interrupt the one that is leaving the block.
    """

    def __init__(self, count: int, later: Callable[[Work], None]) -> None:
        self._free = count
        self._later = later
        self._queue: deque[Work] = deque()

    def __enter__(self) -> None:
        if self._free:
            self._free -= 1
        else:
            wait(self._queue.append)

    def __exit__(self, *_raised: object) -> None:
        if self._queue:
            self._later(self._queue.popleft())
        else:
            self._free += 1
