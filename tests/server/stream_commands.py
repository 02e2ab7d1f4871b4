"""Random commands on streams, for the comparisons with a real redis-server."""

from __future__ import annotations

import re
import subprocess
from functools import cache

STREAMS = [b"x", b"{x}1", b"{x}2", b"events"]
GROUPS, CONSUMERS = [b"g", b"g", b"g", b"h", b""], [b"ann", b"ben", b"c\0"]
VALUES = [b"a", b"b", b"", b"1", b"\r\n", b"v" * 20]
MAX = b"18446744073709551615"
ODD_IDS = [
    b"0", b"0-0", b"0-1", b"0-*", b"-", b"+", b"$", b">", b"", b"x", b"1-", b"-1", b"1-2-3", b"007", b"+3- 1", b"(", b"(-",
    b"1.5", b"(0-0", b"*-1", b"(" + MAX + b"-" + MAX, MAX + b"0", b"1-" + MAX, b"1--1",
]  # fmt: skip
ODD_WORDS = [b"x", b"COUNT", b"LIMIT", b"-1", b"0", b"~", b"=", b"MAXLEN", b"NOACK", b"FORCE", b"IDLE", b"MKSTREAM"]
LONG_MS = b"10000000"  # longer than a comparison takes, so that no reply depends on the clock

# Numbers that the clock decides, and the figures of Redis's radix tree.
_OWN = re.compile(rb"(?:(?:idle|inactive|-time|radix-tree-keys|radix-tree-nodes)\r\n:(\d+)|\n:(\d+)(?=\r\n:\d+\r\n))")


@cache
def is_redis_7_2():
    return b"v=7.0." not in subprocess.check_output(["redis-server", "--version"])


def are_alike(ours, theirs):
    """For replies of XPENDING and XINFO."""
    numbers = [[int(first or second) for first, second in _OWN.findall(reply)] for reply in (ours, theirs)]
    is_near = all(abs(mine - other) < 60_000 for mine, other in zip(*numbers, strict=False))
    return is_near and _OWN.sub(b"", ours) == _OWN.sub(b"", theirs)


