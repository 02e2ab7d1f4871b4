"""More than a node can take at once: writers are slowed down, and nobody is refused or kept waiting for them."""

from __future__ import annotations

import socket
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from tests.cluster.conftest import PATIENCE_S, RINGWISE, Cluster, free_base, until

LARGE = b"x" * 1024 * 1024


def test_large_values_through_one_node_are_all_written_and_others_are_served(shared: Cluster) -> None:
    """A full buffer to a peer is no dead peer."""

    def write(writer: int) -> None:
        with shared.client(1) as client:
            for number in range(4):
                assert client.set(f"large:{writer}:{number}", LARGE)

    with ThreadPoolExecutor(20) as pool, shared.client(1) as bystander:
        writers = [pool.submit(write, writer) for writer in range(20)]
        served = 0
        while not all(writer.done() for writer in writers):
            assert bystander.set(f"small:{served}", "v")
            served += 1
        for writer in writers:
            writer.result()
    with shared.client(2) as other:
        assert other.strlen("large:19:3") == len(LARGE)
        assert other.get(f"small:{served - 1}") == "v"


def test_a_pipeline_of_25000_commands_is_answered(shared: Cluster) -> None:
    with shared.client(1) as client, client.pipeline() as pipeline:
        for number in range(25_000):
            pipeline.set(f"p:{number % 100}", number)
        assert pipeline.execute() == [True] * 25_000


def test_a_client_that_sends_too_much_reads_why(shared: Cluster) -> None:
    """It is still sending when the node knows: the connection goes on, so that it can read the error."""
    with shared.client(1) as client:
        try:
            client.set("k", LARGE * 20)
        except redis.ResponseError as error:
            assert "the value has 20971520 bytes, the limit is 16777216" in str(error)
        else:
            raise AssertionError("it was taken")
        assert client.ping()


def test_more_clients_than_files_are_refused_by_name_and_the_node_goes_on(tmp_path: Path) -> None:
    base = free_base(1)
    ports = ["--port", str(base), "--http-port", str(base + 1000), "--peer-port", str(base + 2000)]
    command = [RINGWISE, "serve", *ports, "--replicas", "1", "--memtable-mb", "1"]
    node = subprocess.Popen(["sh", "-c", 'ulimit -n 256; exec "$@"', "sh", *command], cwd=tmp_path)
    clients: list[socket.socket] = []

    def answer(number: int) -> bytes:
        clients[number].sendall(b"PING\r\n")
        return clients[number].recv(100)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", base)) == 0

    try:
        until(listens, "the node to listen")
        clients += [socket.create_connection(("127.0.0.1", base), PATIENCE_S) for _ in range(400)]
        answers = [answer(number) for number in range(100)]
        assert answers == [b"+PONG\r\n"] * 100
        assert clients[-1].recv(100) == b"-ERR max number of clients reached\r\n"
        with urllib.request.urlopen(f"http://127.0.0.1:{base + 1000}/health", timeout=PATIENCE_S) as health:
            assert health.status == 200  # HTTP has files of its own
        for number in range(30):  # several flushes
            clients[0].sendall(b"*3\r\n$3\r\nSET\r\n$2\r\n%02d\r\n$200000\r\n%b\r\n" % (number, b"x" * 200_000))
            assert clients[0].recv(100) == b"+OK\r\n"
        until(lambda: any((tmp_path / "data/n1/engine").glob("*.sst")), "a flush")
        assert node.poll() is None and answer(1) == b"+PONG\r\n"
    finally:
        for client in clients:
            client.close()
        node.terminate()
        node.wait(PATIENCE_S)
