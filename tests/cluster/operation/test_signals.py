"""What real nodes tell balancers, systemd, and clients in Sentinel mode or cluster mode."""

import os
import socket
import subprocess
import urllib.error
import urllib.request

import pytest
import redis
from harness.ports import free_base, free_ports
from tests.cluster.conftest import PATIENCE_S, RINGWISE, Cluster, until

LIBRARY = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)"


def status(cluster, node, path):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{cluster.port + 999 + node}{path}", timeout=PATIENCE_S) as answer:
            return answer.status
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.code


def test_a_cluster_client_loads_and_deletes_functions(shared):
    with redis.RedisCluster("127.0.0.1", shared.port) as client:
        client.function_load(LIBRARY)
        assert client.fcall("answer", 1, "k") == 42
        with pytest.raises(redis.ResponseError, match="already exists"):
            client.function_load(LIBRARY.replace("42", "43"))
        client.function_delete("answers")
    with shared.client(1) as client, pytest.raises(redis.ResponseError, match="Library not found"):
        client.function_delete("answers")


def test_the_replica_that_ruby_is_told_has_that_role_and_serves_every_key(shared):
    keys = [f"ruby:{number}" for number in range(50)]
    with shared.client(1) as client:
        client.mset(dict.fromkeys(keys, "1"))
        assert client.role()[0] == "master"
    options = {"driver_info": None, "decode_responses": True, "protocol": 3}
    with redis.Redis(port=shared.port, **options) as sentinel:
        (replica,) = sentinel.execute_command("SENTINEL", "replicas", "ringwise")
    with redis.Redis(replica["ip"], int(replica["port"]), single_connection_client=True, **options) as client:
        assert client.role()[0] == "slave"
        assert sorted(client.keys("ruby:*")) == sorted(keys)
        assert {client.get(key) for key in keys * 20} == {"1"}


def test_subscribers_at_the_sentinel_port_get_no_message_of_the_application(tmp_path):
    port, sentinel_port = free_base(1), free_ports()
    ports = {"port": port, "http-port": port + 1000, "peer-port": port + 2000, "sentinel-port": sentinel_port}
    command = [
        RINGWISE,
        "serve",
        f"--data-dir={tmp_path / 'n1'}",
        *(f"--{name}={each}" for name, each in ports.items()),
    ]
    refused = subprocess.run(
        [*command, f"--sentinel-port={port}"], capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    assert refused.returncode and "must differ from the other four ports" in refused.stderr
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as node:
        try:
            assert any(" ready " in line for line in node.stdout)
            with redis.Redis(port=port) as client, redis.Redis(port=sentinel_port) as sentinel:
                assert sentinel.execute_command("SENTINEL", "get-master-addr-by-name", "ringwise")[1] == b"%d" % port
                with sentinel.pubsub() as events, client.pubsub() as messages:
                    for each in (events, messages):
                        each.psubscribe("*")
                        assert each.get_message(timeout=PATIENCE_S)["type"] == "psubscribe"
                    assert client.publish("orders", "1") == 1
                    assert messages.get_message(timeout=PATIENCE_S)["data"] == b"1"
                    events.punsubscribe("*")
                    assert events.get_message(timeout=PATIENCE_S)["type"] == "punsubscribe"
        finally:
            node.terminate()
            node.communicate()


@pytest.mark.long
def test_the_survivors_of_five_nodes_keep_their_clients(tmp_path):
    with Cluster(tmp_path, nodes=5) as cluster:
        for lost, survivors in (((1, 2), (3, 4, 5)), ((3, 4), (5,))):
            cluster.kill(*lost)
            with cluster.client(5) as client:
                until(lambda up=survivors: client.info("ringwise")["members_up"] == len(up), "n5 to notice")
            until(lambda up=survivors: {status(cluster, node, "/ready") for node in up} == {200}, "all to be ready")
            assert {status(cluster, node, "/quorum") for node in survivors} == {503}
            sentinel = redis.Sentinel([("127.0.0.1", cluster.port + 4)])
            assert sentinel.discover_master("ringwise")[1] - cluster.port + 1 in survivors
            with sentinel.master_for("ringwise") as client:
                assert client.ping()
            sentinel.sentinels[0].close()


@pytest.mark.long
def test_functions_load_while_the_map_names_an_ordinary_port(cluster):
    with cluster.client(2) as client:
        client.set("k", "v")
        cluster.kill(1)
        until(lambda: client.info("ringwise")["members_up"] == 2, "n2 to notice")
    with redis.RedisCluster("127.0.0.1", cluster.port + 1) as client:
        primaries = sorted(client.get_primaries(), key=lambda each: -each.port)
        assert primaries[-1].port in (cluster.port + 1, cluster.port + 2)
        client.execute_command("FUNCTION LOAD", LIBRARY, target_nodes=primaries)
        client.execute_command("FUNCTION DELETE", "answers", target_nodes=primaries)


@pytest.fixture
def former(tmp_path):
    """The command that starts a node that has left."""
    with Cluster(tmp_path, "--replicas", "1", nodes=2) as cluster:
        with cluster.client(1) as client:
            client.set("k", "v")
        cluster.command("dev", "remove", "2")
    port = free_base(1)
    ports = [f"--port={port}", f"--http-port={port + 1000}", f"--peer-port={port + 2000}"]
    return [RINGWISE, "serve", *ports, f"--data-dir={tmp_path / 'data/n2'}"]


@pytest.mark.long
def test_a_node_that_has_left_can_idle_so_that_docker_does_not_start_it_again(former):
    variables = {**os.environ, "RINGWISE_SERVE_IDLE_AT_END": "yes"}
    with subprocess.Popen(former, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as node:
        try:
            assert any(" idle " in line and "left the cluster" in line for line in node.stdout)
            with pytest.raises(subprocess.TimeoutExpired):
                node.wait(1)
        finally:
            node.terminate()
            node.communicate(timeout=PATIENCE_S)
    assert node.returncode == 0


@pytest.mark.long
def test_a_node_that_has_left_tells_systemd_that_its_start_has_not_failed(former):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as systemd:
        systemd.bind(f"\0ringwise-test-{os.getpid()}")
        variables = {**os.environ, "NOTIFY_SOCKET": f"@ringwise-test-{os.getpid()}"}
        subprocess.run(former, env=variables, timeout=PATIENCE_S, check=True)
        told = systemd.recv(4096)
    assert b"left the cluster" in told and b"READY=1" in told
