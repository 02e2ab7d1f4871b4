"""MULTI: what differs from Redis on purpose, and what waits for what."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.server.fake import Connection, FakeNode, request
from tests.server.real_node import RealConnection

from ringwise.core.cluster.ring import slot_of
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.command_queue import BYTES_MAX
from ringwise.server.transactions.exec import REPLY_BYTES_MAX, UNDER_WAY_MAX


def test_the_replies_of_a_batch_are_bounded_together() -> None:
    """Redis would build as many megabytes as were asked for; the writes among them are told for what they are."""
    client = Connection(FakeNode(ordered=True))
    client.run("SET", "k", b"x" * 1024 * 1024)
    commands = [request("GET", "k")] * 100 + [request("SET", "j", "v")]
    reply = client.send(request("MULTI") + b"".join(commands) + request("EXEC"))
    assert len(reply) < REPLY_BYTES_MAX + 100_000
    assert reply.count(b"ERR the replies of this batch have more than 67108864 bytes") == 100 - 63
    assert reply.endswith(b"+OK\r\n")


def test_a_transaction_whose_replies_are_too_long_changes_nothing() -> None:
    client = RealConnection()
    client.run("SET", "k", b"x" * 1024 * 1024)
    reply = client.send(request("MULTI") + request("SET", "j", "v") + request("GET", "k") * 100 + request("EXEC"))
    assert reply.splitlines()[-1].startswith(b"-EXECABORT") and b"more than 67108864 bytes" in reply
    assert client.run("EXISTS", "j") == b":0\r\n"


def test_a_command_waits_for_the_one_before_it_on_the_same_key_and_for_no_other() -> None:
    node = FakeNode(delay=True, ordered=True)
    connection = Connection(node)
    commands = [
        ["MULTI"],
        ["SET", "k", "1"],
        ["APPEND", "k", "2"],
        ["MGET", "k", "k2"],
        ["GET", "other"],
        ["EXEC"],
        ["GET", "k"],
    ]
    connection.send(b"".join(request(*command) for command in commands))
    assert [entry[:2] for entry in node.log] == [("commands", b"k"), ("get", b"other")]
    assert connection.finish().endswith(b"*4\r\n+OK\r\n:2\r\n*2\r\n$2\r\n12\r\n$-1\r\n$-1\r\n$2\r\n12\r\n")
    assert [entry[:2] for entry in node.log[2:]] == [("get", key) for key in (b"k", b"k2", b"k")]


def test_an_update_sent_before_the_batch_is_done_before_it() -> None:
    node = FakeNode(delay=True)
    connection = Connection(node)
    connection.send(
        b"".join(request(*each) for each in [["APPEND", "k", "1"], ["MULTI"], ["APPEND", "k", "2"], ["EXEC"]])
    )
    assert [entry[0] for entry in node.log] == ["commands"]
    assert connection.finish() == b":1\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n"


@pytest.mark.parametrize("name", ["SAVE", "shutdown"])
def test_what_redis_forbids_in_a_transaction_discards_it(name) -> None:
    connection = Connection(FakeNode())
    connection.run("MULTI")
    assert connection.run(name) == b"-ERR Command not allowed inside a transaction\r\n"
    assert connection.run("EXEC").startswith(b"-EXECABORT")


def test_what_changes_the_connection_cannot_be_part_of_a_batch() -> None:
    connection = Connection(FakeNode())
    connection.run("MULTI")
    assert connection.run("HELLO", "3").startswith(b"-ERR HELLO inside MULTI is not allowed")
    assert connection.run("EXEC").startswith(b"-EXECABORT")
    connection.run("MULTI")
    assert connection.run("RESET") == b"+RESET\r\n"
    assert connection.run("EXEC") == b"-ERR EXEC without MULTI\r\n"


def test_what_waits_for_others_has_its_place_in_a_batch() -> None:
    node = FakeNode(ordered=True)
    connection = Connection(node)
    connection.run("SET", "gone", "1")
    slot = str(slot_of(b"k"))
    batch = (
        ["FLUSHDB"],
        ["SET", "k", "1"],
        ["RW.AT", "one", "KEYS", "*"],
        ["CLUSTER", "COUNTKEYSINSLOT", slot],
        ["WAIT", "1", "0"],
        ["DBSIZE"],
        ["DEL", "k"],
        ["DBSIZE"],
    )
    for command in (["MULTI"], *batch, ["EXEC"]):
        reply = connection.run(*command)
    assert reply == b"*8\r\n+OK\r\n+OK\r\n*1\r\n$1\r\nk\r\n:1\r\n:1\r\n:1\r\n:1\r\n:0\r\n"


def test_levels_hold_inside_a_batch() -> None:
    node = FakeNode(ordered=True)
    connection = Connection(node)
    for command in (["MULTI"], ["RW.AT", "one", "SET", "k", "1"], ["RW.CONSISTENCY", "quorum"], ["GET", "j"], ["EXEC"]):
        reply = connection.run(*command)
    assert reply == b"*3\r\n+OK\r\n+OK\r\n$-1\r\n"
    assert [entry[2] for entry in node.log] == ["one", "quorum"]


@pytest.mark.parametrize(
    ("command", "refusal"),
    [
        (["RW.AT", "most", "GET", "k"], b"-ERR unknown consistency level 'most'"),
        (["RW.AT", "r=99", "GET", "k"], b"-ERR consistency level r=99 needs 99 owners"),
        (["RW.AT", "one", "FLY", "k"], b"-ERR unknown command 'FLY'"),
        (["RW.AT", "one", "GET"], b"-ERR wrong number of arguments for 'get' command"),
        (["RW.AT", "one", "MEMORY", "USAGE"], b"-ERR"),
        (["RW.AT", "one", "EXEC"], b"-ERR RW.AT takes a command on keys, and EXEC is none"),
        (["RW.AT", "one", "RW.AT", "one", "GET", "k"], b"-ERR RW.AT takes a command on keys, and RW.AT is none"),
    ],
)
def test_what_stands_in_rw_at_is_checked_when_it_is_queued(command: list[str], refusal: bytes) -> None:
    node = FakeNode()
    connection = Connection(node)
    for each in (["MULTI"], ["SET", "k", "1"]):
        connection.run(*each)
    assert connection.run(*command).startswith(refusal)
    assert connection.run("EXEC").startswith(b"-EXECABORT")
    assert not node.log


def test_a_batch_is_bounded_and_can_be_switched_off() -> None:
    connection = Connection(FakeNode())
    connection.run("MULTI")
    queue = connection.session.client.multi.queue
    assert queue is not None
    while connection.run("SET", "k", "x" * 1_000_000) == b"+QUEUED\r\n":
        pass
    assert len(queue.commands) == BYTES_MAX // 1_000_000
    assert connection.run("EXEC").startswith(b"-EXECABORT")
    refusing = Connection(FakeNode(), Clients(multi=False))
    assert refusing.run("MULTI").startswith(b"-ERR MULTI is switched off on this node (rw.multi no)")


def test_a_batch_of_25000_commands_is_run_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """As a `pipeline()` of redis-py sends it; others are served between its parts."""
    connection = Connection(FakeNode())
    count, parts = 25_000, []
    soon = connection.session.client.transport.later

    def later(call: Callable[[], None]) -> None:
        parts.append(call)
        soon(call)

    connection.send(request("MULTI") + request("PING") * count)
    monkeypatch.setattr(connection.session.client.transport, "later", later)
    assert connection.run("EXEC") == b"*25000\r\n" + b"+PONG\r\n" * count
    assert len(parts) == count // UNDER_WAY_MAX


@pytest.mark.usefixtures("no_steps_across_groups")
def test_watch_of_several_keys_is_refused() -> None:
    assert b"the same {hashtag}" in Connection(FakeNode()).run("WATCH", "k", "other")


def test_commands_that_are_not_served_say_why() -> None:
    connection = Connection(FakeNode())
    assert connection.run("swapdb", "0", "1").startswith(b"-ERR SWAPDB is not served: it would have to swap")
    assert connection.run("nonsense").startswith(b"-ERR unknown command 'nonsense'")
