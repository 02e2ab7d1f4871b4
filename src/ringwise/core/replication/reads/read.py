"""Coordinating reads (Dynamo, section 4.5; rules R1, R2, B1, B2). Any node does that.

GET ─▶ read.py finds this node's own record ─▶ batch.py: with the other reads of the turn
    ─▶ end of the turn ─▶ quorum.py asks other owners, and counts R answers ─▶ read_repair.py, if they differ ─▶ reply
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import partial
from typing import Protocol

from msgspec import structs

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import PreferenceList
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import MAJORITY, Level
from ringwise.core.data.keys import BUCKET_BYTES, key_of
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.versions import is_partial
from ringwise.core.data.record import COUNT_AT, FORM_AT, PLAIN
from ringwise.core.errors import Failure, NotHere, ReadNotAnswered
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers.batch import OPEN
from ringwise.core.replication.batch_groups import HEALTHY, BatchGroups
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.reads.at_owner import ReadsAtOwner
from ringwise.core.replication.reads.batch import About, ReadBatch
from ringwise.core.replication.reads.pending import PendingReads
from ringwise.core.replication.reads.quorum import ReadQuorum
from ringwise.core.replication.reads.read_repair import ReadRepair
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.sink import OWN_COPY, Sink
from ringwise.core.transfer.catch_up import CatchUp


class Get(Protocol):
    """The signature of `ReadCoordinator.get` with the bucket already bound."""

    def __call__(self, key: bytes, level: Level, sink: Sink, index: int, *, about: About | None = None) -> None: ...


class ReadCoordinator:
    """Collects reads into batches. If this node is an owner, its own record counts as one answer."""

    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        forwarding: Forwarding,
        linearizable: ByConsensus,
        fallbacks: Fallbacks,
        catch_up: CatchUp,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._turn = shared.turn
        self._loader = shared.loader
        self._locked = shared.locked
        self._pending_groups = shared.pending_rows.groups
        self._forming = forming
        self._forwarding = forwarding
        self._linearizable = linearizable
        self._writing = linearizable.writing
        self._fallbacks = fallbacks
        self.at_owner = ReadsAtOwner(shared, forwarding)
        self.pending = PendingReads(shared, linearizable, self.get)
        repair = ReadRepair(shared, linearizable, catch_up, self._read_again)
        self.quorum = ReadQuorum(shared, fallbacks, catch_up, self.at_owner, repair, self.pending)
        self._remote_collections = repair.large.remote_collections
        self._home = shared.buckets.home
        self._owner_set = self._topology.owner_set
        self.groups = BatchGroups(self._topology, self._peers)
        self.open: dict[Hashable, ReadBatch] = {}  # by bucket, group of owners and level
        self.open_keys: set[bytes] = set()  # their row keys
        self._turn.on(turn_end.LOST_RECORDS, self.fetch_lost)

    def get(
        self,
        key: bytes,
        level: Level,
        sink: Sink,
        index: int,
        bucket: Bucket | None = None,
        about: About | None = None,
        ordered: bool = True,
        raw: bool = False,
    ) -> None:
        """Begins a read, in the default bucket if none is given. The sink gets the merged record of R owners.

        A large collection is complete only for the members that `about()` returns. An `ordered` read waits for the earlier
        writes of the key that this node has forwarded (B1). A `raw` one gets a linearizable record without consensus (V10).
        """
        # hot path
        bucket = bucket or self._home
        slot = bucket.slot_of(key)
        row_key = bucket.heads[len(key)] + key
        if self._locked.may_delay_sets and ordered:
            again = partial(self.get, key, level, sink, index, bucket, about, ordered, raw)
            if self._locked.delays_read(row_key, again):
                return
        batch = self.open.get(bucket.code | self.groups[self._owner_set[slot]] | level.code)
        if batch is None:
            if level.linearizable:
                self._linearizable.read(key, sink, index, bucket, about, ordered=ordered)
                return
            if self._forming.holds_reads:
                again = partial(self.get, key, level, sink, index, bucket, about, ordered, raw)
                self._forming.wait(again, sink, index)
                return
            try:
                batch = self._open_batch(self._owner_set[slot], level, bucket)
            except Failure as error:
                sink.failed(index, error)
                return
        if not batch.owned or bucket.has_events:  # then an owner forwards writes, too (R13)
            if ordered:
                again = partial(self.get, key, level, sink, index, bucket, about, ordered, raw)
                in_order = self._forwarding.order.read(key, bucket, sink, again)
                if in_order is None:
                    return
                sink = in_order
                ordered = False
            if bucket.has_events and not (raw or level.repair):
                batch = self._with_coordinator(batch, slot, level, bucket)
        record: bytes | None
        if batch.owned or batch.is_fallback:
            record = self._store.find(slot, row_key)
            if record is None:
                again = partial(self.get, key, level, sink, index, bucket, about, ordered, raw)
                self._loader.load(slot, row_key, again, partial(sink.failed, index))
                return
            is_flagged = record and (record[FORM_AT] != PLAIN or record[COUNT_AT] > 1) and is_linearizable(record)
            if (is_flagged or row_key in self._writing) and not (raw or level.synced):
                if not batch.owned:
                    sink.found_linearizable(index)
                self._linearizable.read(key, sink, index, bucket, about, ordered=ordered)
                return
            if (
                self._pending_groups
                and not raw
                and self._shared.pending_rows.has(row_key)
                and self.pending.delays(batch, key, sink, index, about)
            ):
                return
            if not batch.owned:
                record = b"" if is_partial(record) else record  # V3: changes alone are no copy
            elif batch.need == 1 and not batch.repair:
                sink.found(index, record)
                return
        elif row_key in self.at_owner.known and about is None and batch.is_healthy and sink.need() == OWN_COPY:
            sink.failed(index, NotHere())
            return
        else:
            may_reuse = about is None and not batch.replicas.by_datacenter
            record = self._remote_collections.get(row_key, b"") if may_reuse else b""
        if row_key in self.open_keys and batch.join(row_key, record, about, sink, index, raw):
            return
        self.open_keys.add(row_key)
        if about is not None and (type(record) is not bytes or not batch.owned):
            batch.about[len(batch.slots)] = [about]
        if raw:
            batch.raw.add(len(batch.slots))
        batch.slots.append(slot)
        batch.row_keys.append(row_key)
        batch.records.append(record)
        batch.sinks.append(sink)
        batch.indexes.append(index)

    def _open_batch(self, owner_set: int, level: Level, bucket: Bucket) -> ReadBatch:
        """Opens the batch for a set of owners. Raises a Failure if too few nodes are up, or this node cannot coordinate now."""
        topology = self._topology
        me = self._peers.me
        topology.check_member(me)
        group = self.groups.present(owner_set)
        code = bucket.code | group | level.code
        if not topology.formed:
            code = -1 - len(self.open)  # a batch for one read: if a write comes now, later reads wait behind it
        replicas = topology.in_scope(owner_set, level.read_scope)
        if replicas.distant and level.sloppy:
            replicas = topology.reachable(owner_set, level.read_scope, self._peers.is_up)
        serving = replicas.serving
        level.check(len(replicas.owners) + len(replicas.distant))
        bucket.check()
        batch = ReadBatch(replicas, replicas.needed(level.r), owned=me in serving, level=level, bucket=bucket)
        batch.is_healthy = bool(group & HEALTHY)
        up = len(serving) if batch.is_healthy else replicas.votes([*filter(self._peers.is_up, serving)], reading=True)
        if up < batch.need and level.sloppy:
            available = self._fallbacks.available(replicas, reading=True)
            batch.is_fallback = me in available
            up += self._fallbacks.votes(replicas, available)
        if up < batch.need:
            raise ReadNotAnswered(needed=batch.need, acknowledged=up)
        self._turn.asked |= turn_end.BATCHES
        return self.open.setdefault(code, batch)

    def _with_coordinator(self, batch: ReadBatch, slot: int, level: Level, bucket: Bucket) -> ReadBatch:
        """Returns the batch for a read, chosen so that the read sees the writes which this node has just forwarded (R13).

        That is `batch`, unless the read could miss such a write of the slot. Then it is a batch that asks the write's
        coordinator.
        """
        owner_set = self._owner_set[slot]
        owner = self._forwarding.recent_coordinator(slot, batch.need)
        replicas = self._topology.in_scope(owner_set, level.read_scope)
        if owner not in replicas.serving or replicas.by_datacenter:
            return batch
        need = max(batch.need, 1 + batch.owned)
        best = sorted(
            replicas.serving, key=lambda each: (each not in (owner, self._peers.me), not self._peers.is_up(each))
        )
        asked = tuple(best[:need])
        new = ReadBatch(structs.replace(replicas, serving=asked), need, owned=batch.owned, level=level, bucket=bucket)
        self._turn.asked |= turn_end.BATCHES
        return self.open.setdefault((bucket.code | level.code, owner_set, owner), new)

    def seal(self) -> None:
        """Closes the open read batches, and sends them to the owners."""
        if not self.open:
            return
        batches = self.open
        self.open = {}
        self.open_keys.clear()
        for batch in batches.values():
            if batch.slots:
                self.quorum.send(batch)

    def fetch_lost(self) -> None:
        """Fetches the records that are damaged here from other owners (S4).

        It asks so many of them that every acknowledged write is in at least one answer.
        """
        lost = self._loader.to_fetch
        self._loader.to_fetch = []
        for record in lost:
            replicas = self._topology.sets[self._topology.owner_set[record.slot]]
            copies = len(replicas.owners)
            # The fewest owners that may have acknowledged a write: a majority in one data centre, or two (R10).
            local = self._topology.part(replicas, self._topology.datacenter)
            fewest = min(replicas.needed(MAJORITY), max(2, local.needed(MAJORITY)))
            need = copies - fewest + 1
            # While a data centre is down, the others do, if they meet each majority in which this node may have counted.
            up = tuple(self._peers.up(replicas.serving))
            if len(up) < need and all(_meet_each_majority(up, each) for each in (replicas, local)):
                replicas = structs.replace(replicas, serving=up)
                need = len(up)
            batch = ReadBatch(replicas, need, owned=False)
            batch.slots = [record.slot]
            batch.row_keys = [record.row_key]
            batch.records = [b""]
            batch.sinks = [record]
            batch.indexes = [0]
            self.quorum.send(batch)

    def apply_topology(self, change: TopologyChange) -> None:
        """Restarts the reads in flushed or dropped buckets, or all reads if slots have moved (T5).

        The fetch of a damaged record fails instead.
        """
        sent = self.quorum.sent
        opened = self.open
        begun = [batch for batch in (*sent.values(), *opened.values()) if self._is_concerned(batch, change)]
        for batch in begun:
            if batch.state is not OPEN:
                del sent[batch.id]
        self.open = {code: batch for code, batch in opened.items() if batch not in begun}
        for batch in begun:
            for i in range(len(batch.slots)) if batch.state is OPEN else batch.tally.unreached():
                if batch.level is None:
                    self.quorum.fail(batch, i)
                elif batch.state is OPEN or batch.tally.close(i):
                    self._read_again(batch, i)

    def _read_again(self, batch: ReadBatch, ordinal: int) -> None:
        assert batch.level is not None
        key = key_of(batch.row_keys[ordinal])
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        self.get(key, batch.level, sink, index, batch.bucket, ordered=False, raw=ordinal in batch.raw)

    def _is_concerned(self, batch: ReadBatch, change: TopologyChange) -> bool:
        return change.moved or bool(batch.row_keys and batch.row_keys[0][:BUCKET_BYTES] in change.ended)


def _meet_each_majority(nodes: PreferenceList, replicas: Replicas) -> bool:
    """Returns whether every majority of the owners in `replicas` includes at least one of `nodes`."""
    return sum(owner not in nodes for owner in replicas.owners) < replicas.needed(MAJORITY)
