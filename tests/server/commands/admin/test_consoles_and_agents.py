"""What consoles and monitoring agents assume of a Redis holds for a node."""

import re
import secrets
from collections import defaultdict
from types import SimpleNamespace

import pytest
from tests.server.fake import Connection, FakeNode
from tests.server.terminals import EVERYTHING, SharedCluster

from ringwise.cli.serve import serve
from ringwise.core.cluster.topology import Topology
from ringwise.core.local.interface import Backlog
from ringwise.runtime.serve import random_id
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.jobs import LastBackups
from ringwise.server.monitoring.hot_keys import Use


def fields_in(text):
    return dict(line.split(":", 1) for line in text.split("\r\n") if ":" in line)


def info_of(node, clients=None, **more):
    return fields_in(Connection(node, clients, **more).run("INFO", "all").decode())


def type_of(value):
    """Returns the type that Telegraf gives to a value."""
    for kind in (int, float):
        try:
            kind(value.removesuffix("%"))
        except ValueError:
            continue
        return kind
    return str


def infos_of_a_lone_node():
    node = FakeNode(topology=Topology())
    yield info_of(node)
    node = FakeNode()
    wall_ms = node.now.wall_ms
    node.store.backlog = Backlog(scrubbed_ms=wall_ms - 1_500, scrub_share=0.5)
    node.conditions.set("clients_refused", "3 clients are connected")
    for began_ms in (0, wall_ms - 1_500, wall_ms + 86_400_000):
        clients = Clients(jobs=SimpleNamespace(last_backups=LastBackups(began_ms, began_ms)), cut_off="in")
        clients.hot_keys.add(Use("0", b"42", True), 100_000, wall_ms)
        clients.throughput.sample(0.7, 10, 100, 1_000)
        yield info_of(node, clients)


def infos_of_a_cluster():
    site = SharedCluster()
    for line in ("PING", "SET k v PX 1; INCR n; HSET h a 1; DEL h; GET n", "NONSENSE; HGET n a; FLUSHDB"):
        site.admin(line)
        site.wait(1_100)
        yield fields_in(site.admin("INFO all"))


def test_no_field_of_info_changes_its_type():
    types = defaultdict(set)
    for info in (*infos_of_a_lone_node(), *infos_of_a_cluster()):
        for name, value in info.items():
            types[name].add(type_of(value))
    for name in [each for each in types if each in ("run_id", "node_id", "cluster_id")]:
        del types[name]  # Tests choose their own ids. See the next test.
    assert {name for name, seen in types.items() if len(seen) > 1} == set()
    assert types["good_backup_s_ago"] == types["future_backup_s_ahead"] == types["scrubbed_s_ago"] == {int}
    # A field that was empty in all of these states could still become a number. These are lists of names.
    texts = {name for name, seen in types.items() if seen == {str}}
    assert not {name for name in texts if re.search(r"_(s|ms|ago|ahead|bytes|percent|keys|left)$", name)} - {
        "refused_for_across_keys"
    }


def test_a_new_id_does_not_read_as_a_number(monkeypatch):
    drawn = iter(["123456789012", "1234567890e2", "1234567890a2"])
    monkeypatch.setattr(secrets, "token_bytes", lambda _size: bytes.fromhex(next(drawn)))
    assert random_id(6).hex() == "1234567890a2"


@pytest.mark.parametrize("keys", range(5))
def test_the_cluster_ports_list_no_empty_database_and_add_up_to_all_keys(keys):
    shares = []
    for me in range(3):
        node = FakeNode(me=me)
        for number in range(keys):
            Connection(node).run("SET", f"k{number}", "v")
        if line := info_of(node, kind=ClusterSession).get("db0"):
            shares.append(int(re.match(r"keys=(\d+)", line)[1]))
    assert 0 not in shares and sum(shares) == keys


def test_info_has_the_throughput_of_the_last_sample():
    clients = Clients()
    clients.throughput.sample(1.0, 1_000, 0, 0)
    clients.throughput.sample(2.0, 1_500, 2_048, 1_024)
    info = info_of(FakeNode(), clients)
    names = ("ops_per_sec", "input_kbps", "output_kbps")
    assert [info[f"instantaneous_{name}"] for name in names] == ["250", "1.00", "0.50"]


def test_the_user_for_redisinsight_sees_a_single_server_while_sentinel_clients_go_on():
    """RedisInsight takes a server for a sentinel if SENTINEL MASTERS succeeds, and else for a cluster if CLUSTER INFO does."""
    site = SharedCluster()
    site.add_user("console", f"{EVERYTHING} -sentinel -cluster")
    site.admin("SET k v")
    console = site.open(user="console")
    assert console("sentinel masters").startswith("-NOPERM") and console("cluster info").startswith("-NOPERM")
    assert console("SCAN 0 MATCH * COUNT 10000")[1] == ["k"] and console("GET k") == "v"
    assert console("CONFIG GET databases") == ["databases", "16"]
    assert len(site.open()("SENTINEL MASTERS")) == 2


def test_config_set_names_only_options_that_exist():
    client = Connection(FakeNode())
    names = re.findall(r"\r\n([a-z][a-z.-]+)\r\n\$", client.run("CONFIG", "GET", "*").decode())
    errors = "".join(client.run("CONFIG", "SET", name, "1").decode() for name in names)
    named = set(re.findall(r"--[a-z-]+", errors))
    assert len(named) > 5 and named <= {word for option in serve.params for word in option.opts}


@pytest.mark.parametrize("name", ["timeout", "tcp-keepalive"])
def test_an_admin_can_set_the_timeout_and_the_keepalive(name):
    client = Connection(FakeNode())
    assert client.run("CONFIG", "SET", name, "60") == b"+OK\r\n"
    assert b"must be between 0 and" in client.run("CONFIG", "SET", name, "-1")
    assert client.run("CONFIG", "GET", name).endswith(b"\r\n60\r\n")
    application = Connection(FakeNode(), Clients(is_admin_password=lambda _: False))
    assert b"admin password" in application.run("CONFIG", "SET", name, "1")
    assert application.run("CONFIG", "SET", "timeout", "0", "tcp-keepalive", "300") == b"+OK\r\n"


@pytest.mark.parametrize(
    ("line", "is_idle"),
    [("GET k", True), ("MULTI", True), ("BLPOP list 0", False), ("SUBSCRIBE news", False), ("MONITOR", False)],
)
def test_a_client_that_waits_is_not_idle(line, is_idle):
    site = SharedCluster()
    client = site.open()
    client.begin(line)
    site.wait(100)
    assert client.session.is_idle() == is_idle


def test_a_client_that_reset_logs_in_is_no_stranger_any_more():
    site = SharedCluster()
    site.change("ACL SETUSER default resetpass >secret")
    client = site.open()
    site.change("ACL SETUSER default nopass")
    assert client("RESET; GET k") is None
    assert not site.clients_of(site.nodes[0]).make_room(), "it would close this client"
