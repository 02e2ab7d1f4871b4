"""V10: a stored first state that too few owners have accepted does not win over an acknowledged ordinary write."""

from __future__ import annotations

import pytest
from tests.core.consensus.registers import ballot_at, turn_into_registers
from tests.core.nodes import Heard
from tests.core.outcomes import value
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT, Moves
from tests.core.replacing import lose
from tests.core.tombstones import deletions

from ringwise.core.consistency import ALL, LINEARIZABLE, ONE, STRONG
from ringwise.core.data.merging import register


def accepted_by_one() -> Moves:
    """Only the first owner lacks the key, and has accepted a SET NX."""
    cluster = Moves(3, FORGETFUL)
    a, b, _ = cluster.owners
    cluster.split(a)
    assert cluster.write(b, OLD, STRONG)
    cluster.pass_time(10)
    assert cluster.write(a, NEW, ONE)
    turn_into_registers([a], KEY, ballot_at(a, fast=True))
    cluster.heal()
    return cluster


@pytest.mark.parametrize("reader", range(3))
def test_no_read_shows_such_a_state(reader):
    cluster = accepted_by_one()
    assert cluster.shows(OLD, cluster.owners[reader], LINEARIZABLE)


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
    cluster.until(lambda: new.maintenance.bootstrap.share == 1)
    for _ in range(10):
        cluster.pass_time(100)
    new.keep_records(False)
    cluster.until(lambda: not a.topology.bootstrapping)
    cluster.split(b)
    assert cluster.shows(OLD, a, LINEARIZABLE)


def test_an_owner_does_not_take_such_a_state_for_its_damaged_record():
    cluster = accepted_by_one()
    a, b, c = cluster.owners
    row_key = c.bucket.row_key(KEY)
    c.store.damaged.add(row_key)
    c.shared.loader.load(SLOT, row_key, lambda: None, lambda _: None)
    c.store.loaded()
    cluster.until(lambda: not c.store.damaged)
    cluster.split(b)
    assert cluster.shows(OLD, a, LINEARIZABLE)


def test_v8_the_value_from_before_a_first_deletion_does_not_come_back_while_the_owners_drop_it():
    """An owner keeps that value beside a fast state, which no longer counts once two owners have dropped it."""
    cluster, heard = deletions.cluster_of(), Heard()
    first = deletions.first_of(cluster)
    first.put(b"k", OLD, ALL, heard, 2)
    cluster.run()
    base = first.store.records[deletions.ROW]
    first.update(b"k", "delete", (), ALL, heard, 1)
    cluster.run()
    turn_into_registers(cluster.nodes, b"k", ballot_at(first, fast=True), base)
    deletions.until(cluster, lambda: not all(register.decode(each).state for each in deletions.held(cluster)))
    first.keep_records(True)  # so it is the one owner that has not dropped the state
    other = next(node for node in cluster.nodes if node is not first)
    other.replication.linearizable.settle(deletions.ROW, heard)  # as a repair does
    deletions.until(cluster, lambda: len(heard.outcomes) == 3)
    first.keep_records(False)
    deletions.idle(cluster, 20)
    first.get(b"k", LINEARIZABLE, heard, 3)
    deletions.until(cluster, lambda: 3 in heard.outcomes)
    assert value(heard, 3) is None
    deletions.until(cluster, lambda: deletions.gone(cluster), ticks=2_000)
