"""Sends a write to another data centre once (R10). One owner there is the *relay*: it passes the write on to the others.

    coordinator ══ RelayWrite ══▶ relay ── Write ──▶ the other owners in its data centre
    coordinator ◀═ RelayReply ═══ relay ◀─ WriteReply ─┘

The relay only carries messages. The coordinator counts each owner's acknowledgement, and keeps the hints. If an owner refuses, or
no answer comes soon, the coordinator sends the write to this owner directly, now or by a hint.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import WIDE, Answer, NodeId, RelayReply, RelayWrite, Sets, Write, WriteReply, encode
from ringwise.core.peers.requests import Peers
from ringwise.core.replication.replica import Replica
from ringwise.core.replication.writes.batch import WriteBatch, WriteRequest
from ringwise.core.replication.writes.frames import WriteFrames

PATIENCE = 0.4  # request timeouts. Then there is still time to send the write directly


@dataclass(eq=False, slots=True)
class _Crossing(Request):
    """A request that carries writes to a relay in another data centre, and collects the answers of all owners there."""

    sender: RelaySender
    writes: WriteRequest  # the request for the owner that is the relay
    waits_for: dict[NodeId, WriteRequest]
    id: int
    started_ms: float

    @property
    def row_keys(self) -> Sequence[bytes]:
        return self.writes.row_keys

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, RelayReply):
            self.sender.receive(self, message.owner, message.reply)
        elif isinstance(message, WriteReply):
            self.sender.receive(self, self.writes.peer, message)

    def lost(self, peer: NodeId) -> None:
        self.sender.end(self)

    forgotten = lost


class RelaySender:
    """The coordinator's side of relaying."""

    def __init__(self, shared: SharedState, frames: WriteFrames) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._clock = shared.clock
        self._now = shared.now
        self._frames = frames
        self._crossings: dict[int, _Crossing] = {}  # unanswered, by id: the oldest first
        self.relayed = 0  # writes that went to a relay
        self.repeated = 0  # writes that an owner then had to get directly
        self._deadlines = shared.timers.watch(self._crossings, PATIENCE * shared.config.request_timeout_ms, self._check)

    def send(self, batch: WriteBatch, by_owner: dict[NodeId, Sequence[int]], is_fallback: bool) -> None:
        """Sends the writes that can go by relays. It leaves in `by_owner` the ordinals that each owner has to get directly."""
        if batch.is_repair:  # A local read has found nothing wrong in other data centres.
            for owner in batch.replicas.distant:
                by_owner.pop(owner, None)
        if is_fallback or batch.in_pages or batch.is_synced:
            return
        topology = self._topology
        everything = batch.tally.ordinals
        distant = {owner for owner in by_owner if owner in topology.distant and self._peers.is_up(owner)}
        groups: dict[tuple[NodeId, ...], list[int]] = {}
        for replicas, ordinals in batch.by_set(everything):
            by_datacenter: dict[str, list[NodeId]] = {}
            for owner in replicas.writers:
                if owner in distant and not self._frames.to_offer(batch, owner, ordinals):
                    by_datacenter.setdefault(topology.datacenter_of[owner], []).append(owner)
            for owners in by_datacenter.values():
                if len(owners) > 1:
                    groups.setdefault(tuple(owners), []).extend(ordinals)
        for group, some in groups.items():
            some.sort()
            requests = [WriteRequest(batch, owner, some, self._peers.next_id(), batch.started_ms) for owner in group]
            if self._cross(requests, self._frames.chunk(requests[0])):
                batch.pending.update(dict.fromkeys(requests))
                for owner in group:
                    if left := sorted(set(by_owner.pop(owner)).difference(some)):
                        by_owner[owner] = left

    def _cross(self, requests: list[WriteRequest], chunk: bytes) -> bool:
        """Sends `chunk` to one of the owners in `requests`, as their relay. Returns False if that is not possible.

        All these owners must be up, and in the same data centre.
        """
        # A coordinator keeps its relay, so that its writes keep their order. Different coordinators take different ones.
        relay = requests[self._topology.rank % len(requests)]
        count = len(requests[0].ordinals)
        crossing = _Crossing(
            self, relay, {each.peer: each for each in requests}, self._peers.next_id(), self._now.now_ms
        )
        others = [each.peer for each in requests if each is not relay]
        batch = relay.batch
        are_sets = batch.blind and batch.span == WIDE
        message = RelayWrite(
            crossing.id, batch.epoch, self._clock.last, chunk, b"", count, others, are_sets, span=batch.span
        )
        if not self._peers.ask(relay.peer, crossing, encode(message)):
            return False
        self._crossings[crossing.id] = crossing
        self._deadlines.note_new()
        self.relayed += count
        return True

    def receive(self, crossing: _Crossing, owner: NodeId, reply: WriteReply | None) -> None:
        """Counts an owner's answer that a relay has brought.

        If the owner refuses, or `reply` is None because the relay cannot reach it, the writes are sent to that owner
        directly.
        """
        request = crossing.waits_for.get(owner)
        if request is None:
            return
        if reply is None or reply.refused:
            self._repeat(crossing, owner)
        else:
            request.batch.counter.acknowledged(request, reply)
            if request not in request.batch.pending:
                del crossing.waits_for[owner]
        if not crossing.waits_for:
            self.end(crossing)

    def end(self, crossing: _Crossing) -> None:
        """Stops waiting for a relay, and sends the writes directly to the owners that have not answered through it."""
        self._crossings.pop(crossing.id, None)
        self._peers.answered(crossing.writes.peer, crossing.id)
        while crossing.waits_for:
            self._repeat(crossing, next(iter(crossing.waits_for)))

    def _repeat(self, crossing: _Crossing, owner: NodeId) -> None:
        request = crossing.waits_for.pop(owner)
        self.repeated += len(request.ordinals)
        self.send_directly(request)

    def send_directly(self, request: WriteRequest) -> None:
        """Sends a request straight to its owner, without a relay.

        An owner outside the level's scope gets hints instead, because the link between the data centres may be congested.
        """
        batch = request.batch
        if request.peer in batch.sets[request.ordinals[0]].distant or not batch.counter.ask(request):
            batch.counter.lost(request)

    def _check(self, crossing: _Crossing) -> float:
        """Gives up a relay that has not answered in time. Returns the deadline of its request."""
        if (due_ms := crossing.started_ms + PATIENCE * self._peers.timeout_ms) <= self._now.now_ms:
            self.end(crossing)
        return due_ms


