"""Other users of the machine can read neither data nor passwords, whatever the umask."""

import errno
import os
import socket
import stat
import sys

import pytest
import redis
from tests.cluster.backup_commands import ringwise
from tests.cluster.conftest import PATIENCE_S, Cluster
from tests.cluster.images import machines_in

WITHOUT_CHMOD = """
import os, runpy, sys
def chmod(*_, **__):
    {}
os.chmod = chmod
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


@pytest.fixture(autouse=True)
def _usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture
def machine(tmp_path):
    yield from machines_in(tmp_path)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def readable_by_others(path):
    """Returns the files at or below this path that the group or other users can read."""
    if not path.is_dir():
        return [path] if mode_of(path) & 0o044 else []
    return [file for each in path.iterdir() for file in readable_by_others(each)] if mode_of(path) & 0o011 else []


@pytest.mark.parametrize("processes", [1, 2])
def test_a_data_directory_is_private_and_one_of_an_earlier_release_becomes_so(machine, processes):
    node = machine("node")
    node.processes = processes
    for _ in range(2):
        node.start()
        directories = [node.data, *node.data.glob("p[0-9]")]
        assert {mode_of(each) for each in directories} == {0o700} and "not_private" not in node.log.read_text()
        assert node.end() == 0
        for each in directories:
            each.chmod(0o2775)  # as Kubernetes leaves it for an fsGroup


@pytest.mark.parametrize("chmod", [f"raise OSError({errno.EPERM}, 'Operation not permitted')", "pass"])
def test_a_node_warns_and_starts_on_a_volume_that_keeps_its_mode(machine, chmod):
    node = machine("node")
    node.data.mkdir()
    node.launch(prefix=[sys.executable, "-c", WITHOUT_CHMOD.format(chmod)])
    node.wait_for(" ready ")
    assert f"not_private path={node.data}" in node.log.read_text() and node.ask("SET", "key", "value")


def test_a_directory_that_is_not_ringwises_alone_keeps_its_mode(machine):
    node = machine("node")
    node.data.mkdir()
    (node.data / "notes").touch(0o600)
    assert "another program" in node.refusal()
    node.processes = 2
    node.start()
    assert mode_of(node.data) == 0o755 and not any(each.stat().st_size for each in readable_by_others(node.data))

    shared = machine("shared")
    shared.data.mkdir()
    shared.data.chmod(0o1777)  # as /tmp
    shared.start()
    assert mode_of(shared.data) == 0o1777 and "not_private" in shared.log.read_text()


def test_a_trial_cluster_and_all_that_is_saved_from_it_are_private(tmp_path):
    saved = tmp_path / "saved"
    saved.mkdir()
    with Cluster(tmp_path, nodes=1) as cluster:
        with cluster.client(1) as client:
            client.set("key", "value")
        port = "--port", cluster.port
        ringwise("backup", saved / "by-nodes", *port)
        ringwise("backup", "--download", saved / "downloaded", *port)
        ringwise("export", saved / "export", *port)
        ringwise("certs", saved / "tls")
        assert mode_of(tmp_path / "data") == 0o700 and mode_of(tmp_path / "data/n1.log") == 0o600
    assert {each.name for each in readable_by_others(saved)} == {"ca.pem", "node.pem"}


def test_the_log_has_no_password_of_a_refused_command_or_of_a_client_at_the_wrong_port(machine):
    node = machine("node")
    node.start()
    with redis.Redis(port=node.port) as client, pytest.raises(redis.ResponseError):
        client.config_set("requirepass", "hunter2")
    requests = (
        b"*2\r\n$4\r\nAUTH\r\n$7\r\nhunter2\r\n",
        b"AUTH hunter2\r\n",
        b"GET http://a:hunter2@[/ HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET /keys/k HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer hunter2\x00\r\n\r\n",
    )
    for port in (node.port, node.port + 1000, node.port + 2000):
        for request in requests:
            with socket.create_connection(("127.0.0.1", port), PATIENCE_S) as connection:
                connection.sendall(request)
                connection.shutdown(socket.SHUT_WR)
                connection.recv(1)
    assert node.end() == 0
    assert "audit_failed" in node.log.read_text() and "hunter2" not in node.log.read_text()
