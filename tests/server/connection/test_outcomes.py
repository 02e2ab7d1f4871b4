"""No error says that nothing was done if something may have been, and a mistake in one command costs only its connection."""

import pytest
from tests.server.fake import Connection, FakeNode, request

from ringwise.core.data.merging import versions
from ringwise.core.errors import NotReady, Overloaded, Relayed, UnknownOutcome
from ringwise.server.connection.clients import Clients
from ringwise.server.errors import FailedAfterWrite
from ringwise.server.http.message import refusal_of
from ringwise.server.transactions import exec

FULL = Overloaded("send", 1)


def send(connection, *lines):
    return connection.send(b"".join(request(*line.split()) for line in lines))


@pytest.mark.parametrize("line", ["MSET a 1 b 2", "DEL a b", "UNLINK a b"])
def test_the_refusal_of_another_node_does_not_hide_an_unknown_outcome(line):
    node = FakeNode(ordered=True)
    node.fail = {b"a": Relayed(FULL.code, str(FULL), unknown=False), b"b": UnknownOutcome(2, 1)}
    assert send(Connection(node), line).startswith(b"-UNKNOWN ")


def test_a_command_that_was_written_in_part_does_not_say_that_nothing_was_done():
    node = FakeNode(ordered=True)
    node.fail[b"b"] = FULL
    assert send(Connection(node), "MSET a 1 b 2") == (
        b"-UNKNOWN outcome: 1 of 2 keys were written, of the others: TRYAGAIN the send queue is full (1)\r\n"
    )


def test_a_batch_with_too_long_replies_keeps_the_outcomes_of_writes(monkeypatch):
    monkeypatch.setattr(exec, "REPLY_BYTES_MAX", 10)
    node = FakeNode(ordered=True)
    node.fail[b"b"] = UnknownOutcome(2, 1)
    replies = send(Connection(node), f"SET a {'x' * 200}", "MULTI", "GET a", "GETDEL a", "INCR b", "EXEC")
    assert [line.split()[0] for line in replies.splitlines()[-3:]] == [b"-ERR", b"-UNKNOWN", b"-UNKNOWN"]


def test_one_refusal_does_not_ask_for_the_whole_batch_again():
    node = FakeNode(ordered=True)
    node.fail[b"b"] = NotReady()
    assert b"*2\r\n:1\r\n-ERR this command was refused" in send(Connection(node), "MULTI", "INCR a", "INCR b", "EXEC")


def test_every_unknown_outcome_is_504_over_http():
    assert refusal_of(FailedAfterWrite("1 of 2 keys were written", FULL)).status == 504


@pytest.mark.parametrize("line", ["RW.DEL k", "DELEX k"])
def test_a_deletion_that_finds_nothing_does_what_del_does(line):
    node = FakeNode()
    assert not send(Connection(node), line).startswith((b"-", b":1"))
    assert versions.newest(node.records[b"k"]).tombstone


@pytest.mark.parametrize(
    ("lines", "broken"),
    [
        (["GET k"], "connection.reply_batch.value_of"),
        (["TYPE k"], "commands.keys.key_info.type_of"),
        (["KEYS *"], "commands.keys.keyspace.bulk"),
        (["MULTI", "GET k", "EXEC"], "execute.shapes.encode"),
        (["MULTI", "SET k 2", "KEYS *", "EXEC"], "execute.walk.checked_pattern"),
    ],
)
def test_a_mistake_in_a_later_step_ends_only_that_connection(lines, broken, monkeypatch):
    node, reported = FakeNode(ordered=True), []
    clients = Clients(report=lambda error, _: reported.append(type(error)))
    victim, other = Connection(node, clients), Connection(node, clients)
    send(other, "SET k 1")
    node.delay = True
    monkeypatch.setattr(f"ringwise.server.{broken}", lambda *_: {}["mistake"])
    send(victim, *lines)
    send(other, "SET other v")
    victim.finish()
    assert victim.is_closed and reported == [KeyError]
    assert other.finish() == b"+OK\r\n"
