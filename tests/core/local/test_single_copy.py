"""The only copy in a data centre is damaged (S4). A write that has reached any other node is not lost."""

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD
from tests.core.world import THREE, World

from ringwise.core.consistency import ALL, LOCAL_QUORUM


@pytest.mark.parametrize("reached", [0, 1])
def test_a_damaged_single_copy_waits_for_the_one_owner_that_has_its_write(reached):
    world = World(3, FORGETFUL, THREE)
    node, *others = world.nodes
    assert world.write(node, OLD, ALL)
    world.split(others[1 - reached])
    assert world.write(node, NEW, LOCAL_QUORUM) and world.holders(NEW) == {node, others[reached]}
    node.store.damaged.add(node.bucket.row_key(KEY))

    def read():
        heard = Heard()
        node.get(KEY, LOCAL_QUORUM, heard, 0)
        node.store.loaded()
        world.until(lambda: bool(heard.outcomes))
        return heard.outcomes[0]

    world.heal()
    world.split(others[reached])
    assert read()[0] == "failed"
    world.heal()
    assert read()[1].endswith(NEW)
