"""A partition leaves one owner of a key with fallback nodes. At `quorum`, reads and updates go on there (R2)."""

from __future__ import annotations

import pytest
from tests.core.outages import settle
from tests.server.race_cases import PADDING
from tests.server.racing import Racing, says

from ringwise.core.data.collections.collection_excerpts import excerpt, is_excerpt
from ringwise.core.data.merging.versions import merge

LARGE_SET, LARGE_HASH, LARGE_LIST, LARGE_STREAM = (
    f"{name} $k {PADDING[name]}" for name in ("SADD", "HSET", "RPUSH", "XADD")
)
PAGED_SET = "SADD $k " + " ".join(f"{number:0>200}" for number in range(300))
STORIES = {  # the first line comes before the partition, and the last one is repeated after it
    "absent": ["PING", "GET $k", "EXISTS $k", "LPOP $k", "INCR $k", "GET $k"],
    "string": ["SET $k v", "GET $k", "PERSIST $k", "APPEND $k w", "GETDEL $k", "GET $k"],
    "counter": ["SET $k 5 EX 9000", "GET $k", "INCR $k", "INCR $k", "PERSIST $k", "GET $k"],
    "hash": ["HSET $k f 1", "HDEL $k none", "HSET $k g 2", "HINCRBY $k f 1", "HMGET $k f g"],
    "set": ["SADD $k m", "SADD $k m", "SADD $k n", "SREM $k m", "SMEMBERS $k"],
    "list": ["RPUSH $k a b", "BLPOP $k 0", "RPUSH $k c", "LRANGE $k 0 -1"],
    "stream": ["XADD $k 1 f v", "XLEN $k", "XADD $k 2 f w", "XRANGE $k - +"],
    "transaction": ["SET $k 1", "MGET $k {k}b", "MULTI; INCR $k; INCR {k}b; EXEC", "MGET $k {k}b"],
    "large string": [f"SET $k {'x' * 5000}", "STRLEN $k", "APPEND $k y", "SETRANGE $k 0 z", "GET $k"],
    "large set": [LARGE_SET, "SCARD $k", "SREM $k none", "SADD $k m", "SADD $k m", "SISMEMBER $k m", "SCARD $k"],
    "large hash": [LARGE_HASH, "HSET $k f 1", "HLEN $k", "HINCRBY $k f 1", "HGET $k f", "HDEL $k f", "HLEN $k"],
    "paged set": [PAGED_SET, "SADD $k m", "SREM $k none", "SISMEMBER $k m", "SCARD $k", "SPOP $k 0", "SCARD $k"],
    "large list": [LARGE_LIST, "RPUSH $k a", "LPOP $k", "LLEN $k", "LREM $k 0 none", "LRANGE $k 0 -1"],
    "large stream": [LARGE_STREAM, "XADD $k 21 f v", "XLEN $k", "XDEL $k 99", "XRANGE $k - +"],
}


def split(cluster):
    """Returns the side with one owner, which comes first."""
    cluster.run()
    side = [cluster.owners[-1], *cluster.others]
    cluster.split(*side)
    return side


def heal(cluster):
    cluster.heal()
    settle(cluster)


@pytest.mark.parametrize("key", ["k", "{k}a"])
@pytest.mark.parametrize("story", STORIES)
def test_each_node_of_the_side_replies_as_a_healthy_cluster(story, key):
    first, *lines = (line.replace("$k", key) for line in STORIES[story])
    _, *expected = map(Racing(3).client(), [first, *lines])
    for seed, (count, number) in enumerate([(5, 0), (5, 1), (5, 2), (4, 1)]):
        cluster = Racing(count, seed)
        cluster.client()(first)
        client = cluster.client(split(cluster)[number])
        client("RW.CONSISTENCY local_quorum")  # It chooses availability.
        assert list(map(client, lines)) == expected, seed
        heal(cluster)
        assert cluster.client(cluster.owners[0])(lines[-1]) == expected[-1], seed


@pytest.mark.parametrize("key", ["k", "{k}a"])
@pytest.mark.parametrize("seed", range(3))
def test_increments_have_an_order_on_each_side_and_all_count(seed, key):
    cluster = Racing(5, seed)
    cluster.client()(f"SET {key} 100")
    for side in (split(cluster), cluster.owners[:2]):
        history = cluster.race((says(*[f"INCR {key}"] * 5) for _ in range(6)), side)
        assert sorted(each.reply for each in history) == list(range(101, 131))
    heal(cluster)
    assert cluster.client()(f"GET {key}") == "160"


