"""A connection of a node with a password: until AUTH it is told nothing and holds nothing."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.server.fake import Connection, FakeNode, request

from ringwise.server.connection.clients import Clients
from ringwise.server.connection.session import UNAUTHENTICATED_BYTES_MAX

NOAUTH = b"-NOAUTH Authentication required.\r\n"
WRONG = "WRONGPASS invalid username-password pair or user is disabled."
WRONG_REPLY = b"-" + WRONG.encode() + b"\r\n"


class Passwords:
    """Knows "secret"; answers at once, or when the test says so."""

    def __init__(self) -> None:
        self.later = False
        self.waiting: list[Callable[[], None]] = []

    def check(self, user: bytes, password: bytes, address: str, done: Callable[[str], None]) -> None:
        answer = "" if (user, password) == (b"default", b"secret") else WRONG
        if self.later:
            self.waiting.append(lambda: done(answer))
        else:
            done(answer)

    def answer(self) -> None:
        self.waiting.pop(0)()


@pytest.fixture
def passwords() -> Passwords:
    return Passwords()


@pytest.fixture
def client(passwords: Passwords) -> Connection:
    return Connection(FakeNode(), Clients(passwords=passwords))


@pytest.mark.parametrize(
    "line",
    ["GET k", "SET k v", "get k", "PING", "INFO", "CONFIG GET *", "RW.REPLACE n1", "MULTI", "NONSENSE", "CLIENT ID"],
)
def test_a_stranger_gets_redis_s_own_error_for_every_command(client: Connection, line: str) -> None:
    assert client.run(*line.split()) == NOAUTH
    assert client.send(request(*line.split()) * 3) == NOAUTH * 3


def test_what_a_stranger_may_send(client: Connection) -> None:
    assert client.run("HELLO", "3").startswith(b"-NOAUTH HELLO must be called with the client already authenticated")
    assert client.run("RESET") == b"+RESET\r\n"
    assert client.run("AUTH", "wrong") == WRONG_REPLY
    assert client.run("AUTH", "somebody", "secret") == WRONG_REPLY
    assert client.run("HELLO", "3", "AUTH", "default", "wrong") == WRONG_REPLY
    assert client.run("GET", "k") == NOAUTH
    assert client.run("QUIT") == b"+OK\r\n" and client.is_closed


@pytest.mark.parametrize(
    "line", ["AUTH secret", "AUTH default secret", "auth secret", "HELLO 2 AUTH default secret SETNAME me"]
)
def test_after_the_password_all_is_served_until_reset(client: Connection, line: str) -> None:
    assert not client.run(*line.split()).startswith(b"-")
    assert client.run("SET", "k", "v") == b"+OK\r\n"
    assert client.run("AUTH", "wrong") == WRONG_REPLY
    assert client.run("GET", "k") == b"$1\r\nv\r\n", "a later mistake takes nothing away"
    assert client.send(request("RESET") + request("GET", "k") + request("SET", "k", "x")) == b"+RESET\r\n" + NOAUTH * 2


def test_what_is_sent_behind_a_password_waits_until_it_is_checked(client: Connection, passwords: Passwords) -> None:
    passwords.later = True
    pipeline = request("AUTH", "secret") + request("SET", "k", "v") + request("GET", "k")
    assert client.send(pipeline) == b"" and not client.reading
    passwords.answer()
    assert client.settle() == b"+OK\r\n+OK\r\n$1\r\nv\r\n" and client.reading
    other = Connection(client.node, client.session.client.clients)
    assert other.send(request("AUTH", "wrong") + request("GET", "k")) == b""
    passwords.answer()
    assert other.settle() == WRONG_REPLY + NOAUTH


def test_a_stranger_cannot_fill_the_memory(client: Connection) -> None:
    head = b"*2\r\n$3\r\nGET\r\n$1000000\r\n"
    assert client.send(head + bytes(UNAUTHENTICATED_BYTES_MAX - len(head))) == b""
    assert client.send(b"x").startswith(b"-ERR more than 65536 bytes without AUTH") and client.is_closed


def test_the_oldest_stranger_makes_room_and_nobody_else(client: Connection) -> None:
    clients = client.session.client.clients
    second = Connection(client.node, clients)
    client.run("AUTH", "secret")
    assert clients.make_room()
    second.settle()
    assert second.is_closed and not client.is_closed
    assert not clients.make_room()


def test_a_node_without_a_password_says_so() -> None:
    client = Connection(FakeNode())
    assert client.run("AUTH", "secret").startswith(b"-ERR AUTH was sent, but this node has no users")
    assert client.run("GET", "k") == b"$-1\r\n"


def test_the_password_is_in_no_reply_about_the_node(client: Connection) -> None:
    client.run("AUTH", "secret")
    told = b"".join(
        client.run(*line.split()) for line in ("INFO everything", "CONFIG GET *", "CLIENT LIST", "CLIENT INFO")
    )
    assert b"secret" not in told and b"cmd=client" in told
