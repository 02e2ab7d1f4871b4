"""What only a client with the admin password may do (P3)."""

import pytest
from tests.server.fake import Connection, FakeNode

from ringwise.server.admin_only import GUARDED
from ringwise.server.clients import Clients
from ringwise.server.commands.table import TABLE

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


@pytest.mark.parametrize("line", ["RW.MEMBERS", "RW.MEMBERS status", "RW.BUCKET LIST", "RW.REPLACE", "SET k v"])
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
