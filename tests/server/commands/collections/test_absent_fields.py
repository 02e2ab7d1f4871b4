"""S10: reads show only the living fields of a large collection, and cost no more if the rows of many absent ones wait."""

import json
from functools import cache

import pytest
from tests.server.key_events import rest
from tests.server.racing import Racing

from ringwise.core.data.collections import living_fields, rows
from ringwise.core.data.collections.tree import Tree

ABSENT = [f"a{number}" for number in range(3_000)]
# The commands that write a field.
LIVING = {
    "expiring": "HSETEX k EX 999 FIELDS 1 {0} 1",
    "lasting": "HSET k {0} 1",
    "persisted": "HSETEX k EX 999 FIELDS 1 {0} 1; HPERSIST k FIELDS 1 {0}",
    "counted again": "HINCRBY k {0} 5; HDEL k {0}; HINCRBY k {0} 1",
}


def with_absent_fields(lines, absent=ABSENT):
    cluster = Racing(1)
    client, removed, expired = cluster.client(), absent[::10], sorted({*absent} - {*absent[::10]})
    client("; ".join(lines))
    client("; ".join(f"HINCRBY k {name} 1" for name in removed) + f"; HDEL k {' '.join(removed)}")
    assert client(f"HSETEX k PX 200 FIELDS {len(expired)} {' 1 '.join(expired)} 1") == 1
    rest(cluster, 210)
    return client


@cache
def hash_of(kinds, count, absent):
    names = [f"f{number}" for number in range(count)]
    lines = [LIVING[kinds[at % len(kinds)]].format(name) for at, name in enumerate(names)]
    return with_absent_fields(lines, ABSENT[:absent]), sorted(names)


def scanned(client):
    cursor, names = "0", []
    while True:
        cursor, page = client(f"HSCAN k {cursor} COUNT 100 NOVALUES")
        names += page
        if cursor == "0":
            return names


def as_json(client):
    first = client("RW.GET k")[1][0]
    return json.loads(first[first.index("value") + 1])


READS = {
    "HGETALL": lambda client: client("HGETALL k")[::2],
    "HKEYS": lambda client: client("HKEYS k"),
    "HSCAN": scanned,
    "HRANDFIELD": lambda client: client("HRANDFIELD k 999"),
    "MULTI": lambda client: client("MULTI; HVALS k; HKEYS k; EXEC")[1],
    "script": lambda client: client("EVAL return(redis.call('hkeys',KEYS[1])) 1 k"),
    "COPY": lambda client: client("COPY k copy REPLACE; HKEYS copy"),
    "RW.DUMP": lambda client: client("RW.DUMP k >")[1][1][::2],
    "RW.GET": as_json,
}


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize(
    ("kinds", "count", "absent"), [(("expiring",), 300, 3_000), (tuple(LIVING), 10, 3_000), (tuple(LIVING), 120, 30)]
)
def test_a_read_decodes_about_as_many_rows_as_it_returns(kinds, count, absent, read, monkeypatch):
    client, names = hash_of(kinds, count, absent)
    decoded, decode = set(), rows.decode_row
    monkeypatch.setattr(rows, "decode_row", lambda row: decoded.add(row) or decode(row))
    assert sorted(READS[read](client)) == names
    assert len(decoded) <= 4 * count + 200  # a copy has rows of its own


def test_only_the_first_read_passes_over_the_rows_while_lasting_fields_come_and_go(monkeypatch):
    # The bytes of the second row look as if it had an expiry.
    client = with_absent_fields(["HSET k plain 1 odd %A3%00he"])
    assert sorted(client("HKEYS k")) == ["odd", "plain"]

    def runs(tree, *ranks, runs=Tree.runs):
        assert type(tree) is not rows.Rows
        yield from runs(tree, *ranks)

    monkeypatch.setattr(Tree, "runs", runs)
    assert sorted(client("HSET k a1 1; HINCRBY k a0 1; HDEL k plain; HKEYS k")) == ["a0", "a1", "odd"]
    assert sorted(client("HEXPIRE k 9 FIELDS 1 a0; HPEXPIRE k 0 FIELDS 1 a1; HKEYS k")) == ["a0", "odd"]


@pytest.mark.parametrize("read", READS)
def test_a_long_search_goes_on_in_slices(read, monkeypatch):
    monkeypatch.setattr(living_fields, "LOOKUPS_AT_ONCE", 2)
    client, names = hash_of(tuple(LIVING), 10, 3_000)
    assert sorted(READS[read](client)) == names


@pytest.mark.parametrize("removed", [5, 95])
def test_a_sorted_set_is_read_without_its_removed_members(removed):
    client, names = Racing(1).client(), sorted(ABSENT[:100])
    client("; ".join(f"ZINCRBY k 1 {name}" for name in names) + f"; ZREM k {' '.join(names[:removed])}")
    for found in client("RW.DUMP k >")[1][1], client("ZSCAN k 0 COUNT 100")[1], client("ZUNION 1 k WITHSCORES"):
        assert sorted(found[::2]) == names[removed:]
