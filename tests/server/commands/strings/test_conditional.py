"""Changes with a condition, and the scripts of lock libraries: replies, and what is left under the key.

Replies that Redis 7 has too are also compared with a real redis-server (server/commands/test_differential.py).
"""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.server.differential import (
    ADD,
    ADD_TO_PRESENT,
    EXTEND_LOCK,
    REACQUIRE_LOCK,
    RELEASE,
    RELEASE_LOCK,
    RENEW,
    REPLACE,
)
from tests.server.fake import FakeNode
from tests.server.redis_client import Client

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"


@pytest.mark.parametrize(
    ("before", "line", "reply", "value"),
    [
        (None, "SET k v NX", b"OK", b"v"),
        ("old", "SET k v NX", None, b"old"),
        (None, "SET k v XX", None, None),
        ("old", "SET k v XX", b"OK", b"v"),
        (None, "SET k v IFEQ old", None, None),
        ("old", "SET k v IFEQ old", b"OK", b"v"),
        ("old", "SET k v ifeq other", None, b"old"),
        (None, "SET k v IFNE old", b"OK", b"v"),  # as Redis 8.4
        ("old", "SET k v IFNE old", None, b"old"),
        ("old", "SET k v IFNE other", b"OK", b"v"),
        (None, "SET k v NX GET", None, b"v"),
        ("old", "SET k v NX GET", b"old", b"old"),
        (None, "SET k v XX GET", None, None),
        ("old", "SET k v GET XX", b"old", b"v"),
        ("old", "SET k v IFEQ old GET", b"old", b"v"),
        ("old", "SET k v IFEQ other GET", b"old", b"old"),
        (None, "SETNX k v", 1, b"v"),
        ("old", "SETNX k v", 0, b"old"),
        (None, "MSETNX k v", 1, b"v"),
        ("old", "MSETNX k v", 0, b"old"),
        (None, "DELEX k", 0, None),
        ("old", "DELEX k", 1, None),
        ("old", "DELEX k IFEQ old", 1, None),
        ("old", "DELEX k IFEQ other", 0, b"old"),
        ("old", "DELEX k IFNE old", 0, b"old"),
        ("old", "DELEX k ifne other", 1, None),
        (None, "DELEX k IFNE old", 0, None),
        ("old", "DELIFEQ k old", 1, None),
        ("old", "DELIFEQ k other", 0, b"old"),
        (None, "DELIFEQ k old", 0, None),
    ],
)
def test_a_change_is_made_if_its_condition_is_met(
    before: str | None, line: str, reply: object, value: bytes | None
) -> None:
    client = Client()
    if before is not None:
        client("SET k", before)
    assert client(line) == reply
    assert client.node.log[-1][1:] == (b"k", "linearizable")
    assert client("GET k") == value


@pytest.mark.parametrize(
    ("line", "ttl_ms"),
    [
        ("SET k v XX", -1),
        ("SET k v XX EX 5", 5000),
        ("SET k v IFEQ old PX 7 GET", 7),
        ("SET k v XX KEEPTTL", 100_000),
        ("SET k v KEEPTTL IFEQ old GET", 100_000),
        ("SET k v NX PX 7", 100_000),  # not applied
    ],
)
def test_the_expiry_changes_with_the_value(line: str, ttl_ms: int) -> None:
    client = Client()
    client("SET k old EX 100")
    client(line)
    assert client("PTTL k") == ttl_ms


def test_an_expired_lock_can_be_taken() -> None:
    client = Client()
    assert client("SET lock a NX PX 10") == b"OK"
    assert client("SET lock b NX PX 10") is None
    client.node.now.wall_ms += 10
    assert client("SET lock b NX PX 10") == b"OK"


@pytest.mark.parametrize(
    ("line", "reply", "applied"),
    [
        ("SET s v NX", None, False),
        ("SET s v XX", b"OK", True),
        ("SET s v XX GET", WRONG_TYPE, False),
        ("SET s v IFEQ x", WRONG_TYPE, False),
        ("SET s v IFNE x", WRONG_TYPE, False),
        ("DELEX s IFEQ x", WRONG_TYPE, False),
        ("DELIFEQ s x", WRONG_TYPE, False),
        ("DELEX s", 1, True),
        ("HSETNX s f v", WRONG_TYPE, False),
    ],
)
def test_values_of_another_type(line: str, reply: object, applied: bool) -> None:
    client = Client()
    client("SADD s x")
    assert client(line) == reply
    assert (client("TYPE s") != b"set") == applied


