"""What can be wrong at the start: one clear line on stderr, a non-zero exit, nothing left running."""

from __future__ import annotations

import json
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from tests.cluster.conftest import free_base, until
from tests.cluster.served import Machine, Served, refused, serve


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[Served]:
    """A cluster of one, in tmp_path/data/n1."""
    served = Served(tmp_path, free_base())
    try:
        yield served
    finally:
        served.stop()


@pytest.mark.parametrize(
    ("offset", "option"), [(0, "--port"), (1000, "--http-port"), (2000, "--peer-port"), (3000, "--cluster-port")]
)
def test_a_taken_port(tmp_path: Path, offset: int, option: str) -> None:
    base = free_base()
    with socket.create_server(("127.0.0.1", base + offset)):
        line = serve(tmp_path, base=base)
        assert f"127.0.0.1:{base + offset}" in line and f"another {option}" in line
        assert not (tmp_path / "data").exists()
        line = refused("dev", "--port", str(base), cwd=tmp_path)
        assert f"port {base + offset}, for n1" in line
        assert not list(tmp_path.glob("data/n*"))


@pytest.mark.parametrize("offset", [0, 1000, 2000])
def test_a_port_that_is_taken_after_its_check(tmp_path, offset):
    node = Machine(tmp_path, "n1")
    without_check = (
        "import runpy, sys; from ringwise.runtime import addresses; addresses.check_ports = lambda *_: None; "
        "del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')"
    )
    with socket.create_server(("127.0.0.1", node.port + offset)):
        line = node.refusal(prefix=[sys.executable, "-c", without_check])
    assert "has taken one of this node's ports" in line and "disk" not in line
    node.start()
    assert node.end() == 0


def test_a_peer_port_that_is_taken_for_datagrams(tmp_path: Path) -> None:
    base = free_base()
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", base + 2000))
        line = serve(tmp_path, base=base)
        assert f"127.0.0.1:{base + 2000} for datagrams" in line and "another --peer-port" in line
        assert f"port {base + 2000}, for n1" in refused("dev", "--port", str(base), cwd=tmp_path)


def test_a_host_that_others_could_not_be_told(tmp_path: Path) -> None:
    assert "no address, nor a name in ASCII" in serve(tmp_path, "--host", "b\u00fccher.example")


def test_a_node_without_a_password_is_for_its_own_machine_alone(tmp_path: Path) -> None:
    for host in ("0.0.0.0", "::"):
        line = serve(tmp_path, "--host", host)
        assert f"--host {host} can be reached" in line and "--password-file" in line and "--insecure" in line
        assert "docs/operate/security.md" in line and not (tmp_path / "data").exists()
    (tmp_path / "password").write_text("secret")
    base = free_base()
    for option in (["--insecure"], ["--password-file", "password"]):
        Served(tmp_path, base, "--host", "0.0.0.0", *option).stop()


def test_half_of_what_tls_needs(tmp_path: Path) -> None:
    assert "needs all of --tls-cert, --tls-key and --tls-ca" in serve(tmp_path, "--tls-cert", "node.pem")
    line = serve(tmp_path, "--tls-cert", "node.pem", "--tls-key", "node-key.pem", "--tls-ca", "ca.pem")
    assert "cannot read node.pem" in line