class StreamCommands:
    """Their ids grow, as those of a producer do. For Redis 7.0, they leave out what it answers in another way."""

    def __init__(self, rng, keys=STREAMS):
        self.rng, self.is_7_2, self.keys, self.ms = rng, is_redis_7_2(), keys, 1

    def pipeline(self, may_block=True):
        rng = self.rng
        if (chance := rng.random()) < 0.1:  # on one key, so that they share a step
            key = rng.choice(self.keys)
            lines = [self.command([key], True) for _ in range(rng.randint(1, 8))]
            return [[b"MULTI"], *(line for line in lines if not _has_times(line)), [b"EXEC"]]
        if chance < 0.15 and not _has_times(line := self.command([key := rng.choice(self.keys)], False)):
            script = (
                b"local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err and 0 or reply"
            )
            return [[b"EVAL", script, b"1", key, *line]]
        if chance < 0.16:  # the clock does not decide an id behind these
            last = rng.choice([b"9000000000000-5", b"9000000000000-" + MAX, MAX + b"-18446744073709551614"])
            adds = [[b"XADD", b"ahead", id_, b"f", b"v"] for id_ in (last, b"*", b"*", b"9000000000000-*")]
            return [*adds, [b"XREAD", b"STREAMS", b"ahead", last], [b"DEL", b"ahead"]]
        return [self.command(self.keys, may_block) for _ in range(rng.choice((1, 5, 20)))]

    def command(self, keys, may_block):
        rng = self.rng
        kind = rng.choices((self._add, self._entries, self._read, self._group, self._rare), (25, 20, 22, 30, 3))[0]
        line = kind(keys)
        if line[0] in (b"XREAD", b"XREADGROUP") and may_block and rng.random() < 0.15:
            line[1:1] = b"BLOCK", self._mostly([b"1"], [b"-1", b"x", b"0.5", b"9223372036854775807"])
        if line[0][:1] == b"X" and not (b"STREAMS" in line and (b"BLOCK" in line or not self.is_7_2)):
            if (chance := rng.random()) < 0.03:
                return line[: rng.randint(1, len(line))]
            if chance < 0.06:
                line.insert(
                    rng.randint(3 if line[0] in (b"XGROUP", b"XINFO") else 2, max(3, len(line))), rng.choice(ODD_WORDS)
                )
        return line

    def _mostly(self, usual, rare):
        return self.rng.choice(usual if self.rng.random() < 0.93 else rare)

    def _id(self):
        ms = max(0, self.ms - int(self.rng.expovariate(0.25)))
        return self._mostly([b"%d-0" % ms, b"%d-1" % ms, b"%d" % ms], ODD_IDS)

    def _ids(self):
        return [self._id() for _ in range(self.rng.randint(1, 5))]

    def _range(self):
        return [self.rng.choice([end, end, self._id(), b"(" + self._id()]) for end in (b"-", b"+")]

    def _count(self):
        return self._mostly([b"1", b"2", b"3", b"10"], [b"0", b"-1", b"x", b"9223372036854775807"])

    def _some(self, *options):
        return [word for option in self.rng.sample(options, len(options)) if self.rng.random() < 0.3 for word in option]

    def _trim(self):
        """What `~` leaves depends on Redis's memory, so here it leaves all or nothing."""
        rng = self.rng
        usual = [
            [b"MAXLEN", *rng.choice([[], [b"="]]), self._mostly([b"5", b"12", b"30"], [b"0", b"-1", b"x"])],
            [b"minid", self._mostly([b"%d" % max(0, self.ms - 12)], [self._id()])],
        ]
        rare = [
            [b"MAXLEN", b"~", b"0"], [b"MAXLEN", b"~", b"9999", b"LIMIT", self._count()], [b"MAXLEN", b"3", b"LIMIT", b"1"],
            [b"LIMIT", self._count()], [b"MINID", b"~", b"1", b"MAXLEN", b"1"],
        ]  # fmt: skip
        return self._mostly(usual, rare)

    def _add(self, keys):
        rng = self.rng
        self.ms += rng.random() < 0.2
        id_ = self._mostly([b"%d-*" % self.ms], [self._id(), b"%d-3" % self.ms])
        fields = rng.choices(VALUES, k=2 * rng.randint(1, 3)) if rng.random() < 0.9 else [b"large", b"v" * 700]
        return [b"XADD", rng.choice(keys), *self._some([b"NOMKSTREAM"], self._trim()), id_, *fields]

    def _entries(self, keys):
        rng, key, count = self.rng, self.rng.choice(keys), self._some([b"COUNT", self._count()])
        head = self._some(
            [b"ENTRIESADDED", self._mostly([b"50", b"500"], [b"0", b"-1"])], [b"MAXDELETEDID", self._id()]
        )
        return rng.choice([
            [b"XRANGE", key, *self._range(), *count], [b"XREVRANGE", key, *self._range()[::-1], *count], [b"XLEN", key],
            [b"XDEL", key, *self._ids()[:2]], [b"XTRIM", key, *self._trim()], [b"XINFO", b"stream", key],
            self._mostly([[b"XLEN", key]], [[b"XSETID", key, rng.choice([b"%d" % (self.ms + 1), self._id()]), *head]]),
        ])  # fmt: skip

    def _read(self, keys):
        rng = self.rng
        chosen, count = rng.choices(keys, k=rng.choice((1, 1, 1, 2, 3))), [b"COUNT", self._count()]
        if rng.random() < 0.3:
            return [
                b"XREAD",
                *self._some(count),
                b"STREAMS",
                *chosen,
                *(rng.choice([b"$", self._id()]) for _ in chosen),
            ]
        chosen = list(dict.fromkeys(chosen))  # Redis would answer for a repeated key with what it has just delivered
        ids = [rng.choice([b">", b">", b">", b"0", self._id()]) for _ in chosen]
        options = [*rng.choice([count, count, []]), *self._mostly([[]], [[b"NOACK"]])]
        return [b"XREADGROUP", b"GROUP", rng.choice(GROUPS), rng.choice(CONSUMERS), *options, b"STREAMS", *chosen, *ids]

    def _group(self, keys):
        rng = self.rng
        group, consumer = [rng.choice(keys), rng.choice(GROUPS)], rng.choice(CONSUMERS)
        idle, start = self._mostly([b"0", b"0", LONG_MS[:-1]], [b"-1", b"x"]), rng.choice([b"$", b"0", self._id()])
        read = self._mostly([[]], [[b"ENTRIESREAD", self._count()]])
        claim = self._some(
            [b"FORCE"], [b"JUSTID"], [b"RETRYCOUNT", self._count()[:3]], self._mostly([[]], [[b"LASTID", self._id()]]),
            rng.choice([[b"IDLE", LONG_MS], [b"TIME", b"1000"], [b"IDLE", b"-5"], [b"TIME", b"-5"]]),
        )  # fmt: skip
        usual = [
            [b"XGROUP", b"CREATE", *group, start, *self._some([b"MKSTREAM"]), *read], [b"XACK", *group, *self._ids()],
            [b"XACK", *group, *self._ids()], [b"XPENDING", *group], [b"XCLAIM", *group, consumer, idle, *self._ids(), *claim],
            [b"XPENDING", *group, *self._some([b"IDLE", idle]), *self._range(), self._count(), *self._some([consumer])],
            [b"XAUTOCLAIM", *group, consumer, idle, self._range()[0], *self._some([b"COUNT", self._count()], [b"JUSTID"])],
        ]  # fmt: skip
        if self.is_7_2:  # which also notes the consumers that have got nothing
            usual += [
                [b"XINFO", b"GROUPS", group[0]], [b"XINFO", b"CONSUMERS", *group],
                [b"XGROUP", b"CREATECONSUMER", *group, consumer],
                [b"XINFO", b"STREAM", group[0], b"FULL", *self._some([b"COUNT", self._count()])],
            ]  # fmt: skip
        rare = [
            [b"XGROUP", b"SETID", *group, start, *read], [b"XGROUP", b"DESTROY", *group],
            [b"XGROUP", b"DELCONSUMER", *group, consumer],
        ]  # fmt: skip
        return self._mostly(usual, rare)

    def _rare(self, keys):
        key, other = self.rng.choices(keys, k=2)
        usual = [
            [b"DEL", key], [b"DEL", key], [b"TYPE", key], [b"EXISTS", key], [b"GET", key], [b"LLEN", key], [b"HGET", key, b"f"],
            [b"EXPIRE", key, b"1000000"], [b"PERSIST", key], [b"PEXPIREAT", key, b"1"], [b"COPY", key, other, b"REPLACE"],
            [b"RENAME", key, other],
        ]  # fmt: skip
        return self._mostly(usual, [[b"SET", key, b"1"], [b"RPUSH", key, b"a"]])


def _has_times(line):
    return line[0] in (b"XPENDING", b"XINFO")
