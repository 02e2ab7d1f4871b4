"""Virtual time only moves forward, and events of the same time keep their order."""

from sim.scheduler import Scheduler


def test_events_run_in_order_of_time_and_then_as_they_were_scheduled() -> None:
    scheduler = Scheduler()
    seen: list[tuple[float, str]] = []

    def note(name: str) -> None:
        seen.append((scheduler.now_ms, name))

    scheduler.after(5, note, "late")
    scheduler.after(1, note, "first")
    scheduler.at(1, note, "second")
    scheduler.run(10)
    assert seen == [(1, "first"), (1, "second"), (5, "late")]
    assert scheduler.now_ms == 10


def test_an_event_may_schedule_others_and_none_runs_in_the_past() -> None:
    scheduler = Scheduler()
    seen: list[float] = []
    scheduler.after(3, lambda: scheduler.at(1, lambda: seen.append(scheduler.now_ms)))
    scheduler.run(3)
    assert seen == [3]


def test_later_events_wait() -> None:
    scheduler = Scheduler()
    seen: list[float] = []
    scheduler.after(20, lambda: seen.append(scheduler.now_ms))
    scheduler.run(10)
    assert not seen
    scheduler.run(20)
    assert seen == [20]


def test_it_runs_in_steps_until_a_condition_holds_or_the_time_is_over() -> None:
    scheduler = Scheduler()
    seen: list[float] = []
    scheduler.after(20, lambda: seen.append(scheduler.now_ms))
    assert scheduler.run_until(lambda: seen, timeout_ms=100, step_ms=15)
    assert scheduler.now_ms == 30
    assert not scheduler.run_until(lambda: len(seen) > 1, timeout_ms=100, step_ms=50)
    assert scheduler.now_ms == 130
