"""The search for a seed that finds a planted fault. It begins with the seed that found the fault last time."""

import os
from collections.abc import Callable, Iterable

from tests.running import stored

found: dict[str, int] = {}  # by test; records.py takes them from here


def find_seed(finds_fault: Callable[[int], object], seeds: Iterable[int]) -> int | None:
    """Returns one of the seeds that finds the fault of the running test, or None if none of them does."""
    test = os.environ["PYTEST_CURRENT_TEST"].removesuffix(" (call)")
    last = stored.read(stored.SEEDS).get(test)
    for seed in sorted(seeds, key=lambda seed: seed != last):
        if finds_fault(seed):
            found[test] = seed
            return seed
    return None
