"""Three nodes with a password and TLS on every port, used by what people have; and strangers at their peer ports."""

from __future__ import annotations

import asyncio
import base64
import json
import shutil
import socket
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.cluster.conftest import PATIENCE_S, RINGWISE, Cluster, free_base, until

from ringwise import AsyncClient, Client
from ringwise.client import NotAuthenticated

PASSWORD = "correct horse"
TLS = ("--tls-cert", "ours/node.pem", "--tls-key", "ours/node-key.pem", "--tls-ca", "ours/ca.pem")


class SecureCluster(Cluster):
    def client(self, node: int, password: str = PASSWORD) -> redis.Redis:
        return redis.Redis(
            port=self.port + node - 1,
            password=password,
            ssl=True,
            ssl_ca_certs=str(self.directory / "ours/ca.pem"),
            ssl_check_hostname=True,
            socket_timeout=30,
            retry=Retry(NoBackoff(), 0),
            decode_responses=True,
        )

    def log(self, node: int) -> str:
        return (self.directory / f"data/n{node}.log").read_text()


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    directory = tmp_path_factory.mktemp("secure")
    (directory / "password").write_text(PASSWORD + "\n")
    for authority in ("ours", "theirs"):
        subprocess.run([RINGWISE, "certs", authority], cwd=directory, check=True, capture_output=True)
    with SecureCluster(directory, "--password-file", "password", *TLS) as cluster:
        yield cluster


def test_redis_clients(secure: SecureCluster) -> None:
    with secure.client(1) as first, secure.client(2) as second:
        large = "x" * 1_000_000
        assert first.set("k", large) and second.get("k") == large
        with second.pipeline(transaction=False) as pipeline:
            for number in range(1000):
                pipeline.set(f"p{number}", number)
            assert all(pipeline.execute())
        assert PASSWORD not in str(first.info("all")) + str(first.config_get("*")) + str(first.client_list())
    with secure.client(1, "wrong") as wrong, pytest.raises(redis.AuthenticationError):
        wrong.ping()
    with secure.client(1, "") as none, pytest.raises(redis.AuthenticationError, match="authenticated"):
        none.get("k")
    with redis.Redis(port=secure.port, retry=Retry(NoBackoff(), 0)) as plain, pytest.raises(redis.ConnectionError):
        plain.ping()


def test_redis_cli(secure: SecureCluster) -> None:
    program = shutil.which("redis-cli")
    if program is None or "--tls" not in subprocess.run([program, "--help"], capture_output=True, text=True).stdout:
        pytest.skip("no redis-cli with TLS here")
    done = subprocess.run(
        [program, "--tls", "--cacert", "ours/ca.pem", "-p", str(secure.port), "ECHO", "hello"],
        cwd=secure.directory,
        env={"REDISCLI_AUTH": PASSWORD},
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
    )
    assert done.stdout == "hello\n", done


def test_https(secure: SecureCluster) -> None:
    context = ssl.create_default_context(cafile=str(secure.directory / "ours/ca.pem"))
    address, headers = f"https://localhost:{secure.port + 1000}/api/v1/kv/h", {"Content-Type": "text/plain"}
    request = urllib.request.Request(address, b"v", headers, method="PUT")
    with pytest.raises(urllib.error.HTTPError, match="401") as refused:
        urllib.request.urlopen(request, context=context)
    refused.value.close()
    request.add_header("Authorization", "Basic " + base64.b64encode(f"default:{PASSWORD}".encode()).decode())
    with urllib.request.urlopen(request, context=context) as answer:
        assert answer.status == 200
    request = urllib.request.Request(f"https://localhost:{secure.port + 1001}/api/v1/kv/h")
    request.add_header("Authorization", f"Bearer {PASSWORD}")
    with urllib.request.urlopen(request, context=context) as answer:
        assert json.load(answer)["value"] == "v"


