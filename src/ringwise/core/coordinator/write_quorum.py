"""Write quorums (Dynamo, sections 4.5 and 4.6; rules R2, R4): sends batches to the owners, and counts their acknowledgements.

    batch ─┬─▶ commit log of this node ─────────────────▶ its own acknowledgement ─┐
           ├─▶ other owners ────────────────────────────▶ theirs ──────────────────┼─▶ W acknowledgements ─▶ the clients get OK
           └─▶ a fallback node for an owner that is down ▶ its acknowledgement ────┘   too few ─▶ unknown outcome

Invariant: nothing is sent, and no own acknowledgement counts, before the batch is in the log (core/turn_end.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile

from ringwise.core.cluster.quorum import LOST
from ringwise.core.coordinator.linearizable_keys import Registers
from ringwise.core.coordinator.shadowed_writes import ShadowedWrites
from ringwise.core.coordinator.write_batch import WriteBatch, WriteBatches
from ringwise.core.coordinator.write_relay import RelaySender
from ringwise.core.data import versions
from ringwise.core.data.indexed_collection import IndexedCollection
from ringwise.core.data.keys import BUCKET_NUMBER_BYTES, key_of
from ringwise.core.errors import UnknownOutcome
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, WriteReply, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replica.shared_state import NodeProtocol, SharedState


class WriteQuorum(NodeProtocol):
    """The write batches of a node that wait for acknowledgements."""

    def __init__(
        self,
        shared: SharedState,
        batches: WriteBatches,
        registers: Registers,
        hints: HintedHandoff,
        fallbacks: Fallbacks,
    ) -> None:
        super().__init__(shared)
        self._me = self._peers.me
        self._batches = batches
        self._sent = batches.sent
        self._registers = registers
        self._hints = hints
        self._fallbacks = fallbacks
        self._shadowed_writes = ShadowedWrites(shared, batches)
        self.relays = RelaySender(shared, self)
        self._unlogged: list[WriteBatch] = []
        # Batches that an owner has refused because it has a newer topology. It gets them again under that topology.
        self._stale: dict[tuple[NodeId, int], WriteBatch] = {}

    @property
    def is_quiescent(self) -> bool:
        """Whether no owner will get a batch again (V8)."""
        return not self._stale

    # -- sending

    def send(self, batch: WriteBatch) -> None:
        """Puts a closed batch into the log of this turn, and into the outboxes of the other owners. HOT"""
        batch.counter = self
        batch.id = self._peers.next_id()
        batch.epoch = self._topology.epoch
        batch.started_ms = self._now.now_ms
        if batch.in_pages:  # the owners get an offer, and fetch what they lack (core/replica/catch_up.py)
            changed = [row[:4] for row in batch.rows if row[2] != row[3][:8]]
            if changed and batch.local:
                self._journal.log_staged(messages.encode_rows(changed))
            batch.chunk = messages.encode_offers(
                [(slot, rkey, b"", record) for slot, rkey, _, record, _, _ in batch.rows]
            )
        elif batch.has_collections:
            batch.chunk = messages.encode_rows([row[:4] for row in batch.rows])
        else:
            batch.chunk = messages.encode_chunk(batch.slots, batch.rkeys, batch.bases, batch.records)
        self._sent[batch.id] = batch
        batch.unlogged = batch.local
        if batch.local:
            if not batch.in_pages:
                self._journal.log_staged(batch.chunk)
            self._unlogged.append(batch)
        frame = self._frame(batch, self._me)  # the same for every owner
        replicas, may_offer = batch.replicas, batch.has_collections
        # A node that was an owner when it made the write is no fallback node at levels that count owners only. It has no vote.
        is_fallback = batch.by_fallback = batch.local and batch.sloppy and self._me not in replicas.writers
        batch.place = self._me
        owners: Sequence[NodeId] = replicas.writers
        if batch.is_repair and replicas.distant:  # a local read has found nothing wrong in other data centres
            owners = [owner for owner in owners if owner not in replicas.distant]
        if self._topology.spans_datacenters and not (is_fallback or batch.in_pages):
            owners = self._send_to_relays(batch, owners)
        for owner in owners:
            if owner == self._me:
                continue
            if is_fallback and replicas.has_vote(owner):  # this node takes the place of the first owner
                is_fallback, batch.place = False, owner
                self._hints.keep(owner, batch.rkeys, True)
            elif self._peers.ask(
                owner, batch, self._frame(batch, owner) if may_offer and self._to_offer(batch, owner) else frame
            ):
                batch.pending[owner] = None
                if batch.sloppy and not self._peers.is_up(owner) and replicas.has_vote(owner):
                    self._ask_fallback(batch, owner)
            else:
                self._missed(batch, owner, None)
        if not batch.local:
            self.fail_hopeless(batch)

    def _send_to_relays(self, batch: WriteBatch, owners: Sequence[NodeId]) -> list[NodeId]:
        """R10: sends the batch once to each other data centre. Returns the owners that do not get it in this way."""
        topology = self._topology
        groups: dict[str, list[NodeId]] = {}
        for owner in owners:
            if owner in topology.distant and self._peers.is_up(owner) and not self._to_offer(batch, owner):
                groups.setdefault(topology.datacenter_of[owner], []).append(owner)
        for group in groups.values():
            if len(group) > 1 and self.relays.send(batch, group):
                batch.pending.update(dict.fromkeys(group))
        return [owner for owner in owners if owner not in batch.pending]

    def send_directly(self, batch: WriteBatch, owner: NodeId) -> None:
        """The batch has not reached this owner through a relay. If it has no vote, it gets a hint: the link may be full."""
        if owner in batch.replicas.distant or not self._peers.ask(owner, batch, self._frame(batch, owner)):
            self.lost(batch, owner)

    def _frame(self, batch: WriteBatch, peer: NodeId) -> bytes:
        owner, offered = batch.fallbacks.get(peer, b""), batch.has_collections and self._to_offer(batch, peer)
        chunk = messages.encode_rows([row[:4] for row in batch.rows], offered) if offered else batch.chunk
        return encode(messages.Write(batch.id, batch.epoch, self._clock.last, chunk, owner))

    def _to_offer(self, batch: WriteBatch, peer: NodeId) -> set[int]:
        """V3: the positions of large collections of which the peer may have missed a change that this node has made. HOT"""
        hints = self._hints
        knows_all = hints.ready and not hints.waiting
        if knows_all or not batch.has_collections or batch.in_pages or peer in batch.far_behind:
            return set()
        return {
            position
            for position, (_, rkey, _, record, _, _) in enumerate(batch.rows)
            if isinstance(record, IndexedCollection)
            and record.rows
            and (not hints.ready or peer in hints.hints_of(rkey))
        }

    def _missed(self, batch: WriteBatch, peer: NodeId, positions: Iterable[int] | None) -> None:
        """R2, R4: a node lacks these writes; None: the whole batch. A fallback node gets the batch, or else this node keeps hints
        beside its own records."""
        if not batch.local:
            return
        owner = batch.fallbacks.get(peer, peer)
        if batch.sent_again:
            missed = batch.tally.positions if positions is None else positions
            positions = [i for i in missed if i not in batch.sent_again]
        if positions is None:
            if batch.sloppy and batch.replicas.has_vote(owner) and self._ask_fallback(batch, owner):
                return
            positions = batch.tally.positions
        self._hints.keep(owner, [batch.rkeys[i] for i in positions], False)

    def _ask_fallback(self, batch: WriteBatch, owner: NodeId) -> bool:
        if batch.started_ms + self._config.request_timeout_ms < self._now.now_ms:
            return False  # the client has its answer, and a fallback node would be late at once
        for node in self._fallbacks.available(batch.replicas):
            if node != self._me and node not in batch.fallbacks:
                batch.fallbacks[node] = owner
                if self._peers.ask(node, batch, self._frame(batch, node)):
                    batch.pending[node] = None
                    return True
                del batch.fallbacks[node]
        return False

    # -- acknowledgements

    def take_unlogged(self) -> list[WriteBatch]:
        """New batches. Once they are in the log, `count_logged` has to be called."""
        unlogged, self._unlogged = self._unlogged, []
        return unlogged

    def count_logged(self, batches: list[WriteBatch]) -> None:
        """The log has these batches, which is this node's own acknowledgement."""
        for batch in batches:
            batch.unlogged = False
            self._count(batch, batch.place, batch.tally.positions)
            if batch.tally.open:
                self.fail_hopeless(batch)

    def give_up_log(self, batches: list[WriteBatch]) -> None:
        """The log has failed (S3), so this node will never acknowledge these batches."""
        for batch in batches:
            batch.unlogged = False
            self.fail_hopeless(batch)

    def receive(self, batch: WriteBatch, link: Link, message: WriteReply) -> None:
        """A node has answered, for all writes of a batch or for some. HOT"""
        if message.higher:
            self._note_stamps(batch, message)
        if message.refused:
            self._refused(batch, link, message)
        else:
            self._count_answer(batch, link.peer, message.positions)

    def acknowledged(self, batch: WriteBatch, owner: NodeId, reply: WriteReply) -> None:
        """An owner has answered through a relay, and refuses nothing."""
        self._note_stamps(batch, reply)
        self._count_answer(batch, owner, reply.positions)

    def _note_stamps(self, batch: WriteBatch, reply: WriteReply) -> None:
        for position, stamp in reply.higher:
            batch.greater_stamps[position] = max(stamp, batch.greater_stamps.get(position, 0))

    def _count_answer(self, batch: WriteBatch, peer: NodeId, positions: Sequence[int]) -> None:
        """R2: an owner and its fallback node count once, because only one copy is left when the hint is handed over."""
        fresh = batch.count_answer(self._peers, peer, positions)
        owner = batch.fallbacks.get(peer, peer)
        if owner != peer:
            batch.by_fallback = True
        self._count(batch, owner, fresh)

    def _refused(self, batch: WriteBatch, link: Link, message: WriteReply) -> None:
        peer = link.peer
        reasons = {reason for _, reason in message.refused}
        sync_topology(self._peers, self._topology, link, reasons)
        if messages.BEHIND in reasons:  # it gets the topology, and then the batch again
            if not self._peers.ask(peer, batch, self._frame(batch, peer)):
                self.lost(batch, peer)
            return
        if messages.NO_ROOM in reasons:
            self._fallbacks.refused(peer)
            self._peers.answered(peer, batch.id)
            self.lost(batch, peer)
            return
        if message.positions:
            self._count_answer(batch, peer, message.positions)
        if (
            messages.LACKING in reasons
            and not batch.in_pages
            and peer in batch.pending
            and peer not in batch.far_behind
        ):
            batch.far_behind.add(peer)  # it fetches the rest in pages, and takes the new changes alone meanwhile
            if self._peers.ask(peer, batch, self._frame(batch, peer)):
                return
        linearizable = [position for position, reason in message.refused if reason == messages.LINEARIZABLE]
        if linearizable and peer in batch.pending:
            batch.count_answer(self._peers, peer, linearizable)
            self._give_to_registers(batch, linearizable)
        is_void = self._me in self._topology.former or batch.prefix not in self._live
        is_stale = messages.STALE in reasons and not is_void
        if is_stale and peer in batch.pending and batch.epoch == self._topology.epoch:
            self._peers.answered(peer, batch.id)
            self._stale[peer, batch.id] = batch  # until the newer topology is here
            return
        if peer in batch.pending:
            refused = batch.count_answer(self._peers, peer, [position for position, _ in message.refused])
            # Other nodes would refuse a stamp that is too far ahead, too. And `move` has sent stale writes again.
            whole = len(refused) == len(batch.rows) and messages.FAR_STAMP not in reasons and not is_stale
            self._missed(batch, peer, None if whole else refused)
        self.fail_hopeless(batch)

    def _give_to_registers(self, batch: WriteBatch, positions: Sequence[int]) -> None:
        """V10: these keys are linearizable, which this owner did not know. A plain SET begins anew; the outcome of others is
        unknown, unless enough owners have not known it, either."""
        for position in positions if batch.blind else ():
            version = versions.newest(batch.records[position])
            if version is not None and batch.tally.close(position):
                bucket = self._buckets.get(int.from_bytes(batch.rkeys[position][:BUCKET_NUMBER_BYTES], "big"))
                sink, index = batch.sinks[position], batch.indexes[position]
                self._registers.write_again(key_of(batch.rkeys[position]), version, sink, index, bucket)

    def _count(self, batch: WriteBatch, owner: NodeId, positions: Sequence[int]) -> None:
        """Counts one more copy, and answers the writes that have enough. HOT"""
        reached = batch.tally.add(owner, positions)
        if not reached:
            return
        if not batch.tally.open:
            self._sent.pop(batch.id, None)
        sinks, indexes, records = batch.sinks, batch.indexes, batch.records
        if batch.by_fallback:
            for i in reached:
                self._fallbacks.counted(batch.rkeys[i], reading=False)
                sinks[i].fallback_counted(indexes[i])
        if batch.below_majority or batch.greater_stamps:
            reached = self._shadowed_writes.complete(batch, reached)
        if len(reached) == len(records):  # mostly, and faster
            for sink, index, record in zip(sinks, indexes, records, strict=True):
                sink.stored(index, record)
            return
        for i in reached:
            sinks[i].stored(indexes[i], records[i])

    # -- writes that do not reach their level

    def lost(self, batch: WriteBatch, peer: NodeId) -> None:
        """The peer will not answer."""
        if peer in batch.pending:
            self._missed(batch, peer, batch.pending.pop(peer))
        self.fail_hopeless(batch)

    def fail_hopeless(self, batch: WriteBatch) -> None:
        """Fails the writes that too few owners can still acknowledge. They may be stored somewhere, so the outcome is unknown."""
        tally, replicas = batch.tally, batch.replicas
        waiting = set(map(batch.fallbacks.get, batch.pending, batch.pending) if batch.fallbacks else batch.pending)
        if batch.unlogged:
            waiting.add(batch.place)
        if tally.open and replicas.votes(tally.whole | waiting) >= tally.need:
            return  # mostly, so that no single write has to be looked at
        for i in tally.unreached():
            if replicas.outcome(tally.answered(i), waiting, tally.need) is LOST:
                self._fail(batch, i)
        if not tally.open:
            self._sent.pop(batch.id, None)

    def _fail(self, batch: WriteBatch, position: int, detail: str = "") -> None:
        tally = batch.tally
        if tally.close(position):
            self._shadowed_writes.remember(batch, [position])
            error = UnknownOutcome(needed=tally.need, acknowledged=tally.acknowledged(position), detail=detail)
            batch.sinks[position].failed(batch.indexes[position], error)

    def give_up(self, detail: str, ended: frozenset[bytes] | None = None) -> None:
        """Fails all writes, or those to these incarnations of buckets (T5)."""
        for batch in [batch for batch in self._sent.values() if ended is None or batch.prefix in ended]:
            del self._sent[batch.id]
            for position in batch.tally.unreached():
                self._fail(batch, position, detail)
        self._stale = {
            key: batch for key, batch in self._stale.items() if ended is not None and batch.prefix not in ended
        }

    def tick(self) -> None:
        """Fails the writes that are past their deadline."""
        self._shadowed_writes.tick()
        self.relays.tick()
        late_ms = self._now.now_ms - self._config.request_timeout_ms
        for batch in list(takewhile(lambda batch: batch.started_ms <= late_ms, self._sent.values())):
            self._sent.pop(batch.id, None)
            for position in batch.tally.unreached():
                self._fail(batch, position)
        self._give_up_stale(late_ms)

    def _give_up_stale(self, late_ms: float) -> None:
        for (peer, number), batch in [item for item in self._stale.items() if item[1].started_ms <= late_ms]:
            del self._stale[peer, number]
            if peer in batch.pending:
                self._missed(batch, peer, batch.pending.pop(peer))

    # -- a change of owners

    def move(self) -> None:
        """T4, T5: slots have other owners, which get the unfinished writes: the same dots, in frames of the new epoch."""
        changed = self._topology.changed
        stale, self._stale = self._stale, {}
        for batch in dict.fromkeys((*self._sent.values(), *stale.values())):
            moved = [i for i, slot in enumerate(batch.slots) if changed[slot] > batch.epoch]
            self._batches.send_again(batch, [i for i in moved if batch.tally.close(i)])
            if not batch.tally.open:
                self._sent.pop(batch.id, None)
        for (peer, _), batch in stale.items():
            if peer in batch.pending:  # it lacks writes whose clients have their answer
                left = batch.pending.pop(peer)
                self._missed(batch, peer, batch.tally.positions if left is None else left)
                self.fail_hopeless(batch)
