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
    return Machine(member.dc, member.rack, member.host)


def distance(one: Machine, other: Machine) -> int:
    """Returns 0 for the same machine, 1 for the same rack, and otherwise 2."""
    return (one != other) + ((one.dc, one.rack) != (other.dc, other.rack))


def machine_names(members: Iterable[Member]) -> dict[Machine, str]:
    """Returns the name that operators use for each machine. That is its host if no other machine has that host, or else its
    rack if that is unique, or else data centre, rack and host together, as in `east/a/10.0.0.1`.
    """
    machines = dict.fromkeys(map(machine_of, members))
    uses = Counter(label for machine in machines for label in {machine.host, machine.rack} if label)
    return {
        machine: next((label for label in (machine.host, machine.rack) if uses[label] == 1), "/".join(machine))
        for machine in machines
    }


def failure_domain(machines: Mapping[NodeId, Machine], owners: Iterable[NodeId]) -> Callable[[NodeId], Hashable]:
    """Returns a function that maps a node to its failure domain, which a quorum counts only once (R2).

    The domain is the node's machine. In a data centre where two of the slot's `owners` share a machine, it is the node
    itself.
    """
    of_owners = [machines[owner] for owner in owners if owner in machines]
    crowded = {machine.dc for machine in of_owners if of_owners.count(machine) > 1}
    return lambda node: machines[node] if node in machines and machines[node].dc not in crowded else node
