"""LCS, against a real redis-server."""

import random

from tests.server.differential import RealRedis
from tests.server.differential import redis as redis
from tests.server.fake import request
from tests.server.real_node import RealConnection

from ringwise.server.commands.strings.lcs import BYTES_MAX

OPTIONS = [
    "",
    "LEN",
    "idx",
    "IDX WITHMATCHLEN",
    "IDX MINMATCHLEN 2",
    "MINMATCHLEN -1 IDX",
    "LEN IDX",
    "MINMATCHLEN",
    "MINMATCHLEN x",
]


def test_the_same_replies_as_redis(redis):
    rng, ours, theirs = random.Random(1), RealConnection(), RealRedis(redis)
    theirs.send(request("FLUSHALL"), 1)
    for _ in range(60):
        a, b = (bytes(rng.choices(b"ab\0\xff", k=rng.choice([0, 1, 5, 40, 200]))) for _ in range(2))
        lines = [["MSET", "a", a, "b", b], ["SADD", "set", "m"], ["LCS", "a", rng.choice(["a", "absent", "set"])]]
        for line in lines + [["LCS", "a", "b", *each.split()] for each in OPTIONS]:
            assert ours.run(*line) == theirs.send(request(*line), 1), (line, a, b)
    theirs.close()


def test_long_values_are_refused():
    ours = RealConnection()
    ours.run("MSET", "a", "x" * (BYTES_MAX - 2), "b", "xy")
    assert ours.run("LCS", "a", "b") == b"$1\r\nx\r\n"
    ours.run("APPEND", "b", "z")
    assert ours.run("LCS", "a", "b").startswith(b"-ERR LCS compares at most 4096 bytes")
