"""Read quorums (Dynamo, section 4.5; rules R1 to R3): asks as many owners as a batch needs, and counts their answers.

    digests of this node's records ─▶ other owners ─▶ R answers ─▶ equal: answered   ─▶ different: read_repair.py merges them

A *digest* is usually the checksum of a record, and an owner sends its own only if that differs. A read has no effect, so it may
ask another owner at any time: when a link breaks, or when an answer is slow. If too few owners are up for a sloppy level,
fallback nodes make up the number.

owner_choice.py says whom to ask. The rarer cases are in fallback_answers.py, large_values.py and pending.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Any

from ringwise.core import turn_end
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import ReadNotAnswered
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.batch import AWAITS_LOG, picker
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, ReadReply, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replication.reads import fallback_answers
from ringwise.core.replication.reads.at_owner import ReadsAtOwner
from ringwise.core.replication.reads.batch import ReadBatch, ReadRequest
from ringwise.core.replication.reads.large_values import LargeReads, digest_of
from ringwise.core.replication.reads.owner_choice import OwnerChoice
from ringwise.core.replication.reads.pending import PendingReads
from ringwise.core.replication.reads.read_repair import ReadRepair
from ringwise.core.transfer.catch_up import CatchUp

_ONLY_BYTES = frozenset([bytes])
_checksum_of = itemgetter(CHECKSUM)


class ReadQuorum:
    """Sends read batches, and answers each read when R copies are known."""

    def __init__(
        self,
        shared: SharedState,
        fallbacks: Fallbacks,
        catch_up: CatchUp,
        at_owner: ReadsAtOwner,
        repair: ReadRepair,
        pending: PendingReads,
    ) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._loader = shared.loader
        self._pending = pending
        self._fallbacks = fallbacks
        self.repair = repair
        self.sent: dict[int, ReadBatch] = {}  # unanswered, by id: the oldest first
        # This node's own records count for these when the log is synced (R3). The end of the turn takes them.
        self.unsynced: list[ReadBatch] = []
        self._choice = OwnerChoice(shared, fallbacks)
        self._large = LargeReads(shared.peers, catch_up, at_owner, self.sent)
        self._deadlines = shared.timers.watch(self.sent, self._config.hedge_ms, self._check)

    # -- asking

    def send(self, batch: ReadBatch) -> None:
        """Counts this node's own copies as answers, and sends their digests to as many other owners as the reads need."""
        # hot path
        batch.counter = self
        batch.begin(self._peers, self._topology, self._now.now_ms, reading=True)
        tally = batch.tally
        if batch.about or not _ONLY_BYTES.issuperset(map(type, batch.records)):
            batch.digests = list(map(partial(digest_of, batch), tally.ordinals))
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
            self.count(batch, tally.ordinals)
        elif batch.is_fallback:
            copies = fallback_answers.with_copy(batch, tally.ordinals, {})
            batch.asked.append((self._peers.me, copies))
            self.count(batch, copies)
        if not tally.open:
            return
        are_all_near = batch.replicas.datacenter is not None or not self._topology.spans_datacenters
        if batch.is_healthy and are_all_near:
            for owner, ordinals in self._choice.fewest(batch).items():
                if not self._ask(batch, owner, ordinals, batch.id):
                    break
            else:
                return
        self.ask_more(batch)

    def ask_more(self, batch: ReadBatch, extra: int = 0) -> None:
        """Sends each unfinished read to as many further nodes as it needs, plus `extra`. It fails if too few are left."""
        chosen, hopeless = self._choice.further(batch, extra)
        own = chosen.pop((self._peers.me, True), None)
        sent = [
            self._ask(batch, node, sorted(ordinals), self._peers.next_id(), is_fallback)
            for (node, is_fallback), ordinals in chosen.items()
        ]
        if own:  # This node is a fallback node without these keys, or `send` would have counted its copies.
            batch.asked.append((self._peers.me, own))
            fallback_answers.note_no_copy(batch, self._peers.me, own)
        for ordinal in hopeless:
            self.fail(batch, ordinal)
        if not batch.tally.open:
            self.sent.pop(batch.id, None)
        elif own or not all(sent):
            self.ask_more(batch)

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
        owners = {owner for ordinal in request.ordinals for owner in batch.sets[ordinal].serving}
        absent = tuple(sorted(owner for owner in owners if not self._peers.is_up(owner)))
        return encode(messages.FallbackRead(request.id, batch.epoch, batch.synced, *columns, absent=absent))

    # -- answers

    def count_synced(self, batches: list[ReadBatch]) -> None:
        """Counts this node's own records as answers for batches that have waited for the sync of its commit log."""
        for batch in batches:
            batch.end_log_wait()
            self.count(batch, batch.tally.ordinals)

    def give_up_sync(self, batches: list[ReadBatch]) -> None:
        """Asks other owners in the place of this node, whose commit log has failed before the sync (S3)."""
        for batch in batches:
            batch.end_log_wait()
            self.ask_more(batch)

    def receive(self, request: ReadRequest, link: Link, message: ReadReply) -> None:
        """Takes a node's reply to some or all reads of a request."""
        # hot path
        batch = request.batch
        asked = request.ordinals
        for at in message.pending:
            self._pending.take_over(batch, asked[at])
        if len(asked) < batch.tally.count and (message.ordinals or message.differing or message.refused):
            message = ReadReply(  # with the ordinals in the batch
                message.id,
                list(request.in_batch(message.ordinals)),
                [(asked[at], record) for at, record in message.differing],
                [(asked[at], reason) for at, reason in message.refused],
            )
        if not ((message.differing or request.to_fetch) and self._large.takes_over(request, link, message)):
            self.receive_records(request, link, message)

    def receive_records(self, request: ReadRequest, link: Link, message: ReadReply) -> None:
        """Counts a reply whose ordinals are those of the batch, and keeps the records that differ for the merge.

        A refused read goes to other nodes, or, if the topologies differ, is repeated once both nodes have the newer one.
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
                    fresh = fallback_answers.with_copy(batch, fresh, differing)
                    fallback_answers.note_no_copy(batch, peer, sorted({*answered}.difference(fresh)))
                for ordinal in differing.keys() & fresh:
                    batch.differing.setdefault(ordinal, []).append(differing[ordinal])
            self.count(batch, fresh, peer)
            if batch.without_copy:
                fallback_answers.count_beside_owner(batch, fresh)
        if message.refused:
            self._peers.answered(peer, request.id)
            stale = {i for i, reason in message.refused if reason == refusals.STALE}
            # These reads begin again when the peer's newer topology is here.
            request.missing = stale.intersection(request.unanswered)
            if not request.missing:
                batch.pending.pop(request, None)
        if message.refused or request.is_fallback:
            self.ask_more(batch)

    def count(self, batch: ReadBatch, ordinals: Sequence[int], peer: NodeId = b"") -> None:
        """Counts the answer of `peer`, by default this node, and answers the reads that now have R answers."""
        # hot path
        if batch.by_fallback:
            ordinals = fallback_answers.on_new_machine(self._fallbacks, batch, ordinals, peer or self._peers.me)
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
        # T4: While a slot moves, two nodes share a vote, and the next reader may ask the other. So both get the record first.
        merges = batch.replicas.partner is not None and batch.repair
        for i in reached:
            if merges or i in differing:
                self.repair.answer(batch, i)
            else:
                sinks[i].found(indexes[i], records[i])

    def fail(self, batch: ReadBatch, ordinal: int) -> None:
        tally = batch.tally
        if tally.close(ordinal):
            error = ReadNotAnswered(needed=tally.need, acknowledged=tally.acknowledged(ordinal))
            batch.sinks[ordinal].failed(batch.indexes[ordinal], error)

    def _check(self, batch: ReadBatch) -> float:
        """Asks one more owner if answers are slow, and fails the reads past their deadline. Returns when to check again."""
        age_ms = self._now.now_ms - batch.started_ms
        hedge_ms = self._config.hedge_ms
        if age_ms < hedge_ms:
            return batch.started_ms + hedge_ms
        long = self._large.long_fetches(batch)
        if age_ms < self._peers.timeout_ms:
            slow_ms = self._peers.hedge_ms(dict(batch.asked)) + self._choice.least_delay_ms(batch)
            if age_ms >= slow_ms + hedge_ms * batch.hedges:
                batch.hedges += 1
                self.ask_more(batch, extra=1)
            return batch.started_ms + min(self._peers.timeout_ms, slow_ms + hedge_ms * batch.hedges)
        if self._large.is_restored(batch):
            self._loader.refuse_waiting(batch.row_keys[0])
        else:
            if not long:
                self.sent.pop(batch.id, None)
            for ordinal in batch.tally.unreached():
                if ordinal not in long:
                    self.fail(batch, ordinal)
        return self._now.now_ms + hedge_ms