def test_the_python_client(secure: SecureCluster) -> None:
    authority = str(secure.directory / "ours/ca.pem")
    with Client(f"127.0.0.1:{secure.port}", password=PASSWORD, ssl=True, ssl_ca_certs=authority) as client:
        client.put("c", "x" * 100_000)
        found = client.get("c")
        assert found is not None and len(found.value) == 100_000
        with client.bucket(3) as other:
            assert other.get("c") is None
    with (
        Client(f"127.0.0.1:{secure.port}", password="wrong", ssl=True, ssl_ca_certs=authority) as client,
        pytest.raises(NotAuthenticated),
    ):
        client.get("c")

    async def by_url() -> None:
        url = f"rediss://:correct%20horse@127.0.0.1:{secure.port + 2}"
        async with AsyncClient(url, ssl_ca_certs=authority) as client:
            found = await client.get("c")
            assert found is not None and len(found.value) == 100_000

    asyncio.run(by_url())


def test_the_command_line(secure: SecureCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    port = ("--port", str(secure.port))
    assert "--tls-ca" in secure.command("status", *port, code=1)
    assert "wants a password" in secure.command("status", *port, "--tls-ca", "ours/ca.pem", code=1)
    monkeypatch.setenv("RINGWISE_PASSWORD_FILE", "password")
    monkeypatch.setenv("RINGWISE_TLS_CA", "ours/ca.pem")
    assert secure.command("put", "cli", "v", *port) == ""
    assert secure.command("get", "cli", *port) == "v"
    until(lambda: secure.command("status", *port, code=None).count("alive") == 3, "all to be alive")
    secure.command("status", *port)


def test_a_killed_node_is_missed_by_nobody_and_comes_back(secure: SecureCluster) -> None:
    secure.kill(2)
    with secure.client(1) as first, secure.client(3) as third:
        for number in range(100):
            assert first.set(f"killed{number}", number) and third.get(f"killed{number}") == str(number)
        assert "n2 is up" in secure.command("dev", "start", "2")
        until(lambda: list(third.info("ringwise").values()).count("alive") == 3, "n2 to be alive again")
    with secure.client(2) as second:
        assert second.get("killed99") == "99"


@pytest.mark.parametrize(
    "credentials",
    [
        (),
        ("--password-file", "password"),
        ("--password-file", "password", *(option.replace("ours", "theirs") for option in TLS)),
    ],
    ids=["none", "the password alone", "another authority's certificate"],
)
def test_a_stranger_does_not_get_in_and_is_named(secure: SecureCluster, credentials: tuple[str, ...]) -> None:
    base = free_base()
    log = secure.directory / f"stranger{base}.log"
    with secure.client(1) as first, log.open("wb") as output:
        cluster = first.info("ringwise")["cluster_id"]
        stranger = subprocess.Popen(
            [
                *(RINGWISE, "serve", "--name", "n9", "--data-dir", f"stranger{base}", "--port", str(base)),
                *("--http-port", str(base + 1000), "--peer-port", str(base + 2000)),
                *("--join", f"127.0.0.1:{secure.port + 2000}", *credentials),
            ],
            cwd=secure.directory,
            stderr=output,
        )
        try:
            until(lambda: "peer_unreachable" in log.read_text(), "the stranger to be refused")
            until(lambda: "peer_refused" in secure.log(1), "n1 to name it")
        finally:
            stranger.terminate()
            stranger.wait(PATIENCE_S)
        assert "link_up" not in log.read_text() and cluster not in log.read_text()
        assert first.info("ringwise")["members_up"] == 3


def test_datagrams_of_strangers_are_not_heard(secure: SecureCluster) -> None:
    with secure.client(1) as first, socket.socket(type=socket.SOCK_DGRAM) as stranger:
        before = first.info("ringwise")
        for size in (0, 1, 30, 1400, 9000):
            stranger.sendto(b"\x01" * size, ("127.0.0.1", secure.port + 2000))
        until(lambda: first.info("ringwise")["gossip_refused"] >= before["gossip_refused"] + 5, "them to be refused")
        assert first.info("ringwise")["gossip_garbage"] == before["gossip_garbage"]
