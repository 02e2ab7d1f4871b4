"""Runs the turns of a node on the event loop.

The first input (bytes of a client, a frame, a timer, a result of a thread) opens the turn. The node then learns the time, and the
end of the turn is scheduled behind all other inputs that are ready.

After an error in `end_turn` or a timer, the state of the node cannot be trusted, so `fail` stops the process. An error of a
single input is handled by the connection that brought it.

The process may stand still at any point, also within a turn. So each input looks at the clock, and the node learns of a pause
before it takes that input (R22). It also learns that it is slow before it compares any deadline with the new time (B3).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Protocol

from ringwise.core.turn_clock import DELAY_MS_USUAL, SLEEP_MS_MAX
from ringwise.runtime import log
from ringwise.runtime.busy_time import BusyTime
from ringwise.runtime.histogram import Histogram

if TYPE_CHECKING:
    from ringwise.core.node import Node
    from ringwise.storage.store import Store


class Durations(Protocol):
    def add(self, duration_s: float, count: int, /) -> None: ...


def elapsed_ms() -> float:
    """Returns a monotonic time that includes sleep of the machine, so that the wall clock does not seem to jump afterwards."""
    return _clock() * 1000.0


_clock = partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))  # Linux, or macOS

TIMER_GAP_MS = 10.0  # at least, between two runs of the timers: this time belongs to requests
PAUSE_CHECK_MS = 100.0  # So often at most, an input checks whether the process has stood still.
SLICE_MS_MIN = 1.0
SLICE_MS_MAX = 10.0  # requests that arrive meanwhile wait for so long
MEASUREMENTS_MAX = 64  # at once, because unanswered commands must not make each turn slower
# If records are large, a slice can take as long as such a turn. So it waits for this time, and no request waits for both.
LONG_TURN_MS = 40.0
CALM_MEMTABLES = 1.4  # With less that is unflushed, there is time: slices are short, and requests finish in the pauses.
SHARE_PER_MEMTABLE = 3.0  # The extra share grows by so much with each further one.
SPARE_SHARE = 0.4  # An idle node adds this share, with which slices still have their shortest length.


def extra_share(unflushed_memtables: float, spare: float) -> float:
    """Returns the share of the event loop's time that flushing gets on top of the budget for background work (S5). It grows with
    the unflushed data, so that no write is refused, and with the `spare` time of an idle node.
    """
    return max(SPARE_SHARE * spare, SHARE_PER_MEMTABLE * (unflushed_memtables - CALM_MEMTABLES))


def slice_ms(since_ms: float, share: float) -> float:
    """Returns the length of the next *slice*, a stretch of background work, in milliseconds: `share` times `since_ms`, within
    limits. `since_ms` is the time since the last slice, so background work keeps its share of the time even when turns are
    long.
    """
    return min(SLICE_MS_MAX, max(SLICE_MS_MIN, since_ms * share))


def pause_s(overrun_ms: float, share: float) -> float:
    """Returns how many seconds background work pauses between two of its runs, so that it takes about `share` of the time.

    The pause is longer if the last run exceeded its time by `overrun_ms`, as on a large record. Otherwise a large frame could
    not get through its link until the whole flush is over.
    """
    return max(SLICE_MS_MIN / min(0.5, share), overrun_ms / max(1.0, share)) / 1000


class Turn:
    """Opens and ends the turns of a node, and runs its timers and background work. `durations` has the length of each turn.
    `lags` has how late the timers were, whether from a long turn, a busy processor, or a machine that stood still.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node: Node,
        background: Store,
        after_turn: Callable[[], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._loop = loop
        self._node = node
        self._background = background
        self._account = background.budget.account(elapsed_ms)
        self._after_turn = after_turn
        self._fail = fail
        self._open = False
        self._stopped = False
        self._timer: asyncio.TimerHandle | None = None
        self._slice_timer: asyncio.TimerHandle | None = None
        self._slice_ended_s = inf
        self._yields_until_ms = 0.0
        self.durations = Histogram()
        self.lags = Histogram()
        self.began_ms = 0.0  # monotonic time at the start of the last turn
        self._past_ms = 0.0  # how much of a millisecond of the wall clock had passed then
        self._timer_ms = 0.0  # when the timers are to run
        self._set_for_ms = -inf  # the deadline from which that follows; only an earlier one changes it
        self._gap_ends_ms = 0.0
        self._delays_known_ms = 0.0  # The node has been told of all delays up to this time.
        self._load_noted = elapsed_ms(), 0.0  # when, and the sum of `durations` then
        self._measurements: list[tuple[Sequence[object | None], float, Durations, int]] = []
        self._busy_time: BusyTime | None = None  # It exists while the timers run.
        self._pause_check_s = inf  # It is infinite before `start` and after `stop`.
        self._after_pause: list[Callable[[], None]] = []

    def enter(self) -> None:
        """Opens a turn, if none is open. Call it before every input. In an open turn, it updates the node's time only if the
        process has stood still.
        """
        if self._open and _clock() < self._pause_check_s:
            return
        wall_ms, past_ns = divmod(time.time_ns(), 1_000_000)
        now_ms = _clock() * 1000.0
        has_paused = now_ms >= 1000.0 * self._pause_check_s and self._has_paused(now_ms)
        if not self._open:
            self._open = True
            self._loop.call_soon(self._end)
        elif not has_paused:
            return
        before_ms = self.began_ms
        self.began_ms = now_ms
        self._past_ms = past_ms = past_ns * 1e-6
        self._node.begin(wall_ms, now_ms, past_ms)
        if now_ms > before_ms + 2 * SLEEP_MS_MAX and self._pause_check_s < inf:
            # The timers may have been set after the delay, so the longest sleep tells when this turn was due.
            due_ms = min(self._timer_ms, before_ms + SLEEP_MS_MAX)
            self._node.now.note_delay(self._take_delay_ms(due_ms, now_ms))

    def _take_delay_ms(self, due_ms: float, now_ms: float) -> float:
        """Returns the time from `due_ms` to `now_ms`, without the part that an earlier call has returned."""
        delay_ms = max(0.0, now_ms - max(due_ms, self._delays_known_ms))
        self._delays_known_ms = max(self._delays_known_ms, now_ms)
        self.lags.add(delay_ms / 1000)
        return delay_ms

    def enter_clients(self) -> None:
        """Opens a turn for requests of clients, as `enter` does. If a turn is open already, it advances the node's clock,
        because writes need exact timestamps.
        """
        was_open = self._open
        # The time is read before `enter` checks for a pause, so that no stamp lies beyond an unnoticed pause (R22).
        now_ms = elapsed_ms()
        self.enter()
        if was_open:
            self._node.advance(self._past_ms + now_ms - self.began_ms)

    def time(self, replies: Sequence[object | None], durations: Durations, weight: int) -> None:
        """Measures the latency of commands: from the start of this turn to the end of the turn in which their `replies` are
        all filled in. The result counts `weight` times in `durations`. Does nothing while MEASUREMENTS_MAX measurements are
        open.
        """
        if len(self._measurements) < MEASUREMENTS_MAX:
            self._measurements.append((replies, self.began_ms, durations, weight))

    def note_arrival(self, age_ms: Callable[[], float]) -> None:
        """Tells the node when a datagram has arrived, if the process has recently stood still. The time shows whether the
        whole machine was frozen, or only the process (R22).
        """
        now = self._node.now
        if now.now_ms < now.closes_until_ms:
            now.note_arrival(elapsed_ms() - age_ms())

    def call_after_pauses(self, callback: Callable[[], None]) -> None:
        """Registers a callback that runs soon after each time that the process is found to have stood still."""
        self._after_pause.append(callback)

    def _has_paused(self, now_ms: float) -> bool:
        """Returns whether the process has stood still since the last turn began, as under SIGSTOP, and if so reports that."""
        assert self._busy_time is not None
        self._pause_check_s = (now_ms + PAUSE_CHECK_MS) / 1000.0
        gap_ms = now_ms - self.began_ms
        if not self._node.note_gap(now_ms, gap_ms, self._busy_time.take_ms()):
            return False
        log.warning("paused", ms=round(gap_ms), effect="the writes of clients that have closed meanwhile are dropped")
        for callback in self._after_pause:
            self._loop.call_soon(callback)
        return True

    def start(self) -> None:
        self._busy_time = BusyTime()
        self.began_ms = elapsed_ms()
        self._pause_check_s = 0.0
        self._set_timer(elapsed_ms())

    def _set_timer(self, due_ms: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ms = max(due_ms, self._gap_ends_ms, self.began_ms)
        self._set_for_ms = due_ms if due_ms == self._timer_ms else -inf
        delay_ms = self._timer_ms - elapsed_ms() + 1  # the loop rounds its times
        self._timer = self._loop.call_later(max(0.0, delay_ms) / 1000, self._run_timers)

    def stop(self) -> None:
        """Stops the node's timers and the background work. A turn that is open still ends as usual."""
        self._stopped = True
        self._set_for_ms = -inf
        self._pause_check_s = inf
        if self._busy_time is not None:
            self._busy_time.close()
        for timer in (self._timer, self._slice_timer):
            if timer is not None:
                timer.cancel()

    async def ended(self) -> None:
        while self._open:
            await asyncio.sleep(0)

    def _end(self) -> None:
        self._open = False
        try:
            self._node.end_turn()
            self._after_turn()
        except BaseException as error:
            self._fail(error)
        ended_ms = _clock() * 1000.0
        took_ms = ended_ms - self.began_ms
        self.durations.add(took_ms * 0.001)
        due_ms = self._node.timers.due_ms
        if took_ms > DELAY_MS_USUAL:  # B3: the delay of the timers tells the node that it is slow
            due_ms = min(due_ms, self.began_ms + TIMER_GAP_MS)
            if took_ms > LONG_TURN_MS and self._background.has_large_records:
                self._yields_until_ms = ended_ms + LONG_TURN_MS
        if due_ms < self._set_for_ms and self.began_ms < self._set_for_ms:
            self._set_timer(due_ms)
        if self._measurements:
            measurements = self._measurements
            self._measurements = []
            for measurement in measurements:
                replies, began_ms, durations, weight = measurement
                if None in replies:
                    self._measurements.append(measurement)
                else:
                    durations.add((ended_ms - began_ms) / 1000, weight)

    def _run_timers(self) -> None:
        """Runs the node's due timers in a turn, and starts background work. The end of that turn schedules the next call."""
        now_ms = elapsed_ms()
        self._timer = None
        self._set_for_ms = inf
        try:
            self.enter()
            self._note_load()
            self._node.run_timers(self._take_delay_ms(self._timer_ms, now_ms))
            if self._slice_timer is None:
                self._run_slice()
        except BaseException as error:
            self._fail(error)
        self._gap_ends_ms = elapsed_ms() + TIMER_GAP_MS

    def _note_load(self) -> None:
        then_ms, busy_s = self._load_noted
        self._load_noted = (self.began_ms, self.durations.sum_s)
        self._background.budget.note_load((self.durations.sum_s - busy_s) * 1000, self.began_ms - then_ms)

    def _run_slice(self) -> None:
        self._slice_timer = None
        if self._yields_until_ms:  # once, so that long turns cannot keep all slices away
            delay_ms = self._yields_until_ms - elapsed_ms()
            self._yields_until_ms = 0.0
            if delay_ms > 0:
                self._slice_timer = self._loop.call_later(delay_ms / 1000, self._run_slice_now)
                return
        self._run_slice_now()

    def _run_slice_now(self) -> None:
        """Runs one slice of the store's background work, and schedules the next slice if work is left."""
        self._slice_timer = None
        try:
            self.enter()
            self._account.extra = extra_share(self._background.unflushed_memtables, self._background.budget.spare)
            began_s = time.monotonic()
            budget_ms = slice_ms((began_s - self._slice_ended_s) * 1000.0, self._account.share)
            more = self._background.background(budget_ms)
            self._slice_ended_s = time.monotonic()
        except BaseException as error:
            self._fail(error)
            return
        if not more:  # the time until there is work again earns no longer slice
            self._slice_ended_s = inf
        elif not self._stopped:
            took_ms = (self._slice_ended_s - began_s) * 1000.0
            self._account.spend(took_ms + self._account.balance_ms)  # the pause pays for it, so nothing is carried over
            delay_s = 0.0 if self._background.is_in_haste else pause_s(took_ms - budget_ms, self._account.share)
            self._slice_timer = self._loop.call_later(delay_s, self._run_slice)
