"""How a node with an empty directory finds its cluster, and how nodes that are all empty found exactly one (T3).

The *seeds* are the addresses of `--join`. The *view* of a node is the set of node ids that answer there, once all do. An empty
node asks its seeds to admit it. Each request names the view, so it is also a vote for the *founder*: the least id in the view.

    a ◀── Join(view a b c) ── b        a founds the cluster, with b and c in its first document,
    a ◀── Join(view a b c) ── c        when all seeds and `expected` nodes have voted with its own view

Invariants
- Only empty nodes vote. So no cluster is founded while a seed belongs to one, or is silent.
- An empty node takes a document only from a node that answers at an address which it dials. A directory that is emptied gets a
  new id. So after its vote, a node takes no late document of an earlier founder, and an old vote fits no new view.
- A *caller* is a member of some cluster that has dialled this node. While there is one, this node founds nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ringwise.core.cluster.document import Member, NodeId
from ringwise.core.cluster.document_changes import MEMBERS_MAX
from ringwise.core.cluster.paxos_messages import Applicant, Join

ASK_MS = 300.0  # between two requests
PATIENCE_MS = 3_000.0  # with one seed, before the next is asked
VOTE_MS = 3_000.0  # a vote counts for so long, because its node may have stopped
LISTEN_MS = 2_000.0  # before a node founds a cluster; members that miss it dial its address every second


class _Vote(NamedTuple):
    request: Join
    at_ms: float


class Joining:
    """Decides whom an empty node asks for admission, and whether it founds a new cluster."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._seeds: Sequence[NodeId] = ()
        self._callers: Sequence[NodeId] = ()
        self._began_ms: float | None = None
        self._ask_ms = 0.0
        self._refuser: NodeId = b""
        self._votes: dict[tuple[str, int], _Vote] = {}  # by address, so that a node that is emptied again counts once

    def observe(self, seeds: Sequence[NodeId], callers: Sequence[NodeId], now_ms: float) -> None:
        """Records which node answers at each seed and at each caller, with b"" for none. Drops the votes that have expired."""
        self._seeds = seeds
        self._callers = callers
        if self._began_ms is None:
            self._began_ms = now_ms
        self._votes = {address: vote for address, vote in self._votes.items() if now_ms - vote.at_ms < VOTE_MS}

    def trusts(self, sender: NodeId) -> bool:
        """Returns whether this node may take its first topology document from `sender`."""
        return not self._seeds or sender in self._seeds or sender in self._callers

    def requests(self, member: Member, nodes: int, now_ms: float) -> list[tuple[NodeId, Join]]:
        """Returns the Join requests to send now, each with its receiver. `nodes` counts this process and the others on its
        host that will join through it.

        The receivers are the founder, and one seed, which changes every few seconds. The member that last refused this node
        is asked, too, so that it knows that this node still waits (T7).
        """
        if self._began_ms is None or now_ms < self._ask_ms:
            return []
        # Only a seed asks its callers: it may have no other seed. Any other node joins nothing but what it was told.
        known = {*self._seeds, *(self._callers if self._me in self._seeds else ())}
        others = sorted(known - {b"", self._me})
        view = self._view()
        if not others:
            return []
        self._ask_ms = now_ms + ASK_MS
        attempt = int((now_ms - self._began_ms) / PATIENCE_MS)
        receivers = {others[attempt % len(others)], *view[:1], *{self._refuser}.intersection(others)} - {self._me}
        asking = (vote.request for vote in self._votes.values())
        followers = [Applicant(each.member, each.nodes) for each in asking if each.member.dc == member.dc]
        return [(receiver, Join(member, view, nodes, followers)) for receiver in sorted(receivers)]

    def note_refusal(self, sender: NodeId) -> None:
        """Records that the member `sender` has answered a request, but has not admitted this node."""
        self._refuser = sender

    def count(self, request: Join, now_ms: float) -> None:
        """Records the Join request of another empty node as its vote on who founds the cluster."""
        if len(self._votes) < MEMBERS_MAX:
            self._votes[request.member.host, request.member.peer_port] = _Vote(request, now_ms)

    def founders(self, expected: int, nodes: int, now_ms: float) -> list[Member] | None:
        """Returns the other members of the new cluster if this node should found it now, and otherwise None.

        They are the nodes that have voted for this node, seeds first. Each node speaks for some processes of its host, this
        node for `nodes` of them. These processes must add up to at least `expected`.
        """
        view = self._view()
        if view[:1] != [self._me] or self._callers or self._began_ms is None or now_ms - self._began_ms < LISTEN_MS:
            return None
        votes = {vote.request.member.id: vote.request for vote in self._votes.values() if vote.request.view == view}
        if not votes.keys() >= {*view[1:]} or nodes + sum(vote.nodes for vote in votes.values()) < expected:
            return None
        return sorted((vote.member for vote in votes.values()), key=lambda member: member.id not in view)

    def _view(self) -> list[NodeId]:
        """Returns the view, sorted, or an empty list while any seed does not answer."""
        return sorted(set(self._seeds)) if all(self._seeds) else []
