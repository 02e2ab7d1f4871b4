"""`--hide-cluster`: the ordinary port answers probes for cluster mode as a single Redis does."""

from contextlib import closing

import pytest
from tests.server.differential import RealRedis
from tests.server.differential import redis as redis
from tests.server.fake import Connection, FakeNode, request

from ringwise.server.commands.table import CLUSTER
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.session import Session

PROBES = [
    *(
        f"CLUSTER {row.name}" + " 1" * (row.arity - 2) for row in CLUSTER if row.name != "myshardid"
    ),  # Redis 7.0 lacks it.
    *("CLUSTER", "CLUSTER HELP", "CLUSTER RESET", "CLUSTER nonsense", "CLUSTER INFO x"),
    *("INFO cluster", "CONFIG GET cluster-enabled", "ROLE"),
]


def connect(hide_cluster, kind=Session):
    return Connection(FakeNode(), Clients(hide_cluster=hide_cluster), kind)


def test_probes_get_the_replies_of_a_single_redis(redis):
    client = connect(True)
    with closing(RealRedis(redis)) as real:
        for line in (*PROBES, "MULTI", "CLUSTER INFO", "CLUSTER COUNTKEYSINSLOT 1", "EXEC"):
            assert client.run(*line.split()) == real.send(request(*line.split()), 1), line


@pytest.mark.parametrize("name", ["READONLY", "READWRITE", "ASKING"])
def test_a_cluster_client_can_use_the_ordinary_port_that_the_map_names_in_an_outage(name):
    assert connect(True).run(name) == b"+OK\r\n"


def test_greetings_name_the_mode_of_their_port():
    node, clients = FakeNode(), Clients(hide_cluster=True)
    for kind, mode, enabled in ((Session, b"standalone", 0), (ClusterSession, b"cluster", 1)):
        client = Connection(node, clients, kind)
        info = client.run("INFO")
        assert b"redis_mode:%b\r\n" % mode in info and b"cluster_enabled:%d\r\n" % enabled in info
        assert b"\r\n%b\r\n" % mode in client.run("HELLO", "3")


@pytest.mark.parametrize("line", ["CLUSTER INFO", "CLUSTER SLOTS", "READONLY", "ASKING", "CONFIG GET cluster-enabled"])
def test_the_cluster_port_keeps_its_replies(line):
    assert connect(True, ClusterSession).run(*line.split()) == connect(False, ClusterSession).run(*line.split())
