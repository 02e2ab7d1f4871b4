"""What `execute` and `transaction` send, repeat and refuse, on nodes that fail at a chosen moment."""

from __future__ import annotations

import random
import time
from collections.abc import Callable

import pytest
from tests.client.both import Connect
from tests.client.scripted import HANG_UP, OK, SILENCE, ScriptedNode

from ringwise import Client
from ringwise.client import InvalidRequest, NotAuthenticated, QuotaReached, UnknownOutcome, WriteTimedOut, streams
from ringwise.client.exchange import Exchange
from ringwise.client.routing import Routing
from ringwise.server.commands.table import TABLE
from ringwise.wire.resp import Request

TRANSFER = ("DECR", "ann"), ("INCR", "bob")
USUAL = {b"MULTI": OK, b"EXEC": b"*2\r\n:1\r\n:2\r\n"}


def healthy(request: Request) -> bytes:
    return USUAL.get(request[0], OK)


def failing(name: str, reply: bytes | None) -> Callable[[Request], bytes | None]:
    return lambda request: reply if request[0] == name.encode() else healthy(request)


def test_words_are_encoded_and_a_command_is_looked_up_once(connect: Connect) -> None:
    with ScriptedNode(healthy) as node:
        kv = connect(node.address)
        assert kv.execute("ZADD", "ü", -1.5, b"\xff", float("inf"), 10**20) == b"OK"
        kv.execute("zadd", "k", 1, "m")
        assert node.requests[0] == [b"ZADD", "ü".encode(), b"-1.5", b"\xff", b"inf", b"1" + b"0" * 20]
        assert node.described == [b"zadd"]


def test_a_read_is_repeated_and_a_write_is_not(connect: Connect) -> None:
    with ScriptedNode(lambda _: HANG_UP) as dying, ScriptedNode(healthy) as other:
        for line in ("GET k", "XINFO STREAM k", "EVAL_RO s 0", "PING", "INFO"):
            assert connect([dying.address, other.address]).execute(*line.split()) == b"OK"
        for line in (
            "INCR k",
            "XGROUP DESTROY k g",
            "EVAL s 0",
            "PUBLISH c m",
            "SCRIPT FLUSH",
            "CONFIG SET a b",
            "NEW",
        ):
            with pytest.raises(UnknownOutcome):
                connect([dying.address, other.address]).execute(*line.split())
        assert other.names == "GET XINFO EVAL_RO PING INFO"


def test_exactly_the_commands_that_take_a_level_get_one() -> None:
    with ScriptedNode(healthy) as node, Client(node.address, level="all") as kv:
        for name, command in TABLE.commands.items():
            if command.group in ("connection", "transactions") or name.endswith("subscribe"):
                continue
            if name in ("asking", "monitor", "readonly", "readwrite", "wait", "rw.at", "rw.consistency"):
                continue
            for second in [each.name for each in command.subcommands] or ["1"]:
                line = [name.encode(), second.encode(), b"1"]
                kv.execute(*line)
                is_on_keys = command.keys[0] or command.find_keys or command.all_keys or TABLE.keys_of(line)
                assert node.requests[-1] == ([b"RW.AT", b"all", *line] if is_on_keys else line)


def test_what_belongs_to_one_connection_is_refused_unsent(connect: Connect) -> None:
    refused = (
        "select 1,Subscribe c,PSUBSCRIBE c,UNSUBSCRIBE,MONITOR,MULTI,EXEC,DISCARD,WATCH k,HELLO 3,AUTH p,RESET,QUIT,"
        "client Reply OFF,CLIENT TRACKING ON,READONLY,WAIT 1 1,RW.CONSISTENCY one,RW.AT one GET k"
    )
    with ScriptedNode(healthy) as node:
        kv = connect(node.address)
        for line in refused.split(","):
            with pytest.raises(ValueError, match="belongs to one connection"):
                kv.execute(*line.split())
            with pytest.raises(ValueError, match="belongs to one connection"):
                kv.transaction(("INCR", "k"), line.split())
        for line in ("BLPOP k 0", "BLMPOP 0 1 k LEFT", "XREAD COUNT 1 BLOCK 0 STREAMS k $"):
            with pytest.raises(ValueError, match="for ever"):
                kv.execute(*line.split())
        with pytest.raises(ValueError, match="name"):
            kv.execute()
        for word in (True, None, ["a"]):
            with pytest.raises(TypeError):
                kv.execute("SET", "k", word)
        with pytest.raises(TypeError):
            kv.transaction("INCR", "k")
        assert node.connections == 0


