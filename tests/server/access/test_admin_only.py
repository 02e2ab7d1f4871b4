"""What only a client with the admin password may do (P3)."""

import re

import pytest
from tests.server.fake import Connection, FakeNode

from ringwise.server.commands.table import TABLE
from ringwise.server.connection.admin_only import GUARDED
from ringwise.server.connection.clients import Clients

CHANGES = [
    "RW.MEMBERS REMOVE n1",
    "rw.members leave n1",
    "RW.MEMBERS RECOVER n1",
    "RW.MEMBERS REMOVE-DATACENTERS eu FORCE",
    "RW.MEMBERS WEIGHT n1 2",
    "RW.MEMBERS PACE 1",
    "RW.MEMBERS ABORT",
    "RW.REPLACE n1",
    "RW.BUCKET CREATE carts",
    "RW.BUCKET SET 0 N 1",
    "RW.BUCKET DROP carts",
    "RW.BACKUP HOLD b 1",
    "RW.BACKUP READ b manifest 0",
    "RW.RESTORE END b",
    "RW.COMPACT",
    "RW.UNDO LIST",
    "RW.UNDO ERASE",
    "MONITOR",
    "CONFIG SET slowlog-max-len 5 RW.MULTI no",
]


class Passwords:
    def check(self, _user, password, _address, done):
        done("" if password in (b"app", b"root") else "WRONGPASS")


def connect(**options):
    return Connection(FakeNode(), Clients(passwords=Passwords(), is_admin_password=b"root".__eq__, **options))


def is_admin(client):
    return not client.run("RW.COMPACT").startswith((b"-NOPERM", b"-NOAUTH"))


@pytest.mark.parametrize("line", CHANGES)
def test_an_application_changes_nothing(line):
    client = connect()
    client.run("AUTH", "app")
    assert client.run(*line.split()).startswith(b"-NOPERM this needs the admin password")
    client.run("MULTI")
    replies = client.run(*line.split()) + client.run("EXEC")
    assert b"-NOPERM" in replies or b"-EXECABORT" in replies


@pytest.mark.parametrize(
    "line",
    [
        "RW.MEMBERS",
        "RW.MEMBERS status",
        "RW.BUCKET LIST",
        "RW.REPLACE",
        "SET k v",
        "CONFIG GET rw.multi",
        "CONFIG SET slowlog-max-len 5",
    ],
)
def test_an_application_looks_and_writes(line):
    client = connect()
    client.run("AUTH", "app")
    assert not client.run(*line.split()).startswith(b"-")


@pytest.mark.parametrize("admits_all", [False, True])
def test_the_last_right_password_counts(admits_all):
    client = connect(admits_all=admits_all)
    assert (client.run("PING") == b"+PONG\r\n") == admits_all and not is_admin(client)
    for words, expected in (
        ("AUTH root", True),
        ("AUTH wrong", True),
        ("AUTH app", False),
        ("HELLO 2 AUTH default root", True),
        ("RESET", False),
    ):
        client.run(*words.split())
        assert is_admin(client) == expected, words


def test_a_new_command_for_operators_is_guarded_or_known_to_be_harmless():
    ours = {name for name, each in TABLE.commands.items() if name.startswith("rw.") and "admin" in each.flags}
    assert ours - GUARDED.keys() == {"rw.dev", "rw.repair"}


@pytest.fixture(params=["two passwords", "only that of admins"])
def log_in(request):
    """Opens connections to one node: with a password, or with none, and then silent."""
    node = FakeNode()
    clients = Clients(passwords=Passwords(), is_admin_password=b"root".__eq__)
    clients.admits_all = request.param == "only that of admins"

    def log_in(password=None):
        client = Connection(node, clients)
        client.session.client.transport.address = f"127.0.0.1:{client.session.client.id}"
        if password == "app" and clients.admits_all:
            client.run("PING")
        elif password:
            assert client.run("AUTH", password) == b"+OK\r\n"
        return client

    return log_in


KILLS = ["127.0.0.1:1", "ID 1", "ADDR 127.0.0.1:1", "LADDR 127.0.0.1:7379", "TYPE normal", "USER default", "MAXAGE 0"]


@pytest.mark.parametrize("filters", KILLS)
@pytest.mark.parametrize(
    ("victim", "killer", "dies"),
    [("root", "app", False), (None, "app", False), ("app", "app", True), ("root", "root", True), (None, "root", True)],
)
def test_an_application_kills_only_applications(log_in, filters, victim, killer, dies):
    victim = log_in(victim)
    reply = log_in(killer).run("CLIENT", "KILL", *filters.split())
    victim.settle()
    assert victim.is_closed == dies
    assert reply in ((b":1\r\n", b"+OK\r\n") if dies else (b":0\r\n", b"-ERR No such client\r\n"))


def test_an_admin_is_not_killed_while_the_password_is_checked(log_in, monkeypatch):
    app, admin, checks = log_in("app"), log_in(), []
    monkeypatch.setattr(Passwords, "check", lambda *arguments: checks.append(arguments[-1]))
    assert admin.run("AUTH", "root") == b""
    assert app.run("CLIENT", "KILL", "TYPE", "normal") == b":0\r\n"
    checks.pop()("")
    assert admin.settle() == b"+OK\r\n" and is_admin(admin)


def test_an_application_does_not_unblock_an_admin(log_in):
    admin = log_in("root")
    assert admin.run("BLPOP", "jobs", "0") == b""
    assert log_in("app").run("CLIENT", "UNBLOCK", "1", "ERROR") == b":0\r\n" and admin.settle() == b""
    assert log_in("root").run("CLIENT", "UNBLOCK", "1", "ERROR") == b":1\r\n"
    assert admin.settle().startswith(b"-UNBLOCKED")


@pytest.mark.parametrize("options", ["", "ID 1 2", "TYPE normal"])
def test_an_application_does_not_list_an_admin(log_in, options):
    admin, app = log_in("root"), log_in("app")
    for client, ids in ((app, [b"2"]), (admin, [b"1", b"2"])):
        assert re.findall(rb"\bid=(\d+)", client.run("CLIENT", "LIST", *options.split())) == ids


def note_as_slow(client, *words):
    log = client.session.client.clients.slow_log
    log.slower_than_us = 0
    log.next_turn(0)
    client.run(*words)
    log.slower_than_us = -1
    log.next_turn(0)


def test_an_application_does_not_find_an_admin_in_the_slow_log(log_in):
    admin, app = log_in(), log_in("app")
    note_as_slow(admin, "AUTH", "root")
    note_as_slow(admin, "ECHO", "/secret/backups")
    note_as_slow(app, "ECHO", "mine")
    seen = app.run("SLOWLOG", "GET")
    assert b"mine" in seen and b"secret" not in seen and b"127.0.0.1:1" not in seen
    assert app.run("SLOWLOG", "LEN") == b":1\r\n"
    assert re.search(rb"(?s)mine.*secret", admin.run("SLOWLOG", "GET"))
    app.run("SLOWLOG", "RESET")
    assert b"secret" in admin.run("SLOWLOG", "GET")
    admin.run("SLOWLOG", "RESET")
    assert admin.run("SLOWLOG", "LEN") == b":0\r\n"
