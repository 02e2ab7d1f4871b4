"""Write quorums (Dynamo, sections 4.5 and 4.6; rules R2, R4): sends batches to the owners, and counts their acknowledgements.

    batch ─┬─▶ commit log of this node ─────────────────▶ its own acknowledgement ─┐
           ├─▶ other owners ────────────────────────────▶ theirs ──────────────────┼─▶ W acknowledgements ─▶ the clients get OK
           └─▶ a fallback node for an owner that is down ▶ its acknowledgement ────┘   too few ─▶ unknown outcome

The rarer cases have modules beside this one: refused_writes.py, objections.py and shadowed.py for a write that an owner's version
hides, relay.py for other data centres, and frames.py for large values.

Invariant: nothing is sent, and no own acknowledgement counts, before the batch is in the log (core/turn_end.py).
"""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core import turn_end
from ringwise.core.cluster.quorum import LOST, Replicas
from ringwise.core.errors import UnknownOutcome
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.leases.granter import Granter
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.batch import AWAITS_LOG
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, WriteReply
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.replication.writes.batch import WriteBatch, WriteBatches, WriteRequest
from ringwise.core.replication.writes.frames import WriteFrames
from ringwise.core.replication.writes.objections import Objections
from ringwise.core.replication.writes.refused_writes import RefusedWrites
from ringwise.core.replication.writes.relay import RelaySender
from ringwise.core.replication.writes.shadowed import ShadowedWrites
from ringwise.wire.frame import Frame


