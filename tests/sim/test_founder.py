"""T3: a cluster exists from the moment at which its founder has saved the first topology."""

from random import Random

import pytest
from sim.scenario import Scenario
from sim.simulator import Simulation


@pytest.mark.found_a_bug  # seed 1505008 of --datacenters
def test_a_founder_that_dies_before_that_begins_anew():
    simulation = Simulation(1, Scenario(nodes=3, witnessed=False), Random(1))
    cluster, founder = simulation.cluster, simulation.cluster.machines[0]
    founder.start()
    cluster.scheduler.run(0.06)
    unsaved = founder.node.topology
    assert unsaved.epoch and not unsaved.saved_epoch
    founder.crash(power=True)
    simulation.form()
    assert not cluster.violations
    assert unsaved.document.cluster not in {node.topology.document.cluster for node in cluster.nodes}
