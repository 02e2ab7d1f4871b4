"""The texts of errors fit the operation: a read changes nothing, and no level helps a flush that lacks its voters."""

from __future__ import annotations

import pytest
from msgspec import msgpack
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import error
from tests.server.racing import Racing

from ringwise.core.consistency import ONE, QUORUM
from ringwise.core.errors import Busy, Cause, Failure, QuorumNotReached
from ringwise.core.keyspace.scan import Page
from ringwise.core.operations.receipt import Receipt, decode_receipt


def test_the_error_for_too_few_owners_fits_the_operation() -> None:
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    cluster.cut(first, second)
    cluster.cut(first, third)
    first.put(b"k", b"w", QUORUM, heard, 1)
    first.get(b"k", QUORUM, heard, 2)
    told: list[Page | Failure | None] = []
    first.scan(0, 10, QUORUM, told.append)
    first.flush(told.append, level=ONE)
    for _ in range(12):
        cluster.pass_time(500)
    page, flushed = told
    write, read = error(heard, 1), error(heard, 2)
    assert (
        str(write)
        == "1 of 2 needed owners answered, nothing was changed; try again, or ask for a lower consistency level"
    )
    assert str(read) == str(page) == "1 of 2 needed owners answered; try again, or ask for a lower consistency level"
    assert str(flushed).startswith("no majority agreed in time, nothing was flushed (1 of the voters up, 2 needed); ")
    assert "level" not in str(flushed)
    for failure in (write, read, page, flushed):
        assert isinstance(failure, QuorumNotReached) and failure.reply().startswith("NOQUORUM ")
    assert str(QuorumNotReached(needed=1, acknowledged=0)).endswith("; try again"), "there is no level below one owner"


@pytest.mark.parametrize("command", ["GET k", "SET k 2", "INCR k"])
def test_nobody_is_advised_a_lower_level_for_a_linearizable_key(command):
    cluster = Racing(3)
    ask = cluster.client(cluster.nodes[0])
    ask("SET k 1 NX")
    cluster.run()
    for other in cluster.nodes[1:]:
        cluster.cut(cluster.nodes[0], other)
    assert str(ask(f"RW.AT one {command}")).endswith("needs a majority at any level")


@pytest.mark.parametrize("cause", Cause)
def test_a_receipt_keeps_the_cause_of_a_failure(cause):
    assert decode_receipt(msgpack.encode(Receipt.of(Busy("any words", cause)))).failure().cause == cause


def test_a_receipt_that_was_stored_without_a_cause_still_has_its_error():
    assert decode_receipt(msgpack.encode([b"", "ERR", "syntax error"])).failure().reply() == "ERR syntax error"
