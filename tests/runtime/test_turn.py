"""A turn is one batch: the node learns the time once, and ends the turn once, after all inputs that were ready."""

import asyncio
import time
from itertools import chain, count, repeat
from types import SimpleNamespace

import pytest
import uvloop
from tests.runtime.helpers import until

from ringwise.core.budget import SHARE, Budget
from ringwise.core.timers import SOON
from ringwise.core.turn_clock import DELAY_MS_PER_TIMEOUT, TurnClock
from ringwise.runtime import turn as turns
from ringwise.runtime.histogram import Histogram
from ringwise.runtime.turn import SLICE_MS_MAX, SLICE_MS_MIN, Turn, extra_share, pause_s, slice_ms
from ringwise.runtime.worker import ThreadWorker


class FakeNode:
    def __init__(self) -> None:
        self.calls: list[str] = []
        self.broken: set[str] = set()
        self.slices = 0
        self.budget = Budget()
        self.now = TurnClock()
        self.timers = SimpleNamespace(due_ms=0.0)

    def _note(self, call: str) -> None:
        self.calls.append(call)
        if call in self.broken:
            raise RuntimeError(call)

    def advance(self, past_ms): ...
    def note_gap(self, end_ms, gap_ms, busy_ms): ...
    def begin(self, wall_ms: int, now_ms: float, past_ms: float = 0.0) -> None:
        assert wall_ms > 1_500_000_000_000 and now_ms > 0
        self._note("begin")

    def end_turn(self) -> None:
        self._note("end")

    def run_timers(self, delay_ms: float) -> None:
        self._note("timers")

    unflushed_memtables = 0.0
    is_in_haste = has_large_records = False

    def background(self, budget_ms: float) -> bool:
        assert budget_ms > 0
        self._note("slice")
        self.slices -= 1
        return self.slices > 0


def test_inputs_that_are_ready_together_are_one_turn() -> None:
    async def scenario() -> None:
        node = FakeNode()
        loop = asyncio.get_running_loop()
        turn = Turn(loop, node, node, _nothing, _raise)

        def input_(name: str) -> None:
            turn.enter()
            node.calls.append(name)

        loop.call_soon(input_, "a")
        loop.call_soon(input_, "b")
        await until(lambda: "end" in node.calls)
        loop.call_soon(input_, "c")
        await until(lambda: node.calls.count("end") == 2)
        assert node.calls == ["begin", "a", "b", "end", "begin", "c", "end"]

    uvloop.run(scenario())


@pytest.mark.parametrize(
    ("cause", "turn_ms", "delay_ms"), [("a deadline", 0, 0), ("a long turn", 150, 140), ("a long turn", 500, 490)]
)
def test_the_timers_sleep_until_they_have_a_cause(cause, turn_ms, delay_ms, monkeypatch):
    async def scenario():
        node, delays_ms, clock_ms = FakeNode(), [], [1_000.0]
        monkeypatch.setattr(turns, "_clock", lambda: clock_ms[0] / 1000)
        node.run_timers, node.timers.due_ms = delays_ms.append, 3_600_000.0
        node.now = SimpleNamespace(note_delay=delays_ms.append)
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        await until(lambda: delays_ms)
        turn.enter()
        await asyncio.sleep(3 * turns.TIMER_GAP_MS / 1000)
        assert len(delays_ms) == 1
        turn.enter()
        if cause == "a deadline":
            node.timers.due_ms = SOON
        else:
            clock_ms[0] += turn_ms
        await until(lambda: len(delays_ms) > 1)
        assert delays_ms[1] == delay_ms, "B3: the node has to learn that it was slow"
        turn.stop()

    uvloop.run(scenario())


@pytest.mark.parametrize("pause_ms", [600, 1_200])
@pytest.mark.parametrize("next_is_input", [False, True])
@pytest.mark.parametrize("looks_before", range(16))
def test_a_node_counts_itself_slow_as_soon_as_its_time_passes_a_pause(
    looks_before, next_is_input, pause_ms, monkeypatch
):
    """B3. The process stands still at any look at the clock. With the usual timeouts, each waiting command would be late."""

    async def scenario():
        node, slowness, looks = FakeNode(), [], count()
        loop, now = asyncio.get_running_loop(), node.now

        def note_slowness():
            if now.now_ms > 100_000:
                slowness.append(now.slowness)

        def take_input():
            turn.enter()
            note_slowness()

        def run_timers(delay_ms):
            now.note_delay(delay_ms)
            note_slowness()
            if next_is_input:
                loop.call_soon(take_input)

        node.run_timers, node.begin = run_timers, lambda wall_ms, now_ms, _past_ms: now.begin(wall_ms, now_ms)
        node.note_gap = lambda _end_ms, gap_ms, _busy_ms: gap_ms > 1_000
        monkeypatch.setattr(turns, "_clock", lambda: 100.0)
        turn = Turn(loop, node, node, _nothing, _raise)
        turn.start()
        monkeypatch.setattr(turns, "_clock", lambda: 100.0 + (next(looks) >= looks_before) * pause_ms / 1000)
        await until(lambda: len(slowness) >= 3)
        turn.stop()
        once = 1 + pause_ms / DELAY_MS_PER_TIMEOUT
        assert slowness[:3] == pytest.approx([once] * 3, abs=0.5)

    uvloop.run(scenario())