class WriteQuorum:
    """Sends write batches, and answers each write when W owners have it."""

    def __init__(
        self,
        shared: SharedState,
        batches: WriteBatches,
        linearizable: ByConsensus,
        granter: Granter,
        hints: HintedHandoff,
        fallbacks: Fallbacks,
    ) -> None:
        self._peers = shared.peers
        self._me = shared.peers.me
        self._topology = shared.topology
        self._now = shared.now
        self._turn = shared.turn
        self._journal = shared.journal
        self._pending_rows = shared.pending_rows
        self._sent = batches.sent
        self._hints = hints
        self._fallbacks = fallbacks
        self.unlogged: list[
            WriteBatch
        ] = []  # The end of the turn takes them, and calls `count_logged` when it is time.
        self.unsynced: list[WriteBatch] = []  # like `unlogged`, but these wait for the disk in every sync mode
        self._frames = WriteFrames(shared, hints)
        self.shadowed = ShadowedWrites(shared, batches, linearizable)
        self.relays = RelaySender(shared, self._frames)
        self._objections = Objections(shared, batches, granter)
        timeout_ms = shared.config.request_timeout_ms
        self._deadlines = shared.timers.watch(self._sent, timeout_ms, self._check, shared.long_steps.announced)
        self.refused_writes = RefusedWrites(shared, batches, linearizable, fallbacks)

    # -- sending

    def send(self, batch: WriteBatch) -> None:
        """Logs a closed batch if this node stores it, and sends it to the other owners, or to fallback nodes in their place."""
        # hot path
        batch.counter = self
        batch.begin(self._peers, self._topology, self._now.now_ms)
        if batch.in_pages:
            self._frames.offer(batch)
        else:
            batch.chunk = encode_chunk(batch.slots, batch.row_keys, batch.sent[0], batch.sent[1])
        self._sent[batch.id] = batch
        self._deadlines.note_new()
        if batch.local:
            batch.state = AWAITS_LOG
            if not batch.in_pages:
                self._journal.log_staged(batch.chunk)
            if batch.blind and self._journal.watched:
                self._journal.note_stored(batch.row_keys)
            (self.unsynced if batch.is_synced else self.unlogged).append(batch)
            self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
        if self._pending_rows.groups and batch.blind and not batch.sloppy:
            batch.behind_pending = frozenset(self._pending_rows.among(batch.row_keys))
        batch.place = self._me
        by_owner = batch.by_owner()
        # A node that was an owner when it made the write is no fallback node at levels that count owners only. It has no vote.
        is_fallback = by_owner.pop(self._me, None) is None and batch.local and batch.sloppy
        if is_fallback:
            self._take_place(batch, by_owner)
        if by_owner.pop(batch.stored_at, None) is not None:
            batch.count_stored()
        if self._topology.spans_datacenters:
            self.relays.send(batch, by_owner, is_fallback)
        ask = self._peers.ask
        is_shared = not (batch.is_mixed or batch.has_collections)
        frame: Frame = b""
        for owner, ordinals in by_owner.items():
            request = WriteRequest(batch, owner, ordinals, batch.id, batch.started_ms)
            frame = (is_shared and frame) or self._frames.encode(request)
            if not ask(owner, request, frame):
                self.missed(request)
                continue
            batch.pending[request] = None
            if not batch.is_healthy and not self._peers.is_up(owner):
                batch.note_lack(owner)
                for replicas, some in batch.by_set(ordinals):
                    self._ask_fallback(batch, owner, replicas, some)
        if not batch.local:
            self.fail_hopeless(batch)

    def ask(self, request: WriteRequest) -> bool:
        """Sends the request to its peer. Returns False if it cannot be sent."""
        return self._peers.ask(request.peer, request, self._frames.encode(request))

    # -- owners that are down: sloppy quorums and hints

    def _take_place(self, batch: WriteBatch, by_owner: dict[NodeId, Sequence[int]]) -> None:
        """Makes this node, which coordinates as a fallback node, stand in for one owner (R2).

        That owner is removed from `by_owner`, so it is sent nothing, and this node keeps hints for it.
        """
        batch.by_fallback = frozenset(batch.tally.ordinals)
        owner = self._fallbacks.own_place(batch.replicas, filter(batch.replicas.has_vote, by_owner))
        if owner is not None:
            batch.place = owner
            batch.fallbacks += ((batch.replicas, self._me, owner),)
            del by_owner[owner]
            self._hints.keep(owner, batch.row_keys, True)

    def missed(self, request: WriteRequest, ordinals: Sequence[int] | None = None) -> None:
        """Keeps hints for the writes that the request's peer has not stored (R4), if this node has a copy of them.

        Without `ordinals`, the peer has missed the whole request. The writes then go to a fallback node if possible (R2).
        """
        batch = request.batch
        batch.note_lack(request.owner)
        if not batch.local:
            return
        if not (batch.blind or batch.is_repair or request.stands_for):
            for i in request.ordinals if ordinals is None else ordinals:
                batch.sinks[i].acknowledged(request.peer, batch.id, 0)
        if batch.sent_again:
            ordinals = [i for i in (request.ordinals if ordinals is None else ordinals) if i not in batch.sent_again]
        if ordinals is None:
            groups = batch.by_set(request.ordinals)
            ordinals = [i for each in groups if not self._ask_fallback(batch, request.owner, *each) for i in each[1]]
        if ordinals:
            self._hints.keep(request.owner, [batch.row_keys[i] for i in ordinals], False)

    def _ask_fallback(self, batch: WriteBatch, owner: NodeId, replicas: Replicas, ordinals: Sequence[int]) -> bool:
        """Sends these writes to a fallback node in the place of `owner`, and returns whether it has (R2)."""
        if not (batch.sloppy and replicas.has_vote(owner)):
            return False
        if batch.started_ms + self._peers.timeout_ms < self._now.now_ms:
            return False  # The client has its answer, and a fallback node would be late at once.
        if batch.has_stub(ordinals):
            return False  # It would have to fetch a whole large collection.
        places = {node: place for each, node, place in batch.fallbacks if each == replicas}
        for node in self._fallbacks.for_owner(replicas, owner, places):
            request = WriteRequest(batch, node, ordinals, self._peers.next_id(), batch.started_ms, None, owner)
            if self.ask(request):
                batch.fallbacks += ((replicas, node, owner),)
                batch.pending[request] = None
                return True
        return False

    # -- acknowledgements

    def count_logged(self, batches: list[WriteBatch]) -> None:
        """Counts this node's own acknowledgement of these batches, now that the commit log has them."""
        for batch in batches:
            batch.end_log_wait()
            self.count(batch, batch.place, batch.tally.ordinals)
            if batch.tally.open and not batch.is_healthy:
                self.fail_hopeless(batch)

    def acknowledged(self, request: WriteRequest, reply: WriteReply) -> None:
        """Counts a peer's acknowledgement. An owner and its fallback node count as one copy, because the fallback node deletes
        its copy after the handoff (R2).
        """
        # hot path
        batch = request.batch
        fresh = request.count_answer(self._peers, reply.ordinals and request.in_batch(reply.ordinals))
        if reply.hidden or reply.pending:
            request.note_meetings(reply)
        if request.stands_for:
            batch.by_fallback = batch.by_fallback.union(fresh)
        elif reply.term and not (batch.blind or batch.is_repair):  # R11: This confirms the leases of updates.
            sinks = batch.sinks
            owner = request.peer
            batch_id = batch.id
            term = reply.term
            for i in fresh:
                sinks[i].acknowledged(owner, batch_id, term)
        if not batch.tally.open or batch.are_others_spare:
            return
        if reply.higher or batch.objections:
            self._objections.count(request, reply, fresh)
        else:
            self.count(batch, request.stands_for or request.peer, fresh)

    def refused(self, request: WriteRequest, link: Link, reply: WriteReply) -> None:
        self.refused_writes.receive(request, link, reply)

    def count(self, batch: WriteBatch, owner: NodeId, ordinals: Sequence[int]) -> None:
        """Counts the copy of `owner` for these writes, and answers those that now have W copies."""
        # hot path
        reached = batch.tally.add(owner, ordinals)
        if not reached:
            return
        if not batch.tally.open:
            self._sent.pop(batch.id, None)
        sinks = batch.sinks
        indexes = batch.indexes
        records = batch.records
        for i in sorted(batch.by_fallback.intersection(reached)) if batch.by_fallback else ():
            self._fallbacks.counted(batch.row_keys[i], reading=False)
            sinks[i].fallback_counted(indexes[i])
        if batch.replicas.distant or batch.below_majority or batch.greater_stamps or batch.behind_pending:
            reached = self.shadowed.complete(batch, reached)
        for i in reached:
            sinks[i].stored(indexes[i], records[i])

    # -- writes that do not reach their level

    def lost(self, request: WriteRequest) -> None:
        """Stops waiting for a request whose peer will not answer."""
        if request in request.batch.pending:
            del request.batch.pending[request]
            self.missed(request, None if request.missing is None else request.unanswered)
        self.fail_hopeless(request.batch)

    def give_up_log(self, batches: list[WriteBatch]) -> None:
        """Stops waiting for this node's own acknowledgement of these batches, because the commit log has failed (S3)."""
        for batch in batches:
            batch.end_log_wait()
            self.fail_hopeless(batch)

    def fail_hopeless(self, batch: WriteBatch) -> None:
        """Fails the writes of a batch that can no longer get W acknowledgements."""
        still_objected = self._objections.count_unless_waiting(batch)
        tally = batch.tally
        own = {batch.place} if batch.state is AWAITS_LOG else set()
        unreached = tally.unreached()
        pending = {} if batch.are_others_spare else batch.pending
        if tally.is_uniform and not batch.is_mixed and all(request.missing is None for request in pending):
            waiting = own.union([request.owner for request in pending])
            if tally.open and batch.replicas.outcome(tally.answered(0), waiting, tally.need) is not LOST:
                return  # mostly, so that no single write has to be looked at
        awaited = {i: set(own) for i in unreached if i not in still_objected}
        for request in pending if unreached else ():
            for i in awaited.keys() & request.unanswered:
                awaited[i].add(request.owner)
        for i, waiting in awaited.items():
            if batch.sets[i].outcome(tally.answered(i), waiting, tally.need) is LOST:
                self._fail(batch, i)
        if not tally.open:
            self._sent.pop(batch.id, None)

    def _fail(self, batch: WriteBatch, ordinal: int, detail: str = "") -> None:
        """Fails a write that has no answer yet. Its outcome is unknown, because some nodes may have stored it."""
        tally = batch.tally
        if tally.close(ordinal):
            self.shadowed.remember(batch, [ordinal])
            error = UnknownOutcome(needed=tally.need, acknowledged=tally.acknowledged(ordinal), detail=detail)
            batch.sinks[ordinal].failed(batch.indexes[ordinal], error)

    def _fail_all(self, batch: WriteBatch, detail: str = "") -> None:
        del self._sent[batch.id]
        for ordinal in batch.tally.unreached():
            self._fail(batch, ordinal, detail)

    def give_up(self, detail: str, ended: frozenset[bytes] | None) -> None:
        """Fails the unanswered writes: all of them, or those in the `ended` incarnations of buckets (T5)."""
        for batch in [batch for batch in self._sent.values() if ended is None or batch.prefix in ended]:
            self._fail_all(batch, detail)
        self.refused_writes.give_up(ended)

    def _check(self, batch: WriteBatch) -> float:
        """Fails the unanswered writes of a batch if its deadline has passed. Returns that deadline."""
        self._frames.renew_while_indexed(batch)
        if (due_ms := batch.started_ms + self._peers.timeout_ms) <= self._now.now_ms:
            self._fail_all(batch)
        return due_ms
