"""A node that lacks a large collection lets an owner read it (V4)."""

import pytest
from tests.core.nodes import Heard
from tests.server.racing import Grouped, encoded, parsed

from ringwise.core.consistency import QUORUM
from ringwise.core.data.collections import reconciliation
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.types.or_list import elements
from ringwise.core.fibers import wait
from ringwise.core.transfer.catch_up import CatchUp
from ringwise.core.transfer.tree_transfer import Transfer

ELEMENTS = [f"{number:0>1000}" for number in range(50)]
KINDS = ["plain", "grouped", "linearizable", "events", "cached"]


def with_list(kind):
    cluster = Grouped(kind, rules="CACHE_MS 1000" if kind == "cached" else "")
    if kind == "events":
        assert cluster.ask("CONFIG SET notify-keyspace-events KEA") == "OK"
    level = "linearizable" if kind == "linearizable" else "all"
    assert cluster.ask(f"RW.AT {level} RPUSH k {' '.join(ELEMENTS)}") == 50
    cluster.run()
    node = cluster.nodes[0]
    serving = node.topology.serving[node.select("1" if cluster.selects else "0").bucket.slot_of(b"k")]
    return cluster, [cluster.by_id[each] for each in serving], next(n for n in cluster.nodes if n.id not in serving)


def pipeline(cluster, node, line):
    """All replies."""
    client, written = cluster.client(node), []
    client.session.client.transport.write = written.append
    client._later.append(lambda: client.session.receive(encoded(line)))
    cluster.until(lambda: len(parsed(b"".join(written))) > line.count(";"))
    return parsed(b"".join(written))


@pytest.mark.parametrize("kind", KINDS)
def test_a_pipeline_keeps_its_order_and_nothing_is_fetched(kind, monkeypatch):
    cluster, _, other = with_list(kind)
    monkeypatch.delattr(CatchUp, "fetch")
    line = "EXISTS k; LLEN k; RPUSH k a; LINDEX k -1; LRANGE k 1 2; MGET k; LMOVE k j RIGHT LEFT; LLEN k; DEL k; LLEN k"
    assert pipeline(cluster, other, "MULTI; LLEN k; LINDEX k 0; EXEC")[-1] == [50, ELEMENTS[0]]
    assert cluster.ask("GET k", other).startswith("-WRONGTYPE")
    assert cluster.ask("SCAN 0 TYPE list", other) == ["0", ["k"]]
    assert pipeline(cluster, other, line) == [1, 50, 51, "a", ELEMENTS[1:3], [None], "a", 50, 1, 0]


@pytest.mark.parametrize("fault", ["dead", "silent"])
def test_a_query_goes_round_the_first_owner(fault):
    cluster, owners, other = with_list("plain")
    assert cluster.ask("LLEN k", other) == 50
    cluster.split(owners[0]) if fault == "dead" else cluster.frozen.add(owners[0].id)
    began_ms = cluster.now_ms
    assert cluster.ask("LLEN k", other) == 50
    assert cluster.now_ms - began_ms < 200


def test_the_owner_reads_at_the_level_of_the_client():
    cluster, owners, other = with_list("plain")
    for each in owners[1:]:
        cluster.cut(owners[0], each)
    assert cluster.ask("RW.AT strong RPUSH k new", owners[1]) == 51
    assert cluster.ask("RW.AT strong LLEN k", other) == 51
    assert cluster.ask("RW.AT one LLEN k", other) == 50
    assert cluster.ask("RW.AT all LLEN k", other).startswith("-NOQUORUM")


def test_wait_confirms_a_collection_that_is_elsewhere():
    cluster, _, other = with_list("plain")
    assert pipeline(cluster, other, "RPUSH k a; WAIT 2 0") == [51, 2]


@pytest.mark.parametrize("kind", ["plain", "grouped", "events"])
@pytest.mark.parametrize("place", range(3))
def test_an_owner_that_copies_for_long_still_serves_the_key(kind, place, monkeypatch):
    cluster, owners, other = with_list(kind)
    monkeypatch.setattr(reconciliation, "FROM_BYTES", 1_000)
    monkeypatch.setattr(Transfer, "join_mirror", lambda *_: wait(lambda _then: None))
    behind, more = owners[place], " ".join(ELEMENTS)
    cluster.split(behind)
    assert cluster.ask(f"RW.AT strong RPUSH k {more}", owners[place - 1]) == 100
    for node in owners:  # as after a restart
        for state in filter(None, map(collection_in, node.store.records.values())):
            state.revisions = Revisions()
    cluster.heal()
    line = "LLEN k; RPUSH k a; LINDEX k -1; EXISTS k; RW.AT strong LLEN k; RPOP k; MULTI; RPUSH k b; RPOP k; EXEC"
    for node in (behind, other, owners[place - 1]):
        assert pipeline(cluster, node, line) == [100, 101, "a", 1, 101, "a", "OK", "QUEUED", "QUEUED", [101, "b"]]
    assert any(map(behind.transfer.catch_up.is_copying, behind.store.records))


def test_a_cold_key_is_answered_behind_the_stub_of_another():
    cluster, owners, other = with_list("plain")
    cluster.ask("RW.AT all SET {k}cold v")
    for each in owners:
        each.store.cold.add(other.bucket.row_key(b"{k}cold"))
        each.after(20, each.store.loaded)
    assert pipeline(cluster, other, "LLEN k; GET {k}cold") == [50, "v"]
    assert not other.peers.has_pending(other.peers.last_id)


@pytest.mark.parametrize("kind", ["plain", "linearizable"])
def test_a_reader_of_all_members_has_no_deadline_and_holds_up_nobody(kind, monkeypatch):
    cluster, _, other = with_list(kind)
    monkeypatch.setattr(reconciliation, "FROM_BYTES", 1_000)
    join_mirror, held = Transfer.join_mirror, []
    monkeypatch.setattr(Transfer, "join_mirror", lambda *given: wait(held.append) or join_mirror(*given))
    other.get(b"k", QUORUM, heard := Heard(), 0)
    cluster.until(lambda: held)
    assert cluster.ask("LSET k 0 new", other) == "OK"
    for _ in range(15):
        cluster.pass_time(100)
    monkeypatch.setattr(Transfer, "join_mirror", join_mirror)
    held[0]()
    cluster.until(lambda: heard.outcomes)
    assert list(elements(heard.outcomes[0][1], cluster.wall_ms))[1:] == [each.encode() for each in ELEMENTS[1:]]
