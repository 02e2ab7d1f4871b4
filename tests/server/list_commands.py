"""Random commands on lists, and pops from several keys, for the comparisons with a real redis-server."""

from __future__ import annotations

from tests.server.map_commands import COUNTS, MEMBERS, RANKS, SCORES

LISTS = [b"q", b"{q}1", b"{q}2", b"queue"]
SORTED_SETS = [b"p", b"{q}3", b"{q}4"]
ELEMENTS = [b"a", b"b", b"c", b"ab", b"", b"1", b"\0a", b"e" * 300]


def random_list_command(rng, keys=LISTS):
    """The index of LSET is short, because Redis 7.2 cuts it to 32 bits."""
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
        [b"LRANGE", key, index, stop], [b"LRANGE", key, b"0", b"-1"], [b"LSET", key, index[:9], element],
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


def random_pop_command(rng, lists=LISTS, sorted_sets=SORTED_SETS):
    """On several keys. The blocking forms wait for a millisecond at most."""
    is_sorted = rng.random() < 0.35
    keys = rng.choices(sorted_sets if is_sorted else lists, k=rng.randint(1, 3))
    ends = [b"MIN", b"max"] if is_sorted else [b"LEFT", b"right"]
    key, target, end, other_end = keys[0], keys[-1], _mostly(rng, ends, [b"x"]), _mostly(rng, ends, [b"MIN"])
    timeout = _mostly(rng, [b"0.001", b"1e-3"], [b"-1", b"x", b"", b"nan"])
    number = _mostly(rng, [b"%d" % len(keys)], [b"0", b"-1", b"x", b"9", b"1"])
    options = _mostly(
        rng, [[], [b"COUNT", rng.choice(COUNTS)]], [[b"COUNT"], [b"x", b"1"], [b"count", b"1", b"COUNT", b"2"]]
    )
    many = [number, *keys, end, *options]
    if is_sorted:
        scored = [word for _ in range(4) for word in (rng.choice(SCORES), rng.choice(MEMBERS))]
        commands = [
            [b"ZMPOP", *many], [b"BZMPOP", timeout, *many], [b"BZPOPMIN", *keys, timeout], [b"bzpopmax", *keys, timeout],
            [b"ZADD", key, *scored], [b"ZADD", target, *scored], [b"ZRANGE", key, b"0", b"-1"], [b"ZMPOP", b"1", lists[0], end],
        ]  # fmt: skip
    else:
        commands = [
            [b"LMPOP", *many], [b"BLMPOP", timeout, *many], [b"BLPOP", *keys, timeout], [b"brpop", *keys, timeout],
            [b"LMOVE", key, target, end, other_end], [b"BLMOVE", key, target, end, other_end, timeout],
            [b"RPOPLPUSH", key, target], [b"BRPOPLPUSH", key, target, timeout], [b"RPOPLPUSH", key, sorted_sets[0]],
        ]  # fmt: skip
    command = rng.choice(commands)
    return command[: rng.randint(1, 2)] if rng.random() < 0.03 else command


def _mostly(rng, usual, rare):
    return rng.choice(usual if rng.random() < 0.9 else rare)


def _perhaps_cut(rng, command):
    return command[: rng.randint(1, len(command))] if rng.random() < 0.05 else command
