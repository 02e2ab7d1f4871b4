"""Random commands have the key events that they have on a real redis-server."""

from __future__ import annotations

import random
from contextlib import closing
from urllib.parse import quote_from_bytes

import pytest
from tests.server.differential import RealRedis, random_command
from tests.server.differential import redis as redis
from tests.server.fake import request
from tests.server.key_events import Listener, rest, with_events
from tests.server.list_commands import random_list_command, random_pop_command
from tests.server.racing import parsed
from tests.server.stream_commands import STREAMS, StreamCommands, is_redis_7_2

from ringwise.server.commands.key_events import DECLARED
from ringwise.server.commands.table import TABLE

LEFT_OUT = {b"select", b"flushdb", b"flushall", b"quit", b"hello", b"reset", b"auth", b"multi", b"spop", b"swapdb"}


def random_write(rng):
    while True:
        line = rng.choice([random_command] * 4 + [random_list_command, random_pop_command])(rng)
        name, command = line[0].lower(), TABLE.find(line[0])
        if command and "write" in command.flags and "blocking" not in command.flags and name not in LEFT_OUT:
            # A command that names a key twice changes it once. A key that expires at once never exists here.
            keys = command.keys_of(line) if command.accepts(len(line)) else []
            is_past = name == b"set" and any(word.upper() in (b"EXAT", b"PXAT") for word in line)
            may_only_grow = name == b"bitfield" and b"FAIL" in map(bytes.upper, line)  # Redis tells no growth then
            if b"" not in line and not (is_past or may_only_grow) and (name != b"mset" or len(set(keys)) == len(keys)):
                return line


def stream_writes(rng):
    """Redis 7.0 notes a consumer only when it gets an entry, so with it each one is created first."""
    commands = StreamCommands(rng, keys=STREAMS[1:3])
    while True:
        line = commands.command(commands.keys, may_block=False)
        command = TABLE.find(line[0])
        if b"" in line or "write" not in command.flags:
            continue
        if line[0] in (b"XREADGROUP", b"XCLAIM", b"XAUTOCLAIM") and len(line) > 3 and not is_redis_7_2():
            for key in command.keys_of(line):
                yield [b"XGROUP", b"CREATECONSUMER", key, line[2], line[3]]
        yield line


@pytest.mark.parametrize("count", [150, pytest.param(3000, marks=pytest.mark.long)])
@pytest.mark.parametrize("kind", ["plain", "grouped", "streams"])
def test_random_commands(redis, kind, count):
    rng, cluster = random.Random(count), with_events("KAn")
    if kind == "grouped":
        cluster.client()("RW.BUCKET SET 1 GROUPED yes")
    listener, clients = Listener(cluster, cluster.nodes[1]), [cluster.client(node) for node in cluster.nodes]
    for client in clients:
        client(f"SELECT {int(kind == 'grouped')}")
    with closing(RealRedis(redis)) as theirs, closing(RealRedis(redis)) as subscriber:
        setup = request("FLUSHALL") + request("CONFIG", "SET", "notify-keyspace-events", "KAn")
        theirs.send(setup + request("SELECT", str(int(kind == "grouped"))), 3)
        subscriber.send(request("PSUBSCRIBE", "__keyspace@*"), 1)
        compared, on_streams = 0, stream_writes(rng)
        for _ in range(count):
            lines = [next(on_streams) if kind == "streams" else random_write(rng)]
            if kind == "grouped" and rng.random() < 0.2:
                lines = [[b"MULTI"], *(random_write(rng) for _ in range(3)), [b"EXEC"]]
            theirs.send(b"".join(request(*line) for line in lines), len(lines))
            rng.choice(clients)("; ".join(" ".join(map(quote_from_bytes, line)) for line in lines))
            rest(cluster, 600 * any(line[0].upper() == b"MOVE" for line in lines))
            ours, expected = listener.messages(), messages_of(subscriber)
            names = {line[0].upper() for line in lines}
            has_one_order = names.isdisjoint((b"MOVE", b"COPY")) if kind == "grouped" else names == {b"MOVE"}
            if not has_one_order:  # only each key has one
                ours, expected = (sorted(each, key=lambda message: message[0]) for each in (ours, expected))
            assert ours == expected, lines
            compared += len(ours)
    assert compared > count / (8 if kind == "streams" else 4)


def messages_of(subscriber):
    output = subscriber.send_until(request("PING"), b"pong\r\n$0\r\n\r\n")
    return [(channel, text) for _, _, channel, text in parsed(output)[:-1]]


def test_each_command_that_writes_keys_declares_its_change():
    others = {"eval", "evalsha", "fcall", "flushall", "flushdb", "rw.at"}
    writing = {name for name, command in TABLE.commands.items() if "write" in command.flags}
    assert writing - others == {name.decode() for name in DECLARED}