def test_a_blocked_read_keeps_its_node_beyond_the_timeout(connect: Connect) -> None:
    def late(request: Request) -> bytes:
        time.sleep(0.3 if b"60000" in request else 0)
        return b"*-1\r\n"

    with ScriptedNode(late) as node, ScriptedNode(healthy) as other:
        kv = connect([node.address, other.address])
        assert kv.execute("XREAD", "BLOCK", 1, "STREAMS", "k", "$") is None  # The client looks the command up.
        assert kv.execute("XREAD", "BLOCK", 60_000, "STREAMS", "k", "$", timeout=0.1) is None
        assert not other.requests


def test_a_repeatable_call_leaves_its_node_the_whole_wait() -> None:
    exchange = Exchange([streams.read(b"k", "$", 1, 20, None)], Routing(["a:1", "b:2"], random.Random(0)), 25.0)
    exchange.begin(0.0)
    assert exchange.attempt_deadline == 22.5


@pytest.mark.parametrize(
    ("name", "reply", "error", "sent"),
    [
        ("MULTI", b"-ERR MULTI is switched off\r\n", InvalidRequest, "MULTI"),
        ("INCR", b"-NOPERM no\r\n", NotAuthenticated, "MULTI DECR INCR"),
        ("EXEC", b"-EXECABORT Transaction discarded because a limit\r\n", InvalidRequest, "MULTI DECR INCR EXEC"),
        ("EXEC", b"-EXECABORT Transaction discarded because of: OOM full\r\n", QuotaReached, "MULTI DECR INCR EXEC"),
        ("EXEC", HANG_UP, UnknownOutcome, "MULTI DECR INCR EXEC"),
    ],
)
def test_a_failed_transaction_sends_no_more_and_leaves_no_open_multi(
    connect: Connect, name: str, reply: bytes | None, error: type[Exception], sent: str
) -> None:
    with ScriptedNode(failing(name, reply)) as node:
        kv = connect(node.address)
        with pytest.raises(error):
            kv.transaction(*TRANSFER)
        assert node.names == sent
        kv.execute("PING")
        assert node.connections == 2


@pytest.mark.parametrize(("name", "reply"), [("MULTI", HANG_UP), ("INCR", HANG_UP), ("EXEC", b"-NOQUORUM x\r\n")])
def test_a_transaction_that_was_not_applied_goes_to_another_node(
    connect: Connect, name: str, reply: bytes | None
) -> None:
    with ScriptedNode(failing(name, reply)) as node, ScriptedNode(healthy) as other:
        kv = connect([node.address, other.address])
        assert kv.transaction(*TRANSFER) == kv.transaction(*TRANSFER) == [1, 2]
        assert other.names == "MULTI DECR INCR EXEC MULTI DECR INCR EXEC" and other.connections == 1


def test_a_transaction_of_reads_is_repeated(connect: Connect) -> None:
    with ScriptedNode(failing("EXEC", HANG_UP)) as node, ScriptedNode(healthy) as other:
        assert connect([node.address, other.address]).transaction(("GET", "a"), ("GET", "b")) == [1, 2]


def test_a_silent_node_leaves_the_outcome_of_a_write_unknown(connect: Connect) -> None:
    replies = iter([OK, SILENCE])
    with ScriptedNode(lambda _: next(replies)) as node:
        kv = connect(node.address)
        kv.execute("INCR", "k")
        with pytest.raises(WriteTimedOut):
            kv.execute("INCR", "k", timeout=0.2)
