"""The rows of `make cost`. Each has a cluster of its own, so its figure does not depend on the other rows.

The cluster has three nodes, unless the row says 12. There, n1 owns the keys, unless the row says otherwise. Keys
"on disk" are in an SSTable that the page cache has, and in no cache of records. A store updates its summaries (S9) by the
clock, so only the rows "+ summary" count that work. There, each write replaces a record that the summaries already have.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha1
from random import Random
from typing import NamedTuple

Request = Callable[[str, Random], bytes]  # gets a key

VALUE = b"v" * 100
MEMBERS = 100
LARGE = 12  # nodes
FEW = 64  # keys
EACH = 1_000_000  # keys: each request has its own
# A fixed window, as the library `limits` has it.
LIMITER = b"""local count = redis.call('incrby', KEYS[1], ARGV[2])
if count == tonumber(ARGV[2]) then redis.call('expire', KEYS[1], ARGV[1]) end
return count"""
TRANSFER = b"""if tonumber(redis.call('get', KEYS[1]) or 0) < -100 then return 0 end
redis.call('decr', KEYS[1])
return redis.call('incr', KEYS[2])"""


class Row(NamedTuple):
    request: Request
    before: Request | None = None  # runs first for each key, and is not counted
    keys: int = 0  # which requests take in turn. By default, half of the counted requests are the first of their key
    operations: int = 1  # in a request
    is_alone: bool = False  # in its turns; otherwise the requests of many clients share them
    nodes: int = 3
    owned: bool = True
    on_disk: bool = False  # what `before` has written
    summarizes: bool = False
    has_user: bool = False


def encoded(*arguments: bytes | str | int) -> bytes:
    """A request as clients send it."""
    parts = [part if isinstance(part, bytes) else str(part).encode() for part in arguments]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


def command(name: str, *rest: bytes | str | int) -> Request:
    return lambda key, _: encoded(name, key, *rest)


def add(name: str, words: Callable[[str, Random], tuple[bytes | str | int, ...]], size: int, keys: int = FEW) -> Row:
    """Adds a member to collections that begin with `size` members. `words` are the arguments for one."""

    def members(count: int) -> Request:
        def request(key: str, chance: Random) -> bytes:
            numbers = chance.sample(range(MEMBERS), count)
            return encoded(name, key, *(word for number in numbers for word in words(f"member:{number}", chance)))

        return request

    return Row(members(1), members(size), keys)


def set_bit(size: int) -> Row:
    return Row(
        lambda key, chance: encoded("SETBIT", key, chance.randrange(8 * size), chance.randrange(2)),
        command("SETBIT", 8 * size - 1, 1),
        keys=16,
    )


def pipeline(key: str, _: Random) -> bytes:
    return b"".join(encoded("GET", f"{key}:{n}") + encoded("SET", f"{key}:{n + 8}", VALUE) for n in range(8))


def fill_pipeline(key: str, _: Random) -> bytes:
    return b"".join(encoded("SET", f"{key}:{n}", VALUE) for n in range(8))


def linearizable(key: str, _: Random) -> bytes:
    return encoded("RW.AT", "linearizable", "SET", key, VALUE)


def limit(name: str, script: bytes | str) -> Request:
    return lambda key, _: encoded(name, script, 1, key, 600, 1)


def transfer(key: str, _: Random) -> bytes:
    return encoded("MULTI") + encoded("DECR", f"{{{key}}}n") + encoded("INCR", f"{{{key}}}m") + encoded("EXEC")


put, put_expiring, get, incr = command("SET", VALUE), command("SET", VALUE, "EX", 600), command("GET"), command("INCR")
lock, push = command("SET", VALUE, "NX", "EX", 600), command("RPUSH", *[VALUE] * 6)

ROWS = {
    "SET": Row(put),
    "GET": Row(get, put, FEW),
    "INCR": Row(incr),
    "HSET": add("HSET", lambda member, _: (member, VALUE), 2),
    "ZADD": add("ZADD", lambda member, chance: (chance.randrange(1000), member), 2),
    "pipeline of 16": Row(pipeline, fill_pipeline, FEW, operations=16),
    "linearizable": Row(linearizable, keys=FEW),
    "first of a key": Row(linearizable, keys=EACH),
    "SET EX": Row(put_expiring),
    "GET, expiring": Row(get, put_expiring, FEW),
    "SADD": add("SADD", lambda member, _: (member,), 2),
    "HSET, large": add("HSET", lambda member, _: (member, 4 * VALUE), 35, keys=16),
    "EXPIRE": Row(command("EXPIRE", 600), put, EACH),
    "DEL": Row(command("DEL"), put, EACH),
    "RPUSH": add("RPUSH", lambda *_: (VALUE,), 2),
    "XADD": Row(command("XADD", "*", "f", VALUE), keys=FEW),
    "LPOP": Row(command("LPOP"), push, EACH),
    "script": Row(limit("EVALSHA", sha1(LIMITER).hexdigest()), limit("EVAL", LIMITER), FEW),
    "INCR, hash tag": Row(lambda key, _: encoded("INCR", f"{{{key}}}n")),
    "SET NX": Row(lock, keys=EACH),
    "MULTI, hash tag": Row(transfer),
    "transfer, hash tag": Row(lambda key, _: encoded("EVAL", TRANSFER, 2, f"{{{key}}}n", f"{{{key}}}m")),
    "transfer, 2 groups": Row(lambda key, _: encoded("EVAL", TRANSFER, 2, f"{key}:n", f"{key}:m")),
    "MGET, hash tag": Row(lambda key, _: encoded("MGET", f"{{{key}}}n", f"{{{key}}}m"), transfer, FEW),
    "SETBIT": set_bit(100),
    "SETBIT, 1 MB": set_bit(1_000_000),
    "SET, alone": Row(put, is_alone=True),
    "GET, alone": Row(get, put, 16, is_alone=True),
    "INCR, alone": Row(incr, is_alone=True),
    "SET NX, alone": Row(lock, keys=EACH, is_alone=True),
    "SET, 12 nodes": Row(put, nodes=LARGE),
    "GET, 12 nodes": Row(get, put, FEW, nodes=LARGE),
    "INCR, 12 nodes": Row(incr, nodes=LARGE),
    "LPOP, forwarded": Row(command("LPOP"), push, EACH, nodes=LARGE, owned=False),
    "SET NX, forwarded": Row(lock, keys=EACH, nodes=LARGE, owned=False),
    "BLPOP, receipt": Row(command("BLPOP", 1), push, EACH, nodes=LARGE, owned=False),
    "SET, forwarded": Row(put, nodes=LARGE, owned=False),
    "GET, no copy": Row(get, put, FEW, nodes=LARGE, owned=False),
    "SET + summary": Row(put, put, EACH, summarizes=True),
    "SET EX + summary": Row(put_expiring, put_expiring, EACH, summarizes=True),
    "SET, a user": Row(put, has_user=True),
    "GET, a user": Row(get, put, FEW, has_user=True),
    "GET, on disk": Row(get, put, EACH, on_disk=True),
    "SET, on disk": Row(put, put, EACH, on_disk=True),
    "absent, on disk": Row(lambda key, _: encoded("GET", key + "?"), put, EACH, on_disk=True),
}
