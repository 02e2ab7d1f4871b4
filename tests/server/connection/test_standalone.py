"""`--standalone`: a library that detects cluster mode finds none on the ordinary port, and cluster clients get their map."""

import pytest
from tests.server.fake import Connection, FakeNode
from tests.server.terminals import EVERYTHING, SharedCluster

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


@pytest.mark.parametrize(("rules", "first"), [("", 0), ("db=1,2 ", 1)])
def test_a_connection_that_has_selected_a_database_is_offered_no_cluster_mode(rules, first):
    site = SharedCluster()
    site.add_user("tool", rules + EVERYTHING)
    tool = site.open(user="tool")
    assert "cluster_enabled:1" in tool("INFO cluster")
    assert "cluster_enabled:0" in tool("SELECT 2; INFO cluster")
    assert "cluster_enabled:1" in tool(f"SELECT {first}; INFO cluster")
