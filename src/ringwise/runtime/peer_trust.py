"""Decides which peers get a link without the proof of a password (P1).

A certificate only shows that its holder is of the same authority, as the nodes of another cluster may be. So a node that has a
password, or whose default user is restricted, admits no new node without a proof. It keeps links to *unproved* members while
such members may rightly exist:

    the format is older than PROVED_PASSWORDS   0.9.0 proves nothing inside TLS, and its members need no line in common
    only admins need a password                 a cluster gets its first admin password node by node
    this node has no password                   it could check no proof

Invariants
- The format rises only when one line is common to all members. So each pair has a line in common, and the rise ends no link.
- A peer that merely claims to be an unproved member gains nothing once the exceptions have ended.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ringwise.core.cluster.formats import Format
from ringwise.core.peers.messages import Hello, NodeId
from ringwise.server.access.rights import restricts_default

if TYPE_CHECKING:
    from ringwise.core.node import Node

NO_COMMON_LINE = "its password files have no line in common with this node's"
NO_PROOF = "it runs a release before 0.10.0, which proves no password inside TLS: upgrade it"
WANTS_PROOF = "it wants proof of a password: give this node the --password-file of the members"
CANNOT_CHECK = "the default user is restricted, so no node may join until the members have a --password-file"


class PeerTrust:
    """Tracks which lines of this node's password files each peer has proved, and decides which peers get a link. `keys` are
    derived from these lines. `admits_all` says that ordinary clients need no password, although admins may.
    """

    def __init__(self, node: Node, keys: Sequence[bytes] = (), *, has_tls: bool = False, admits_all: bool = True):
        self.keys = keys
        self.has_tls = has_tls
        self._node = node
        self._topology = node.topology
        self._admits_all = admits_all
        self._proved: dict[NodeId, frozenset[bytes]] = {}
        self._wanting: set[NodeId] = set()  # Their Hellos have `wants_proof`.

    @property
    def wants_proof(self) -> bool:
        """Returns whether this node wants peers to prove a password: it has a password, or its default user is restricted."""
        return bool(self.keys) or restricts_default(self._topology.document)

    @property
    def is_strict(self) -> bool:
        """Returns whether every peer has to prove a password, even a member."""
        topology = self._topology
        if not self.keys or not self.has_tls or topology.document is None:
            return bool(self.keys)
        is_open = self._admits_all and not restricts_default(topology.document)
        return topology.allows(Format.PROVED_PASSWORDS) and not (is_open and topology.unproved)

    def guards_peer_port(self) -> bool:
        """Returns whether peers need a password to connect to this node. Only then may an ACL restrict the default user."""
        return not self._admits_all or (bool(self.keys) and not self._topology.unproved)

    def refusal(self, proved: frozenset[bytes] | None, hello: Hello | None = None) -> str:
        """Returns why a peer gets no link, or "" if it may have one.

        `proved` has the keys that the peer has proved inside TLS, and is None if it has not tried. Without `hello`, the
        question is whether the peer may see this node's Hello.
        """
        if proved or (self.keys and not self.has_tls):  # PasswordAuthenticator has let it through.
            return ""
        reason = NO_PROOF if proved is None else NO_COMMON_LINE
        if self.is_strict:
            return reason
        if hello is None or hello.node in self._topology.members or hello.node in self._topology.former:
            return ""
        if self.wants_proof:
            return reason if self.keys else CANNOT_CHECK
        return WANTS_PROOF if hello.wants_proof else ""

    def note(self, hello: Hello, proved: frozenset[bytes] | None) -> None:
        """Remembers what the sender of an accepted Hello has proved by now. Call `update` afterwards."""
        self._proved[hello.node] = proved or frozenset()
        (self._wanting.add if hello.wants_proof else self._wanting.discard)(hello.node)

    def update(self) -> None:
        """Records in the topology which members are unproved, so that the format does not rise yet (T6). It also tells the
        operator of these members, and of a peer port that is open for lack of a password.
        """
        unproved = self._unproved()
        if unproved != self._topology.unproved:
            self._topology.unproved = unproved
            self._node.paxos.changed.notify()
        self._report_unproved()
        self._report_open_port()

    def _unproved(self) -> frozenset[NodeId]:
        """Returns the other members that have not proved the password line which most members have proved. The result is
        empty without TLS, or if no member wants a proof.
        """
        others = self._topology.members.keys() - {self._node.id}
        if not self.has_tls or not (self.wants_proof or self._wanting & others):
            return frozenset()
        lacking = (frozenset(node for node in others if key not in self._proved.get(node, ())) for key in self.keys)
        return min(lacking, key=len, default=frozenset(others))

    def _report_unproved(self) -> None:
        """Tells the operator which upgraded members have proved no common password line. That is a condition if only these
        members keep the upgrade from ending, and otherwise a note.
        """
        topology = self._topology
        conditions = self._node.conditions
        upgraded = {node for node in topology.members if topology.formats.get(node, 0) >= Format.PROVED_PASSWORDS}
        names = ", ".join(sorted(map(topology.name_of, topology.unproved & upgraded)))
        is_shown = bool(names and self.keys) and not self.is_strict
        is_urgent = len(upgraded) == len(topology.members) and not topology.allows(Format.PROVED_PASSWORDS)
        lack = (
            f"no line of the password files is common to this node and {names}, so a certificate is enough for a member"
        )
        remedy = (
            "put one and the same line into the password files of all members, and send each node SIGHUP, "
            "or restart it if it had no such file; two hashes of one password are different lines. Remove a member "
            "that is a stranger"
        )
        if is_shown and is_urgent:
            conditions.set("password_unproved", f"the upgrade cannot end: {lack}", remedy)
        else:
            conditions.clear("password_unproved")
        if is_shown and not is_urgent:
            conditions.set_note("password_unproved", f"{lack}: {remedy}")
        else:
            conditions.clear_note("password_unproved")

    def _report_open_port(self) -> None:
        if self.keys or not self.wants_proof:
            self._node.conditions.clear("peer_port_open")
            return
        is_rolling = self.has_tls and not self._topology.allows(Format.PROVED_PASSWORDS)
        self._node.conditions.set(
            "peer_port_open",
            "the default user is restricted, but members prove no password, so the peer port is open, and no node may join"
            + ", nor can the upgrade end" * is_rolling,
            f"{'restart the nodes one by one' if is_rolling else 'stop all nodes, and start them'} with one "
            "--password-file, or with one --admin-password-file if clients connect without a password",
        )
