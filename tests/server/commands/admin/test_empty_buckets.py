"""An empty bucket takes any rule, and with `conditions ordered`, SET NX needs no Paxos."""

import random

import pytest
from tests.core.rebalancing.moves import Moves
from tests.server.fake import Connection, request
from tests.server.racing import Racing

from ringwise.core.cluster import bucket_rules
from ringwise.core.cluster.bucket_catalog import BucketCatalog
from ringwise.core.data.keys import ENGINES
from ringwise.core.data.merging.linearizable import is_linearizable

RULES = ["ENGINE btree", "N 1", "N 5 ENGINE btree CONDITIONS ordered"]


def replies(cluster, clients):
    cluster.until(lambda: not any(client.session.busy() for client in clients))
    return [client.take() for client in clients]


def run(cluster, client, line):
    client.session.receive(request(*line.split()))
    output = []
    cluster.until(lambda: output.append(client.settle()) or not client.session.busy())
    return b"".join(output)


def clients_of_bucket_1(cluster):
    clients = [Connection(node) for node in cluster.nodes]
    assert {client.run("SELECT", "1") for client in clients} == {b"+OK\r\n"}
    return clients


@pytest.mark.parametrize("rules", RULES)
def test_only_an_empty_bucket_takes_the_rules_and_its_connections_go_on(rules):
    cluster = Moves()
    first, *others = clients_of_bucket_1(cluster)
    run(cluster, first, "SET k old")
    assert b"bucket 1 has keys" in run(cluster, first, f"RW.BUCKET SET 1 {rules}")
    assert run(cluster, first, "GETDEL k") == b"$3\r\nold\r\n"
    shown = run(cluster, first, f"RW.BUCKET SET 1 {rules}")
    assert all(b"%b\r\n" % word.lower().encode() in shown for word in rules.split())
    assert [run(cluster, client, "INCR k") for client in others] == [b":%d\r\n" % number for number in (1, 2, 3, 4)]
    assert run(cluster, first, f"RW.BUCKET SET 1 {rules}") == shown, "it has them already"
    assert run(cluster, first, "RW.BUCKET LIST").startswith(b"*16\r\n")
    assert b"always there" in run(cluster, first, "RW.BUCKET DROP 1")


def test_a_bucket_with_keys_can_become_ordered_and_its_linearizable_keys_stay_so():
    cluster = Racing(5)
    ask = cluster.client(cluster.owners[0])
    ask("SET k mine NX; SET {k}plain 1")
    assert "ordered" in ask("RW.BUCKET SET 0 CONDITIONS ordered")
    cluster.run()
    assert ask("SET {k}new 2 NX; SET k yours NX; MGET {k}plain {k}new k") == ["1", "2", "mine"]
    assert cluster.is_linearizable("k") and not cluster.is_linearizable("{k}new")
    assert "bucket 0 has keys" in ask("RW.BUCKET SET 0 CONDITIONS agreed")
    for owner in cluster.owners[1:]:
        cluster.die(cluster.nodes.index(owner))
    assert ask("RW.CONSISTENCY one; SET k yours XX").startswith("-NOQUORUM")
    assert ask("SET {k}new 3 XX") == "OK"


def test_a_bucket_does_not_count_as_empty_while_an_owner_is_away():
    cluster = Moves()
    cluster.split(cluster.nodes[4])
    assert run(cluster, Connection(cluster.nodes[0]), "RW.BUCKET SET 1 ENGINE btree").startswith(b"-NOQUORUM")


def test_one_of_several_ordered_conditions_wins_without_a_register():
    cluster = Moves()
    clients = clients_of_bucket_1(cluster)
    run(cluster, clients[0], "RW.BUCKET SET 1 CONDITIONS ordered")
    for client in clients:
        client.session.receive(request("SETNX", "k", "v"))
    assert sorted(replies(cluster, clients)) == [b":0\r\n"] * 4 + [b":1\r\n"]
    assert not any(is_linearizable(record) for store in cluster.stores for record in store.records.values())


def test_sessions_survive_the_loss_of_one_of_two_data_centres():
    cluster = Moves(6, datacenters=("eu", "us"))
    eu, us, *_ = clients_of_bucket_1(cluster)
    run(cluster, eu, "RW.BUCKET SET 1 CONDITIONS ordered")
    assert run(cluster, eu, "SET old a NX") == b"+OK\r\n"
    cluster.split(*cluster.nodes[::2])
    lines = "SET old b XX GET", "SET new c NX", "SET new d NX", "DEL old"
    assert [run(cluster, us, line) for line in lines] == [b"$1\r\na\r\n", b"+OK\r\n", b"$-1\r\n", b":1\r\n"]


def test_a_purge_takes_all_earlier_incarnations_and_never_a_later_one():
    rng, topology = random.Random(1), Moves(3).nodes[0].topology
    prefixes, purged = [], []
    for _ in range(12):
        settings = bucket_rules.Settings(engine=rng.choice(ENGINES))
        document = topology.document
        topology.install(
            bucket_rules.change(document, "0", settings, is_empty=True) or bucket_rules.flush_all(document)
        )
        catalog = BucketCatalog(topology)
        purged += (void := catalog.void_ranges())
        assert void == sorted(void) and all(any(low <= each < high for low, high in void) for each in prefixes)
        assert not any(low <= catalog.home.prefix < high for low, high in purged)
        prefixes.append(catalog.home.prefix)


def test_a_cache_does_not_make_its_first_agreed_state_of_an_old_copy():
    """S7: an owner proposes while it is cut off. It misses a write, which the others evict."""
    cluster = Racing(3)
    assert cluster.client()("RW.BUCKET SET 1 ENGINE memory; SELECT 1; SET k old") == "OK"
    cluster.run()
    old, *others = cluster.owners
    cluster.frozen.update(node.id for node in others)
    assert cluster.client(old)("SELECT 1; RW.AT linearizable APPEND k x").startswith("-")
    cluster.frozen.clear()
    for node in others:
        cluster.cut(old, node)
    assert cluster.client(others[0])("SELECT 1; SET k new") == "OK"
    cluster.run()
    for node in others:
        node.store.victims.append(node.select("1").bucket.row_key(b"k"))
        cluster.step(node)
        cluster.connect(old, node)
        cluster.connect(node, old)
    end_ms = cluster.now_ms + 3_000
    cluster.until(lambda: cluster.now_ms > end_ms)
    assert cluster.client(old)("SELECT 1; RW.AT linearizable GET k") is None
