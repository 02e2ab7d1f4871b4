"""The one queue of deadlines of a node. The runtime sleeps until the first, as it does for quinn-proto and aioquic.

    Timer       a protocol's function does what is due, and returns when it has to run next
    Deadlines   the same for each entry of a table of requests, so that an answer has nothing to cancel
    Signal      wakes the timers that wait for a condition

A *run* calls the timers that are due, in the order in which they were made. The runtime leaves a few ms between two runs.
So background work that does one portion and returns SOON leaves time for clients.

Invariants
* A timer's function may be called before its time, and then does nothing early. So rare events simply wake all timers.
* Code that gives a protocol work sets its timer. `Timers.forgotten` finds code that does not.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count, takewhile
from math import inf

from ringwise.core.turn_clock import TurnClock

SOON = 0.0  # as a deadline: in the next run. Infinity: not until the timer is set again


class Timers:
    """The queue of all timers of a node. Times are milliseconds of the monotonic clock."""

    def __init__(self, now: TurnClock) -> None:
        self.now = now
        self.due_ms = inf  # of the next run
        self.ranks = count()
        self._queue: list[tuple[float, int, Timer]] = []  # a heap. An entry counts while it has its timer's deadline
        self._lasting: list[Timer] = []

    def add(self, call: Callable[[], float], *signals: Signal) -> Timer:
        """Returns a timer that lasts as long as the node. It is due at once, and again whenever one of `signals` is notified."""
        self._keep(timer := Timer(self, call), signals)
        return timer

    def watch[K, V](
        self, table: dict[K, V], first_ms: float, check: Callable[[V], float], *signals: Signal
    ) -> Deadlines[K, V]:
        """Returns a lasting timer that calls `check` for each value that stays in `table` for about `first_ms`. `check`
        returns when to check that value again. Whoever adds a value has to call the timer's `note_new`.
        """
        self._keep(deadlines := Deadlines(self, table, first_ms, check), signals)
        return deadlines

    def _keep(self, timer: Timer, signals: tuple[Signal, ...]) -> None:
        self._lasting.append(timer)
        for signal in signals:
            signal.timers.append(timer)
        timer.wake()

    def after(self, delay_ms: float, call: Callable[[], None]) -> None:
        """Calls `call` once, in the first run that begins after the delay."""

        def once() -> float:
            call()
            return inf

        Timer(self, once).after(delay_ms)

    def wake_all(self) -> None:
        """Makes all lasting timers due, after a change of the topology, the peers that are up, the clocks or the timeouts."""
        for timer in self._lasting:
            timer.wake()

    def first(self, *times_ms: float) -> float:
        """Returns the earliest of these times that has not passed, or infinity if all have."""
        return min((each for each in times_ms if each >= self.now.now_ms), default=inf)

    def enqueue(self, timer: Timer) -> None:
        heappush(self._queue, (timer.due_ms, timer.rank, timer))
        if timer.due_ms < self.due_ms:
            self.due_ms = timer.due_ms

    def run(self) -> None:
        """Calls each due timer at most once. If a timer wakes one that was made after it, that one is called in the same run."""
        queue = self._queue
        now_ms = self.now.now_ms
        last = -1
        end = next(self.ranks)
        due: list[tuple[int, Timer]] = []  # a heap
        for_next_run: list[Timer] = []
        while True:
            while queue and (queue[0][0] <= now_ms or queue[0][0] != queue[0][2].due_ms):
                due_ms, rank, timer = heappop(queue)
                if due_ms == timer.due_ms and last < rank < end:
                    heappush(due, (rank, timer))
                elif due_ms == timer.due_ms:
                    for_next_run.append(timer)
            if not due:
                break
            rank, timer = heappop(due)
            if rank != last:
                last = rank
                timer.run()
        self.due_ms = queue[0][0] if queue else inf
        for timer in for_next_run:
            self.enqueue(timer)

    def forgotten(self, effects: Callable[[], object]) -> list[str]:
        """Calls each lasting timer that has no deadline, and returns the names of those that had work all the same. A timer
        had work if it returns a deadline, or changes the result of `effects`. The simulator finds bugs by this.
        """
        names = []
        for timer in self._lasting:
            if not timer.is_set:
                before = effects()
                timer.run()
                if timer.due_ms < inf or effects() != before:
                    names.append(timer.name)
        return names


class Timer:
    """Calls a function at a deadline, and takes its result as the next deadline. Setting a timer never puts it off."""

    __slots__ = ("_now", "_timers", "call", "due_ms", "is_set", "name", "rank")

    def __init__(self, timers: Timers, call: Callable[[], float]) -> None:
        self._timers = timers
        self._now = timers.now
        self.rank = next(timers.ranks)
        self.call = call
        self.name = call.__qualname__
        self.due_ms = inf
        self.is_set = False

    def at(self, due_ms: float) -> None:
        if due_ms < self.due_ms:
            self.due_ms = due_ms
            self.is_set = True
            self._timers.enqueue(self)

    def after(self, delay_ms: float) -> None:
        self.at(self._now.now_ms + delay_ms)

    def wake(self) -> None:
        self.at(SOON)

    def run(self) -> None:
        """Calls the timer's function now, and sets the timer to the time that it returns."""
        self.due_ms = inf
        self.is_set = False
        self.at(self.call())


