"""Commands that name very many members are done in parts (server/execute/shapes.py)."""

from __future__ import annotations

from typing import Any

import pytest
from tests.server.fake import Connection, FakeNode

from ringwise.core.errors import UnknownOutcome
from ringwise.server.execute.shapes import MEMBERS_AT_ONCE

COUNT = 2 * MEMBERS_AT_ONCE + 100
NAMES = [b"m%d" % number for number in range(COUNT)]


@pytest.fixture(autouse=True)
def few_members_are_very_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.server.execute.plan.WHOLE_MEMBERS_MAX", MEMBERS_AT_ONCE)


class Counting(FakeNode):
    """Notes how many members each update names."""

    def __init__(self) -> None:
        super().__init__()
        self.sizes: list[int] = []
        self.fail_from = COUNT

    def run(self, key, step, level, sink, index):
        if len(self.sizes) >= self.fail_from:
            sink.failed(index, UnknownOutcome(needed=2, acknowledged=1))
            return
        self.sizes.append(len(step.names()))
        super().run(key, step, level, sink, index)


def pairs(value: bytes) -> list[bytes]:
    return [part for name in NAMES for part in (name, value)]


@pytest.mark.parametrize(
    ("adds", "removes"),
    [
        (["HSET", "k", *pairs(b"v")], ["HDEL", "k", *NAMES]),
        (["SADD", "k", *NAMES], ["SREM", "k", *NAMES]),
        (["ZADD", "k", *[part for name in NAMES for part in (b"1", name)]], ["ZREM", "k", *NAMES]),
    ],
    ids=["hash", "set", "sorted set"],
)
def test_no_step_has_more_than_some_hundred_members(adds: list[Any], removes: list[Any]) -> None:
    node = Counting()
    connection = Connection(node)
    assert connection.run(*adds) == b":%d\r\n" % COUNT
    assert connection.run(*adds) == b":0\r\n"
    assert connection.run(*removes, b"never there") == b":%d\r\n" % COUNT
    assert len(node.sizes) == 9 and max(node.sizes) <= MEMBERS_AT_ONCE + 1


def test_a_part_that_fails_is_told_with_what_was_written_before() -> None:
    node = Counting()
    node.fail_from = 1
    reply = Connection(node).run("HSET", "k", *pairs(b"v"))
    assert reply.startswith(b"-UNKNOWN outcome: 500 of 1100 members were written, of the others: UNKNOWN")
