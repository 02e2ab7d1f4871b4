"""Random pipelines of lists, pops, bits, messages, and transactions and scripts on several keys (compare_replies.py)."""

from __future__ import annotations

from hashlib import sha1

from tests.server import bit_commands
from tests.server.list_commands import LISTS, SORTED_SETS, random_list_command, random_pop_command

KEYS = [*LISTS, *SORTED_SETS, *dict.fromkeys(bit_commands.KEYS)]
TAGGED = {key: b"{q}%d" % (1 + at % 2) for at, key in enumerate(LISTS)}
TAGGED |= {key: b"{q}%d" % (3 + at % 2) for at, key in enumerate(SORTED_SETS)}
TAGGED |= {key: b"{q}%d" % (5 + at % 2) for at, key in enumerate(bit_commands.KEYS) if key != b"a"}
# ARGV has commands, each behind the number of its words.
SCRIPT = b"""local replies, at = {}, 1
while at <= #ARGV do
  local words = tonumber(ARGV[at])
  replies[#replies + 1], at = redis.pcall(unpack(ARGV, at + 1, at + words)), at + words + 1
end
return replies"""
LIBRARY = b"#!lua name=compared\nredis.register_function('each', function(KEYS, ARGV) %b end)" % SCRIPT
LOADS = [[b"SCRIPT", b"LOAD", SCRIPT], [b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]]
RUNS = [[b"EVAL", SCRIPT], [b"EVALSHA", sha1(SCRIPT).hexdigest().encode()], [b"FCALL", b"each"]]
SUBSCRIPTIONS = [
    [b"SUBSCRIBE", b"news"],
    [b"PSUBSCRIBE", b"new?"],
    [b"SSUBSCRIBE", b"news"],
]  # of a listener at each node
BLOCKING = b"BL", b"BR", b"BZ"  # Redis 7.0 refuses these in scripts


def random_pipeline(rng, grouped):
    """Outside a grouped bucket, scripts and watched transactions keep to one hash tag."""
    chance = rng.random()
    if chance < 0.4:
        return [_command(rng) for _ in range(rng.choice((1, 5, 20)))]
    commands = [_command(rng) for _ in range(rng.randint(1, 8))]
    keys = KEYS
    if chance > 0.5 and not grouped:
        commands, keys = list(map(_tagged, commands)), sorted({*TAGGED.values()})
    if chance < 0.65:
        return [[b"MULTI"], *commands, [b"EXEC"]]
    if chance < 0.75:
        watched = rng.sample(keys, 2)
        meanwhile = [[b"SET", rng.choice(keys), b"1"]] * rng.randint(0, 1)
        return [[b"WATCH", *watched], *meanwhile, [b"MULTI"], *commands, [b"EXEC"], [b"DEL", *watched]]
    allowed = [each for each in commands if each[0][:2].upper() not in BLOCKING]
    words = [word for each in allowed for word in (b"%d" % len(each), *each)]
    declared = rng.sample(keys, rng.randint(1, 3))
    script = [*rng.choice(RUNS), b"%d" % len(declared), *declared, *words]
    return [script] if chance < 0.95 else [[b"MULTI"], script, *commands, [b"EXEC"]]


def _command(rng):
    kinds = [random_list_command, random_pop_command, bit_commands.random_bit_command, _on_two_keys, _message]
    command = rng.choices(kinds, [8, 6, 4, 2, 1])[0](rng)
    # Without REPLACE, the target would become linearizable, and share no more steps.
    return [*command, b"REPLACE"] if command[0] == b"COPY" and len(command) == 3 else command


def _on_two_keys(rng):
    (one, other), (source, target) = rng.sample([b"{q}5", b"{q}6"], 2), rng.sample([b"{q}7", b"{q}8"], 2)
    value, member = bytes(rng.choices(b"xyz", k=rng.randint(2, 9))), b"m%d" % rng.randrange(3)
    return rng.choice(
        [
            [b"MSET", one, value, other, value[::-1]], [b"MSETNX", one, value, other, value], [b"MGET", one, other],
            [b"DEL", one, other], [b"RENAME", one, other], [b"LCS", one, other, rng.choice([b"LEN", b"IDX"])],
            [b"SADD", source, member], [b"SMOVE", source, target, member], [b"SINTERCARD", b"2", source, target],
        ]
    )  # fmt: skip


def _message(rng):
    return [rng.choice([b"PUBLISH", b"SPUBLISH"]), rng.choice([b"news", b"newt", b"old"]), b"%d" % rng.randrange(10**6)]


def _tagged(command):
    """`a` is a key of the bit commands, but an element of lists."""
    is_on_bits = b"BIT" in command[0].upper() or command[1:2] == [b"a"]
    return [b"{q}5" if word == b"a" and is_on_bits else TAGGED.get(word, word) for word in command]
