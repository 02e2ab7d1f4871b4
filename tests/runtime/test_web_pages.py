"""Requests of web pages to the ports of a node without a password (P4)."""

import asyncio

import click
import pytest
import uvloop
from tests.runtime.http_server import answer
from tests.runtime.own_node import own_node

from ringwise.cli.serve import serve

OWN = ["localhost:8379", "LOCALHOST.", "db.localhost", "127.0.0.1:8379", "[::1]:8379", "192.0.2.1:80"]
FOREIGN = ["evil.example:8379", "localhost.evil.example", "127.0.0.1.evil.example", "evillocalhost", "[::1"]
ORIGINS = ["http://evil.example:8379", "https://localhost.evil.example", "http://192.0.2.9:8379", "null", ""]


def check(directory, cases, **options):
    """Each case has a method, the headers Host and Origin, and the status. The key survives them."""

    async def ask(settings, method, host, origin=None):
        headers = {"Host": host, "Origin": origin, "Content-Type": "text/plain", "Content-Length": 1}
        headers["Authorization"] = "Bearer secret"
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value is not None)
        reader, writer = await asyncio.open_connection("127.0.0.1", settings.http_port)
        writer.write(f"{method} /api/v1/kv/k HTTP/1.0\r\n{lines}\r\nv".encode())
        status, _, body = await answer(reader)
        writer.close()
        assert status != 403 or "--allow-host" in body["message"]
        return status

    async def main():
        async with own_node(directory, **options) as settings:
            assert await ask(settings, "PUT", "localhost") == 200
            for *request, status in cases:
                assert await ask(settings, *request) == status, request
            assert await ask(settings, "GET", None) == 200

    uvloop.run(main())


def test_on_loopback_foreign_hosts_and_origins_are_refused(tmp_path):
    cases = [("PUT", host, origin, 200) for host in OWN for origin in (None, f"http://{host}", "http://localhost:3000")]
    for method in ("GET", "PUT", "DELETE"):
        cases += [(method, host, None, 403) for host in FOREIGN]
        cases += [(method, "localhost:8379", origin, 403) for origin in ORIGINS]
    check(tmp_path, cases)


def test_with_insecure_any_host_works_and_a_foreign_origin_changes_nothing(tmp_path):
    cases = [("PUT", host, None, 200) for host in OWN + FOREIGN] + [
        ("PUT", host, f"http://{host}", 200) for host in OWN
    ]
    for method, status in (("GET", 200), ("PUT", 403), ("POST", 403), ("DELETE", 403)):
        cases += [(method, "evil.example:8379", origin, status) for origin in ORIGINS]
    check(tmp_path, cases, insecure=True)


@pytest.mark.parametrize("insecure", [False, True])
def test_an_option_allows_names(tmp_path, insecure):
    cases = [
        ("PUT", "db.example:8379", "http://db.example:8379", 200),
        ("PUT", "127.0.0.1:8379", "https://db.example", 200),
        ("DELETE", "a.db.example", "http://a.db.example", 403),
    ]
    check(tmp_path, cases, insecure=insecure, allow_host=("DB.example",))


def test_a_password_is_enough_under_any_name(tmp_path):
    (tmp_path / "password").write_text("secret")
    check(tmp_path, [("PUT", "db.example", "https://proxy.example", 200)], password_file=tmp_path / "password")


def test_the_password_of_admins_alone_does_not_open_the_port(tmp_path):
    (tmp_path / "password").write_text("secret")
    check(tmp_path, [("DELETE", "evil.example", None, 403)], admin_password_file=tmp_path / "password")


def test_the_option_takes_lists_of_names(tmp_path):
    def names(*arguments):
        return serve.make_context("serve", [*arguments]).params["allow_host"]

    assert names("--allow-host", "a,b", "--allow-host", "c") == ("a", "b", "c")
    for value in ('["a", "b"]', '"a,b"'):
        (tmp_path / "node.toml").write_text(f"allow-host = {value}")
        assert names("--config", str(tmp_path / "node.toml")) == ("a", "b")
    with pytest.raises(click.BadParameter, match="no scheme, port or wildcard"):
        names("--allow-host", "http://a:8379")


def test_both_redis_ports_close_and_the_node_logs_it(tmp_path, caplog, capfd):
    async def main():
        async with own_node(tmp_path) as settings:
            for port in (settings.port, settings.cluster_port):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nPING\r\nQUIT\r\n")
                assert b"PONG" not in await reader.read()
                writer.close()

    uvloop.run(main())
    assert "wrong_protocol" in caplog.text + capfd.readouterr().err
