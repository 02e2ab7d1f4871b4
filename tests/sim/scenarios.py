"""Workloads and failures under which planted faults show."""

from sim.network import Quality
from sim.scenario import Scenario
from sim.workload import Mix

KILLS = Scenario(faults=("crash", "crash all", "crash all after a reply", "crash while writing", "break", "partition"))
WRITES = Mix(kinds=(("set", 3), ("inspect", 1)), levels=(("one", 1), ("quorum", 1)), stampede=0.5, keys=10)
NETWORK = Scenario(faults=("partition", "one way", "break", "loss", "pause", "disorder"))
ADDING = Scenario(
    nodes=6,
    work_ms=10.0,
    network=Quality(20.0, 20.0),
    mix=Mix(kinds=(("incr", 10), ("count", 1)), levels=(("quorum", 1),), counters=20),
    faults=("crash", "break"),
)
ADDING_MEMBERS = Mix(kinds=(("add", 5), ("remove", 3), ("members", 3)), levels=(("quorum", 1),), sets=2)
FIELDS = Mix(kinds=(("hset", 5), ("hdel", 3), ("fields", 3)), levels=(("quorum", 1),), hashes=4)
SCORED = Mix(kinds=(("zadd", 5), ("zrem", 3), ("scores", 3)), levels=(("quorum", 1),), sorted_sets=4)
