"""What a web page can make a browser send to the Redis ports (P4). tests/runtime/test_web_pages.py has the HTTP port."""

import pytest
from tests.server.fake import Connection, FakeNode

from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.session import Session

HEADS = [
    b"POST / HTTP/1.1\r\nHost: localhost:7379\r\nContent-Type: text/plain\r\n\r\n",
    b"post / HTTP/1.0\r\n\r\n",
    b"GET / HTTP/1.1\r\nHost: localhost:7379\r\n",
    b"OPTIONS / HTTP/1.1\r\nhOST: localhost:7379\r\n",
    b"\x16\x03\x01\x02\x00\x01 a session ticket\r\n",
]


@pytest.mark.parametrize("kind", [Session, ClusterSession])
@pytest.mark.parametrize("piece", [1, 7, 1000])
@pytest.mark.parametrize("head", HEADS)
def test_nothing_behind_the_head_of_a_request_runs(head, piece, kind):
    node = FakeNode()
    user, page = Connection(node), Connection(node, kind=kind)
    user.run("SET", "k", "v")
    sent = head + b"FLUSHALL\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nx\r\n"
    replies = b"".join(page.send(sent[at : at + piece]) for at in range(0, len(sent), piece))
    assert user.run("GET", "k") == b"$1\r\nv\r\n"
    assert page.is_closed and replies.splitlines()[-1].startswith(b"-ERR Protocol error: this port")


def test_keys_and_values_may_look_like_http():
    user = Connection(FakeNode())
    assert user.run("SET", "POST", HEADS[0]) == user.send(b"SET Host: POST\r\n") == b"+OK\r\n"
    assert HEADS[0] in user.send(b"GET POST\r\n") and not user.is_closed
