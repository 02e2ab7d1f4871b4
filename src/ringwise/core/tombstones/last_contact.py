"""Proves that the members which are away have never heard of a key (V12).

Each node notes its clock and its next actor (V2) when it has sent a frame to a peer. A node's clock is past all versions that it
has. So if a version is later than the last contacts of all members that are up, and one of these wrote it, none has sent it on.
If all actors of a record are later, too, even the first write of its key came after the outage began.

A process that hangs keeps its links, and would go on getting frames. So a node breaks the links of a member that stays dead.

Nothing of this is stored. A node that starts assumes that it has just been in contact with everybody.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf
from typing import NamedTuple

from ringwise.core.data.merging.linearizable import LINEARIZABLE_ACTOR
from ringwise.core.data.merging.remainder import DeadState
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId

HUNG_TIMEOUTS = 10  # After so many request timeouts, no command waits for a late member any more (R19).
_RUN = slice(10)  # An actor begins with the id and the incarnation of its node.


class Contact(NamedTuple):
    stamp: int
    next_actor: bytes


class LastContacts:
    """Knows this node's *contact* with each peer: its clock and its next actor when it last sent that peer anything."""

    def __init__(self, shared: SharedState, started_ms: int) -> None:
        self._peers = shared.peers
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._at_start = Contact(max(self._clock.last, stamp_at(started_ms)), self._dots.next_actor)
        self._by_peer: dict[NodeId, Contact] = {}
        self._dead_ms: dict[NodeId, float] = {}  # Gossip has called each of these dead since then.
        self._timer = shared.timers.add(self._break_hung_links)

    def note_incoming(self, link: Link) -> None:
        """Remembers a link that a peer has opened. If the peer counts as dead, it schedules a check that may break the link."""
        self._peers.incoming[link.peer] = link
        if link.peer in self._peers.dead and not self._timer.is_set:
            self._timer.after(self._peers.timeout_ms)

    def _break_hung_links(self) -> float:
        """Aborts the links of dead peers that have been silent for HUNG_TIMEOUTS request timeouts, and returns when to look
        again.
        """
        peers = self._peers
        now_ms = self._now.now_ms
        due_ms = inf
        self._dead_ms = {peer: self._dead_ms.get(peer, now_ms) for peer in sorted(peers.dead) if self._links_to(peer)}
        for peer, dead_ms in self._dead_ms.items():
            hung_ms = max(dead_ms, peers.heard_ms.get(peer, dead_ms)) + HUNG_TIMEOUTS * self._peers.timeout_ms
            if now_ms < hung_ms:
                due_ms = min(due_ms, hung_ms)
                continue
            for link in self._links_to(peer):
                link.abort()
        return due_ms

    def _links_to(self, peer: NodeId) -> list[Link]:
        links = self._peers.links.get(peer), self._peers.incoming.get(peer)
        return [link for link in links if link is not None and link.connected()]

    def note(self) -> None:
        """Records the present clock and next actor as the contact with each peer that was sent a message since the last call.

        That may be later than the message, which is safe: the node then only frees fewer values.
        """
        if sent_to := self._peers.sent_to:
            self._by_peer.update(dict.fromkeys(sent_to, Contact(self._clock.last, self._dots.next_actor)))
            sent_to.clear()

    def with_any(self, peers: Iterable[NodeId]) -> Contact:
        """Returns this node's latest contact with any of the peers."""
        self.note()
        run = self._dots.prefix
        contacts = [self._by_peer.get(peer, self._at_start) for peer in peers]
        actors = [each.next_actor for each in contacts if each.next_actor[_RUN] == run]
        return Contact(max(each.stamp for each in contacts), max(actors, default=run))


class Outage:
    """Tells which writes cannot have reached the absent members, from the last contacts of all members that are up."""

    def __init__(self, contacts: Collection[Contact]) -> None:
        self._stamp = max(each.stamp for each in contacts)
        self._first_actors = {each.next_actor[_RUN]: each.next_actor for each in contacts}

    def hides(self, run: bytes, stamp: int) -> bool:
        """Returns whether a write cannot have reached the absent members. `run` is the id and the incarnation of its node."""
        return stamp > self._stamp and run in self._first_actors

    def hides_key(self, dead: DeadState) -> bool:
        """Returns whether the absent members cannot have heard of a key, because all its stamps and actors are later."""
        actors = {actor for actor, _ in (*dead.state.vector, *dead.state.cloud)} - {LINEARIZABLE_ACTOR}
        return all(
            self.hides(each[_RUN], dead.first_stamp) and each >= self._first_actors[each[_RUN]] for each in actors
        )
