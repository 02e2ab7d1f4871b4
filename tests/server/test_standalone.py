"""`--standalone`: a library that detects cluster mode finds none on the ordinary port, and cluster clients get their map."""

import pytest
from tests.server.fake import Connection, FakeNode

from ringwise.server.connection.clients import Clients
from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.session import Session


def connect(standalone, kind=Session):
    return Connection(FakeNode(), Clients(standalone=standalone), kind)


@pytest.mark.parametrize(
    ("standalone", "kind", "is_cluster"), [(False, Session, True), (True, Session, False), (True, ClusterSession, True)]
)
def test_the_three_signs_that_stackexchange_redis_reads(standalone, kind, is_cluster):
    """In the order of its handshake (ServerEndPoint.cs). Each one alone makes it refuse MGET and databases."""
    client = connect(standalone, kind)
    mode = b"cluster" if is_cluster else b"standalone"
    assert b"mode\r\n$%d\r\n%b\r\n" % (len(mode), mode) in client.run("HELLO", "2")
    client.run("CLIENT", "SETINFO", "lib-name", "SE.Redis")
    assert b"redis_mode:%b\r\n" % mode in client.run("INFO", "server")
    assert client.run("CLUSTER", "NODES").startswith(b"$" if is_cluster else b"-ERR")


@pytest.mark.parametrize("line", ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "CLUSTER INFO", "INFO cluster"])
def test_cluster_clients_get_the_same_replies(line):
    assert connect(True).run(*line.split()) == connect(False).run(*line.split())