@dataclass(eq=False, slots=True)
class _PassedOn(Request):
    """A write that this node has passed on. The answers go back to its coordinator."""

    peers: Peers
    coordinator: Link
    message: RelayWrite
    pending: dict[NodeId, set[int]]  # the ordinals that each owner has still to answer for
    id: int
    started_ms: float

    def answer(self, link: Link, message: Answer) -> None:
        if not isinstance(message, WriteReply):
            return
        owner = link.peer
        if message.ordinals and not message.refused:
            missing = self.pending.setdefault(owner, set(range(self.message.count)))
            missing.difference_update(message.ordinals)
        if message.refused or not (message.ordinals and self.pending[owner]):
            self.peers.answered(owner, self.id)
        self.peers.post(self.coordinator, encode(RelayReply(self.message.id, owner, message)))

    def lost(self, peer: NodeId) -> None:
        self.peers.post(self.coordinator, encode(RelayReply(self.message.id, peer, None)))


class Relay:
    """Stores the writes that come from another data centre, and passes them on to the other owners in this one."""

    def __init__(self, shared: SharedState, replica: Replica) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._clock = shared.clock
        self._now = shared.now
        self._replica = replica
        self._linked: dict[NodeId, int] = {}  # by peer: this node's greatest stamp when their link came up

    def link_up(self, peer: NodeId) -> None:
        self._linked[peer] = self._clock.last

    def receive(self, link: Link, message: RelayWrite) -> None:
        """Stores the records, and passes them on to the owners that the message names, with the coordinator's epoch and
        stamp.
        """
        kind = Sets if message.are_sets else Write
        self._replica.write(link, kind(message.id, message.epoch, message.stamp, message.chunk, span=message.span))
        peers = self._peers
        request = _PassedOn(peers, link, message, {}, peers.next_id(), self._now.now_ms)
        frame = encode(kind(request.id, message.epoch, message.stamp, message.chunk, span=message.span))
        for owner in message.others:
            if not (self._may_pass_on(link, message, owner) and peers.ask(owner, request, frame)):
                request.lost(owner)

    def _may_pass_on(self, link: Link, message: RelayWrite, owner: NodeId) -> bool:
        """Returns whether the owner is up, the coordinator is a member, and the write is no older than the link to the owner.

        A new link may mean that the owner has restarted, and has forgotten which stamps to refuse. An old write could then
        revive a deleted value (V8).
        """
        is_member = link.peer not in self._topology.former
        # V7: the clock may have been set back.
        linked = self._linked[owner] = min(self._linked.get(owner, 0), self._clock.last)
        return is_member and self._peers.is_up(owner) and message.stamp >= linked