def test_a_read_tells_of_the_fallback_node_and_writes_nothing():
    cluster = Racing(5)
    cluster.client()("SET k v")
    side = split(cluster)
    written = [store.log_offset for store in cluster.stores]
    assert all("stand_in" in cluster.client(node)("RW.GET k") for node in side)
    cluster.run()
    assert [store.log_offset for store in cluster.stores] == written


def explained_at_quorum(client):
    reply = client("RW.EXPLAIN k")
    reads = reply[reply.index("reads") + 1]
    return reads[reads.index("quorum") + 1]


def test_explain_knows_the_reply_and_a_scan_still_needs_owners():
    cluster = Racing(5)
    cluster.client()("SET k v")
    client = cluster.client(split(cluster)[0])
    assert explained_at_quorum(client) == ["v"]
    assert client("KEYS *").startswith("-NOQUORUM")


def test_an_update_that_changes_nothing_leaves_two_copies():
    cluster = Racing(5)
    cluster.client()("SADD k member")
    owner, *others = split(cluster)
    assert cluster.client(owner)("SADD k member") == 0
    assert any(b"member" in node.store.records.get(node.bucket.row_key(b"k"), b"") for node in others)


def test_a_write_that_only_the_first_fallback_node_has_is_read():
    cluster = Racing(5)
    cluster.client()("SET k old")
    cluster.run()
    cluster.split(cluster.owners[-1])
    assert cluster.client(cluster.owners[0])("SET k new") == "OK"
    cluster.run()
    cluster.heal()
    clients = [cluster.client(node) for node in split(cluster)]
    assert [each.reply for each in cluster.finish([each.start(says("GET k")) for each in clients])] == ["new"] * 3


CONDITIONS = [
    "SET $k mine NX",
    "SET $k mine XX",
    "SET $k mine IFEQ free",
    "SET $k mine IFNE theirs",
    "SETNX $k mine",
    "MSETNX $k mine",
    "MSETNX $k mine {k}b mine",
    "HSETNX $k f mine",
    "DELIFEQ $k free",
    "COPY {k}source $k",
    "RENAMENX {k}source $k",
    "MULTI; SET $k mine NX; EXEC",
    "MULTI; SET $k mine NX; GET {k}b; EXEC",
    "WATCH {k}b; MULTI; SET $k mine NX; EXEC",
    "EVAL return%20redis.call('set',KEYS[1],'mine') 1 $k",
]


@pytest.mark.parametrize("key", ["k", "{k}a"])
@pytest.mark.parametrize("old", [None, "free"])
def test_an_owner_that_has_missed_a_lock_shows_its_old_state_and_grants_no_condition(old, key):
    cluster = Racing(5)
    holder = cluster.client(cluster.owners[0])
    holder("SET {k}source mine" + f"; SET {key} {old}" * bool(old))
    side = split(cluster)
    assert holder(f"SET {key} theirs {'IFEQ free' if old else 'NX'}") == "OK"
    for client in map(cluster.client, side):
        assert client(f"GET {key}") == old
        replies = {line: client(line.replace("$k", key)) for line in CONDITIONS}
        assert {line: reply for line, reply in replies.items() if "-NOQUORUM" not in str(reply)} == {}
    heal(cluster)
    assert [cluster.client(node)(f"GET {key}") for node in cluster.nodes] == ["theirs"] * 5


def test_an_owner_that_knows_of_a_lock_refuses_all():
    cluster = Racing(5)
    assert cluster.client()("SET k 1 NX") == "OK"
    for client in map(cluster.client, split(cluster)):
        assert [client(line).split()[0] for line in ("GET k", "INCR k", "DEL k", "SET k 2")] == ["-NOQUORUM"] * 4
        assert explained_at_quorum(client) == []


def test_changes_and_an_excerpt_do_not_merge_into_a_whole_collection():
    """Read repair would bring it to the owner, and remove all other members there."""
    cluster = Racing(4)
    cluster.client()(LARGE_SET.replace("$k", "k"))
    side = split(cluster)
    cluster.client(side[0])("SADD k m")
    whole, changes = (node.store.records[node.bucket.row_key(b"k")] for node in side)
    part = excerpt(whole, [b"m"])
    assert is_excerpt(merge(changes, part)) and is_excerpt(merge(part, changes))