def test_the_budget_learns_whether_the_event_loop_has_spare_time():
    async def scenario():
        node = FakeNode()
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        await until(lambda: node.budget.spare > 0.5)
        node.end_turn = lambda: time.sleep(0.03)
        await until(lambda: node.budget.spare == 0)
        turn.stop()

    uvloop.run(scenario())


def test_a_turn_that_no_client_begins_knows_its_microseconds(monkeypatch):
    async def scenario():
        node, told = FakeNode(), []
        node.begin = lambda _wall_ms, _now_ms, past_ms: told.append(past_ms)
        monkeypatch.setattr(time, "time_ns", lambda: 1_700_000_000_000_250_000)
        Turn(asyncio.get_running_loop(), node, node, _nothing, _raise).enter()
        assert told == [0.25]

    uvloop.run(scenario())


@pytest.mark.parametrize("looks_before", range(3))
def test_the_stamps_never_pass_a_pause_that_the_node_has_not_heard_of(looks_before, monkeypatch):
    async def scenario():
        node, gaps_ms, advances_ms = FakeNode(), [], []
        node.note_gap = lambda _end_ms, gap_ms, _busy_ms: gaps_ms.append(gap_ms) or gap_ms > 1_000
        node.advance = advances_ms.append
        monkeypatch.setattr(turns, "_clock", lambda: 100.0)
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        turn.enter()
        times_s = chain(repeat(100.0, looks_before), repeat(106.0))
        monkeypatch.setattr(turns, "_clock", lambda: next(times_s))
        turn.enter_clients()
        turn.stop()
        assert max(gaps_ms) == 6_000 or max(advances_ms) < 1

    uvloop.run(scenario())


