"""Coordinating writes (Dynamo, sections 4.4 and 4.5; rules R1, V2, V5, B1). An owner does that, or a fallback node (R2).

    SET ─▶ write.py makes a record with a new dot, and puts it into the memtable ─▶ batch.py: with other writes of the turn
        ─▶ end of the turn ─▶ quorum.py logs the batch, sends it to the other owners, and counts W acknowledgements ─▶ OK

`write` is the paper's put(key, context, object). `put` is its shorter form for a plain SET, which is *blind*: it has no context,
and replaces all versions that the coordinator has (V5).

A node that owns no copy forwards the write (forwarding.py). A write waits for its old record if that is only on disk (B4), and
goes through consensus if its key or level is linearizable.

Invariant: a write of a client gets its dot here, and nowhere else.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from msgspec import structs

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.consistency import Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import contexts, versions
from ringwise.core.data.merging.context_writes import sparing_unseen
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import CHECKSUM, COUNT_AT, FORM_AT, PLAIN
from ringwise.core.errors import (
    AwaitsCompaction,
    ClockSkewed,
    ContextOvertaken,
    Failure,
    Flushed,
    Overloaded,
    QuorumNotReached,
    Replaced,
    SiblingsTooLarge,
    WritesStopped,
    as_unknown,
)
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.leases.granter import Granter
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers import messages
from ringwise.core.replication.batch_groups import HEALTHY, NOT_BLIND
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.replication.writes.batch import WriteBatch, WriteBatches
from ringwise.core.replication.writes.quorum import WriteQuorum
from ringwise.core.replication.writes.repairs import Repairs
from ringwise.core.sink import Sink


class Put(Protocol):
    """The signature of `WriteCoordinator.put` with the bucket already bound."""

    def __call__(
        self, key: bytes, value: bytes, level: Level, sink: Sink, index: int, expiry_ms: int = 0, /
    ) -> None: ...


class WriteCoordinator:
    """Turns the writes of clients into new versions, and adds them to batches for the owners."""

    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        forwarding: Forwarding,
        linearizable: ByConsensus,
        granter: Granter,
        reads: ReadCoordinator,
        hints: HintedHandoff,
        fallbacks: Fallbacks,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._locked = shared.locked
        self._me = self._peers.me
        self._forming = forming
        self._forwarding = forwarding
        self._linearizable = linearizable
        self._reads = reads
        self._fallbacks = fallbacks
        self.batches = WriteBatches(shared)
        self.quorum = WriteQuorum(shared, self.batches, linearizable, granter, hints, fallbacks)
        self.open = self.batches.open
        self._proposed = self.batches.proposed
        # The open reads are sent before a write of their key, or the owners would seem to differ.
        self._open_reads = reads.open_keys
        self._owner_set = self._topology.owner_set
        self._groups = reads.groups
        self._stage = shared.journal.stage_value
        self._leased = granter.names
        self._note_sets = granter.note_sets
        self._guarded = shared.guarded
        self._home = shared.buckets.home
        # R11: By slot, a stamp that a forwarded write has to exceed, or an update that has ended could hide that write.
        self.floors: dict[int, int] = {}
        self.repairs = Repairs(shared, self.batches, reads.quorum.repair)
        self._turn.on(turn_end.BATCHES, self.seal)

    # -- writes of clients

    def put(
        self,
        key: bytes,
        value: bytes,
        level: Level,
        sink: Sink,
        index: int,
        expiry_ms: int = 0,
        bucket: Bucket | None = None,
        stamp: int = 0,
        has_waited: bool = False,
    ) -> None:
        """Begins a plain SET, in the default bucket if none is given. A forwarded SET has a `stamp`, which this node's clock
        must have passed.

        A SET may first wait for a transaction's lock on its key. It does not if it `has_waited` before, because later
        operations on the key could overtake it during a second wait (B1).
        """
        # hot path
        bucket = bucket or self._home
        slot = bucket.slot_of(key)
        row_key = bucket.heads[len(key)] + key
        if self._locked.may_delay_sets and not has_waited:
            again = self._put_later(key, value, level, sink, index, expiry_ms, bucket, stamp)
            if self._locked.delays_set(slot, row_key, again):
                return
        if row_key in self._open_reads:
            self.seal()
        batch = self.open.get(bucket.code | self._groups[self._owner_set[slot]] | level.code)
        if batch is None:
            if level.linearizable:
                self._linearizable.write(key, Write(value, "", 0, expiry_ms), level, sink, index, bucket)
                return
            again = self._put_later(key, value, level, sink, index, expiry_ms, bucket, stamp)
            batch = self._open_batch(slot, level, True, again, sink, index, bucket)
            if batch is None:
                return
        if not batch.local:
            self._forward(key, slot, Write(value, "", 0, expiry_ms), level, True, sink, index, bucket)
        elif (old := self._store.find(slot, row_key)) is None:
            again = self._put_later(key, value, level, sink, index, expiry_ms, bucket, stamp)
            self._shared.loader.load(slot, row_key, again, partial(sink.failed, index))
        elif row_key in self._guarded or (
            old and (old[FORM_AT] != PLAIN or old[COUNT_AT] > 1) and is_linearizable(old)
        ):
            self._linearizable.write(key, Write(value, "", 0, expiry_ms), level, sink, index, bucket)
        else:
            base = old[CHECKSUM]
            try:
                if (
                    self._proposed and row_key in self._proposed
                ):  # The SET also replaces a change that Paxos may yet choose.
                    old = versions.merge(old, self._proposed[row_key][1])
                    del self._proposed[row_key]  # the store has its dots from now on
                if not stamp or stamp <= versions.max_stamp(old) or stamp <= self.floors.get(slot, 0):
                    stamp = self._clock.issue()
                record = self._dots.put(old, value, stamp, expiry_ms)
            except PageUnreadable as fault:
                sink.failed(index, fault.failure)
                return
            self._stage(slot, row_key, base, record)
            batch.rows.append((slot, row_key, base, record, sink, index))
            if self._leased and batch.need > 1:  # R11: at once, because the leaseholder's write may come in this turn
                self._note_sets((row_key,), (record,))

    def _put_later(
        self, key: bytes, value: bytes, level: Level, sink: Sink, index: int, *rest: object
    ) -> Callable[[], None]:
        """Returns a function that begins the SET again after a wait, unless its client has given up by then."""
        return partial(
            self._shared.abandoned.resume, sink, index, self.put, key, value, level, sink, index, *rest, has_waited=True
        )

    def write(
        self,
        key: bytes,
        write: Write,
        level: Level,
        sink: Sink,
        index: int,
        bucket: Bucket | None = None,
        *,
        stamp: int = 0,
        blind: bool = False,
        has_waited: bool = False,
    ) -> None:
        """Begins a write that may have a causal context or a content type, or be a deletion. The other arguments are as for
        `put`.
        """
        if level.linearizable:
            self._linearizable.write(key, write, level, sink, index, bucket)
            return
        bucket = bucket or self._home
        slot = bucket.slot_of(key)
        row_key = bucket.row_key(key)
        blind = blind or (write.context is None and not write.tombstone)
        given = key, write, level, sink, index, bucket
        again = partial(
            self._shared.abandoned.resume, sink, index, self.write, *given, stamp=stamp, blind=blind, has_waited=True
        )
        may_wait_for_lock = self._locked.may_delay_sets and not (has_waited or write.derived)
        if may_wait_for_lock and self._locked.delays_set(slot, row_key, again):
            return
        batch = self.batch_for(slot, row_key, level, blind, again, sink, index, bucket)
        if batch is None:
            return
        if not batch.local:
            self._forward(key, slot, write, level, blind, sink, index, bucket)
            return
        local_record = self._local_record(slot, row_key, again, sink, index)
        if local_record is None:
            return
        if is_linearizable(local_record) or (row_key in self._guarded and not write.derived):
            self._linearizable.write(key, write, level, sink, index, bucket)
            return
        context = write.context
        try:
            stamp = self._stamp_for(write, stamp, slot, local_record)
        except Failure as error:
            sink.failed(index, error)
            return
        if context is not None and bucket.last_wins:  # V6: it replaces versions that its writer has not seen, too
            write = structs.replace(write, context=contexts.context_with_record(context, local_record))
        self.batches.avoid_proposed(row_key)
        try:
            if context is not None and not (bucket.last_wins or write.derived):
                write = sparing_unseen(write, context, local_record, self._now.wall_ms)
            record = self._dots.write(local_record, write, stamp)
            if len(record) > (limit := self._shared.config.siblings_bytes_max) and versions.adds_sibling(
                local_record, record
            ):
                sink.failed(index, SiblingsTooLarge(len(record), limit))
                return
            self.batches.add(batch, slot, row_key, local_record, record, sink, index)
        except PageUnreadable as fault:
            self._shared.loader.recover(fault, again, partial(sink.failed, index))
            return
        except ContextOvertaken as refusal:
            sink.failed(index, refusal)
            return
        if blind and batch.need > 1:
            self._note_sets((row_key,), (record,))

    def _stamp_for(self, write: Write, forwarded: int, slot: int, local_record: bytes) -> int:
        """Returns the stamp for a write: the `forwarded` stamp if that is above all that the write replaces, and else a new
        one.

        It is 0 for a `derived` write, such as a merge of siblings, which goes just above its context (V6). Raises a Failure
        if the client's context is too far in the future, unless the key has a stamp as great (V7).
        """
        wall_ms = self._now.wall_ms
        greatest = versions.max_stamp(local_record)
        if forwarded:
            self._clock.observe(forwarded, wall_ms)
        if write.context is not None:
            seen = write.context.stamp
            if write.derived or seen <= greatest:
                self._clock.follow(seen, wall_ms)
            else:
                self._clock.observe(seen, wall_ms)
            greatest = max(greatest, seen)
        if write.derived:  # V6: Its stamp is just above its context, so that writes which came meanwhile are newer.
            return 0
        return forwarded if forwarded > max(greatest, self.floors.get(slot, 0)) else self._clock.issue()

    # -- batches

    def batch_for(
        self,
        slot: int,
        row_key: bytes,
        level: Level,
        blind: bool,
        again: Callable[[], None],
        sink: Sink,
        index: int,
        bucket: Bucket,
        is_chosen: bool = False,
    ) -> WriteBatch | None:
        """Returns the open batch for a write, and opens one if necessary. Returns None if the write is refused or has to
        wait.
        """
        if row_key in self._open_reads:
            self.seal()
        code = bucket.code | self._groups[self._owner_set[slot]] | level.code | NOT_BLIND * (not blind)
        return self.open.get(code) or self._open_batch(slot, level, blind, again, sink, index, bucket, is_chosen)

    def _local_record(
        self, slot: int, row_key: bytes, again: Callable[[], None], sink: Sink, index: int
    ) -> bytes | None:
        """Returns this node's record of the key. If that is on the disk, it returns None, and calls `again` after the load."""
        record = self._store.find(slot, row_key)
        if record is None:

            def loaded() -> None:
                if row_key[:BUCKET_BYTES] in self._shared.buckets.live:
                    again()
                else:  # T5: what an update has read is void, too
                    sink.failed(index, Flushed())

            self._shared.loader.load(slot, row_key, loaded, partial(sink.failed, index))
        return record

    def _open_batch(
        self,
        slot: int,
        level: Level,
        blind: bool,
        again: Callable[[], None],
        sink: Sink,
        index: int,
        bucket: Bucket,
        is_chosen: bool = False,
    ) -> WriteBatch | None:
        """Opens a batch for a write. If the batch is not `local`, the caller has to forward the write instead of adding it.

        Returns None if the sink has got a refusal, or if `again` will be called when the cluster has formed. A write that
        `is_chosen` by Paxos is refused for overload only when the memtable is completely full (R12).
        """
        if self._forming.holds_writes:
            self._forming.wait(again, sink, index)
            return None
        try:
            self._topology.check_member(self._me)
            group = self._groups.present(self._owner_set[slot])
            batch = self._new_batch(slot, level, blind, bucket, bool(group & HEALTHY), is_chosen)
        except Failure as error:
            sink.failed(index, error)
            return None
        self._turn.asked |= turn_end.BATCHES
        return self.open.setdefault(bucket.code | group | level.code | NOT_BLIND * (not blind), batch)

    def _new_batch(
        self, slot: int, level: Level, blind: bool, bucket: Bucket, is_healthy: bool, is_chosen: bool
    ) -> WriteBatch:
        """Returns an empty batch for the owners of a slot. Raises a Failure if too few nodes are up for the level, or if this
        node must not take writes now.
        """
        if self._now.skew_ms:
            raise ClockSkewed(self._now.skew_ms)
        replicas = self._topology.in_scope(self._owner_set[slot], level.write_scope)
        copies = len(replicas.owners)
        serving = replicas.serving
        level.check(copies + len(replicas.distant))
        bucket.check()
        need = replicas.needed(level.w)  # of all owners, also while one of them is bootstrapping (T4)
        batch = WriteBatch(replicas, need, blind, level.sloppy, self._me in serving)
        batch.is_healthy = is_healthy
        batch.is_synced = level.synced
        up = copies if is_healthy else replicas.votes([*filter(self._peers.is_up, replicas.writers)])
        if up < need and level.sloppy and (batch.local or not up):
            available = self._fallbacks.available(replicas)
            batch.local = batch.local or self._me in available  # V2: if no owner is up, a fallback node coordinates
            up = min(copies, up + self._fallbacks.votes(replicas, available))
        if batch.local:
            if self._store.failed:
                raise WritesStopped(self._store.failure)
            if self._store.is_full if is_chosen else self._store.overloaded:
                raise (
                    AwaitsCompaction()
                    if self._store.is_paced
                    else Overloaded("memtable", self._shared.config.memtable_bytes)
                )
            if up < need:
                raise QuorumNotReached(needed=need, acknowledged=up)
            if not is_healthy and up - sum(map(self._peers.full, serving)) < need:
                raise Overloaded("send", self._shared.config.queue_bytes_max)
        return batch

    def _forward(
        self, key: bytes, slot: int, write: Write, level: Level, blind: bool, sink: Sink, index: int, bucket: Bucket
    ) -> None:
        stamp = self._clock.issue()
        forwarded = messages.ForwardedWrite(key, level.name.encode(), stamp, write, blind, False, bucket.number)
        is_ordered = not (self._shared.has_key_events and sink.is_in_key_order())
        self._forwarding.send(forwarded, slot, sink, index, ordered=is_ordered)

    def seal(self) -> None:
        """Sends the open write batches and then the open read batches, so that every owner sees the writes first (B1)."""
        if self.open:
            self._send_open()
        self._reads.seal()

    def _send_open(self) -> None:
        for batch in self.batches.close():
            self.quorum.send(batch)

    # -- a new topology

    def apply_topology(self, change: TopologyChange) -> None:
        """Fails the writes to flushed buckets, and all writes if this node is no member any more. The others go on with the
        present owners (T5).
        """
        if change.ended:
            self._give_up(Flushed(), "the database was flushed meanwhile", change.ended)
        former = self._topology.former.get(self._me)
        if change.moved and former is not None:
            self._give_up(Replaced(former.story), "this node is no member any more")
        elif change.moved:
            self.quorum.refused_writes.move()
            self.batches.regroup()
            self._send_open()

    def _give_up(self, refusal: Failure, detail: str, ended: frozenset[bytes] | None = None) -> None:
        """Fails the unfinished writes: all, or those in the `ended` incarnations of buckets.

        Only a write that was never sent gets `refusal`. The outcome of the others is unknown.
        """
        for code, batch in [item for item in self.open.items() if ended is None or item[1].prefix in ended]:
            del self.open[code]
            for _, _, _, _, sink, index in batch.rows:
                sink.failed(index, as_unknown(refusal) if batch.is_again else refusal)
        self.quorum.give_up(detail, ended)
