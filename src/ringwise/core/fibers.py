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
    """Ends the work of a fiber, because the node has stopped or nobody wants the result. No command or script catches it."""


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
    """Starts and resumes the fibers of one node, and keeps idle ones for reuse."""

    def __init__(self) -> None:
        self.waiting: dict[Fiber, None] = {}
        self._idle: list[Fiber] = []
        self._maker: greenlet | None = None

    def start[*Ts](self, work: Callable[[*Ts], object], *arguments: *Ts) -> None:
        """Runs `work` on a fiber until it ends or first waits. Its exception is raised by this call, or by the one that has
        resumed the fiber.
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
        """Ends all waiting fibers. Other nodes finish or drop what these have proposed, as they would after a crash (R12)."""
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
        """Returns a new fiber, which a separate greenlet makes.

        A greenlet inherits the stack depth of the one that starts it, so that depth would grow without end if fibers made
        fibers.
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
    """An outcome for which one fiber waits. Only the first `set` counts, so a timeout and an answer may both call it."""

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
    """Calls `request` with a callback, and waits for that. Returns the callback's argument, or raises it if it is a Failure.
    Work in slices does not pause within `request`.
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
    """Calls `request(item, callback)` for `at_once` items at a time, waits, and returns each callback's argument by item. A
    Failure is returned like any other argument. With `until_failure`, the first one ends the wait.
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
    """Lets at most `count` fibers into a `with` block at a time, in the order of their arrival. It wakes the next fiber
    through `later`, so that this does not interrupt the one that is leaving.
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
