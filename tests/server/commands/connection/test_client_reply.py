"""CLIENT REPLY OFF and SKIP drop the replies that they drop on a real redis-server."""

from contextlib import closing

import pytest
from tests.server.differential import RealRedis
from tests.server.differential import redis as redis
from tests.server.fake import Connection, FakeNode
from tests.server.racing import encoded

END = "; ECHO end"


@pytest.mark.parametrize("delay", [False, True])
@pytest.mark.parametrize(
    "line",
    [
        "SET k 1; CLIENT REPLY OFF; SET k 2; GET k; INCR k; NONSENSE; LPUSH k x; CLIENT REPLY ON; GET k",
        "CLIENT REPLY SKIP; INCR k; INCR k; CLIENT REPLY SKIP; CLIENT REPLY SKIP; INCR k; INCR k",
        "SET k 1; CLIENT REPLY SKIP; DBSIZE; GET k; CLIENT REPLY SKIP; CLIENT REPLY ON; GET k",
        "CLIENT REPLY OFF; CLIENT REPLY SKIP; PING; PING; MULTI; INCR k; EXEC; RESET; GET k",
    ],
)
def test_the_same_bytes(redis, line, delay):
    ours = Connection(FakeNode(delay=delay))
    with closing(RealRedis(redis)) as theirs:
        theirs.send(encoded("FLUSHALL"), 1)
        assert ours.send(encoded(line + END)) + ours.finish() == theirs.send_until(encoded(line + END), b"end\r\n")


def test_subscriptions_are_still_confirmed_and_get_messages():
    client = Connection(FakeNode())
    output = client.send(encoded("CLIENT REPLY OFF; SUBSCRIBE news; PING"))
    assert output == b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n"
    Connection(client.node).run("PUBLISH", "news", "hello")
    assert client.settle().endswith(b"hello\r\n")


def test_it_is_refused_inside_a_multi():
    assert b"not served inside a MULTI" in Connection(FakeNode()).send(encoded("MULTI; CLIENT REPLY OFF; EXEC"))