@pytest.mark.parametrize(
    "line",
    [
        "SET k v NX XX",
        "SET k v NX IFEQ v",
        "SET k v IFEQ",
        "SET k v IFEQ a IFNE b",
        "DELEX k IFEQ",
        "DELEX k NX v",
        "DELEX k IFEQ a IFEQ a",
    ],
)
def test_options_that_contradict_each_other(line: str) -> None:
    client = Client()
    assert client(line) == "ERR syntax error"
    assert not client.node.log


def test_a_field_is_set_once() -> None:
    client = Client()
    assert [client("HSETNX h f 1"), client("HSETNX h f 2"), client("HSETNX h g 3")] == [1, 0, 1]
    assert client("HGETALL h") == {b"f": b"1", b"g": b"3"}


def test_a_version_is_never_there_again() -> None:
    """With IFEQ, a client cannot tell that a value was changed and changed back."""
    client = Client()
    first = client("RW.CAS", "k", "", "a")
    assert client("RW.CAS", "k", "", "b") is None, "the key exists"
    assert client("RW.GET k")[b"siblings"][0][b"version"] == first
    client("SET k b XX")
    client("SET k a XX")
    assert client("RW.CAS", "k", first, "c") is None
    assert client("GET k") == b"a"
    present = client("RW.GET k")[b"siblings"][0][b"version"]
    second = client("RW.CAS", "k", present, "5", "EX", "100")
    assert second not in (None, first, present) and client("TTL k") == 100
    client("INCR k")
    assert client("RW.CAS", "k", second, "7") is None, "an increment makes a new version, too"
    assert client("RW.CAS k v x NX").startswith("ERR syntax error")


@pytest.mark.usefixtures("no_steps_across_groups")
def test_msetnx_takes_one_group() -> None:
    client = Client()
    assert client("MSETNX a 1 b 2").startswith("CROSSSLOT MSETNX needs keys with the same")
    assert not client.node.log


def test_a_value_beyond_the_limit_is_refused() -> None:
    node = FakeNode()
    node.config = replace(node.config, value_bytes_max=1000)
    client, long = Client(node), b"v" * 1001
    assert "the limit is" in client("SETNX k", long)
    assert not node.log
    client("SET k old")
    assert "the limit is" in client("EVAL", REPLACE, "1", "k", long, "old")


@pytest.mark.parametrize(
    ("script", "arguments", "reply", "value", "ttl_ms"),
    [
        (RELEASE, "mine", 1, None, -2),
        (RELEASE, "other", 0, b"mine", 1000),
        (RELEASE_LOCK, "mine", 1, None, -2),
        (RELEASE_LOCK, "other", 0, b"mine", 1000),
        (RENEW, "mine 5000", 1, b"mine", 5000),
        (RENEW, "other 5000", 0, b"mine", 1000),
        (REACQUIRE_LOCK, "mine 5000", 1, b"mine", 5000),
        (REACQUIRE_LOCK, "other 5000", 0, b"mine", 1000),
        (EXTEND_LOCK, "mine 5000 0", 1, b"mine", 6000),
        (EXTEND_LOCK, "mine 5000 1", 1, b"mine", 5000),
        (EXTEND_LOCK, "other 5000 0", 0, b"mine", 1000),
        (REPLACE, "new mine", b"OK", b"new", -1),
        (REPLACE, "new mine EX 7", b"OK", b"new", 7000),
        (REPLACE, "new other", 0, b"mine", 1000),
    ],
)
def test_scripts_of_lock_libraries(script, arguments, reply, value, ttl_ms) -> None:
    client = Client()
    client("SET lock mine NX PX 1000")
    assert client("EVAL", script, "1", "lock", *arguments.split()) == reply
    assert (client("GET lock"), client("PTTL lock")) == (value, ttl_ms)


def test_a_lock_without_expiry_is_not_extended() -> None:
    client = Client()
    client("SET lock mine")
    assert client("EVAL", EXTEND_LOCK, "1", "lock", "mine", "5000", "0") == 0
    assert client("PTTL lock") == -1


def test_a_counter_is_changed_only_if_it_exists() -> None:
    client = Client()
    assert client("EVAL", ADD_TO_PRESENT, "1", "n", "5") is None
    assert client("EVAL", ADD, "1", "n", "5") == 5
    assert client("EVAL", ADD_TO_PRESENT, "1", "n", "-2") == 3
