"""Write quorums (Dynamo, sections 4.5 and 4.6; rules R2, R4): sends batches to the owners, and counts their acknowledgements.

    batch ─┬─▶ commit log of this node ─────────────────▶ its own acknowledgement ─┐
           ├─▶ other owners ────────────────────────────▶ theirs ──────────────────┼─▶ W acknowledgements ─▶ the clients get OK
           └─▶ a fallback node for an owner that is down ▶ its acknowledgement ────┘   too few ─▶ unknown outcome

Invariant: nothing is sent, and no own acknowledgement counts, before the batch is in the log (core/turn_end.py).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence
from itertools import compress, count

from ringwise.core import turn_end
from ringwise.core.cluster.quorum import LOST, Replicas
from ringwise.core.consistency import STRONG
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.merging import shadowing, versions
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import UnknownOutcome, as_unknown
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.leases.granter import Granter
from ringwise.core.local.proposals import has_found
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.batch import AWAITS_LOG, picker
from ringwise.core.peers.chunks import encode_chunk, encode_offers, encode_rows
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, WriteReply, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replication.large_writes import LARGE_BYTES
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.replication.writes.batch import WriteBatch, WriteBatches, WriteRequest
from ringwise.core.replication.writes.relay import RelaySender
from ringwise.core.replication.writes.shadowed import ShadowedWrites
from ringwise.core.sink import Then
from ringwise.wire.frame import Frame


class WriteQuorum:
    """Sends write batches to the owners, counts their acknowledgements, and answers each write when W owners have it.

    A write's *ordinal* is its index in its batch. A *request* is the part of a batch that goes to one peer. A *stamp* is a
    timestamp of the hybrid clock. A *plain SET* is a SET that reads nothing, whereas an *update* is a read-modify-write under
    the key's lease.

    A SET is *hidden* if an owner has a version with a greater stamp, which wins over the SET (V5). An *objection* is an
    acknowledgement that reports such a stamp. A hidden SET is written again with a newer stamp. It is *contested* if an
    update may have read its value meanwhile, because a second write would then apply the SET twice.
    """

    def __init__(
        self,
        shared: SharedState,
        batches: WriteBatches,
        linearizable: ByConsensus,
        granter: Granter,
        hints: HintedHandoff,
        fallbacks: Fallbacks,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._journal = shared.journal
        self._pending_groups = shared.pending_rows.groups
        self._long_steps = shared.long_steps
        self._me = self._peers.me
        self._batches = batches
        self._sent = batches.sent
        self._linearizable = linearizable
        self._leaseholder_of = granter.leaseholder_of
        self._hints = hints
        self._fallbacks = fallbacks
        self._shadowed_writes = ShadowedWrites(shared, batches, linearizable)
        self.note_narrow = self._shadowed_writes.note_narrow
        self.relays = RelaySender(shared, self)
        self.unlogged: list[WriteBatch] = []  # the end of the turn takes them, and calls `count_logged` when it is time
        self.unsynced: list[WriteBatch] = []  # like `unlogged`, but these wait for the disk in every sync mode
        # Requests that an owner has refused because it has a newer topology. It gets the writes again under that topology.
        self._stale: dict[WriteRequest, WriteRequest] = {}
        self._objected: dict[int, WriteBatch] = {}  # by id: batches whose objections wait for a slow owner
        watch = shared.timers.watch
        timeout_ms = shared.config.request_timeout_ms
        self._objection_deadlines = watch(self._objected, 0, self._check_objections)
        self._deadlines = watch(self._sent, timeout_ms, self._check, self._long_steps.announced)
        self._stale_deadlines = watch(self._stale, 0, self._check_stale)

    @property
    def is_quiescent(self) -> bool:
        """Returns True unless a refused write waits to be sent again under a newer topology.

        Tombstone collection waits for True, because such a write could bring back a deleted value (V8).
        """
        return not self._stale

    # -- sending

    def send(self, batch: WriteBatch) -> None:
        """Logs a closed batch if this node stores it, and queues it for the other owners.

        For an owner that is down or cannot be reached, it asks a fallback node or keeps hints.
        """
        # hot path
        batch.counter = self
        batch.begin(self._peers, self._topology, self._now.now_ms)
        if batch.in_pages:  # the owners get an offer, and fetch what they lack (core/transfer/catch_up.py)
            changed = [row[:4] for row in batch.rows if row[2] != row[3][:8]]
            if changed and batch.local:
                self._journal.log_staged(encode_rows(changed))
            batch.chunk = encode_offers([(slot, row_key, b"", record) for slot, row_key, _, record, _, _ in batch.rows])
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
        if self._pending_groups and batch.blind and not batch.sloppy:
            batch.behind_pending = frozenset(compress(count(), map(self._shared.pending_rows.has, batch.row_keys)))
        batch.place = self._me
        by_owner = batch.by_owner()
        # A node that was an owner when it made the write is no fallback node at levels that count owners only. It has no vote.
        is_fallback = by_owner.pop(self._me, None) is None and batch.local and batch.sloppy
        if is_fallback:
            self._take_place(batch, by_owner)
        if batch.stored_at in by_owner:
            del by_owner[batch.stored_at]
            batch.tally.add(batch.stored_at, batch.tally.ordinals)
            if batch.is_synced and batch.is_healthy and batch.need == 2:
                batch.are_others_spare = True
        if batch.is_repair:  # a local read has found nothing wrong in other data centres
            by_owner = {owner: all_ for owner, all_ in by_owner.items() if owner not in batch.replicas.distant}
        if self._topology.spans_datacenters and not (is_fallback or batch.in_pages or batch.is_synced):
            self._send_to_relays(batch, by_owner)
        ask = self._peers.ask
        is_shared = not (batch.is_mixed or batch.has_collections)
        frame: Frame = b""
        for owner, ordinals in by_owner.items():
            request = WriteRequest(batch, owner, ordinals, batch.id, batch.started_ms)
            frame = (is_shared and frame) or self._frame(request)
            if not ask(owner, request, frame):
                self._missed(request)
                continue
            batch.pending[request] = None
            if not batch.is_healthy and not self._peers.is_up(owner):
                batch.note_lack(owner)
                for replicas, some in batch.by_set(ordinals):
                    self._ask_fallback(batch, owner, replicas, some)
        if not batch.local:
            self.fail_hopeless(batch)

    def _take_place(self, batch: WriteBatch, by_owner: dict[NodeId, Sequence[int]]) -> None:
        """Makes this node, as a fallback node, take the place of one owner for the batch (R2).

        That owner is removed from `by_owner`, so the batch is not sent to that owner. This node keeps hints for that owner
        instead.
        """
        batch.by_fallback = frozenset(batch.tally.ordinals)
        owner = self._fallbacks.own_place(batch.replicas, filter(batch.replicas.has_vote, by_owner))
        if owner is not None:
            batch.place = owner
            batch.fallbacks += ((batch.replicas, self._me, owner),)
            del by_owner[owner]
            self._hints.keep(owner, batch.row_keys, True)

    def _send_to_relays(self, batch: WriteBatch, by_owner: dict[NodeId, Sequence[int]]) -> None:
        """Sends the writes for several owners in another data centre to only one of these owners, which passes them on (R10).

        `by_owner` has the ordinals that each owner still has to get. The ordinals that were sent are removed from it, and
        the caller sends the rest directly.
        """
        topology = self._topology
        everything = batch.tally.ordinals
        distant = {owner for owner in by_owner if owner in topology.distant and self._peers.is_up(owner)}
        groups: dict[tuple[NodeId, ...], list[int]] = {}
        for replicas, ordinals in batch.by_set(everything):
            by_datacenter: dict[str, list[NodeId]] = {}
            for owner in replicas.writers:
                if owner in distant and not self._to_offer(batch, owner, ordinals):
                    by_datacenter.setdefault(topology.datacenter_of[owner], []).append(owner)
            for owners in by_datacenter.values():
                if len(owners) > 1:
                    groups.setdefault(tuple(owners), []).extend(ordinals)
        for group, some in groups.items():
            some.sort()
            requests = [WriteRequest(batch, owner, some, self._peers.next_id(), batch.started_ms) for owner in group]
            if self.relays.send(requests, self._chunk(requests[0])):
                batch.pending.update(dict.fromkeys(requests))
                for owner in group:
                    if left := sorted(set(by_owner.pop(owner)).difference(some)):
                        by_owner[owner] = left

    def send_directly(self, request: WriteRequest) -> None:
        """Sends a request straight to its owner, after another owner in that data centre has failed to pass the writes on.

        If the owner's answer does not count at the batch's consistency level, this node only keeps hints for the owner,
        because the link between the data centres may be congested.
        """
        if request.peer in request.batch.sets[request.ordinals[0]].distant or not self._ask(request):
            self.lost(request)

    def _ask(self, request: WriteRequest) -> bool:
        """Sends the request to its peer. Returns False if it cannot be sent."""
        return self._peers.ask(request.peer, request, self._frame(request))

    def _frame(self, request: WriteRequest) -> Frame:
        """Returns the encoded message with the writes of a request.

        If a disk page of a record is unreadable, the message has the small records whole. For each large record it then has
        only a list of changes without their data, and the peer fetches the data that it lacks.
        """
        # hot path
        batch = request.batch
        try:
            chunk = self._chunk(request)
        except PageUnreadable:
            chunk = encode_offers([(row[0], row[1], b"", row[3]) for row in picker(request.ordinals)(batch.rows)])
        kind = messages.Write
        if batch.is_synced:
            kind = messages.SpareWrite if batch.are_others_spare else messages.SyncedWrite
        kind = messages.Sets if batch.blind and batch.need > 1 else kind
        write = kind(request.id, batch.epoch, self._clock.last, chunk, request.stands_for, span=batch.span)
        return encode(write) if len(chunk) < LARGE_BYTES else messages.encode_large(write)

    def _chunk(self, request: WriteRequest) -> bytes:
        """Returns the encoded keys and records of a request.

        If the peer may have missed a change of a large collection, the result only lists that collection's changes. The peer
        then fetches the data that it lacks.
        """
        # hot path
        batch = request.batch
        ordinals = request.ordinals
        if request.is_far_behind:  # no patch of a large string fits its state, and it has not fetched the string
            rows = picker(ordinals)(batch.rows)
            return encode_rows(
                [
                    (slot, row_key, base, record.encoded() if type(record) is LargeString else record)
                    for slot, row_key, base, record, _, _ in rows
                ]
            )
        offered = self._to_offer(batch, request.peer, ordinals) if batch.has_collections else ()
        if len(ordinals) == len(batch.rows) and not offered:
            return batch.chunk
        pick = picker(ordinals)
        if offered or batch.in_pages:
            return encode_rows([row[:4] for row in pick(batch.rows)], offered)
        return encode_chunk(pick(batch.slots), pick(batch.row_keys), pick(batch.sent[0]), pick(batch.sent[1]))

    def _to_offer(self, batch: WriteBatch, peer: NodeId, ordinals: Sequence[int]) -> set[int]:
        """Finds the writes of large collections of which the peer may have missed an earlier change, and returns their
        indexes in `ordinals` (V3).

        The latest change alone would not bring the peer up to date. So the peer gets a list of all changes of such a
        collection, and fetches those that it lacks.
        """
        # hot path
        hints = self._hints
        if (hints.ready and not hints.waiting) or not batch.has_collections or batch.in_pages:
            return set()
        return {
            at
            for at, (_, row_key, _, record, _, _) in enumerate(picker(ordinals)(batch.rows))
            if isinstance(record, IndexedCollection)
            and record.rows
            and (not hints.ready or peer in hints.hints_of(row_key))
        }

    def _missed(self, request: WriteRequest, ordinals: Sequence[int] | None = None) -> None:
        """Keeps hints for the writes at `ordinals`, which the request's peer has not stored (R4).

        If `ordinals` is None, the peer has missed the whole request. The writes then go to a fallback node if possible, and
        only the rest get hints (R2). If this node has no copy of the batch, it neither keeps hints nor asks a fallback node.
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
        """Sends the writes at these ordinals to a fallback node in the place of `owner`, and returns whether they were sent
        (R2).

        They are not sent if the level is not sloppy, the batch has timed out, a large collection would have to be fetched, or
        no fallback node is available.
        """
        if not (batch.sloppy and replicas.has_vote(owner)):
            return False
        if batch.started_ms + self._peers.timeout_ms < self._now.now_ms:
            return False  # the client has its answer, and a fallback node would be late at once
        if batch.has_collections and any(is_stub(batch.sent[1][i]) for i in ordinals):
            return False  # it would have to fetch a whole large collection
        places = {node: place for each, node, place in batch.fallbacks if each == replicas}
        for node in self._fallbacks.for_owner(replicas, owner, places):
            request = WriteRequest(batch, node, ordinals, self._peers.next_id(), batch.started_ms, None, owner)
            if self._ask(request):
                batch.fallbacks += ((replicas, node, owner),)
                batch.pending[request] = None
                return True
        return False

    # -- acknowledgements

    def count_logged(self, batches: list[WriteBatch]) -> None:
        """Counts this node's own acknowledgement of these batches, now that the commit log has them."""
        for batch in batches:
            batch.end_log_wait()
            self._count(batch, batch.place, batch.tally.ordinals)
            if batch.tally.open and not batch.is_healthy:
                self.fail_hopeless(batch)

    def give_up_log(self, batches: list[WriteBatch]) -> None:
        """Stops waiting for this node's own acknowledgement of these batches, because the commit log has failed (S3).

        Writes that cannot reach their level without this node fail.
        """
        for batch in batches:
            batch.end_log_wait()
            self.fail_hopeless(batch)

    def acknowledged(self, request: WriteRequest, reply: WriteReply) -> None:
        """Counts a peer's acknowledgement, and answers the writes that now have enough copies.

        An owner and its fallback node together count as one copy, because the fallback node deletes its copy after the hinted
        handoff (R2).
        """
        # hot path
        batch = request.batch
        fresh = request.count_answer(self._peers, reply.ordinals and request.in_batch(reply.ordinals))
        for at, record in reply.hidden:
            batch.sinks[request.ordinals[at]].hides(record, batch.records[request.ordinals[at]])
        if reply.pending and not batch.sloppy:
            batch.behind_pending = batch.behind_pending.union(request.in_batch(reply.pending))
        if request.stands_for:
            batch.by_fallback = batch.by_fallback.union(fresh)
        elif reply.term and not (batch.blind or batch.is_repair):
            sinks = batch.sinks
            owner = request.peer
            batch_id = batch.id
            term = reply.term
            for i in fresh:
                sinks[i].acknowledged(owner, batch_id, term)
        if not batch.tally.open or batch.are_others_spare:
            return
        if reply.higher or batch.objections:
            self._count_with_objections(request, reply, fresh)
        else:
            self._count(batch, request.stands_for or request.peer, fresh)

    def _count_with_objections(self, request: WriteRequest, reply: WriteReply, fresh: Sequence[int]) -> None:
        """Counts an acknowledgement for the writes at the ordinals `fresh`, but puts its objections aside (V5).

        Objections count last, once no other owner is worth waiting for. If the owners without an objection are enough for W,
        a hidden SET is not written again. That is intended: an update may already have read the SET's value at those owners,
        and a second write would undo that update.
        """
        batch = request.batch
        shadowed = {request.ordinals[at] for at, _ in reply.higher}
        if shadowed:
            batch.objections += ((request, reply, [i for i in fresh if i in shadowed]),)
            self._objected[batch.id] = batch
            self._objection_deadlines.note_new()
        self._count(batch, request.owner, [i for i in fresh if i not in shadowed])
        self._count_objections(batch, self._waiting_sets(batch))

    def _waiting_sets(self, batch: WriteBatch) -> Container[int]:
        """Returns the ordinals of the hidden SETs whose objections have to wait for the answers of other owners."""
        if not (batch.objections and batch.blind):
            return ()
        if batch.lacks_owner:
            return self._contested(batch)
        if all(each.peer in batch.replicas.distant for each in batch.pending):
            return ()
        return {ordinal for _, _, ordinals in batch.objections for ordinal in ordinals}

    def _count_objections(self, batch: WriteBatch, spared: Container[int] = ()) -> None:
        """Counts the objections that were put aside, and notes their greater stamps, so that the SETs are written again.

        Objections to the writes at the `spared` ordinals go on waiting.
        """
        objections = batch.objections
        batch.objections = ()
        stamps = batch.greater_stamps
        objectors = defaultdict[int, set[NodeId]](set)
        for request, _, ordinals in objections:
            for ordinal in ordinals:
                objectors[ordinal].add(request.owner)
        for request, reply, ordinals in objections:
            for at, stamp in reply.higher:
                if (ordinal := request.ordinals[at]) not in spared:
                    stamps[ordinal] = max(stamp, stamps.get(ordinal, 0))
                    if batch.blind:
                        self._note_contest(batch, ordinal, reply, at, objectors[ordinal])
            if left := [i for i in ordinals if i in spared]:
                batch.objections += ((request, reply, left),)
        for request, _, ordinals in objections:
            self._count(batch, request.owner, [i for i in ordinals if i not in spared])

    def _note_contest(
        self, batch: WriteBatch, ordinal: int, reply: WriteReply, at: int, objectors: set[NodeId]
    ) -> None:
        """Adds a hidden SET to `batch.contested` if an update may have read the SET's value (V5).

        `ordinal` is the SET's index in the batch, and `at` is its index in the objection `reply`. `objectors` are the owners
        that have objected to the SET.
        """
        row_key = batch.row_keys[ordinal]
        replicas = batch.sets[ordinal]
        if batch.need > 2 and len(objectors) < len(replicas.writers) - 1:
            named = {each for other, each in zip(reply.contested, reply.leaseholders, strict=False) if other == at}
            if own := self._leaseholder_of(row_key):
                named.add(own)
            # If the other owners are no majority, an objector has granted the lease of each update that can read the SET.
            are_others_few = 2 * (len(replicas.writers) - len(objectors)) <= len(replicas.owners)
            can_tell = are_others_few and named <= {self._me, *objectors}
            if named and not (can_tell and self._is_unread_here(batch, ordinal)):
                batch.contested += ((ordinal, batch.may_follow_greater_stamp(ordinal)),)
        elif not batch.below_majority:
            # The leaseholder is this node or an owner that objects, so it can tell.
            is_told = (at, b"") in zip(reply.contested, reply.leaseholders, strict=False)
            if is_told or has_found(
                self._batches.proposed, row_key, batch.records[ordinal], batch.greater_stamps[ordinal]
            ):
                batch.contested += ((ordinal, False),)

    def _is_unread_here(self, batch: WriteBatch, ordinal: int) -> bool:
        """Returns whether this node still has the hidden SET, and no update of its own has read it."""
        row_key = batch.row_keys[ordinal]
        record = batch.records[ordinal]
        local = self._store.find(batch.slots[ordinal], row_key)
        if not local or shadowing.is_replaced(record, local):
            return False
        return not has_found(self._batches.proposed, row_key, record, batch.greater_stamps[ordinal])

    def _contested(self, batch: WriteBatch) -> set[int]:
        """Returns the ordinals of the hidden SETs that must not be written again yet, because an update may have read them
        at an owner that has not answered (V5).

        Such a SET waits until that owner answers, or until a later write replaces the SET on this node. With W above two,
        even a replaced SET waits until the answers show that no majority had the greater stamp before the SET began. If the
        silent owner seems to be down, a SET waits in only two cases: that owner has the key's lease, or an update has
        replaced the SET on another node.
        """
        found = set()
        objectors = {self._me, *(request.peer for request, _, _ in batch.objections)}
        for request, reply, _ in batch.objections if batch.blind else ():
            for at, _ in reply.higher:
                i = request.ordinals[at]
                leaseholders = {
                    each for ordinal, each in zip(reply.contested, reply.leaseholders, strict=False) if ordinal == at
                }
                if (own := self._leaseholder_of(batch.row_keys[i])) and own not in leaseholders:
                    reply.contested.append(at)  # the write of that update may come later than its release
                    reply.leaseholders.append(own)
                    leaseholders.add(own)
                is_doubtful = leaseholders - objectors - batch.tally.answered(i) if batch.lacks_owner else leaseholders
                local = self._store.find(batch.slots[i], batch.row_keys[i]) if is_doubtful else None
                needs_answers = batch.need > 2 and not batch.lacks_owner and batch.may_follow_greater_stamp(i)
                if local and (needs_answers or not shadowing.is_replaced(batch.records[i], local)):
                    found.add(i)
        return found

    def refused(self, request: WriteRequest, link: Link, message: WriteReply) -> None:
        """Handles a reply in which a peer has refused some or all writes of a request.

        Depending on the reason, the writes are sent again, wait for a newer topology, begin anew as linearizable writes, or
        count as missed. Writes that can no longer reach their level fail.
        """
        batch = request.batch
        peer = link.peer
        refused = [(request.ordinals[at], reason) for at, reason in message.refused]
        reasons = {reason for _, reason in refused}
        sync_topology(self._peers, self._topology, link, reasons)
        if refusals.BEHIND in reasons:  # it gets the topology, and then the request again
            if not self._ask(request):
                self.lost(request)
            return
        if refusals.NO_ROOM in reasons:
            self._fallbacks.refused(peer)
            self._peers.answered(peer, request.id)
            self.lost(request)
            return
        if message.ordinals:
            self.acknowledged(request, message)
        if refusals.LACKING in reasons and request in batch.pending and not (batch.in_pages or request.is_far_behind):
            request.is_far_behind = True  # it fetches the rest in pages, and takes the new changes alone meanwhile
            if self._ask(request):
                return
        batch.note_lack(request.owner)
        linearizable = [ordinal for ordinal, reason in refused if reason == refusals.LINEARIZABLE]
        if linearizable and request in batch.pending:
            request.count_answer(self._peers, linearizable)
            self._make_steps(batch, linearizable)
        is_void = self._me in self._topology.former or batch.prefix not in self._live
        is_stale = refusals.STALE in reasons and not is_void
        if is_stale and request in batch.pending and batch.epoch == self._topology.epoch:
            self._peers.answered(peer, request.id)
            self._stale[request] = request  # until the newer topology is here
            self._stale_deadlines.note_new()
            return
        if request in batch.pending:
            missed = request.count_answer(self._peers, [ordinal for ordinal, _ in refused])
            # Other nodes would refuse a stamp that is too far ahead, too. And `move` has sent stale writes again.
            whole = len(missed) == len(request.ordinals) and refusals.FAR_STAMP not in reasons and not is_stale
            self._missed(request, None if whole else missed)
        self.fail_hopeless(batch)

    def _make_steps(self, batch: WriteBatch, ordinals: Sequence[int]) -> None:
        """Begins the plain SETs at these ordinals anew as Paxos writes, because an owner has refused them (V10).

        The owner's reason is that their keys are linearizable, or are about to become so. If the batch has other writes than
        plain SETs, nothing happens. Those writes succeed if enough other owners acknowledge them, and otherwise their outcome
        is unknown.
        """
        for ordinal in ordinals if batch.blind else ():
            version = versions.newest(batch.records[ordinal])
            if version is not None and batch.tally.close(ordinal):
                bucket = self._buckets.get(int.from_bytes(batch.row_keys[ordinal][:BUCKET_NUMBER_BYTES], "big"))
                sink = batch.sinks[ordinal]
                index = batch.indexes[ordinal]
                self._linearizable.write_again(key_of(batch.row_keys[ordinal]), version, sink, index, bucket)

    def _count(self, batch: WriteBatch, owner: NodeId, ordinals: Sequence[int]) -> None:
        """Counts the copy of `owner` for the writes at these ordinals, and answers the writes that now have enough copies.

        A SET that a greater stamp hides is written again first (V5).
        """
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
        if batch.replicas.distant:
            self.note_narrow(((batch.row_keys[i], records[i]) for i in reached), batch.span)
        if batch.below_majority or batch.greater_stamps:
            reached = self._shadowed_writes.complete(batch, reached)
        if batch.behind_pending and not (batch.below_majority or batch.replicas.distant):
            reached = [i for i in reached if not (i in batch.behind_pending and self._answers_later(batch, i))]
        for i in reached:
            sinks[i].stored(indexes[i], records[i])

    def _answers_later(self, batch: WriteBatch, ordinal: int) -> bool:
        """Delays the answer to a SET until a transaction that is changing the same key has ended. Returns True if it delays
        the answer (R21).

        The SET is ordered after the transaction, so the SET's client must be able to read all changes of the transaction once
        it has the answer. Nothing is delayed if the bucket no longer exists.
        """
        row_key = batch.row_keys[ordinal]
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        if (bucket := self._buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES]))) is None:
            return False
        then = Then(
            lambda _: sink.stored(index, batch.records[ordinal]), lambda error: sink.failed(index, as_unknown(error))
        )
        self._linearizable.run(key_of(row_key), Step(READ_LATEST), STRONG, then, 0, bucket)
        return True

    # -- writes that do not reach their level

    def lost(self, request: WriteRequest) -> None:
        """Stops waiting for a request whose peer will not answer.

        The unanswered writes go to a fallback node, or get hints. Writes that can no longer reach W owners fail.
        """
        if request in request.batch.pending:
            del request.batch.pending[request]
            self._missed(request, None if request.missing is None else request.unanswered)
        self.fail_hopeless(request.batch)

    def fail_hopeless(self, batch: WriteBatch) -> None:
        """Fails the writes of a batch that can no longer get W acknowledgements.

        Some nodes may have stored these writes, so their clients are told that the outcome is unknown.
        """
        waiting_sets = self._waiting_sets(batch)
        self._count_objections(batch, waiting_sets)
        tally = batch.tally
        own = {batch.place} if batch.state is AWAITS_LOG else set()
        unreached = tally.unreached()
        pending = {} if batch.are_others_spare else batch.pending
        if tally.is_uniform and not batch.is_mixed and all(request.missing is None for request in pending):
            waiting = own.union([request.owner for request in pending])
            if tally.open and batch.replicas.outcome(tally.answered(0), waiting, tally.need) is not LOST:
                return  # mostly, so that no single write has to be looked at
        awaited = {i: set(own) for i in unreached if i not in waiting_sets}
        for request in pending if unreached else ():
            for i in awaited.keys() & request.unanswered:
                awaited[i].add(request.owner)
        for i, waiting in awaited.items():
            if batch.sets[i].outcome(tally.answered(i), waiting, tally.need) is LOST:
                self._fail(batch, i)
        if not tally.open:
            self._sent.pop(batch.id, None)

    def _fail(self, batch: WriteBatch, ordinal: int, detail: str = "") -> None:
        """Fails the write at this ordinal with UnknownOutcome, unless its client has an answer already."""
        tally = batch.tally
        if tally.close(ordinal):
            self._shadowed_writes.remember(batch, [ordinal])
            error = UnknownOutcome(needed=tally.need, acknowledged=tally.acknowledged(ordinal), detail=detail)
            batch.sinks[ordinal].failed(batch.indexes[ordinal], error)

    def give_up(self, detail: str, ended: frozenset[bytes] | None = None) -> None:
        """Fails all writes that are sent but unanswered, with an UnknownOutcome that has the text `detail`.

        If `ended` is given, it has the key prefixes of flushed or dropped buckets, and only the writes to those buckets fail
        (T5).
        """
        for batch in [batch for batch in self._sent.values() if ended is None or batch.prefix in ended]:
            del self._sent[batch.id]
            for ordinal in batch.tally.unreached():
                self._fail(batch, ordinal, detail)
        for request in [each for each in self._stale if ended is None or each.batch.prefix in ended]:
            del self._stale[request]

    def _renew(self, batch: WriteBatch) -> None:
        """Restarts the timeout of a batch and its requests, because an owner is still indexing a large collection (B6)."""
        batch.started_ms = self._now.now_ms
        for request in batch.pending:
            if self._peers.is_up(request.peer):
                self._peers.renew(request.peer, request)

    def _check(self, batch: WriteBatch) -> float:
        """Fails the unanswered writes of a batch if its deadline has passed. Returns that deadline."""
        is_large = batch.has_collections and len(batch.chunk) >= LARGE_BYTES
        if is_large and self._long_steps.since_ms(batch.slots[0], 0) > batch.started_ms:
            self._renew(batch)
        if (due_ms := batch.started_ms + self._peers.timeout_ms) <= self._now.now_ms:
            del self._sent[batch.id]
            for ordinal in batch.tally.unreached():
                self._fail(batch, ordinal)
        return due_ms

    def _check_objections(self, batch: WriteBatch) -> float:
        """Counts a batch's objections once the other owners are overdue, and returns the time from which they are overdue.

        Objections to contested SETs go on waiting.
        """
        slow_ms = batch.started_ms + self._peers.hedge_ms(())
        if not (batch.objections and batch.id in self._sent):
            del self._objected[batch.id]
        elif slow_ms <= self._now.now_ms:
            self._count_objections(batch, self._contested(batch))
        return slow_ms

    def _check_stale(self, request: WriteRequest) -> float:
        """Gives up a request that has waited a whole timeout for a newer topology. Returns the request's deadline."""
        if (due_ms := request.started_ms + self._peers.timeout_ms) <= self._now.now_ms:
            del self._stale[request]
            self.lost(request)
        return due_ms

    # -- a change of owners

    def move(self) -> None:
        """Moves the unfinished writes of slots that have changed owners into new batches for the present owners (T4, T5).

        The writes keep their version ids, and are sent under the new topology. An owner may have refused a write because this
        node's topology was outdated. If such a write is not sent again, this node keeps a hint for that owner.
        """
        changed = self._topology.changed
        stale = list(self._stale)
        self._stale.clear()
        for batch in dict.fromkeys((*self._sent.values(), *(request.batch for request in stale))):
            moved = [i for i, slot in enumerate(batch.slots) if changed[slot] > batch.epoch]
            self._batches.send_again(batch, [i for i in moved if batch.tally.close(i)])
            if not batch.tally.open:
                self._sent.pop(batch.id, None)
        for request in stale:
            if request in request.batch.pending:  # its peer lacks writes whose clients have their answer
                del request.batch.pending[request]
                self._missed(request, request.unanswered)
                self.fail_hopeless(request.batch)
