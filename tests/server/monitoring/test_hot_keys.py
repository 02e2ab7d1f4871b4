"""The keys that clients use most, by a sample (server/monitoring/hot_keys.py)."""

from __future__ import annotations

import random
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.server.fake import Connection, FakeNode, request

from ringwise.server.connection.clients import Clients
from ringwise.server.monitoring import hot_keys
from ringwise.server.monitoring.hot_keys import KEYS_MAX, WINDOW_MS, HotKeys, Use


def use(number: int) -> Use:
    return Use("0", b"%d" % number, False)


def test_a_hot_key_is_found_among_many() -> None:
    keys, chance = HotKeys(), random.Random(1)
    for step in range(50_000):
        keys.add(use(0 if step % 10 == 0 else chance.randrange(1, 1_000_000)), 16, step // 5)
    first, *others = keys.most_used(2, 10_000)
    assert first.use == use(0) and 0.09 < first.share < 0.12 and 7_000 < first.per_second < 10_000
    assert all(each.share < 0.001 for each in others)


@given(st.lists(st.integers(0, 40), max_size=300), st.integers(1, 8))
def test_counts_are_never_too_high_and_only_a_little_too_low(numbers: list[int], keys_max: int) -> None:
    with patch.object(hot_keys, "KEYS_MAX", keys_max):
        keys = HotKeys()
        for number in numbers:
            keys.add(use(number), 100, 0)
    shown = {hot.use: hot.per_second / 100 for hot in keys.most_used(100, 0)}
    for number in set(numbers):
        assert 0 <= numbers.count(number) - shown.get(use(number), 0) <= len(numbers) / keys_max


def counted(*lines: str) -> dict[tuple[str, bytes, str], float]:
    """Sends the lines as one pipeline, and returns how often each hot key seems to have been used."""
    connection = Connection(FakeNode())
    connection.send(b"".join(request(*line.split()) for line in lines))
    hottest = connection.session.client.clients.hot_keys.most_used(100, connection.node.now.wall_ms)
    return {(hot.use.bucket, hot.use.key, hot.use.kind): hot.per_second for hot in hottest}


def test_commands_before_a_login_name_no_key() -> None:
    node = FakeNode()
    clients = Clients(passwords=SimpleNamespace())
    assert Connection(node, clients).send(request("GET", "k") * 200).startswith(b"-NOAUTH")
    assert clients.hot_keys.next_sampled >= clients.commands_total == 200
    assert not clients.hot_keys.most_used(1, node.now.wall_ms)


def test_keys_that_are_written_once_are_not_hot() -> None:
    assert counted(*(f"SET {number} v" for number in range(2000))) == {}


@pytest.mark.parametrize(
    ("lines", "bucket", "kind"),
    [
        ("GET k; PING; PING", "0", "reads"),
        ("RW.AT one GET k", "0", "reads"),
        ("INCR k", "0", "writes"),  # They share steps.
        ("SET k 1; SET k 2; PING", "0", "writes"),
        ("MULTI; GET k; EXEC", "0", "reads"),
        ("SELECT 1; GET k; SELECT 0", "1", "reads"),
        ("MULTI; SELECT 1; GET k; SELECT 0; DISCARD", "1", "reads"),
    ],
)
def test_each_command_of_a_pipeline_counts_for_its_own_key_and_bucket(lines: str, bucket: str, kind: str) -> None:
    uses = 1000 * lines.count(" k")
    assert counted(*lines.split(";") * 1000) == {(bucket, b"k", kind): pytest.approx(uses, rel=0.3)}


def test_what_was_long_ago_is_forgotten() -> None:
    keys = HotKeys()
    keys.add(use(1), 100, 0)
    keys.add(use(2), 80, WINDOW_MS)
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
    keys.add(Use("0", b"a:b,=\r\n\xff%", True), 99, WINDOW_MS)
    assert not keys.most_used(1, WINDOW_MS)[0].is_named
    keys.add(Use("0", b"a:b,=\r\n\xff%", True), 10_000, WINDOW_MS)
    keys.add(Use("0", b"warm", True), 200, WINDOW_MS)
    named = [hot.use.labels for hot in keys.most_used(5, WINDOW_MS) if hot.is_named]
    assert named == [("0", "a:b%2C%3D%0D%0A%FF%25", "writes")]
