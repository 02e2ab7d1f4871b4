"""R7: a first state that too few owners have accepted does not win over an acknowledged ordinary write."""

from __future__ import annotations

from tests.core.buckets import create, view
from tests.core.nodes import Heard
from tests.core.outcomes import value
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT, Moves
from tests.core.replacing import lose
from tests.core.tombstones import deletions

from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.consistency import ALL, LINEARIZABLE, STRONG
from ringwise.core.data.merging import register
from ringwise.core.operations.draft import NX


def accepted_by_one() -> Moves:
    """Only the first owner lacks the key, and has accepted a SET NX."""
    cluster, heard = Moves(3, FORGETFUL), Heard()
    a, b, _ = cluster.owners
    cluster.split(a)
    assert cluster.write(b, OLD, STRONG)
    cluster.heal()
    cluster.pass_time(10)
    a.update(KEY, "set_if", (NX, b"", NEW, 0, 0, 0), LINEARIZABLE, heard, 0)
    cluster.step(a)
    cluster.split(a)
    assert not cluster.is_acknowledged(heard)
    cluster.heal()
    return cluster


def test_a_new_node_does_not_vote_for_a_first_state_that_it_has_only_copied():
    cluster = accepted_by_one()
    a, b, c = cluster.owners
    number = cluster.nodes.index(c)
    cluster.die(number)
    lose(cluster, a, c.name)
    new = cluster.start_empty(number, c.member)
    new.store.sync_mode = "off"
    new.keep_records(True)  # so it hands no late write over for a while
    cluster.ask_to_join(new, a)
    cluster.until(lambda: new.bootstrap.share == 1)
    for _ in range(10):
        cluster.pass_time(100)
    new.keep_records(False)
    cluster.until(lambda: not a.topology.bootstrapping)
    cluster.split(b)
    assert cluster.shows(OLD, a, LINEARIZABLE)


def test_an_owner_does_not_take_such_a_state_for_its_damaged_record():
    cluster = accepted_by_one()
    a, b, c = cluster.owners
    rkey = c.bucket.row_key(KEY)
    c.store.damaged.add(rkey)
    c.loader.load(SLOT, rkey, lambda: None, lambda _: None)
    c.store.loaded()
    cluster.until(lambda: not c.store.damaged)
    cluster.split(b)
    assert cluster.shows(OLD, a, LINEARIZABLE)


def test_two_of_five_owners_do_not_outvote_a_write_that_three_have():
    cluster, heard = Moves(5, FORGETFUL), Heard()
    create(cluster, "own", Settings(n=5))
    slot = view(cluster.nodes[0], "own").bucket.slot_of(KEY)
    a, b, c, d, e = (cluster.by_id[owner] for owner in cluster.nodes[0].topology.owners[slot])
    cluster.split(a, b)
    assert cluster.write(view(c, "own"), OLD, STRONG)
    cluster.heal()
    cluster.pass_time(10)
    view(a, "own").update(KEY, "set_if", (NX, b"", NEW, 0, 0, 0), LINEARIZABLE, heard, 0)
    cluster.step(a)
    cluster.split(d, e)
    assert cluster.is_acknowledged(heard) and cluster.shows(OLD, view(a, "own"), LINEARIZABLE)


def test_v8_the_value_from_before_a_first_deletion_does_not_come_back_while_the_owners_drop_it():
    """An owner keeps that value beside a fast state, which no longer counts once two owners have dropped it. Mixed seed 10."""
    cluster, heard = deletions.cluster_of(), Heard()
    first = deletions.first_of(cluster)
    first.put(b"k", OLD, ALL, heard, 2)
    cluster.run()
    first.update(b"k", "delete", (), LINEARIZABLE, heard, 1)
    deletions.until(cluster, lambda: 1 in heard.outcomes)
    deletions.until(cluster, lambda: not all(register.decode(each).state for each in deletions.held(cluster)))
    first.keep_records(True)  # so it is the one owner that has not dropped the state
    next(node for node in cluster.nodes if node is not first).registers.settle(deletions.ROW, heard)  # as a repair does
    deletions.until(cluster, lambda: len(heard.outcomes) == 3)
    first.keep_records(False)
    deletions.idle(cluster, 20)
    first.get(b"k", LINEARIZABLE, heard, 3)
    deletions.until(cluster, lambda: 3 in heard.outcomes)
    assert value(heard, 3) is None
    deletions.until(cluster, lambda: deletions.gone(cluster), ticks=2_000)
