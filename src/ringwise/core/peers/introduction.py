"""Keeps a directory at a new address out of a running cluster that its `--join` does not name (T9).

While a member is stopped, a fresh copy of its directory lacks no disk mark, and looks like the member after a move. Only the
seeds tell the two apart. So a node that has moved, and has seeds, needs an *introduction* to the members that run at the
addresses in its document. Each of these is one:

    such a member answers at a seed
    a seed has a link to such a member
    such a member dials this node, which has not told it its address; so the `--join` of that member names this node

Invariants
- Only the seed's own Hello tells its links. A member may have a link to a copy for a moment, which that copy is about to close.
- A node that waits for an introduction makes no other node wait. So the members of a cluster that has moved as a whole find
  each other, also if they have swapped addresses.
"""

from __future__ import annotations

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.messages import Hello, NodeId


class Introduction:
    """Decides whether a node that has moved may link with its cluster, from the Hellos that `CopyGuard` has accepted.

    A member is *established* if it runs at its address in the topology. No link is refused before `require` is called.
    """

    def __init__(self, member: Member, topology: Topology) -> None:
        self._member = member
        self._topology = topology
        self._is_required = False
        self._known_to_seeds: dict[NodeId, set[bytes]] = {}  # It has the process of each seed, and those of its links.

    def require(self) -> None:
        self._is_required = True

    @property
    def recorded_address(self) -> tuple[str, int]:
        return self._topology.members.get(self._member.id, self._member).address

    @property
    def is_pending(self) -> bool:
        """Returns whether this node still needs an introduction. It needs none once the topology has this node's new address."""
        return self._is_required and self.recorded_address != self._member.address

    def is_recorded(self, address: tuple[str, int]) -> bool:
        return any(member.address == address for member in self._topology.members.values())

    def note_seed(self, hello: Hello) -> None:
        """Remembers, from a seed's Hello, the seed's process and the processes to which it has links. If the seed is an
        established member, the wait for an introduction ends.
        """
        if hello.origin is not None and hello.node != self._member.id:
            self._known_to_seeds[hello.node] = {hello.origin.process, *hello.origin.linked.values()}
            self.admits(hello)

    def note_caller(self, hello: Hello) -> None:
        """Ends the wait for an introduction if the node that has dialled this one is an established member."""
        if self.is_pending and self._is_established(hello):
            self._is_required = False

    def admits(self, hello: Hello) -> bool:
        """Returns whether this node may link with the sender of a Hello. While an introduction is pending, an established
        member is admitted only if it is a seed or has a link to a seed, which also ends the wait.
        """
        if not self.is_pending or hello.origin is None or not self._is_established(hello):
            return True
        if any(hello.origin.process in known for known in self._known_to_seeds.values()):
            self._is_required = False
        return not self._is_required

    def _is_established(self, hello: Hello) -> bool:
        """Returns whether the sender of the Hello is another member that runs at its address in the topology. A sender at the
        address of a different member counts, too, if it has links to peers.
        """
        if hello.origin is None or not hello.cluster or hello.node == self._member.id:
            return False
        address = hello.host, hello.peer_port
        member = self._topology.members.get(hello.node)
        if member is not None and member.address == address:
            return True
        return bool(hello.origin.linked) and self.is_recorded(address)
