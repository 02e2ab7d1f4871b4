"""Checks that a write which its client has given up does not hide a later one (R22).

late    a key shows the write that was acknowledged after its client had given up the one before, or had read that one
"""

from collections.abc import Iterator

from sim.history import Operation, Violation


def check_late_write(first: Operation, second: Operation, reading: Operation) -> Iterator[Violation]:
    """Yields a violation if the write `second` was acknowledged, but the final read of its key does not show it.

    `first` and `second` are the last two writes of the key, and `reading` came after all faults.
    """
    expected = None if second.call[0] == b"DEL" else second.call[-1]
    if second.outcome == "ok" and reading.reply != expected:
        yield Violation("late", reading.key, f"{first} hides {second}", (first, second, reading))
