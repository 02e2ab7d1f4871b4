"""Divides the slots of each machine among its processes, so that the i-th processes of all machines own the same slots (T1).

    machine a   | a1 | a2 | a3 | a4 |
    machine b   | b1 | b2 | b3 | b4 |      four sets of owners, and not 32
    machine c   |   c1    |   c2    |

A process then replicates to one process of each other machine, so its frames are as full as those of a single node.
placement.py first plans which machines hold a slot. Members and machines are named by their indexes.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from itertools import accumulate, pairwise

from msgspec import structs

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.machines import Machine, machine_of

_DIGITS = 9  # Boundaries are rounded to so many digits, so that errors of floating point do not set equal ones apart.


class Alignment:
    """Translates between the members of a data centre and its machines, for which the planner chooses the owners.

    The list `machines` has a *stand-in* member for each machine, with the id of its first process and the weight of all.
    """

    def __init__(self, members: Sequence[Member]) -> None:
        on_machine: dict[Machine, list[int]] = {}
        for node, member in enumerate(members):
            on_machine.setdefault(machine_of(member), []).append(node)
        self._processes = list(on_machine.values())
        self.machines: list[Member] = []
        self._boundaries: list[list[float]] = []  # by machine: where the part of each process ends, from 0 to 1
        for nodes in self._processes:
            sums = list(accumulate(members[node].weight for node in nodes))
            self.machines.append(structs.replace(members[nodes[0]], weight=sums[-1]))
            self._boundaries.append([round(each / sums[-1], _DIGITS) for each in sums])
        self._machine_ids = {members[node].id: members[nodes[0]].id for nodes in self._processes for node in nodes}

    def of_machines(self, owners: Sequence[tuple[bytes, ...]]) -> list[tuple[bytes, ...]]:
        """Returns the preference lists with each process replaced by its machine's stand-in."""
        lists = {nodes: tuple(map(self._machine_ids.__getitem__, nodes)) for nodes in set(owners)}
        return [lists[nodes] for nodes in owners]

    @property
    def parts(self) -> int:
        """Returns the greatest number of parts into which `divide` splits the slots that the same machines own. Each part
        goes to other processes. Rounding may add a few parts.
        """
        return len({each for boundaries in self._boundaries for each in boundaries})

    def divide(self, table: Sequence[tuple[int, ...]]) -> list[list[int]]:
        """Replaces each machine in a table of owners by one of its processes, which share its slots in
        proportion to their weights.
        """
        # Each process gets its part of each list, so that it is first as often as it should be.
        slots = _interleaved(range(len(table)), table)
        slots = _interleaved(slots, list(map(frozenset, table)))
        places: list[list[tuple[int, int]]] = [[] for _ in self.machines]
        for slot in slots:
            for position, machine in enumerate(table[slot]):
                places[machine].append((slot, position))
        lists = list(map(list, table))
        for nodes, boundaries, held in zip(self._processes, self._boundaries, places, strict=True):
            ends = [round(each * len(held)) for each in boundaries]
            for node, (start, end) in zip(nodes, pairwise([0, *ends]), strict=True):
                for slot, position in held[start:end]:
                    lists[slot][position] = node
        return lists


def _interleaved(slots: Iterable[int], kinds: Sequence[Hashable]) -> list[int]:
    """Returns the slots in an order in which those with equal `kinds[slot]` are evenly spaced, and keep their order."""
    by_kind: dict[Hashable, list[int]] = {}
    for slot in slots:
        by_kind.setdefault(kinds[slot], []).append(slot)
    place = {
        slot: (rank + (number + 0.5) / len(by_kind)) / len(alike)
        for number, alike in enumerate(by_kind.values())
        for rank, slot in enumerate(alike)
    }
    return sorted(place, key=place.__getitem__)
