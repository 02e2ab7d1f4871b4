"""Vector clocks for people: `n1:2 n3:1`, as in section 4.4 of the Dynamo paper.

An actor is a node in one incarnation and key epoch (V2). So a clock may contain a node more than once: after a restart that may
have lost the end of the log, or if the node created the key again. Its actors then have numbers: `n1.1:2 n1.2:1`. Dots beyond a
gap (V3) follow their actor: `n1:2+4`. A node that is no longer a member appears by its id.
"""

from __future__ import annotations

from collections.abc import Iterable

from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.cluster.topology import Topology
from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging.linearizable import LINEARIZABLE_ACTOR
from ringwise.core.data.record import Dot


class Names:
    """The readable names of the actors in the vector clocks of one key."""

    def __init__(self, topology: Topology, actors: Iterable[bytes]) -> None:
        by_node: dict[bytes, list[bytes]] = {}
        for actor in sorted(set(actors)):
            by_node.setdefault(actor[:NODE_ID_BYTES], []).append(actor)
        self._names: dict[bytes, str] = {}
        for node, mine in by_node.items():
            member = topology.members.get(node)
            name = member.name if member is not None else node.hex()
            for number, actor in enumerate(mine, start=1):
                self._names[actor] = name if len(mine) == 1 else f"{name}.{number}"

    def dot(self, actor: bytes, counter: int) -> str:
        return f"{self._names[actor]}:{counter}"

    def clock(self, vector: Iterable[Dot], cloud: Iterable[Dot]) -> str:
        """Returns a vector clock as text, such as "n1:2+4 n3:1". `cloud` has the dots beyond a gap."""
        seen = {actor: str(counter) for actor, counter in vector if actor != LINEARIZABLE_ACTOR}
        for actor, counter in cloud:
            seen[actor] = f"{seen.get(actor, '0')}+{counter}"
        return " ".join(sorted(f"{self._names[actor]}:{count}" for actor, count in seen.items()))


def clock_of(topology: Topology, context: Context) -> str:
    names = Names(topology, [actor for actor, _ in (*context.vector, *context.cloud)])
    return names.clock(context.vector, context.cloud)
