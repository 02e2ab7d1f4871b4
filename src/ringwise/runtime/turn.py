"""A turn: everything that one round of the event loop brings, handled as one batch (docs/internals/architecture.md).

The first input (bytes of a client, a frame, a timer, a result of a thread) opens the turn. The node then learns the time, and the
end of the turn is scheduled behind all other inputs that are ready. `end_turn` does once what others do for each request: one
append to the commit log, then one write to each peer, then one write to each client.

After an error in `end_turn` or `tick`, the state of the node cannot be trusted, so `fail` stops the process. An error of a single
input is handled by the connection that brought it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Protocol

from ringwise.runtime.histogram import Histogram

if TYPE_CHECKING:
    from ringwise.core.node import Node
    from ringwise.runtime.rest import Rest
    from ringwise.storage.store import Store


class Durations(Protocol):
    def add(self, duration_s: float, count: int, /) -> None: ...


def elapsed_ms() -> float:
    """Monotonic time. It includes sleep of the machine, so that the wall clock does not seem to jump afterwards."""
    return _clock() * 1000.0


_clock = partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))  # Linux, or macOS

TICK_S = 0.010
WORK_MS = 1.0  # a tick that takes longer has found work, so the node does not rest
SLICE_MS_MIN = 1.0
SLICE_MS_MAX = 10.0  # requests that arrive meanwhile wait for so long
MEASUREMENTS_MAX = 64  # at once, because unanswered commands must not make each turn slower
# If records are large, a slice can take as long as such a turn. So it waits for this time, and no request waits for both.
LONG_TURN_MS = 40.0
CALM_PRESSURE = 0.15  # below it there is time: slices are short, and the pauses let waiting requests finish
EXTRA_SHARE_MIN = 0.4


def extra_share(pressure: float) -> float:
    """Of a flush, beside its part of the budget (S5). It grows while writers are faster, so that none is refused."""
    return 0.0 if pressure < CALM_PRESSURE else max(EXTRA_SHARE_MIN, pressure)


def slice_ms(since_ms: float, share: float) -> float:
    """How long the next slice may take, if requests had the event loop for `since_ms`. Timers run only once a turn."""
    return min(SLICE_MS_MAX, max(SLICE_MS_MIN, since_ms * share))


def pause_s(overrun_ms: float, share: float) -> float:
    """How long requests have the event loop after a slice that took so much longer than it should.

    A large record cannot be divided. Without a longer pause, a large frame would need a whole flush to pass its link.
    """
    return max(SLICE_MS_MIN / min(0.5, share), overrun_ms / max(1.0, share)) / 1000


class Turn:
    """Opens and ends the turns of one event loop, and runs the timers of the node. Calls `after_turn` at the end of each turn.

    `durations` has the length of each turn, which is how long new inputs waited. `lags` has how late the ticks were, for whatever
    reason: a long turn, a busy processor, a machine that stood still.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node: Node,
        background: Store,
        after_turn: Callable[[], None],
        fail: Callable[[BaseException], None],
        rest: Rest | None = None,
    ) -> None:
        self._loop = loop
        self._node = node
        self._background = background
        self._account = background.budget.account(elapsed_ms)
        self._after_turn = after_turn
        self._fail = fail
        self._rest = rest
        self._resting: Rest | None = None
        self._open = False
        self._stopped = False
        self._tick_timer: asyncio.TimerHandle | None = None
        self._slice_timer: asyncio.TimerHandle | None = None
        self._slice_ended_s = self._yields_until_ms = 0.0
        self.durations = Histogram()
        self.lags = Histogram()
        self.began_ms = 0.0  # monotonic time at the start of the last turn
        self._wall_ns = 0  # the same by the wall clock
        self._tick_due_ms = 0.0
        self._load_noted = elapsed_ms(), 0.0  # when, and the sum of `durations` then
        self._measurements: list[tuple[Sequence[object | None], float, Durations, int]] = []

    def enter(self) -> None:
        """Opens a turn if none is open. Call it before every input."""
        if self._open:
            return
        self._open = True
        self._wall_ns = time.time_ns()
        self.began_ms = now_ms = elapsed_ms()
        self._node.begin(self._wall_ns // 1_000_000, now_ms, self._wall_ns % 1_000_000 / 1e6)
        self._loop.call_soon(self._end)

    def enter_clients(self) -> None:
        """The same for requests of clients, whose stamps need the exact time."""
        self.enter()
        self._node.advance(self._wall_ns % 1_000_000 / 1e6 + elapsed_ms() - self.began_ms)

    def time(self, replies: Sequence[object | None], durations: Durations, weight: int) -> None:
        """Measures the time from the start of this turn until no reply is None, and counts it `weight` times."""
        if len(self._measurements) < MEASUREMENTS_MAX:
            self._measurements.append((replies, self.began_ms, durations, weight))

    def start(self, rest_until_ms: float = 0.0) -> None:
        """Starts the timers, or sets the next tick anew."""
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        now_ms = elapsed_ms()
        self._resting = self._rest if rest_until_ms > now_ms + TICK_S * 1000 else None
        self._tick_due_ms = rest_until_ms + 1 if self._resting else now_ms + TICK_S * 1000  # the loop rounds its times
        self._tick_timer = self._loop.call_later((self._tick_due_ms - now_ms) / 1000, self._tick)

    def enter_result(self) -> None:
        """`enter` for the result of a thread. The next tick may have more work for it."""
        self.enter()
        if self._resting:
            self._wake(0.0)

    def _wake(self, rest_until_ms: float) -> None:
        """If the tick is overdue, or would be without the rest, it has to tell the node how slow it is (B3)."""
        due_ms = min(self._tick_due_ms, self.began_ms + TICK_S * 1000)
        if due_ms > elapsed_ms():
            self.start(rest_until_ms)
        else:
            self.start()
            self._tick_due_ms = due_ms

    def stop(self) -> None:
        """Stops the timers. An open turn still ends."""
        self._stopped, self._resting = True, None
        for timer in (self._tick_timer, self._slice_timer):
            if timer is not None:
                timer.cancel()

    async def ended(self) -> None:
        """Returns when no turn is open."""
        while self._open:
            await asyncio.sleep(0)

    def _end(self) -> None:
        self._open = False
        try:
            self._node.end_turn()
            self._after_turn()
            if self._resting and (until_ms := self._resting.after_input()) + 1 < self._tick_due_ms:
                self._wake(until_ms)
        except BaseException as error:
            self._fail(error)
        ended_ms = elapsed_ms()
        self.durations.add((ended_ms - self.began_ms) / 1000)
        if ended_ms - self.began_ms > LONG_TURN_MS and self._background.has_large_records:
            self._yields_until_ms = ended_ms + LONG_TURN_MS
        if self._measurements:
            measurements, self._measurements = self._measurements, []
            for measurement in measurements:
                replies, began_ms, durations, weight = measurement
                if None in replies:
                    self._measurements.append(measurement)
                else:
                    durations.add((ended_ms - began_ms) / 1000, weight)

    def _tick(self) -> None:
        delay_ms = max(0.0, elapsed_ms() - self._tick_due_ms)
        self.lags.add(delay_ms / 1000)
        try:
            self.enter()
            self._note_load()
            self._node.tick(delay_ms)
            if self._slice_timer is None:
                self._run_slice()
        except BaseException as error:
            self._fail(error)
        if not self._stopped:
            has_worked = self._slice_timer is not None or elapsed_ms() - self._tick_due_ms - delay_ms > WORK_MS
            self.start(0.0 if has_worked or self._rest is None else self._rest.after_tick())

    def _note_load(self) -> None:
        (then_ms, busy_s), self._load_noted = self._load_noted, (self.began_ms, self.durations.sum_s)
        self._background.budget.note_load((self.durations.sum_s - busy_s) * 1000, self.began_ms - then_ms)

    def _run_slice(self) -> None:
        self._slice_timer = None
        if self._yields_until_ms:  # once, so that long turns cannot keep all slices away
            delay_ms, self._yields_until_ms = self._yields_until_ms - elapsed_ms(), 0.0
            if delay_ms > 0:
                self._slice_timer = self._loop.call_later(delay_ms / 1000, self._run_slice_now)
                return
        self._run_slice_now()

    def _run_slice_now(self) -> None:
        self._slice_timer = None
        try:
            self.enter()
            began_s, self._account.extra = time.monotonic(), extra_share(self._background.pressure)
            budget_ms = slice_ms((began_s - self._slice_ended_s) * 1000.0, self._account.share)
            more = self._background.background(budget_ms)
            self._slice_ended_s = time.monotonic()
        except BaseException as error:
            self._fail(error)
            return
        if more and not self._stopped:
            took_ms = (self._slice_ended_s - began_s) * 1000.0
            self._account.spend(took_ms + self._account.balance_ms)  # the pause pays for it, so nothing is carried over
            delay_s = 0.0 if self._background.is_in_haste else pause_s(took_ms - budget_ms, self._account.share)
            self._slice_timer = self._loop.call_later(delay_s, self._run_slice)
