"""T4: plans of moves, when members are removed or were declared lost."""

from __future__ import annotations

import pytest
from tests.core.buckets import changed, create, view
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, Moves

from ringwise.core.cluster import bucket_rules, slot_moves
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.consistency import LINEARIZABLE, STRONG


@pytest.mark.parametrize("level", [STRONG, LINEARIZABLE], ids=["ordinary", "linearizable"])
@pytest.mark.parametrize("ticks_between", [0, 30])
def test_a_write_keeps_its_majority_if_two_owners_are_removed_while_n_falls(level, ticks_between):
    cluster = Moves(config=FORGETFUL)
    a, b, c, d, e = cluster.nodes
    create(cluster, "own", Settings(n=5))
    assert cluster.write(view(a, "own"), OLD, level)
    cluster.split(b, c)
    assert cluster.write(view(a, "own"), NEW, level)
    cluster.die(4)
    cluster.die(3)
    cluster.heal()
    changed(cluster, lambda document: bucket_rules.change(document, "own", Settings(n=3)))
    changed(cluster, lambda document: slot_moves.remove(document, d.name, d.id))
    for _ in range(ticks_between):
        cluster.pass_time(10)
    changed(cluster, lambda document: slot_moves.remove(document, e.name, e.id))
    slot = view(b, "own").bucket.slot_of(KEY)
    cluster.until(lambda: len(b.topology.owners[slot]) == 3)
    cluster.split(a)
    assert cluster.shows(NEW, view(b, "own"), level)
    cluster.heal()
    cluster.until(lambda: not cluster.is_moving(a))


def test_a_lost_member_that_came_back_delays_no_plan_when_it_is_down_again():
    cluster = Moves(config=FORGETFUL)
    first, *_, back = cluster.nodes
    cluster.split(back)
    changed(cluster, lambda document: slot_moves.declare_lost(document, back.name))
    cluster.heal()
    first.flush(lambda _: None)  # the links of this cluster tell no epochs, so a new document has to
    for _ in range(130):
        cluster.pass_time(500)
    cluster.split(back)
    changed(cluster, lambda document: slot_moves.set_weight(document, first.name, 1.1))
    cluster.until(lambda: not first.topology.document.unplanned)
