"""Says which members share a machine, and so fail together (T1).

Members share a machine if they advertise the same host, and have the same rack and data centre. So the processes of
`--processes` are one machine, and `--rack` tells machines apart that have the same address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from ringwise.core.cluster.document import Member


class Machine(NamedTuple):
    dc: str
    rack: str
    host: str


def machine_of(member: Member) -> Machine:
    """Returns a value that is equal for exactly the members that share a machine."""
    return Machine(member.dc, member.rack, member.host)


def machine_names(members: Iterable[Member]) -> dict[Machine, str]:
    """Returns what operators call each machine: its host, or else its rack, if no other machine has that as a host or rack.
    Otherwise the name has all three parts, as in `east/a/10.0.0.1`."""
    machines = dict.fromkeys(map(machine_of, members))
    uses = Counter(label for machine in machines for label in {machine.host, machine.rack} if label)
    return {
        machine: next((label for label in (machine.host, machine.rack) if uses[label] == 1), "/".join(machine))
        for machine in machines
    }
