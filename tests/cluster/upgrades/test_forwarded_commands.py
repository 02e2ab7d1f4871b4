"""Each shape of command gives the same replies whichever version has its client, and whichever owns its keys (T6)."""

import re
from contextlib import ExitStack
from itertools import count
from urllib.parse import quote, unquote_to_bytes

import pytest
import redis
from checks.upgrades.releases import RELEASES, check_out, has_history
from harness import servers
from tests.cluster.conftest import until
from tests.server.race_cases import CASES

from ringwise.core.peers.scripts import digest_of

MANY = " ".join(f"m{number}" for number in range(2200))
# Their replies depend on chance or the time, or name versions, or they need a function. The release lacks the first three.
LEFT_OUT = re.compile(r"GEO|SORT|\bRESTORE|SPOP|RW\.|FCALL|MOVE \$k \d|XADD [^;]*\*")
PUBLISHES = b"redis.call('publish', 'news', 'm') return redis.call('incr', KEYS[1])"
LINES = [
    *("; ".join(case) for cases in CASES.values() for case in cases if not LEFT_OUT.search("; ".join(case))),
    f"SADD $k {MANY}; SADD $k {MANY}; SREM $k {MANY} other",
    f"HSET $k {MANY}; HDEL $k {MANY}",
    f"RPUSH $k {MANY}; LPOP $k 1100; RPUSH $k {MANY}; LTRIM $k 1500 -1; LREM $k 0 m2000; LLEN $k",
    "SADD $a 1; SUNIONSTORE $k $k $a; SUNIONSTORE $b $k $a; SMOVE $a $k 1; SMOVE $a $k 1",
    "INCR $a; COPY $a $k; COPY $a $k; RENAMENX $a $k; RENAME $a $b; GET $b; DEL $a $b $k",
    "SADD {$k}a 1; RENAME {$k}a {$k}b; SMEMBERS {$k}b; MSET $a 1 $b 2; MGET $a $b",
    f"EVAL {quote(PUBLISHES)} 1 $k; EVALSHA {digest_of(PUBLISHES).decode()} 1 $k",
]


# Nodes of two versions do not resend what a pause has made late, and each key has only one owner here.
PAUSED = re.compile(r"error: (TOOLATE|NOQUORUM|UNKNOWN) ")
ATTEMPTS = 5


def replies(client, line, keys):
    line = re.sub(r"\$\{?[ij]\}?", "1", line)
    for name, key in zip("kab", keys, strict=True):
        line = line.replace(f"${name}", key)
    pipeline = client.pipeline(transaction=False)
    for command in line.split(";"):
        pipeline.execute_command(*map(unquote_to_bytes, command.split()))
    told = [as_compared(each) for each in pipeline.execute(raise_on_error=False)]
    return re.sub(r"key\d+", "key", repr(told))


def as_compared(reply):
    """The versions may word an error differently."""
    if not isinstance(reply, Exception):
        return reply
    return f"error: {reply}" if PAUSED.match(f"error: {reply}") else type(reply)


def replies_without_a_pause(client, line, names):
    for _ in range(ATTEMPTS):
        told = replies(client, line, [next(names) for _ in "kab"])
        if not PAUSED.search(told):
            return told
    raise AssertionError((line[:200], told[:300]))


@pytest.mark.long
@pytest.mark.skipif(not has_history(), reason="the last release is not in this clone")
def test_commands_are_forwarded_between_this_version_and_the_last_release(tmp_path):
    behind = check_out(RELEASES[-1])
    with ExitStack() as stack:
        old, new = nodes = servers.serve(stack, tmp_path / "data", behind=behind, count=2)
        servers.ask(old.port, "RW.BUCKET", "CREATE", "one", "N", "1")
        new.stop()
        new.start()
        for node in nodes:
            until(node.takes_writes, f"{node.name} to take writes", 120)
        clients = [stack.enter_context(redis.Redis(port=node.port, db="one", socket_timeout=60)) for node in nodes]
        for client in clients:
            client.response_callbacks.clear()
        names = (f"key{number}" for number in count())
        for line in LINES:
            # Each key has one owner, so with some sets of keys either version runs the steps.
            told = {replies_without_a_pause(client, line, names) for client in clients for _ in range(4)}
            assert len(told) == 1, (line[:200], [each[:300] for each in told])
