"""The keys that clients use most, by a sample (server/monitoring/hot_keys.py)."""

from __future__ import annotations

import random

from hypothesis import given
from hypothesis import strategies as st

from ringwise.server.monitoring import hot_keys
from ringwise.server.monitoring.hot_keys import KEYS_MAX, WINDOW_MS, HotKeys, Use


def use(number: int) -> Use:
    return Use("0", b"%d" % number, False)


def test_a_hot_key_is_found_among_many() -> None:
    keys, chance = HotKeys(), random.Random(1)
    for step in range(50_000):
        keys.add(use(0 if step % 10 == 0 else chance.randrange(1, 1_000_000)), 16, step // 5)
    first, second = keys.most_used(2, 10_000)
    assert first.use == use(0) and 0.09 < first.share < 0.12 and 7_000 < first.per_second < 10_000
    assert second.share < 0.01


@given(st.lists(st.integers(0, 40), max_size=300), st.integers(1, 8))
def test_counts_are_never_too_low(numbers: list[int], keys_max: int) -> None:
    """Space-Saving: a key that is not shown was used less often than the last one that was dropped."""
    before, hot_keys.KEYS_MAX = hot_keys.KEYS_MAX, keys_max
    try:
        keys = HotKeys()
        for number in numbers:
            keys.add(use(number), 1, 0)
        shown = {hot.use: hot.per_second for hot in keys.most_used(100, 0)}
    finally:
        hot_keys.KEYS_MAX = before
    dropped = keys._window.dropped
    for number in set(numbers):
        assert shown.get(use(number), dropped) >= numbers.count(number)


def test_what_was_long_ago_is_forgotten() -> None:
    keys = HotKeys()
    keys.add(use(1), 100, 0)
    keys.add(use(2), 10, WINDOW_MS)
    assert [hot.use for hot in keys.most_used(5, WINDOW_MS)] == [use(1), use(2)]
    assert [hot.use for hot in keys.most_used(5, 2 * WINDOW_MS)] == [use(2)]
    assert keys.most_used(5, 9 * WINDOW_MS) == []
    keys.add(None, 10, 9 * WINDOW_MS)
    assert keys.most_used(5, 9 * WINDOW_MS) == []


def test_memory_is_bounded() -> None:
    keys = HotKeys()
    for number in range(10 * KEYS_MAX):
        keys.add(use(number), 1, 0)
    assert len(keys._window.counts) <= 2 * KEYS_MAX


def test_only_hot_keys_are_named_and_their_names_have_no_separators() -> None:
    keys = HotKeys()
    keys.add(Use("0", b"a:b,=\r\n\xff%", True), 16, WINDOW_MS)
    assert not keys.most_used(1, WINDOW_MS)[0].is_named
    keys.add(Use("0", b"a:b,=\r\n\xff%", True), 10_000, WINDOW_MS)
    keys.add(Use("0", b"warm", True), 200, WINDOW_MS)
    named = [hot.use.labels for hot in keys.most_used(5, WINDOW_MS) if hot.is_named]
    assert named == [("0", "a:b%2C%3D%0D%0A%FF%25", "writes")]
