"""Every difference from Redis that is there on purpose, and a short form of the comparison with it (compare_replies.py)."""

from __future__ import annotations

import random
import time
from collections import Counter
from pathlib import Path

import pytest
from tests.server.compare_replies import DIFFERENCES, Case, Difference, Peer, compare, explained, split_replies
from tests.server.differential import redis as redis_fixture
from tests.server.fake import Connection, FakeNode, request
from tests.server.real_node import RealConnection, at_the_present_time, on_both_paths

redis = redis_fixture


class InProcessPeer(Peer):
    """A connection to a node in this process, which has the clock of the real Redis."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def send(self, commands: list[list[bytes]]) -> list[bytes]:
        connection = self._connection
        clock = connection.cluster if isinstance(connection, RealConnection) else connection.node.now
        clock.wall_ms = time.time_ns() // 1_000_000
        return list(split_replies(connection.send(b"".join(request(*command) for command in commands))))

    def close(self) -> None: ...


@pytest.mark.parametrize("difference", DIFFERENCES, ids=lambda each: b" ".join(each.command)[:30].decode())
def test_each_difference_is_as_it_is_listed(redis: Path, difference: Difference) -> None:
    set_up = [[b"FLUSHALL"], [b"SET", b"a", b"1"]]
    command = list(difference.command)
    with InProcessPeer(Connection(FakeNode())) as ours, Peer(str(redis)) as theirs:
        theirs.send(set_up)
        ours.send(set_up[1:])
        (mine,) = ours.send([command])
        assert mine.startswith(difference.ours)
        if not difference.sent:
            assert mine[:1] == b"-"
            return
        (other,) = theirs.send([command])
        assert other.startswith(difference.theirs)
        assert mine != other
        assert explained(Case(command, difference), mine, other)


def test_a_difference_that_is_not_listed_is_noticed() -> None:
    assert not explained(Case([b"GET", b"a"]), b"$1\r\n1\r\n", b"$1\r\n2\r\n")
    assert not explained(Case([b"DBSIZE"]), b":2\r\n", b":1\r\n")
    assert not explained(Case([b"KEYS", b"*"]), b"*1\r\n$1\r\na\r\n", b"*1\r\n$1\r\nb\r\n")
    page = b"*2\r\n$1\r\n0\r\n*1\r\n"
    assert not explained(Case([b"SCAN", b"0"]), page + b"$1\r\na\r\n", page + b"$1\r\nb\r\n")
    assert not explained(Case([b"RANDOMKEY"]), b"$1\r\na\r\n", b"$-1\r\n")
    assert not explained(Case([b"INFO"], Difference("", (b"INFO",), b"")), b":1\r\n", b"$0\r\n\r\n")


@on_both_paths
@pytest.mark.parametrize("protocol", [2, 3])
def test_the_same_replies_as_redis_in_everything_served(redis: Path, protocol: int, is_real: bool) -> None:
    counted: Counter[str] = Counter()
    with InProcessPeer(at_the_present_time(is_real)) as ours, Peer(str(redis)) as theirs:
        theirs.send([[b"FLUSHALL"]])
        for peer in (ours, theirs):
            peer.send([[b"HELLO", b"%d" % protocol]])
        assert compare([ours], [theirs], random.Random(protocol), 5000, counted) == []
    assert len(counted) > 40
