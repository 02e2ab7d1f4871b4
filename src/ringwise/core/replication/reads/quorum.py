"""Read quorums (Dynamo, section 4.5; rules R1 to R3): asks as many owners as a batch needs, and counts their answers.

    digests of this node's records ─▶ other owners ─▶ R answers ─▶ equal: answered   ─▶ different: read_repair.py merges them

An owner sends its record only if the digest differs. A read has no effect, so it may ask another owner at any time: when a link
breaks, or when an answer is slow.

If too few owners are up for a sloppy level, fallback nodes make up the number. One that has no copy knows nothing of the key, so
it counts only when an owner has answered.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any

from ringwise.core import turn_end
from ringwise.core.cluster.machines import FAR
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.data.collections import collection_sync, deltas
from ringwise.core.data.collections.collection_excerpts import is_excerpt, lacks_only_sums
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.merging import versions
from ringwise.core.data.record import EXCERPT, FORM_AT, PATCH, STUB
from ringwise.core.data.strings import patches
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import ReadNotAnswered
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.batch import AWAITS_LOG, picker
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, ReadReply, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replication.reads.at_owner import ReadsAtOwner
from ringwise.core.replication.reads.batch import ReadBatch, ReadRequest
from ringwise.core.replication.reads.pending import PendingReads
from ringwise.core.replication.reads.read_repair import ReadAgain, ReadRepair
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.sink import MEMBERS
from ringwise.core.transfer.catch_up import CatchUp

FETCHES_MAX = 3  # of a large collection from one owner for one read
_PARTS = bytes([STUB]), bytes([EXCERPT]), bytes([PATCH])  # the forms of records that have only a part of a value
_ONLY_BYTES = frozenset([bytes])
_checksum_of = itemgetter(slice(8))


class ReadQuorum:
    """Sends batches of reads to the owners, counts their answers, and answers each read when R copies are known.

    A read is identified by its *ordinal*, its index in its batch. Several *readers*, such as clients' commands, may share
    one read. A *fallback node* answers in the place of an owner that is down, as in Dynamo's sloppy quorum.

    For a large value, an owner may answer with a *stub*, which has no data and only says which changes the owner has. It may
    also answer with an *excerpt*, which has only the members that the readers have named. This node may then have to *fetch*
    the rest from that owner.
    """

    def __init__(
        self,
        shared: SharedState,
        linearizable: ByConsensus,
        fallbacks: Fallbacks,
        catch_up: CatchUp,
        at_owner: ReadsAtOwner,
        read_again: ReadAgain,
        pending: PendingReads,
    ) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._loader = shared.loader
        self._at_owner = at_owner
        self._pending = pending
        self._fallbacks = fallbacks
        self._catch_up = catch_up
        self.repair = ReadRepair(shared, linearizable, catch_up, read_again)
        self.sent: dict[int, ReadBatch] = {}  # unanswered, by id: the oldest first
        # This node's own records count for these when the log is synced (R3). The end of the turn takes them.
        self.unsynced: list[ReadBatch] = []
        self._rotation = 0  # spreads the requests over the owners
        self._deadlines = shared.timers.watch(self.sent, self._config.hedge_ms, self._check)

    # -- asking

    def send(self, batch: ReadBatch) -> None:
        """Begins the reads of a batch. If this node has copies of the keys, it counts them as answers. It then asks as many
        other owners as the reads still need, and sends them the digests of its own records.
        """
        # hot path
        batch.counter = self
        batch.begin(self._peers, self._topology, self._now.now_ms, reading=True)
        tally = batch.tally
        if batch.about or not _ONLY_BYTES.issuperset(map(type, batch.records)):
            batch.digests = list(map(partial(self._digest, batch), tally.ordinals))
        else:
            batch.digests = [*map(_checksum_of, batch.records)]
        # R3, R7: such a read shows only what is on the disk.
        batch.synced = batch.level is not None and (
            batch.level.synced or (batch.level.repair and self._store.sync_mode == "batch")
        )
        self.sent[batch.id] = batch
        self._deadlines.note_new()
        if batch.owned and batch.synced:
            batch.state = AWAITS_LOG
            self.unsynced.append(batch)
            self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
        elif batch.owned:
            self._count(batch, tally.ordinals)
        elif batch.is_fallback:
            copies = self._copies(batch, tally.ordinals, {})
            batch.asked.append((self._peers.me, copies))
            self._count(batch, copies)
        are_all_near = batch.replicas.datacenter is not None or not self._topology.spans_datacenters
        if tally.open and not (batch.is_healthy and are_all_near and self._ask_fewest(batch)):
            self.ask_more(batch)

    def _ask_fewest(self, batch: ReadBatch) -> bool:
        """Asks only as many owners as the reads need, for a batch whose owners are all up. Returns False if a send fails."""
        # hot path
        self._rotation += 1
        if batch.is_mixed:
            chosen = self._by_distance(batch) if self._topology.distances and not batch.raw else self._spread(batch)
            return all(map(partial(self._ask, batch, request_id=batch.id), chosen, chosen.values()))
        for owner in self._other_owners(batch, 0)[: batch.need - batch.owned]:
            if not self._ask(batch, owner, batch.tally.ordinals, batch.id):
                return False
        return True

    def _other_owners(self, batch: ReadBatch, ordinal: int) -> list[NodeId]:
        """Returns the owners of the read at this ordinal, without this node, in the order in which they are to be asked."""
        # hot path
        others = [*batch.sets[ordinal].serving]
        if batch.owned:
            others.remove(self._peers.me)
        # R11: the owners at which updates acquire leases, since only these keep a new linearizable flag from refusing the write.
        if batch.raw or not others:
            others.sort()
            if slow := self._topology.slow:
                others.sort(key=lambda owner: slow.get(owner, 0))
            return others
        first = (self._rotation + ordinal) % len(others)
        others = others[first:] + others[:first]
        if self._topology.distances:
            others.sort(key=self._topology.distances.__getitem__)
        return others

    def _by_distance(self, batch: ReadBatch) -> dict[NodeId, list[int]]:
        """Chooses the nearest owners for each read. Returns a dictionary that maps each chosen owner to the ordinals of the
        reads to send it.

        Among equally near owners, it prefers those that were already chosen for other reads, so that fewer requests are
        needed.
        """
        # hot path
        distances = self._topology.distances
        missing = batch.need - batch.owned
        chosen: dict[NodeId, list[int]] = {}
        by_set: dict[int, list[list[int]]] = {}
        for ordinal, identity in enumerate(map(id, batch.sets)):
            if (requests := by_set.get(identity)) is None:
                owners = self._other_owners(batch, ordinal)
                if not chosen.keys().isdisjoint(owners):
                    owners.sort(key=lambda owner: (distances[owner], owner not in chosen))
                requests = by_set[identity] = [chosen.setdefault(owner, []) for owner in owners[:missing]]
            for ordinals in requests:
                ordinals.append(ordinal)
        return chosen

    def _spread(self, batch: ReadBatch) -> dict[NodeId, list[int]]:
        """Chooses owners for each read, regardless of distance. Returns a dictionary that maps each chosen owner to the
        ordinals of the reads to send it.

        It prefers owners that were already chosen for other reads, so that fewer requests are needed. The exception is a
        batch with reads that bypass consensus (`batch.raw`), such as the read of a read-modify-write. That batch asks the
        owners in a fixed order, so that it reaches the owners that grant the key's lease.
        """
        # hot path
        me = self._peers.me
        missing = batch.need - batch.owned
        shift = self._rotation
        chosen: dict[NodeId, list[int]] = {}
        if batch.raw or not missing:
            for ordinal in batch.tally.ordinals:
                for owner in self._other_owners(batch, ordinal)[:missing]:
                    chosen.setdefault(owner, []).append(ordinal)
            return chosen
        for ordinal, replicas in enumerate(batch.sets):
            wanted = missing
            owners = replicas.serving
            for owner in owners if shift & 1 else reversed(owners):
                if owner in chosen:
                    chosen[owner].append(ordinal)
                    if not (wanted := wanted - 1):
                        break
            else:
                others = [owner for owner in owners if owner != me and owner not in chosen]
                for owner in (others * 2)[(shift + ordinal) % len(others) :][:wanted]:
                    chosen[owner] = [ordinal]
        return chosen

    def _digest(self, batch: ReadBatch, ordinal: int) -> bytes:
        """Returns the digest of this node's record for the read at this ordinal. The digest is sent with the read, and an
        owner replies with data only if its own record does not match.

        The digest is usually the record's checksum. For a large value, the digest instead says which changes this node has,
        so that the owner sends only the missing ones. A read of a whole collection still uses the checksum if its consistency
        level waits for read repair, because the copies must then be entirely equal (R3).
        """
        record = batch.records[ordinal]
        names = batch.names(ordinal)
        is_checksum = (batch.repair and names is None) or (type(record) is bytes and not batch.about)
        try:
            return (
                record[:8]
                if is_checksum and type(record) is not LargeString
                else without_waiting(collection_sync.question, record, names)
            )
        except PageCold, PageUnreadable:  # an owner that differs then answers with a stub
            return record[:8]

    def ask_more(self, batch: ReadBatch, extra: int = 0) -> None:
        """Sends each unfinished read of the batch to as many further nodes as it needs for its quorum, plus `extra` more. A
        read fails if too few nodes are left to answer it.
        """
        self._rotation += 1
        chosen: dict[tuple[NodeId, bool], list[int]] = {}
        hopeless: list[int] = []
        for replicas, asked, answers, ordinals in _alike(batch):
            # R10: any of the owners may be the one that its data centre needs.
            missing = len(replicas.owners) if replicas.by_datacenter else batch.need - answers + extra
            nodes = self._candidates(batch, replicas, asked)[:missing] if missing > 0 else []
            if answers + len(nodes) < batch.need:
                hopeless += ordinals
                continue
            for node in nodes:
                chosen.setdefault((node, node not in replicas.owners), []).extend(ordinals)
        own = chosen.pop((self._peers.me, True), None)
        sent = [
            self._ask(batch, node, sorted(ordinals), self._peers.next_id(), is_fallback)
            for (node, is_fallback), ordinals in chosen.items()
        ]
        if own:  # its copies have counted before, so it has none of these
            batch.asked.append((self._peers.me, own))
            self._note_no_copy(batch, self._peers.me, own)
        for ordinal in hopeless:
            self.fail(batch, ordinal)
        if not batch.tally.open:
            self.sent.pop(batch.id, None)
        elif own or not all(sent):
            self.ask_more(batch)

    def _candidates(self, batch: ReadBatch, replicas: Replicas, asked: Sequence[NodeId]) -> list[NodeId]:
        """Returns the nodes that a read may still ask, the best first, without those in `asked`.

        These are the owners that are up. Fallback nodes follow if too few owners are up, and the consistency level allows a
        sloppy quorum.
        """
        up = self._peers.up(replicas.serving)
        candidates = [owner for owner in up if owner not in asked]
        shift = self._rotation % len(candidates) if candidates else 0
        candidates = candidates[shift:] + candidates[:shift]
        if distances := self._topology.distances:  # An owner may have left since the batch was opened.
            candidates.sort(key=lambda owner: distances.get(owner, FAR))
        if self._topology.spans_datacenters and replicas.datacenter is None:
            candidates = self._peers.nearest(candidates)
        too_few = len(up) + batch.owned < batch.need  # R2: a slow owner is no reason to ask a fallback node
        if too_few and batch.level is not None and batch.level.sloppy:
            available = self._fallbacks.available(replicas, reading=True)
            skipped = asked if batch.is_fallback else (*asked, self._peers.me)
            candidates += [node for node in available if node not in skipped]
        return candidates

    def _ask(
        self, batch: ReadBatch, node: NodeId, ordinals: Sequence[int], request_id: int, is_fallback: bool = False
    ) -> bool:
        """Sends the reads at these ordinals to one node. Returns False if the request cannot be sent."""
        # hot path
        request = ReadRequest(batch, node, ordinals, request_id, batch.started_ms, None, is_fallback)
        batch.asked.append((node, ordinals))
        if not self._peers.ask(node, request, self._frame(request)):
            return False
        batch.pending[request] = None
        return True

    def _frame(self, request: ReadRequest) -> bytes:
        # hot path
        batch = request.batch
        columns: tuple[Any, Any, Any] = batch.slots, batch.row_keys, batch.digests
        if len(request.ordinals) < len(batch.slots):
            pick = picker(request.ordinals)
            columns = pick(batch.slots), pick(batch.row_keys), pick(batch.digests)
        if not request.is_fallback:
            return encode(messages.Read(request.id, batch.epoch, batch.synced, *columns))
        absent = self._absent_owners(request)
        return encode(messages.FallbackRead(request.id, batch.epoch, batch.synced, *columns, absent=absent))

    def _absent_owners(self, request: ReadRequest) -> tuple[NodeId, ...]:
        owners = {owner for ordinal in request.ordinals for owner in request.batch.sets[ordinal].serving}
        return tuple(sorted(owner for owner in owners if not self._peers.is_up(owner)))

    # -- answers

    def count_synced(self, batches: list[ReadBatch]) -> None:
        """Counts this node's own records as answers for these batches. The batches may show only durable data, so they have
        waited for the commit log to be synced, which has now happened.
        """
        for batch in batches:
            batch.end_log_wait()
            self._count(batch, batch.tally.ordinals)

    def give_up_sync(self, batches: list[ReadBatch]) -> None:
        """Asks other owners to answer these batches in the place of this node. The batches have waited for this node's commit
        log to be synced, but the log has failed (S3).
        """
        for batch in batches:
            batch.end_log_wait()
            self.ask_more(batch)

    def receive(self, request: ReadRequest, link: Link, message: ReadReply) -> None:
        """Handles a node's reply to some or all reads of a request.

        Whole records count at once. A stub or an excerpt of a large value may count only after the rest was fetched (V4).
        """
        # hot path
        batch = request.batch
        asked = request.ordinals
        if message.pending:
            for at in message.pending:
                self._pending.take_over(batch, asked[at])
        if len(asked) < batch.tally.count and (message.ordinals or message.differing or message.refused):
            message = ReadReply(  # with the ordinals in the batch
                message.id,
                list(request.in_batch(message.ordinals)),
                [(asked[at], record) for at, record in message.differing],
                [(asked[at], reason) for at, reason in message.refused],
            )
        if message.differing or request.to_fetch:
            parts = [each for each in message.differing if each[1][FORM_AT : FORM_AT + 1] in _PARTS]
            if parts:
                message.differing[:] = [
                    (at, patches.expanded(batch.records[at], each)) for at, each in message.differing
                ]
            to_fetch = {
                ordinal for ordinal, record in parts and message.differing if _is_to_fetch(batch, ordinal, record)
            }
            if to_fetch or request.to_fetch:
                self._fetch_collections(request, link, message, to_fetch)
                return
        self._receive_records(request, link, message)

    def _receive_records(self, request: ReadRequest, link: Link, message: ReadReply) -> None:
        """Counts a node's reply whose records need no fetch. Records that differ from this node's are kept, to be merged when
        their read has enough answers. The ordinals in `message` refer to the whole batch.

        A read that the node has refused goes to other nodes. If the reason is that the two nodes' topologies differ, the read
        is instead repeated once both have the newer topology.
        """
        # hot path
        batch = request.batch
        peer = link.peer
        if message.refused:
            reasons = {reason for _, reason in message.refused}
            sync_topology(self._peers, self._topology, link, reasons)
            if refusals.BEHIND in reasons:  # it gets the topology, and then the request again
                self._peers.ask(peer, request, self._frame(request))
                return
        if message.ordinals or not message.refused:
            fresh = request.count_answer(self._peers, message.ordinals)
            if message.differing or request.is_fallback:
                differing = dict(message.differing)
                if request.is_fallback:
                    answered = fresh
                    fresh = self._copies(batch, fresh, differing)
                    self._note_no_copy(batch, peer, sorted({*answered}.difference(fresh)))
                for ordinal in differing.keys() & fresh:
                    batch.differing.setdefault(ordinal, []).append(differing[ordinal])
            self._count(batch, fresh, peer)
            if batch.without_copy:
                self._count_beside_owner(batch, fresh)
        if message.refused:
            self._peers.answered(peer, request.id)
            stale = {i for i, reason in message.refused if reason == refusals.STALE}
            # These reads begin again when the peer's newer topology is here.
            request.missing = stale.intersection(request.unanswered)
            if not request.missing:
                batch.pending.pop(request, None)
        if message.refused or request.is_fallback:
            self.ask_more(batch)

    def _copies(self, batch: ReadBatch, ordinals: Sequence[int], differing: dict[int, bytes]) -> list[int]:
        """Returns those of the ordinals for which an answering fallback node has a copy of the key. It also adds them to
        `batch.by_fallback`, the set of reads for which a fallback node's answer counts (R2).

        `differing` has, by ordinal, the fallback node's records that differ from this node's records.
        """
        records = batch.records
        copies = [i for i in ordinals if _is_copy(differing.get(i, records[i]), records[i])]
        batch.by_fallback = batch.by_fallback.union(copies)
        return copies

    def _note_no_copy(self, batch: ReadBatch, node: NodeId, ordinals: Sequence[int]) -> None:
        """Notes that the fallback node `node` has no copy of the keys at these ordinals. Such an answer tells nothing about
        a key, so it counts towards the quorum only once an owner has answered too (R2).
        """
        batch.without_copy = batch.without_copy or {}
        for ordinal in ordinals:
            batch.without_copy.setdefault(ordinal, []).append(node)
        self._count_beside_owner(batch, ordinals)

    def _count_beside_owner(self, batch: ReadBatch, ordinals: Sequence[int]) -> None:
        """Counts the earlier answers of fallback nodes that have no copy of the key, for the reads at these ordinals. Such
        answers count only together with an owner's answer, so reads that no owner has answered yet are skipped (R2).
        """
        tally = batch.tally
        by_node: dict[NodeId, list[int]] = {}
        for ordinal in filter(tally.is_open, ordinals):
            if not tally.answered(ordinal).isdisjoint(batch.sets[ordinal].serving):
                for node in batch.lacking_copy(ordinal):
                    by_node.setdefault(node, []).append(ordinal)
        for node, some in by_node.items():
            batch.by_fallback = batch.by_fallback.union(some)
            self._count(batch, some, node)

    def _fetch_collections(self, request: ReadRequest, link: Link, message: ReadReply, ordinals: set[int]) -> None:
        """Begins to fetch the large values at `ordinals` from the peer, and counts the rest of its reply now (V4)."""
        request.to_fetch |= ordinals
        answered = message.ordinals or (() if message.refused else request.ordinals)
        others = [ordinal for ordinal in answered if ordinal not in ordinals]
        if others or message.refused:
            differing = [pair for pair in message.differing if pair[0] not in ordinals]
            self._receive_records(request, link, ReadReply(message.id, others, differing, message.refused))
        if request.to_fetch.issuperset(request.unanswered):  # else the peer still loads some keys (B4)
            self._peers.answered(link.peer, request.id)  # the pages may take long, and the peer is not late
        batch = request.batch
        for ordinal, reply in message.differing:
            if ordinal in ordinals and self._waits_for(batch, ordinal, reply):
                batch.fetching = batch.fetching or {}
                batch.fetching[ordinal, link.peer] = reply
                self._fetch(request, link, ordinal, reply, batch.records[ordinal])

    def _waits_for(self, batch: ReadBatch, ordinal: int, reply: bytes) -> bool:
        """Returns whether any reader at this ordinal still waits for a large collection to be fetched. `reply` is a peer's
        stub or excerpt of the collection.

        Before it decides, it may redirect to an owner the readers whose commands can run there (at_owner.py). It does so if
        this node is no owner. It also does so if this node is an owner that is still copying the collection, and `reply`
        shows more changes than this node has. Without that last condition, two owners that copy from each other could send
        their readers back and forth.
        """
        if not batch.tally.is_open(ordinal):
            return False
        goes_away = not batch.owned or (
            self._catch_up.is_copying(batch.row_keys[ordinal])
            and _changes_in(reply) > _changes_in(batch.records[ordinal])
        )
        if not (goes_away and self._at_owner.take_over(batch, ordinal)):
            return True
        if not batch.tally.open:
            self.sent.pop(batch.id, None)
        return False

    def _long_fetches(self, batch: ReadBatch) -> set[int]:
        """Returns the ordinals whose readers need all members of a collection that is being fetched. The caller does not
        fail these reads at the deadline.

        It also tells these readers that their read takes long, so that later operations on the key need not wait for it.
        """
        ordinals = set()
        for (ordinal, _), reply in list((batch.fetching or {}).items()):
            if self._waits_for(batch, ordinal, reply) and batch.level and batch.sinks[ordinal].need() == MEMBERS:
                batch.sinks[ordinal].reads_at_length(batch.indexes[ordinal])
                ordinals.add(ordinal)
        return ordinals

    def _fetch(
        self, request: ReadRequest, link: Link, ordinal: int, reply: bytes, known: bytes, tries: int = FETCHES_MAX
    ) -> None:
        """Fetches from the peer what this node lacks of a large value, and then calls `_fetched`.

        `reply` is the stub or excerpt that the peer has answered with, and `known` is the state that this node has.
        """
        then = partial(self._fetched, request, link, ordinal, reply, tries - 1)
        batch = request.batch
        slot = batch.slots[ordinal]
        row_key = batch.row_keys[ordinal]
        if batch.owned and ordinal not in batch.raw and collection_sync.lacks_only_drops(known, reply):
            then(known)
        elif batch.owned:  # if this takes many pages, an excerpt has to do
            self._catch_up.bring(link.peer, slot, row_key, then, peer_waits=is_excerpt(reply))
        else:
            known = known if collection_sync.continues(reply, known) else b""
            self._catch_up.fetch(link.peer, slot, row_key, known, then)

    def _fetched(
        self, request: ReadRequest, link: Link, ordinal: int, reply: bytes, tries: int, record: bytes | None
    ) -> None:
        """Counts a fetched large value, `record`, as the peer's answer to the read at this ordinal. `record` is None if the
        fetch has failed.

        `reply` is the stub or excerpt with which the peer answered first. `record` may lack changes that a stub shows,
        because the read may have shared a fetch that had begun earlier. The value is then fetched again, up to `tries` more
        times.
        """
        if request not in request.batch.pending or request.batch.id not in self.sent:
            return
        if is_excerpt(reply):
            try:
                record = reply if record is None else versions.merge(record, reply)
            except PageUnreadable:
                record = None
        elif record is not None and tries and not collection_sync.has_all(record, reply):
            self._fetch(request, link, ordinal, reply, record, tries)
            return
        (request.batch.fetching or {}).pop((ordinal, link.peer), None)
        if record is None:
            self._receive_records(request, link, ReadReply(request.id, [], [], [(ordinal, refusals.DAMAGED)]))
        else:
            self._receive_records(request, link, ReadReply(request.id, [ordinal], [(ordinal, record)], []))

    def _on_new_machine(self, batch: ReadBatch, ordinals: Sequence[int], node: NodeId) -> list[int]:
        """Returns those of the ordinals for which the answer of `node` may count. It may not count if another node on the
        same machine has already counted for that read, because a quorum has to span different machines (R2).
        """
        new: list[int] = []
        for replicas, some in batch.by_set(ordinals):
            domain = self._fallbacks.failure_domain(replicas)
            new += [i for i in some if domain(node) not in map(domain, batch.tally.answered(i))]
        return sorted(new)

    def _count(self, batch: ReadBatch, ordinals: Sequence[int], peer: NodeId = b"") -> None:
        """Counts the answer of `peer`, by default this node, and answers the reads that now have enough answers.

        Reads whose copies differ go to read repair.
        """
        # hot path
        if batch.by_fallback:
            ordinals = self._on_new_machine(batch, ordinals, peer or self._peers.me)
        reached = batch.tally.add(peer or self._peers.me, ordinals)
        if not reached:
            return
        if not batch.tally.open:
            self.sent.pop(batch.id, None)
        sinks = batch.sinks
        indexes = batch.indexes
        records = batch.records
        differing = batch.differing
        for i in batch.by_fallback.intersection(reached) if batch.by_fallback else ():
            self._fallbacks.counted(batch.row_keys[i], reading=True)
            sinks[i].fallback_counted(indexes[i])
            if i in batch.raw and batch.lacking_copy(i):  # an update asks
                sinks[i].owners_differ(indexes[i])
        # T4: a reader that follows another document may ask the other one of two partners. So both get the record first (R3).
        merges = batch.replicas.partner is not None and batch.repair
        for i in reached:
            if merges or i in differing:
                self.repair.answer(batch, i)
            else:
                sinks[i].found(indexes[i], records[i])

    def fail(self, batch: ReadBatch, ordinal: int) -> None:
        """Fails the read at this ordinal with ReadNotAnswered, unless it has ended already."""
        tally = batch.tally
        if tally.close(ordinal):
            error = ReadNotAnswered(needed=tally.need, acknowledged=tally.acknowledged(ordinal))
            batch.sinks[ordinal].failed(batch.indexes[ordinal], error)

    def _check(self, batch: ReadBatch) -> float:
        """Asks one more owner if answers are slow, and fails the reads past their deadline. Returns the time of the next
        check.
        """
        age_ms = self._now.now_ms - batch.started_ms
        hedge_ms = self._config.hedge_ms
        if age_ms < hedge_ms:
            return batch.started_ms + hedge_ms
        long = self._long_fetches(batch)
        if age_ms < self._peers.timeout_ms:
            slow_ms = self._peers.hedge_ms(dict(batch.asked)) + self._least_delay_ms(batch)
            if age_ms >= slow_ms + hedge_ms * batch.hedges:
                batch.hedges += 1
                self.ask_more(batch, extra=1)
            return batch.started_ms + min(self._peers.timeout_ms, slow_ms + hedge_ms * batch.hedges)
        if batch.level is None and self._catch_up.is_copying(batch.row_keys[0]):
            self._loader.refuse_waiting(batch.row_keys[0])  # S4: a lost collection takes as long as it is large
        else:
            if not long:
                self.sent.pop(batch.id, None)
            for ordinal in batch.tally.unreached():
                if ordinal not in long:
                    self.fail(batch, ordinal)
        return self._now.now_ms + hedge_ms

    def _least_delay_ms(self, batch: ReadBatch) -> float:
        """Returns how far the least delayed of the other owners is behind with reads. An owner's delay is the age of the
        oldest read request that it has not answered. The result is at most half of the request timeout.

        The caller waits this much longer before it asks a further owner. If all owners are behind, a further request would be
        no quicker, and would add to their load (B3).
        """
        now_ms = self._now.now_ms
        delays_ms = []
        for owner in self._peers.up({owner for replicas in batch.sets for owner in replicas.serving}):
            reads = (each for each in self._peers.unanswered(owner) if type(each) is ReadRequest)
            delays_ms.append(now_ms - next((each.started_ms for each in reads), now_ms))
        return min(self._peers.timeout_ms / 2, min(delays_ms, default=0.0))


def _alike(batch: ReadBatch) -> Iterable[tuple[Replicas, Sequence[NodeId], int, Sequence[int]]]:
    """Groups the unfinished reads of a batch, so that all reads of a group have to ask the same further nodes.

    Returns a tuple for each group: the nodes that store the keys, the nodes that were already asked, the number of answers
    that each read has received or still expects, and the reads' indexes in the batch.
    """
    tally = batch.tally
    own = batch.state is AWAITS_LOG
    if not tally.open:
        return ()
    if tally.is_uniform and not (batch.asked or batch.is_mixed):  # so that no single read has to be looked at
        return [(batch.replicas, (), tally.acknowledged(0) + own, tally.ordinals)]
    asked: dict[int, list[NodeId]] = {ordinal: [] for ordinal in tally.unreached()}
    for node, ordinals in batch.asked:
        for ordinal in asked.keys() & ordinals:
            asked[ordinal].append(node)
    awaited = Counter(ordinal for request in batch.pending for ordinal in request.unanswered)
    if batch.without_copy:  # these answers will count with that of an owner
        for ordinal in {at for request in batch.pending if not request.is_fallback for at in request.unanswered}:
            awaited[ordinal] += len({*batch.lacking_copy(ordinal)} - tally.answered(ordinal))
    groups: dict[object, tuple[Replicas, Sequence[NodeId], int, list[int]]] = {}
    for ordinal, nodes in asked.items():
        replicas = batch.sets[ordinal]
        answers = tally.acknowledged(ordinal) + awaited[ordinal] + own
        groups.setdefault((id(replicas), answers, *nodes), (replicas, nodes, answers, []))[3].append(ordinal)
    return groups.values()


def _is_to_fetch(batch: ReadBatch, ordinal: int, record: bytes) -> bool:
    """Returns whether this node has to fetch more of a large value before an owner's answer, `record`, counts for the read at
    index `ordinal`.

    It always has to if the answer is a *stub*, which has no data. An *excerpt*, which has only the requested members of a
    collection, is usually enough. The exception is a read by an owner that is about to change those members. That owner also
    has to know which older versions the members have replaced, or a removed member could come back (V3).
    """
    if is_excerpt(record):
        try:
            return batch.owned and ordinal in batch.raw and not lacks_only_sums(batch.records[ordinal], record)
        except PageUnreadable:
            return True
    return is_stub(record)


def _changes_in(record: bytes) -> int:
    """Returns how many writes a record includes, which is the sum of the counters in its version vector.

    `record` may be a *stub*, which has no data and stands for a large collection. The result is then the number of writes
    that this collection includes.
    """
    seen = collection_sync.progress_of(record) if is_stub(record) else versions.seen_dots(record)
    return sum(seen.vector.values())


def _is_copy(reply: bytes, local_record: bytes = b"") -> bool:
    """Returns whether `reply` shows that a fallback node, which stands in for an owner that is down, has a full copy of the
    key.

    An empty reply is no copy. Nor is a record that has only the changes that the fallback node has received as a stand-in
    (V3). A reply may also consist only of the changes on top of `local_record`, this node's own record. The fallback node
    then has a copy if `local_record` is a full copy.
    """
    record = local_record if deltas.is_delta(reply) else reply
    return bool(record) and not versions.is_partial(record)