class Deadlines[K, V](Timer):
    """A timer that checks the entries of a table, such as unanswered requests, when each is due.

    Most entries leave before it runs, and cost it nothing. The others get a deadline of their own. New entries are found at
    the end of the table, so a value that has left must not come back under the same key.
    """

    __slots__ = ("_check", "_first_ms", "_known", "_queue", "_table", "has_new")

    def __init__(self, timers: Timers, table: dict[K, V], first_ms: float, check: Callable[[V], float]) -> None:
        super().__init__(timers, self._check_due)
        self._table = table
        self._first_ms = first_ms
        self._check = check
        self.name = check.__qualname__
        self._known: dict[K, V] = {}
        self._queue: list[tuple[float, int, K, V]] = []  # a heap of these; the number keeps the order of the table
        self.has_new = False

    def note_new(self) -> None:
        """Sets the timer for the first check of an entry that was just added to the table."""
        # hot path
        if not self.has_new:
            self.has_new = True
            self.after(self._first_ms)

    def wake(self) -> None:
        """Makes all entries of the table due at once."""
        self._known = {}
        self._queue = []
        if self._table:
            self.at(SOON)

    def _check_due(self) -> float:
        """Calls `check` for the new entries of the table and for those that are due. Returns the earliest remaining deadline."""
        table = self._table
        known = self._known
        queue = self._queue
        due = []
        while queue and queue[0][0] <= self._now.now_ms:
            due.append(heappop(queue)[1:])
        due.sort()
        new = list(takewhile(lambda item: known.get(item[0]) is not item[1], reversed(table.items())))
        known.update(new)
        due += [(next(self._timers.ranks), *item) for item in reversed(new)]
        self.has_new = False
        for number, key, value in due:
            due_ms = self._check(value) if table.get(key) is value else inf
            if table.get(key) is value:
                assert due_ms < inf, "each entry has a deadline"
                heappush(queue, (due_ms, number, key, value))
            elif known.get(key) is value:
                del known[key]
        if 4 * len(self._queue) > 5 * len(table):  # or the deadline of each entry that has left would cause another run
            self._queue = sorted(each for each in self._queue if table.get(each[2]) is each[3])
            self._known = {key: value for _, _, key, value in self._queue}
        return self._queue[0][0] if self._queue else inf


class Signal:
    """Wakes the timers that wait for a condition. The code that changes the condition calls `notify`, and need not know them."""

    def __init__(self) -> None:
        self.timers: list[Timer] = []
        self.count = 0  # of the changes so far

    def notify(self) -> None:
        self.count += 1
        for timer in self.timers:
            timer.wake()
