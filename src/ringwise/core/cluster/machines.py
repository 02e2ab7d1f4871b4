"""Says which members share a machine, and so fail together (T1).

Members share a machine if they advertise the same host, and have the same rack and data centre. So the processes of
`--processes` are one machine, and `--rack` tells machines apart that have the same address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import NamedTuple

from ringwise.core.cluster.document import Member, NodeId

FAR = 2  # the greatest `distance`


class Machine(NamedTuple):
    dc: str
    rack: str
    host: str


def machine_of(member: Member) -> Machine:
    """Returns the member's machine, which is identified by data centre, rack and host."""
    return Machine(member.dc, member.rack, member.host)


def distance(one: Machine, other: Machine) -> int:
    """Returns the distance between two machines: 0 if they are the same, 1 if they are in the same rack, and otherwise 2."""
    return (one != other) + ((one.dc, one.rack) != (other.dc, other.rack))


def machine_names(members: Iterable[Member]) -> dict[Machine, str]:
    """Returns the name by which operators know each machine on which one of these members runs.

    The name is the machine's host if that is unique among the machines, or else the machine's rack if that is unique.
    Otherwise the name joins data centre, rack and host, as in `east/a/10.0.0.1`.
    """
    machines = dict.fromkeys(map(machine_of, members))
    uses = Counter(label for machine in machines for label in {machine.host, machine.rack} if label)
    return {
        machine: next((label for label in (machine.host, machine.rack) if uses[label] == 1), "/".join(machine))
        for machine in machines
    }


def failure_domain(machines: Mapping[NodeId, Machine], owners: Iterable[NodeId]) -> Callable[[NodeId], Hashable]:
    """Returns a function that maps a node to its failure domain, so that a quorum can count each domain only once (R2).

    A node's domain is normally its machine. But two of a slot's `owners` may share a machine, as in a cluster on a single
    host. Each node in the data centre of these two owners is then a domain by itself.
    """
    of_owners = [machines[owner] for owner in owners if owner in machines]
    crowded = {machine.dc for machine in of_owners if of_owners.count(machine) > 1}
    return lambda node: machines[node] if node in machines and machines[node].dc not in crowded else node
