"""Checks that a write which its client has given up does not hide a later one (R22).

late    a key shows the write that was acknowledged after its client had given up the one before, or had read that one
"""

from collections.abc import Iterator

from ringwise.sim.history import Operation, Violation


def check_late_write(first: Operation, second: Operation, reading: Operation) -> Iterator[Violation]:
    """`first` and `second` are the last two writes of a key, and `reading` has come after all faults."""
    expected = None if second.call[0] == b"DEL" else second.call[-1]
    if second.outcome == "ok" and reading.reply != expected:
        yield Violation("late", reading.key, f"{first} hides {second}", (first, second, reading))
