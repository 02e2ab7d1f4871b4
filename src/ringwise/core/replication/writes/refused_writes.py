"""Deals with the writes that an owner has refused, and with those whose slots get other owners (T4, T5, V10)."""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.data.keys import BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.merging import versions
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import WriteReply
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.replication.writes.batch import WriteBatch, WriteBatches, WriteRequest


class RefusedWrites:
    def __init__(
        self, shared: SharedState, batches: WriteBatches, linearizable: ByConsensus, fallbacks: Fallbacks
    ) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._now = shared.now
        self._batches = batches
        self._linearizable = linearizable
        self._fallbacks = fallbacks
        # Requests that an owner has refused because it has a newer topology. It gets the writes again under that topology.
        self._stale: dict[WriteRequest, WriteRequest] = {}
        self._deadlines = shared.timers.watch(self._stale, 0, self._check)

    @property
    def is_quiescent(self) -> bool:
        """Returns False while a write waits to be sent again, because it could bring back a deleted value (V8)."""
        return not self._stale

    def receive(self, request: WriteRequest, link: Link, message: WriteReply) -> None:
        """Handles a peer's reply that refuses writes.

        Depending on the reason, they are sent again, wait for a newer topology, begin anew as steps, or count as missed.
        """
        batch = request.batch
        quorum = batch.counter
        peer = link.peer
        refused = [(request.ordinals[at], reason) for at, reason in message.refused]
        reasons = {reason for _, reason in refused}
        sync_topology(self._peers, self._topology, link, reasons)
        if refusals.BEHIND in reasons:  # it gets the topology, and then the request again
            if not quorum.ask(request):
                quorum.lost(request)
            return
        if refusals.NO_ROOM in reasons:
            self._fallbacks.refused(peer)
            self._peers.answered(peer, request.id)
            quorum.lost(request)
            return
        if message.ordinals:
            quorum.acknowledged(request, message)
        if refusals.LACKING in reasons and request in batch.pending and not (batch.in_pages or request.is_far_behind):
            request.is_far_behind = True  # it fetches the rest in pages, and takes the new changes alone meanwhile
            if quorum.ask(request):
                return
        batch.note_lack(request.owner)
        linearizable = [ordinal for ordinal, reason in refused if reason == refusals.LINEARIZABLE]
        if linearizable and request in batch.pending:
            request.count_answer(self._peers, linearizable)
            self._make_steps(batch, linearizable)
        is_void = self._peers.me in self._topology.former or batch.prefix not in self._buckets.live
        is_stale = refusals.STALE in reasons and not is_void
        if is_stale and request in batch.pending and batch.epoch == self._topology.epoch:
            self._peers.answered(peer, request.id)
            self._stale[request] = request  # until the newer topology is here
            self._deadlines.note_new()
            return
        if request in batch.pending:
            missed = request.count_answer(self._peers, [ordinal for ordinal, _ in refused])
            # Other nodes would refuse a stamp that is too far ahead, too. And `move` has sent stale writes again.
            whole = len(missed) == len(request.ordinals) and refusals.FAR_STAMP not in reasons and not is_stale
            quorum.missed(request, None if whole else missed)
        quorum.fail_hopeless(batch)

    def _make_steps(self, batch: WriteBatch, ordinals: Sequence[int]) -> None:
        """Begins these plain SETs anew as steps, because their keys are linearizable or about to become so.

        Other writes succeed if enough other owners acknowledge them. Otherwise their outcome is unknown.
        """
        for ordinal in ordinals if batch.blind else ():
            version = versions.newest(batch.records[ordinal])
            if version is not None and batch.tally.close(ordinal):
                bucket = self._buckets.get(int.from_bytes(batch.row_keys[ordinal][:BUCKET_NUMBER_BYTES], "big"))
                sink = batch.sinks[ordinal]
                index = batch.indexes[ordinal]
                self._linearizable.write_again(key_of(batch.row_keys[ordinal]), version, sink, index, bucket)

    def _check(self, request: WriteRequest) -> float:
        """Gives up a request that has waited a whole timeout for a newer topology. Returns the request's deadline."""
        if (due_ms := request.started_ms + self._peers.timeout_ms) <= self._now.now_ms:
            del self._stale[request]
            request.batch.counter.lost(request)
        return due_ms

    def give_up(self, ended: frozenset[bytes] | None) -> None:
        for request in [each for each in self._stale if ended is None or each.batch.prefix in ended]:
            del self._stale[request]

    def move(self) -> None:
        """Moves the unfinished writes of slots that have changed owners into new batches, with their dots.

        An owner that has refused a write for this node's old topology gets a hint, unless the write is sent again.
        """
        changed = self._topology.changed
        stale = list(self._stale)
        self._stale.clear()
        for batch in dict.fromkeys((*self._batches.sent.values(), *(request.batch for request in stale))):
            moved = [i for i, slot in enumerate(batch.slots) if changed[slot] > batch.epoch]
            self._batches.send_again(batch, [i for i in moved if batch.tally.close(i)])
            if not batch.tally.open:
                self._batches.sent.pop(batch.id, None)
        for request in stale:
            if request in request.batch.pending:  # its peer lacks writes whose clients have their answer
                del request.batch.pending[request]
                request.batch.counter.missed(request, request.unanswered)
                request.batch.counter.fail_hopeless(request.batch)
