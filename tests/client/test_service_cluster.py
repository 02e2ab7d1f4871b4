"""Times to live, `watch`, `execute` and `transaction` on real nodes."""

from __future__ import annotations

import uuid
from contextlib import ExitStack

import pytest
from tests.client.both import Connect, awaited
from tests.client.real_nodes import addresses

from ringwise import Client
from ringwise.client import InvalidRequest, PartialFailure
from ringwise.client.key_hashing import stored_key

from .conftest import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("cluster")]
CREATORS = ("SET v", "SET v NX", "INCR", "SADD a", "HSET a 1", "ZADD 1 a", "RPUSH a", "XADD * a 1")


@pytest.fixture
def key() -> str:
    return uuid.uuid4().hex


def test_the_time_to_live_of_every_type(shared: Cluster, connect: Connect, key: str) -> None:
    kv = connect(addresses(shared))
    for creator in CREATORS:
        name, *words = creator.split()
        own = key + creator
        assert not kv.expire(own, 1000) and not kv.persist(own)
        kv.execute(name, own, *words)
        assert kv.persist(own) and kv.ttl(own) is None
        assert kv.expire(own, 1000.5) and 900 < kv.ttl(own) <= 1001
        assert kv.persist(own) and kv.ttl(own) is None
    with pytest.raises(ValueError, match="ttl"):
        kv.expire(key, 0)


def test_a_watch_sees_every_kind_of_change(shared: Cluster, connect: Connect, key: str) -> None:
    kv = connect(addresses(shared))
    states = kv.watch(key, interval=0.001)
    assert next(states) is None
    seen = kv.put(key, "base").context
    assert next(states).text == "base"
    kv.put(key, "left", context=seen)
    kv.put(key, "right", context=seen)
    assert next(states).conflict
    kv.expire(key, 1000)
    assert next(states).ttl is not None
    for change, text in (("DEL", None), ("INCR", "1"), ("INCR", "2"), ("DEL", None), ("SADD a b", '["a","b"]'),
                         ("SREM a", '["b"]'), ("PEXPIRE 1", None)):  # fmt: skip
        name, *words = change.split()
        kv.execute(name, key, *words)
        reply = next(states)
        if name == "PEXPIRE" and reply is not None:  # The read came within that millisecond.
            reply = next(states)
        assert (reply and reply.text) == text


def test_commands_and_their_errors(shared: Cluster, connect: Connect, key: str) -> None:
    kv = connect(addresses(shared), level="eventual", max_connections=1)
    assert kv.execute("PING") == b"PONG"
    assert kv.execute("ZADD", key, 1.5, "a", 2, "b", level="all") == 2
    assert kv.execute("ZRANGE", key, 0, -1, "WITHSCORES") == [b"a", b"1.5", b"b", b"2"]
    assert kv.execute("BLPOP", key + ":none", 0.01) is None
    for line, text in (("FLY", "unknown command"), (f"INCR {key}", "WRONGTYPE"), (f"EVALSHA {'0' * 40} 0", "NOSCRIPT")):
        with pytest.raises(InvalidRequest, match=text):
            kv.execute(*line.split())
    with pytest.raises(InvalidRequest, match="level"):
        kv.execute("GET", key, level="most")
    for line in ("'select', 1", "'rw.consistency', 'all'"):  # Nor can a script change the connection.
        kv.execute("EVAL", f"redis.pcall({line})", 0)
    assert {b"db=0", b"level=quorum"} <= set(kv.execute("CLIENT", "INFO").split())


def test_transactions_and_their_errors(shared: Cluster, connect: Connect, key: str) -> None:
    kv = connect(addresses(shared), level="strong", max_connections=1)
    assert kv.transaction() == []
    assert kv.transaction(("INCRBY", key, 5), ["ECHO", "x"], ("BLPOP", key + ":none", 0)) == [5, b"x", None]
    with pytest.raises(PartialFailure, match="1 of 2 commands") as failed:
        kv.transaction(("SADD", key, "a"), ("INCR", key))
    assert failed.value.results == {1: 6} and isinstance(failed.value.errors[0], InvalidRequest)
    for line, text in (("FLY", "unknown command"), ("GET", "wrong number"), ("FLUSHDB", "EXECABORT")):
        with pytest.raises(InvalidRequest, match=text):
            kv.transaction(("INCR", key), [line])
    assert kv.transaction(*[("INCR", key)] * 200) == list(range(7, 207))


def test_hash_keys_changes_keys_and_no_other_word(shared: Cluster, connect: Connect, key: str) -> None:
    kv, plain = connect(addresses(shared), hash_keys=True), connect(addresses(shared))
    a, b, log = (f"{key}:{name}".encode() for name in ("a", "b", "log"))
    kv.execute("MSET", a, b, b, a)
    assert plain.execute("MGET", stored_key(a), stored_key(b), a) == [b, a, None]
    assert kv.execute("EVAL", "return {KEYS[1], ARGV[1]}", 1, a, a) == [stored_key(a), a]
    assert kv.execute("EVAL", "return ARGV[1]", 0, a) == a
    assert kv.transaction(("XADD", log, "1-1", "f", a), ("GET", a)) == [b"1-1", b]
    assert kv.execute("XREAD", "STREAMS", log, 0) == [[stored_key(log), [[b"1-1", [b"f", a]]]]]
    assert kv.execute("XINFO", "GROUPS", log) == []
    assert kv.expire(a, 1000) and kv.ttl(a) and kv.persist(a) and next(kv.watch(a)).value == b


def test_the_node_of_a_watch_a_command_and_a_transaction_is_killed(cluster: Cluster) -> None:
    """Each call has a client of its own, which was given only that node, and has used it last."""
    first = addresses(cluster)[:1]
    with ExitStack() as stack:
        groups = [[stack.enter_context(kind(first, timeout=30)) for _ in range(3)] for kind in (Client, awaited)]
        watches = []
        for number, (watcher, commander, transactor) in enumerate(groups):
            assert commander.execute("INCR", number) == 1
            assert transactor.transaction(("INCR", number)) == [2]
            watches.append(watcher.watch(str(number), interval=0.001, level="strong"))
            assert next(watches[-1]).text == "2"
        cluster.kill(1)
        for number, (_, commander, transactor) in enumerate(groups):
            assert commander.execute("GET", number) == b"2"
            assert commander.execute("INCR", number) == 3
            assert transactor.transaction(("INCR", number), ("SET", f"{number}:other", 1)) == [4, b"OK"]
            assert next(watches[number]).text == "4"
