"""Races of two commands that decide, for a node that is late (late_steps.py). Arguments are quoted as in a URL."""

from collections.abc import Iterable
from urllib.parse import quote

REFUSED = "-TRYAGAIN"


def script(source: str, *arguments: str) -> str:
    return " ".join(["EVAL", quote(source), "1 KEY", *arguments])


def decrement() -> str:
    return script("local left = redis.call('GET', KEYS[1]) - 1 redis.call('SET', KEYS[1], left) return left")


def buy() -> str:
    return script("if redis.call('GET', KEYS[1]) + 0 < 1 then return 0 end redis.call('DECR', KEYS[1]) return 1")


def move(field: str) -> str:
    return script(
        "local sum = redis.call('HGET', KEYS[1], 'a') redis.call('HSET', KEYS[1], 'a', 0)"
        " return redis.call('HINCRBY', KEYS[1], ARGV[1], sum)",
        field,
    )


def lock(holder: str) -> str:
    return script(
        "if redis.call('EXISTS', KEYS[1]) == 1 and redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return 0 end"
        " return redis.call('HINCRBY', KEYS[1], ARGV[1], 1)",
        holder,
    )


# The first step, that of the late node, that of the other one, and a read. Then the three replies in each serial order, and if
# the late node has not got its lease in time.
RACES = {
    "a script and an increment": (
        ("SET KEY 10", decrement(), "INCRBY KEY 100", "GET KEY"),
        [("9", "109", "109"), ("109", "110", "109"), (REFUSED, "110", "110")],
    ),
    "a stock of one": (("SET KEY 1", buy(), buy(), "GET KEY"), [("1", "0", "0"), ("0", "1", "0"), (REFUSED, "1", "0")]),
    "a sum in a hash": (
        ("HSET KEY a 10", move("b"), move("c"), "HMGET KEY a b c"),
        [("10", "0", "[0, 10, 0]"), ("0", "10", "[0, 0, 10]"), (REFUSED, "10", "[0, nil, 10]")],
    ),
    "a reentrant lock": (
        ("DEL KEY", lock("late"), lock("other"), "HGETALL KEY"),
        [("1", "0", "[late, 1]"), ("0", "1", "[other, 1]"), (REFUSED, "1", "[other, 1]")],
    ),
    "a blocking pop": (
        ("RPUSH KEY x y z", "BRPOP KEY 0", "RPOP KEY", "LRANGE KEY 0 -1"),
        [("[KEY, z]", "y", "[x]"), ("[KEY, y]", "z", "[x]"), (REFUSED, "z", "[x, y]")],
    ),
    "a pop and a push": (
        ("RPUSH KEY x", "RPOP KEY", "RPUSH KEY y", "LRANGE KEY 0 -1"),
        [("x", "1", "[y]"), ("y", "2", "[x]"), (REFUSED, "2", "[x, y]")],
    ),
    "a code that is used once": (
        ("SET KEY code", "GETDEL KEY", "GETDEL KEY", "GET KEY"),
        [("code", "nil", "nil"), ("nil", "code", "nil"), (REFUSED, "code", "nil")],
    ),
}

# These need keys with a hash tag, or a late node whose clock is ahead. A semicolon separates the commands of a connection.
READ_BOTH = "MULTI; GET {KEY}a; GET {KEY}b; EXEC"
APPENDS = script("for _ = 1, 1100 do redis.call('APPEND', KEYS[1], 'x') end return redis.call('STRLEN', KEYS[1])")
WITH_CLOCK_AHEAD = "a long script and a SET"
# V5: a SET whose stamp is below that of the paused holder's write has to wait for that holder, and may end at its deadline.
UNACKNOWLEDGED = ("1101", "-UNKNOWN", "new"), ("1101", "-UNKNOWN", "oxxx")
FURTHER_RACES = {
    "a linearizable key in a group": (
        ("SETNX {KEY}a 0; SET {KEY}b 0", "MULTI; DECR {KEY}a; INCR {KEY}b; EXEC", READ_BOTH, READ_BOTH),
        [("[-1, 1]", "[0, 0]", "[-1, 1]"), ("[-1, 1]", "[-1, 1]", "[-1, 1]"), (REFUSED, "[0, 0]", "[0, 0]")],
    ),
    WITH_CLOCK_AHEAD: (
        ("SET KEY o", APPENDS, "SET KEY new", "GETRANGE KEY 0 3"),
        [("1101", "OK", "new"), ("1103", "OK", "newx"), (REFUSED, "OK", "new"), *UNACKNOWLEDGED],
    ),
}


def lines_of(steps: Iterable[str], key: str) -> list[str]:
    return [each.replace("KEY", key).replace(f"{key}S", "KEYS") for each in steps]
