"""The levels for several data centres (R10).

placed     when a write is acknowledged, as many nodes as its level asks for have stored it in each data centre that counts

A deciding update at the default level needs a majority of all owners, and half of those in its data centre (R23). So one local
owner is enough where there are only two, because every local read asks both.
"""

from collections import Counter
from collections.abc import Iterator

from sim.checks.members import count_holders
from sim.checks.operations import histories_by_key
from sim.cluster import Cluster
from sim.history import Violation


def check_datacenters(cluster: Cluster) -> Iterator[Violation]:
    names = {dc: [each.name for each in cluster.machines if each.datacenter == dc] for dc in cluster.datacenters}
    with_two_owners = _with_two_owners(cluster)
    for key in histories_by_key(cluster.history, cluster.witness).values():
        for write in key.operations:
            if not (write.writes and write.outcome == "ok" and key.versions_of(write)):
                continue
            needed = write.w
            if write.kind == "update" and write.level == cluster.default_level and write.datacenter in with_two_owners:
                holders = count_holders(key, write, [each.name for each in cluster.machines])
                needed = 1 if holders >= 3 else needed  # A majority of four or more owners has at least three.
            for datacenter in cluster.datacenters:
                counts = write.level == "each_quorum" or write.datacenter == datacenter
                if counts and (copies := count_holders(key, write, names[datacenter])) < needed:
                    yield key.violation("placed", f"{copies} nodes in {datacenter} had stored {write}", write)


def _with_two_owners(cluster: Cluster) -> set[str]:
    """Returns the data centres that have had exactly two owners of some slot, after a change of the number of copies."""
    if not cluster.history.copies_changed:
        return set()
    datacenter_of = {member.id: member.dc for document in cluster.documents() for member in document.members}
    owner_sets = {replicas.owners for by_slot in cluster.replica_sets.values() for replicas in by_slot}
    counts = (Counter(datacenter_of[owner] for owner in owners) for owners in owner_sets)
    return {datacenter for each in counts for datacenter, count in each.items() if count == 2}