def test_a_directory_that_cannot_be_written(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert "file/data cannot be used" in serve(tmp_path, "--data-dir", "file/data")
    assert "file/data: Not a directory" in refused("dev", "--data-dir", "file/data", cwd=tmp_path)


def test_a_directory_that_another_process_uses(tmp_path: Path, alone: Served) -> None:
    assert alone.ended() is None
    assert "in use by another process" in serve(tmp_path)


def test_a_directory_of_another_node_or_of_something_else(tmp_path: Path) -> None:
    Served(tmp_path, free_base()).stop()
    assert "belongs to node n1, not to n2" in serve(tmp_path, "--name", "n2", "--data-dir", "data/n1")
    assert "is the directory of a single node" in refused("dev", "--data-dir", "data/n1", cwd=tmp_path)
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos" / "cat.jpg").write_text("")
    assert "cat.jpg" in serve(tmp_path, "--data-dir", "photos")


@pytest.mark.parametrize("file", ["identity", "dev"])
def test_a_directory_of_a_newer_format(tmp_path: Path, file: str) -> None:
    if file == "dev":
        (tmp_path / "data").mkdir()
        (tmp_path / "data" / "dev.json").write_text('{"format": 99, "nodes": 3, "port": 7379}')
        assert "newer version" in refused("dev", cwd=tmp_path)
        return
    Served(tmp_path, free_base()).stop()
    path = tmp_path / "data" / "n1" / "identity"
    path.write_text(json.dumps({**json.loads(path.read_text()), "format": 99}))
    assert "format 99" in serve(tmp_path)


def test_a_directory_of_an_older_version_is_kept_and_no_copy_is_given_up(tmp_path: Path) -> None:
    Served(tmp_path, free_base()).stop()
    path = tmp_path / "data" / "n1" / "identity"
    path.write_text(json.dumps({**json.loads(path.read_text()), "format": 1}))
    before = path.read_bytes()
    line = serve(tmp_path)
    assert "start it with the version that wrote it" in line and "Keep the directory" in line
    assert "replace" not in line and path.read_bytes() == before


@pytest.mark.parametrize("lost", ["engine/*.sst", "commit-*.log"])
def test_files_that_are_gone_are_named_with_what_to_do(tmp_path: Path, lost: str) -> None:
    served = Served(tmp_path, free_base(), "--memtable-mb", "1")
    with redis.Redis(port=served.port) as client:
        for number in range(20):
            client.set(f"k{number}", bytes(100_000))
    data = tmp_path / "data" / "n1"
    until(lambda: bool(list(data.glob("engine/*.sst"))), "a flush")
    served.stop()
    for file in data.glob(lost):
        file.unlink()
    line = serve(tmp_path)
    assert ("No such file" if "sst" in lost else "the commit log (files commit-*.log) is missing") in line
    assert "'ringwise replace n1', then start n1 on an empty directory with --join" in line


def test_a_directory_of_another_cluster(tmp_path: Path, alone: Served) -> None:
    Served(tmp_path, free_base(), "--name", "n2").stop()
    line = serve(tmp_path, "--name", "n2", "--join", f"127.0.0.1:{alone.port + 2000}")
    assert "another cluster" in line


def test_a_name_that_is_taken(tmp_path: Path, alone: Served) -> None:
    line = serve(tmp_path, "--name", "n1", "--data-dir", "other", "--join", f"127.0.0.1:{alone.port + 2000}")
    assert "the name n1 belongs to another data directory" in line


def test_the_first_write_waits_for_the_members_that_are_expected(tmp_path: Path) -> None:
    """Or an eager client would form a cluster of one, which nobody could join any more (T3)."""
    first = Served(tmp_path, free_base(), "--expect", "2")
    try:
        with redis.Redis(port=first.port) as client:
            assert client.ping()
            with pytest.raises(redis.RedisError, match="1 of 2 expected members"):
                client.set("k", "v")
            assert client.get("k") is None
            second = Served(tmp_path, free_base(), "--name", "n2", "--join", f"127.0.0.1:{first.port + 2000}")
            try:
                until(lambda: client.info("ringwise")["members_up"] == 2, "both to be up")
                assert client.set("k", "v")
            finally:
                second.stop()
    finally:
        first.stop()


def test_a_level_or_port_that_makes_no_sense(tmp_path: Path) -> None:
    assert "unknown consistency level" in serve(tmp_path, "--level", "most")
    assert "unknown consistency level" in refused("dev", "--port", str(free_base()), "--level", "most", cwd=tmp_path)
    base = str(free_base())
    assert "must differ" in refused("serve", "--port", base, "--http-port", base, cwd=tmp_path)


def test_another_number_of_nodes_than_the_directory_holds(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "dev.json").write_text('{"format": 1, "nodes": 3, "port": 7379}')
    assert "holds a cluster with --nodes 3" in refused("dev", "--nodes", "5", cwd=tmp_path)
    assert "holds a cluster with --port 7379" in refused("dev", "--port", "7400", cwd=tmp_path)


def test_commands_to_a_cluster_that_does_not_run(tmp_path: Path) -> None:
    assert "no cluster is running on data" in refused("dev", "start", "2", cwd=tmp_path)
