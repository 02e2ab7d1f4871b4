"""Random commands on lists, and pops from several keys, for the comparisons with a real redis-server."""

from __future__ import annotations

from tests.server.map_commands import COUNTS, RANKS

LISTS = [b"q", b"{q}1", b"{q}2", b"queue"]
ELEMENTS = [b"a", b"b", b"c", b"ab", b"", b"1", b"\0a", b"e" * 300]


def random_list_command(rng, keys=LISTS):
    key, element, some = rng.choice(keys), rng.choice(ELEMENTS), rng.choices(ELEMENTS, k=rng.randint(1, 6))
    index, stop, count = rng.choice(RANKS), rng.choice(RANKS), rng.choice(COUNTS)
    options = [
        word
        for _ in range(rng.randint(0, 3))
        for word in (rng.choice([b"RANK", b"rank", b"COUNT", b"MAXLEN", b"x"]), rng.choice([*COUNTS, b"-2"]))
    ]
    usual = [
        [b"LPUSH", key, *some], [b"rpush", key, *some], [b"LPUSHX", key, *some], [b"RPUSHX", key, element], [b"lpop", key],
        [b"RPOP", key], [b"LPOP", key, count], [b"RPOP", key, count], [b"LLEN", key], [b"LINDEX", key, index],
        [b"LRANGE", key, index, stop], [b"LRANGE", key, b"0", b"-1"], [b"LSET", key, index, element],
        [b"LINSERT", key, rng.choice([b"BEFORE", b"after", b"AFTER", b"x"]), some[0], element], [b"LPOS", key, element, *options],
        [b"LREM", key, rng.choice([*COUNTS, b"-2"]), element], [b"RPUSH", key, *some], [b"LTRIM", key, b"1", b"30"],
    ]  # fmt: skip
    rare = [
        [b"LTRIM", key, index, stop], [b"DEL", key], [b"TYPE", key], [b"EXISTS", key], [b"GET", key], [b"SADD", key, b"m"],
        [b"SET", key, b"1"], [b"EXPIRE", key, b"1000000"], [b"PEXPIREAT", key, b"1"], [b"PERSIST", key], [b"HGET", key, b"f"],
        [b"COPY", key, rng.choice(keys), b"REPLACE"], [b"RENAME", key, rng.choice(keys)], [b"LPOP", key, b"1", b"1"],
        [b"DEL", key], [b"ZUNION", b"1", key], [b"PFCOUNT", key], [b"INCR", key],
    ]  # fmt: skip
    return _perhaps_cut(rng, rng.choice(usual if rng.random() < 0.9 else rare))


def _perhaps_cut(rng, command):
    return command[: rng.randint(1, len(command))] if rng.random() < 0.05 else command
