"""R7: a first state that too few owners have accepted does not win over an acknowledged ordinary write."""

from __future__ import annotations

from tests.core.cluster import Heard
from tests.core.moves import FORGETFUL, KEY, NEW, OLD, Moves
from tests.core.test_replace import lose

from ringwise.core.consistency import LINEARIZABLE, STRONG
from ringwise.core.operations.change import NX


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
