"""A command about many large collections on the disk does not keep them all in memory (B4)."""

import weakref

import pytest
from tests.core.nodes import Cluster
from tests.server.fake import Connection

from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.record import encoded
from ringwise.core.transactions import copies
from ringwise.storage.memtable.cold_reads import checked

KEYS = [f"k{number}" for number in range(6)]
NAMES = [f"{number}".ljust(500, "m") for number in range(80)]


def run(cluster, connection, *command):
    reply = connection.run(*command)
    cluster.run()
    return reply + connection.output


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        (("EXISTS", *KEYS), b":6\r\n"),
        (("DEL", *KEYS), b":6\r\n"),
        (("MGET", *KEYS), b"*6\r\n" + b"$-1\r\n" * 6),
        (("SCAN", "0", "TYPE", "set"), b"*6\r\n"),
    ],
    ids=["EXISTS", "DEL", "MGET", "SCAN"],
)
def test_a_command_lets_go_of_each_collection(command, reply, monkeypatch):
    """A transaction gives up when it has loaded too much, and the command goes key by key."""
    monkeypatch.setattr(copies, "HELD_BYTES_MAX", 1)
    monkeypatch.setattr(copies, "FIRST_AT_ONCE", 1)
    cluster = Cluster(1)
    store, connection = cluster.stores[0], Connection(cluster.nodes[0])
    for key in KEYS:
        run(cluster, connection, "SADD", key, *NAMES)
    store.cold.update(store.records)
    connection.output = b""
    run(cluster, connection, *command)
    loaded = []
    while store.waiting:  # as with a cache that has room for one
        row_key, then = store.waiting.pop(0)
        store.records[row_key] = checked(encoded(store.records[row_key]))
        indexed_collection._decode.cache_clear()
        loaded.append(weakref.ref(store.records[row_key].rows))
        store.cold.remove(row_key)
        then()
        cluster.run()
        store.records[row_key] = encoded(store.records[row_key])
        assert sum(each() is not None for each in loaded) <= 2
    assert len(loaded) == len(KEYS) and reply in connection.output


@pytest.mark.parametrize(
    ("add", "remove"), [("SADD k {}", "SREM"), ("HSET k {} 1", "HDEL"), ("ZINCRBY k 1 {}", "ZREM")]
)
def test_an_outline_has_the_type_and_expiry_of_its_collection(add, remove):
    cluster = Cluster(1)
    connection = Connection(cluster.nodes[0])
    for command in (*map(add.format, NAMES), f"{remove} k {NAMES[-1]}", "EXPIRE k 10"):
        run(cluster, connection, *command.split())
    (record,) = (checked(encoded(each)) for each in cluster.stores[0].records.values())
    (whole,), (outlined,) = (
        reading.siblings(each, cluster.wall_ms) for each in (record, outline(record, cluster.wall_ms))
    )
    assert len(outline(record, cluster.wall_ms)) < 2000
    assert (outlined.content_type, outlined.expiry_ms) == (whole.content_type, whole.expiry_ms)
