"""The commands that Redis has too, against a real redis-server: the same random commands, the same reply bytes.

The node is a fake one, or alone in its cluster, so this is about words, arities, options and encodings. What differs on purpose
is not generated, or is listed in `ON_PURPOSE`.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from tests.core.forms import both_forms as both_forms
from tests.server.bit_commands import random_bit_command
from tests.server.differential import (
    KEYS,
    ON_PURPOSE,
    RealRedis,
    random_batch,
    random_command,
)
from tests.server.differential import redis as redis
from tests.server.fake import Connection, FakeNode, request
from tests.server.real_node import at_the_present_time, on_both_paths

COMMANDS = 4000


def test_the_same_batches_as_redis(redis: Path) -> None:
    rng = random.Random(5)
    for is_real, delay in ((False, False), (False, True), (True, False)):
        ours, theirs = at_the_present_time(is_real, delay), RealRedis(redis)
        theirs.send(request("FLUSHALL"), 1)
        for _ in range(COMMANDS // 10):
            commands = [command for _ in range(rng.randint(1, 3)) for command in random_batch(rng)]
            commands += [[b"DISCARD"], [b"EXEC"], [b"GET", rng.choice(KEYS)]]
            data = b"".join(request(*command) for command in commands)
            expected = theirs.send(data, len(commands))
            assert ours.send(data) + ours.finish() == expected, commands
        theirs.close()


@on_both_paths
@pytest.mark.parametrize("protocol", [2, 3])
def test_the_same_replies_as_redis(redis: Path, protocol: int, is_real: bool) -> None:
    rng = random.Random(protocol)
    ours, theirs = at_the_present_time(is_real), RealRedis(redis)
    hello = request("HELLO", str(protocol))
    ours.send(hello)
    theirs.send(hello + request("FLUSHALL"), 2)
    for _ in range(COMMANDS):
        command = random_command(rng)
        expected = theirs.send(request(*command), 1)
        expected = b"-" + ON_PURPOSE.get(expected[1:-2], expected[1:-2]) + b"\r\n" if expected[:1] == b"-" else expected
        assert ours.run(*command) == expected, command
    theirs.close()


@on_both_paths
def test_the_same_bits_as_redis(redis: Path, request: pytest.FixtureRequest, is_real: bool) -> None:
    compare_bits(redis, 50_000 if request.config.getoption("--long") else 2_000, is_real)


def compare_bits(redis: Path, count: int, is_real: bool) -> None:
    rng = random.Random(6)
    ours, theirs = at_the_present_time(is_real), RealRedis(redis)
    theirs.send(request("FLUSHALL"), 1)
    many = [b"BITFIELD", b"bits", *[b"INCRBY", b"u9", b"3", b"7"] * 600]  # too many for a step of commands
    for command in [many, *(random_bit_command(rng) for _ in range(count))]:
        assert ours.run(*command) == theirs.send(request(*command), 1), command
    theirs.close()


def test_bits_within_the_limits_of_ringwise() -> None:
    ours = Connection(FakeNode())
    assert ours.run("SETBIT", "k", str(8 * 2**24), "1").startswith(b"-ERR the value has 16777217 bytes")
    assert ours.run("SETBIT", "k", str(8 * 2**24 - 1), "1") == b":0\r\n"
    assert ours.run("BITPOS", "k", "1") == b":134217727\r\n"


@on_both_paths
def test_the_same_replies_as_redis_in_pipelines(redis: Path, is_real: bool) -> None:
    rng = random.Random(4)
    ours, theirs = at_the_present_time(is_real, delay=True), RealRedis(redis)
    theirs.send(request("FLUSHALL"), 1)
    for _ in range(COMMANDS // 10):
        commands = [random_command(rng) for _ in range(rng.randint(1, 20))]
        data = b"".join(request(*command) for command in commands)
        expected = theirs.send(data, len(commands))
        for theirs_, ours_ in ON_PURPOSE.items():
            expected = expected.replace(b"-" + theirs_ + b"\r\n", b"-" + ours_ + b"\r\n")
        assert ours.send(data) + ours.finish() == expected, commands
    theirs.close()


@pytest.mark.parametrize("amount", [b"inf", b"-inf", b"+Inf", b"infinity", b"nan", b"infinite"])
def test_the_same_words_about_endless_increments(redis: Path, amount: bytes) -> None:
    ours, theirs = Connection(FakeNode()), RealRedis(redis)
    theirs.send(request("FLUSHALL"), 1)
    for command in ([b"INCRBYFLOAT", b"n", amount], [b"HINCRBYFLOAT", b"h", b"f", amount]):
        assert ours.run(*command) == theirs.send(request(*command), 1)
    theirs.close()


@pytest.mark.parametrize(
    "data",
    [
        b"*x\r\n", b"*1\r\n:1\r\n", b"*1\r\n$-1\r\n", b"*1\r\n$x\r\n", b"GET 'a\r\n", b"PING 'a'b\r\n",
        b"*2147483648\r\n", b"*1\r\n$600000000\r\n", b"x" * 70000,
    ],
)  # fmt: skip
def test_the_same_protocol_errors_as_redis(redis: Path, data: bytes) -> None:
    ours, theirs = Connection(FakeNode()), RealRedis(redis)
    assert ours.send(b"PING\r\n" + data) == b"+PONG\r\n" + theirs.send(b"PING\r\n" + data, 2).removeprefix(b"+PONG\r\n")
    assert ours.is_closed
    theirs.close()


@pytest.mark.parametrize(
    "line", [b"PING\r\n", b"\r\n\r\nSET k 'a b'\nGET k\n", b'SET k "\\x41\\n"\r\nget k\r\n', b"EXISTS  k\tk\r\n"]
)
def test_the_same_inline_commands_as_redis(redis: Path, line: bytes) -> None:
    ours, theirs = Connection(FakeNode()), RealRedis(redis)
    theirs.send(b"FLUSHALL\r\n", 1)
    expected = theirs.send(line, len(line.strip().split(b"\n")))
    assert ours.send(line) == expected
    theirs.close()