def test_slices_have_no_pauses_while_the_store_is_in_haste(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.runtime.turn.pause_s", lambda *_: 3_600.0)

    async def scenario() -> None:
        node = FakeNode()
        node.slices, node.is_in_haste = 3, True
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        await until(lambda: node.calls.count("slice") >= 3)
        turn.stop()

    uvloop.run(scenario())


def test_a_rest_earns_no_longer_slice():
    async def scenario():
        node, budgets_ms = FakeNode(), []
        node.background, node.unflushed_memtables = budgets_ms.append, 2.0
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        await until(lambda: len(budgets_ms) >= 3)
        turn.stop()
        assert set(budgets_ms) == {SLICE_MS_MIN}

    uvloop.run(scenario())


def test_requests_get_the_time_back_by_which_a_slice_was_too_long():
    async def scenario():
        node, began_s = FakeNode(), []

        def background(_budget_ms):
            began_s.append(time.monotonic())
            time.sleep(0.06)
            return True

        node.background = background
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        await until(lambda: len(began_s) >= 2)
        turn.stop()
        assert began_s[1] - began_s[0] > 0.1

    uvloop.run(scenario())


def test_with_large_records_a_slice_does_not_follow_a_long_turn_at_once() -> None:
    async def scenario() -> None:
        node, ended_s, began_s = FakeNode(), [], []
        node.has_large_records = True
        node.end_turn = lambda: ended_s or (time.sleep(0.06), ended_s.append(time.monotonic()))
        # On a busy machine, the first slice may be due before the turn has ended.
        node.background = lambda _budget_ms: began_s.append(time.monotonic()) if ended_s else None
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        turn.enter()
        await until(lambda: began_s)
        turn.stop()
        assert began_s[0] - ended_s[0] > 0.03

    uvloop.run(scenario())


def test_ticks_and_slices_run_inside_turns_until_stopped() -> None:
    async def scenario() -> None:
        node = FakeNode()
        node.slices = 3
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        await until(lambda: node.calls.count("slice") >= 3 and node.calls.count("timers") >= 2)
        turn.stop()
        await until(lambda: node.calls[-1] == "end")
        depth = 0
        for call in node.calls:
            depth += {"begin": 1, "end": -1}.get(call, 0)
            assert depth == (0 if call == "end" else 1), node.calls
        calls = len(node.calls)
        await asyncio.sleep(0)
        assert len(node.calls) == calls

    uvloop.run(scenario())


def test_a_slice_is_in_proportion_to_the_turns_around_it_and_to_its_share() -> None:
    assert slice_ms(6.0, SHARE) == SLICE_MS_MIN, "there is time"
    assert slice_ms(50.0, SHARE) == 6.0
    assert slice_ms(6.0, 1.5) == 9.0
    assert slice_ms(60.0, 2.0) == SLICE_MS_MAX


def _shares_and_fill(flush_cost, begins_at):
    """Returns the greatest share of the flushes of a busy node, and the fullest memtable.

    Writers fill a memtable in one unit of their time, and its flush takes `flush_cost` such units.
    A fifth of that comes before the freeze.
    """
    step, memtable, frozen, work_left, greatest_share, fullest = 0.001, 0.0, 0.0, None, 0.0, 0.0
    for _ in range(20_000):
        memtable += step
        fullest = max(fullest, memtable)
        if work_left is None and memtable >= begins_at:
            work_left = flush_cost * memtable / 5
        if work_left is None:
            continue
        share = SHARE + extra_share(memtable + frozen, spare=0.0)
        greatest_share, work_left = max(greatest_share, share), work_left - share * step
        if work_left <= 0 and frozen:
            frozen, work_left = 0.0, None
        elif work_left <= 0:
            frozen, memtable, work_left = memtable, 0.0, flush_cost * memtable * 4 / 5
    return greatest_share, fullest


@pytest.mark.parametrize("begins_at", [0.6, 0.8, 1.0])
def test_a_flush_that_ends_in_time_takes_no_more_than_the_budget(begins_at):
    assert _shares_and_fill(flush_cost=SHARE / 3, begins_at=begins_at)[0] == SHARE


@pytest.mark.parametrize("begins_at", [0.6, 0.8, 1.0])
@pytest.mark.parametrize("flush_cost", [0.2, 0.5, 1.0])
def test_flushes_keep_up_with_writers_so_that_none_is_refused(flush_cost, begins_at):
    assert _shares_and_fill(flush_cost, begins_at)[1] < 2


def test_an_idle_node_flushes_sooner_but_in_no_longer_slices():
    share = SHARE + extra_share(1.0, spare=1.0)
    assert pause_s(0.0, share) < pause_s(0.0, SHARE) / 3
    assert slice_ms(1000 * pause_s(0.0, share), share) == pytest.approx(SLICE_MS_MIN, rel=0.1)


@pytest.mark.parametrize("broken", ["end", "timers", "slice"])
def test_an_error_at_the_end_of_a_turn_stops_the_process_and_not_only_the_turn(broken: str) -> None:
    async def scenario() -> None:
        failures: list[BaseException] = []
        node = FakeNode()
        node.broken = {broken}
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, failures.append)
        turn.start()
        await until(lambda: bool(failures))
        turn.stop()
        assert str(failures[0]) == broken

    uvloop.run(scenario())


def test_results_and_errors_of_the_worker_arrive_in_a_turn() -> None:
    async def scenario() -> None:
        node = FakeNode()
        loop = asyncio.get_running_loop()
        turn = Turn(loop, node, node, _nothing, _raise)
        worker = ThreadWorker(loop, turn.enter, _raise)
        results: list[object] = []

        def done(result: object) -> None:
            node.calls.append("done")
            results.append(result)
            if len(results) == 1:
                worker.submit(lambda: 1 // 0, done)

        worker.submit(lambda: 42, done)
        await worker.close()
        await until(lambda: node.calls[-1] == "end")
        assert results[0] == 42
        assert isinstance(results[1], ZeroDivisionError)
        assert [call for call in node.calls if call != "end"] == ["begin", "done", "begin", "done"]

    uvloop.run(scenario())


def test_replies_are_timed_until_the_turn_that_has_the_last_of_them() -> None:
    async def scenario() -> None:
        node = FakeNode()
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        durations = Histogram()
        replies: list[bytes | None] = [b"+OK", None]
        turn.enter()
        turn.time(replies, durations, 16)
        await turn.ended()
        assert durations.buckets()[-1] == ("+Inf", 0)
        turn.enter()
        replies[1] = b"+OK"
        await turn.ended()
        turn.enter()
        await turn.ended()
        assert durations.buckets()[-1] == ("+Inf", 16)
        assert turn.durations.buckets()[-1] == ("+Inf", 3)

    uvloop.run(scenario())


def test_a_turn_that_holds_the_loop_shows_in_its_duration_and_in_the_lag_of_the_ticks() -> None:
    async def scenario() -> None:
        node = FakeNode()
        turn = Turn(asyncio.get_running_loop(), node, node, _nothing, _raise)
        turn.start()
        turn.enter()
        time.sleep(0.06)  # what is tested: nothing else can run meanwhile
        await until(lambda: turn.lags.sum_s > 0.04)
        assert turn.durations.sum_s > 0.05
        turn.stop()

    uvloop.run(scenario())


def _nothing() -> None: ...


def _raise(error: BaseException) -> None:
    raise error
