"""The levels for several data centres (R10).

placed     when a write is acknowledged, as many nodes as its level asks for have stored it in each data centre that counts

An update that decides needs a majority of all owners instead, with half of those in its data centre (R23). That is fewer than a
local quorum only while the data centre has two copies.
"""

from collections.abc import Iterator

from ringwise.sim.checks.members import count_holders
from ringwise.sim.checks.operations import histories_by_key
from ringwise.sim.cluster import Cluster
from ringwise.sim.history import Violation


def check_datacenters(cluster: Cluster) -> Iterator[Violation]:
    names = {dc: [each.name for each in cluster.machines if each.datacenter == dc] for dc in cluster.datacenters}
    for key in histories_by_key(cluster.history, cluster.witness).values():
        for write in key.operations:
            if not (write.writes and write.outcome == "ok" and key.versions_of(write)):
                continue
            may_be_raised = write.kind == "update" and write.level == cluster.default_level
            is_on_three = count_holders(key, write, [each.name for each in cluster.machines]) >= 3
            needed = 1 if may_be_raised and is_on_three and cluster.history.copies_changed else write.w
            for datacenter in cluster.datacenters:
                counts = write.level == "each_quorum" or write.datacenter == datacenter
                if counts and (copies := count_holders(key, write, names[datacenter])) < needed:
                    yield key.violation("placed", f"{copies} nodes in {datacenter} had stored {write}", write)
