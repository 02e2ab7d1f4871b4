"""Planted faults: the simulator finds each of these small, plausible mistakes within a few seeds.

If it did not, its silence about the real code would prove nothing.
"""

from collections.abc import Callable, Container, Sequence
from copy import copy
from dataclasses import replace
from math import inf
from typing import Any

import msgspec
import pytest
from sim.network import Quality
from sim.scenario import Scenario
from sim.simulator import run
from sim.workload import FLUSHES, Mix
from tests.sim.planted import Fault, Patch, expect_caught, planting_test, replace_operation, run_short
from tests.sim.scenarios import ADDING, ADDING_MEMBERS, FIELDS, KILLS, NETWORK, SCORED, WRITES

from ringwise.core import topology_requests
from ringwise.core.cluster import ring
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_rules import flush_all
from ringwise.core.cluster.document import Document
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import Level
from ringwise.core.data import keys
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.types import hyperloglog
from ringwise.core.data.types import or_set as sets
from ringwise.core.data.types.counter import age_key
from ringwise.core.data.types.hyperloglog import ESTIMATE
from ringwise.core.data.types.or_map import KINDS, Field
from ringwise.core.errors import QuorumNotReached
from ringwise.core.gossip.membership import Membership
from ringwise.core.gossip.presets import PRESETS
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.flush_guard import FlushGuard
from ringwise.core.handoff.hints import Handover, HintedHandoff, OwnerHints
from ringwise.core.keyspace import scan as scan_module
from ringwise.core.keyspace.name_round import Listings, Need
from ringwise.core.keyspace.scan import ScanCoordinator
from ringwise.core.node import Node
from ringwise.core.operations.table import OPERATIONS
from ringwise.core.peers import batch as batches
from ringwise.core.repair import hash_responder, range_sync
from ringwise.core.repair.bootstrap import Bootstrap
from ringwise.core.repair.key_exchange import KeyExchange
from ringwise.core.repair.merkle_tree import MerkleTree
from ringwise.core.repair.record_fetch import RecordFetch
from ringwise.core.replication import forwarding
from ringwise.core.replication.forward_receiver import ForwardReceiver
from ringwise.core.replication.forwarding import ForwardBatch, Forwarding
from ringwise.core.replication.reads import fallback_answers
from ringwise.core.replication.reads.batch import ReadBatch
from ringwise.core.replication.reads.read_repair import ReadRepair
from ringwise.core.replication.replica import Replica
from ringwise.core.replication.writes.batch import WriteBatch, WriteRequest
from ringwise.core.replication.writes.quorum import WriteQuorum
from ringwise.core.replication.writes.write import WriteCoordinator
from ringwise.core.topology_requests import TopologyRequests
from ringwise.storage.identity import Identity
from ringwise.storage.log.commitlog import CommitLog
from ringwise.storage.log.replay import Replay
from ringwise.storage.memtable.purge import Purge
from ringwise.storage.store import Store
from ringwise.storage.summaries import catch_up
from ringwise.storage.summaries.bucket import BucketSummary
from ringwise.storage.walks import walk
from ringwise.storage.walks.part_hashes import PartHashes

POWER = Scenario(power=True, work_ms=100.0, faults=("crash all after a reply",), mix=WRITES)
LOST_TAILS = replace(POWER, faults=("crash after a send",), mix=replace(WRITES, kinds=(("set", 1),), keys=60))
FORWARDS = Scenario(
    nodes=5, faults=("crash after a send",), mix=replace(WRITES, levels=(("all", 1), ("quorum", 1)), keys=20)
)
DISORDER = Scenario(
    nodes=5,
    faults=("disorder",),
    mix=Mix(kinds=(("put", 1), ("inspect", 1))),
)
SCANS = replace(
    NETWORK,
    nodes=4,
    # Most keys are written once, and an owner may miss this write.
    mix=Mix(kinds=(("set", 3), ("get", 1)), levels=(("quorum", 1),), keys=400, stampede=0.0, scans=0.5),
)
WHOLE_SCANS = replace(SCANS, mix=replace(SCANS.mix, scans=0.1, scan_counts=(1000,)))
# The memtable is flushed nearly all the time, and a page has the names of one owner.
FLUSHING = replace(
    SCANS, memtable_bytes=5_000, work_ms=100.0, faults=("skew",), mix=replace(SCANS.mix, levels=(("r=1,w=3", 1),))
)
# Most keys are not on disk yet.
FIRST_FLUSHES = replace(
    FLUSHING, nodes=3, faults=("slow disk",), mix=replace(FLUSHING.mix, keys=400, scan_counts=(1000,))
)
ONE_SLOT = replace(SCANS, mix=replace(SCANS.mix, tag=b"{t}", keys=100))
FLUSHED = Scenario(
    faults=("partition", "one way", "pause", "crash", "loss"),
    mix=replace(
        FLUSHES, levels=(("quorum", 1),), kinds=(("set", 10), ("get", 6), ("inspect", 12), ("flush", 1)), keys=8
    ),
)
# Two of five nodes are a sloppy quorum.
SPLIT_FLUSHES = replace(FLUSHED, nodes=5, hints=True, faults=("partition",))
# A node tells the others of a decision when that is on its disk, which takes long.
SLOW_FLUSHES = Scenario(
    work_ms=200.0,
    faults=("skew",),
    mix=replace(FLUSHED.mix, kinds=(("set", 10), ("inspect", 30), ("flush", 1)), others=0),
)
# Writes are under way all the time, and no frame is lost.
SLOW = Scenario(
    faults=("skew",),
    network=Quality(100.0, 100.0),
    mix=replace(WRITES, kinds=(("set", 1),), keys=2, stampede=0.0),
    repairs=True,
)
# A coordinator has missed the last write of a key, and with it the time of a faster clock.
SKEWED = Scenario(faults=("skew", "loss"), mix=Mix(kinds=(("set", 1),), levels=(("quorum", 1),), keys=1, stampede=0.0))
REPAIRS = replace(NETWORK, repairs=True)
LARGE_SLOT = replace(REPAIRS, hints=False, mix=replace(WRITES, tag=b"{t}", keys=150))
HINTS = replace(NETWORK, mix=WRITES, hints=True)  # few reads, since they repair what handoff forgets
# Each key is written about once, so a lost write stays lost.
ONCE = replace(WRITES, kinds=(("set", 1),), keys=1000, stampede=0.0)
LOST_HANDOVERS = replace(HINTS, faults=("loss", "break", "partition"), network=Quality(50.0, 50.0), mix=ONCE)
FALLBACKS = replace(NETWORK, nodes=5, hints=True, faults=("partition", "one way", "break", "loss"))
PAUSES = replace(NETWORK, faults=("pause",))
LOST_DISKS = replace(
    NETWORK,
    faults=("empty disk", "partition", "one way", "loss"),
    mix=replace(WRITES, kinds=(("set", 1), ("inspect", 1)), levels=(("strong", 1),), keys=100, stampede=0.0),
)
STRONG_FALLBACKS = replace(FALLBACKS, mix=replace(LOST_DISKS.mix, keys=10))
# Many writes are only on the lost disk and on one other owner.
FEW_COPIES = replace(LOST_DISKS, faults=("crash", *3 * ["empty disk"]))
# Frames arrive twice while keys are loaded, and every owner has to answer.
DOUBLED = replace(
    DISORDER,
    nodes=3,
    memtable_bytes=20_000,
    cache_bytes=1,
    segment_bytes=4_000,
    work_ms=50.0,
    mix=Mix(kinds=(("put", 1),), levels=(("all", 1),), keys=100, stampede=0.0),
)
LOADED = Scenario(memtable_bytes=20_000, cache_bytes=1_000, segment_bytes=4_000, work_ms=10.0)


# Quorums.


def one_acknowledgement_too_few(patch: Patch) -> None:
    begin = WriteBatch.begin

    def begin_with_less(self: WriteBatch, *arguments: Any) -> None:
        begin(self, *arguments)
        self.tally.need = max(1, self.need - 1)

    patch.setattr(WriteBatch, "begin", begin_with_less)


def repeated_answer_counted_twice(patch: Patch) -> None:
    """An owner that gets a frame twice, and has to load the key, names its position twice. It still has one copy."""

    new_ordinals = batches.new_ordinals

    def with_doubles(missing: set[int], positions: Sequence[int]) -> list[int]:
        fresh = new_ordinals(missing, positions)
        return [position for position in positions if position in fresh] if positions else fresh

    patch.setattr(batches, "new_ordinals", with_doubles)


def newer_answer_ignored(patch: Patch) -> None:
    """The coordinator answers with its own record, whatever the others have."""

    def answer(_: ReadRepair, batch: ReadBatch, i: int) -> None:
        batch.sinks[i].found(batch.indexes[i], batch.records[i] or batch.differing[i][0])

    patch.setattr(ReadRepair, "answer", answer)


def refusal_after_a_lost_coordinator(patch: Patch) -> None:
    """A write is refused, although the owner that died with it may have applied it."""
    patch.setattr(
        forwarding, "UnknownOutcome", lambda needed, acknowledged, **_: QuorumNotReached(needed, acknowledged)
    )


def differences_not_repaired(patch: Patch) -> None:
    """R3: a `strong` read answers with the merged state, and does not write it to the owners."""

    def answer(_: ReadRepair, batch: ReadBatch, i: int) -> None:
        merged = batch.records[i]
        for record in batch.differing[i]:
            merged = versions.merge(merged, record)
        batch.sinks[i].found(batch.indexes[i], merged)

    patch.setattr(ReadRepair, "answer", answer)


def forward_coordinated_twice(patch: Patch) -> None:
    """R1: a frame that arrives twice is coordinated twice."""
    patch.setattr(ForwardReceiver, "_is_new", lambda *_: True)


def coordinated_by_a_node_that_is_no_owner(patch: Patch) -> None:
    """V2: a node opens a batch for keys that it does not own, so the second SET of a turn is not forwarded."""
    open_batch, close, foreign = WriteCoordinator._open_batch, WriteBatch.close, set()

    def open_any(self: WriteCoordinator, *arguments: Any) -> WriteBatch | None:
        batch = open_batch(self, *arguments)
        if batch is None or batch.local:
            return batch
        forwarded, batch.local = copy(batch), True
        foreign.add(batch)
        return forwarded

    def close_unlogged(self: WriteBatch) -> None:
        self.local &= self not in foreign
        close(self)

    patch.setattr(WriteCoordinator, "_open_batch", open_any)
    patch.setattr(WriteBatch, "close", close_unlogged)


# Versions.


def unseen_siblings_dropped(patch: Patch) -> None:
    write = DotSource.write
    patch.setattr(
        DotSource,
        "write",
        lambda self, old, what, stamp: write(self, old, msgspec.structs.replace(what, context=None), stamp),
    )


def merge_keeps_the_newest_only(patch: Patch) -> None:
    patch.setattr(versions, "merge", lambda a, b: max(a, b, key=lambda record: (versions.max_stamp(record), record)))


def shadowed_write_not_repeated(patch: Patch) -> None:
    """V5: the coordinator ignores greater stamps, so a SET stays hidden by one from a faster clock."""
    count = WriteQuorum.count

    def deaf(self: WriteQuorum, batch: WriteBatch, owner: bytes, positions: Sequence[int]) -> None:
        batch.greater_stamps = {}
        count(self, batch, owner, positions)

    patch.setattr(WriteQuorum, "count", deaf)


def incarnation_kept_after_a_crash(patch: Patch) -> None:
    """V2: a node keeps its incarnation after a crash, although the log may have lost dots that it issued."""
    begin = Identity.begin

    def keep(self: Identity, log_end: int, rng_bytes: Callable[[int], bytes]) -> bool:
        before = self.incarnation
        begin(self, log_end, rng_bytes)
        if before:
            self._content.incarnation = before.hex()
        return True

    patch.setattr(Identity, "begin", keep)


# Batches.


def acknowledged_before_it_is_logged(patch: Patch) -> None:
    """The writes of a turn are appended in the next turn."""
    append = Store.append

    def late(self: Store, chunks: Sequence[bytes]) -> int:
        held: list[bytes] = self.__dict__.setdefault("unlogged_chunks", [])
        now, held[:] = list(held), list(chunks)
        return append(self, now)

    patch.setattr(Store, "append", late)


def acknowledged_before_it_is_synced(patch: Patch) -> None:
    patch.setattr(Store, "synced", property(lambda self: self.log_offset))


def key_on_disk_taken_for_absent(patch: Patch) -> None:
    """B4: a write does not wait until the old record is loaded."""
    find = Store.find
    patch.setattr(Store, "find", lambda *arguments: find(*arguments) or b"")


# Scans.


def scan_of_one_owner(patch: Patch) -> None:
    """R9: the page has the names of one owner, whatever the level."""
    patch.setattr(scan_module, "Need", lambda owners, _answers: Need(owners, 1))


def page_to_the_last_end(patch: Patch) -> None:
    """R9: the page ends where the last answer ends, and skips keys that did not fit into another answer."""
    add = Listings.add

    def furthest(self: Listings, owner: bytes, listed: Any) -> None:
        add(self, owner, listed)
        self.end = max(self.ends.values())

    patch.setattr(Listings, "add", furthest)


def cursor_one_too_far(patch: Patch) -> None:
    """R9: the next page begins after its first key."""
    scan = ScanCoordinator.scan

    def beyond(
        self: ScanCoordinator,
        cursor: int,
        count: int,
        level: Level,
        done: Any,
        bucket: Bucket | None = None,
        **options: Any,
    ) -> None:
        at = self._next_name(cursor) if cursor else 0  # type: ignore[attr-defined]
        scan(self, at, count, level, done, bucket, **options)

    def next_name(self: ScanCoordinator, cursor: int) -> int:
        found: list[int] = []
        self._shared.store.names(
            self._buckets.home.prefix, cursor, ring.POSITIONS_END, 1, lambda _, upto: found.append(upto)
        )
        return found[0] if found and found[0] < ring.POSITIONS_END else cursor

    patch.setattr(ScanCoordinator, "_next_name", next_name, raising=False)
    patch.setattr(ScanCoordinator, "scan", beyond)


def few_positions(patch: Patch) -> None:
    """This is no fault: the keys of a slot share eight hashes, as two keys in 2^48 do."""
    patch.setattr(keys, "xxh3_64_digest", lambda key: bytes([key[-1] & 7]) * 8)
    patch.setattr(keys, "xxh3_64_intdigest", lambda key: int.from_bytes(keys.xxh3_64_digest(key)))
    assert len({keys.position_of(0, b"k%d" % number) for number in range(100)}) == 8


def keys_of_one_position_on_two_pages(patch: Patch) -> None:
    """R9: a page ends between keys with the same hash, and the next one begins after them."""
    few_positions(patch)
    whole = walk.cut

    def parted(names: Any, upto: int, limit: int) -> Any:
        names, upto = whole(names, upto, limit)
        return names[:limit], upto

    patch.setattr(walk, "cut", parted)


def frozen_memtable_forgotten(patch: Patch) -> None:
    """R9: a scan misses the keys that are being flushed."""
    patch.setattr(Store, "layers", lambda self: [self.tables])


# Hinted handoff.


def hint_forgotten_on_handover(patch: Patch) -> None:
    """R4: a hint is deleted when the write is sent, and not when it is acknowledged."""
    hand_over = HintedHandoff._hand_over

    def forget(self: HintedHandoff, hints: OwnerHints, owner: bytes) -> bool:
        sent = hand_over(self, hints, owner)
        for row_key in [row_key for row_key in hints.sequences if row_key not in hints.queue]:
            self._delete(hints, row_key)
        return sent

    patch.setattr(HintedHandoff, "_hand_over", forget)


def silence_leaves_no_hint(patch: Patch) -> None:
    """R4: a silent owner gets no hint."""
    patch.setattr(WriteRequest, "forgotten", lambda *_: None)
    patch.setattr(Handover, "forgotten", lambda *_: None)


# Sloppy quorums.


def fallback_counted_at_strong(patch: Patch) -> None:
    """R2: fallback nodes count at every level."""
    patch.setattr(Level, "sloppy", True)


def own_copy_and_hint_counted_as_two(patch: Patch) -> None:
    """R4: the hint of a coordinator counts, although its own copy has counted already."""
    missed, available = WriteQuorum.missed, Fallbacks.available

    def counted(self: WriteQuorum, request: WriteRequest, positions: Any = None) -> None:
        missed(self, request, positions)
        batch = request.batch
        if positions is None and batch.local:
            batch.tally.need = max(1, batch.tally.need - 1)

    patch.setattr(WriteQuorum, "missed", counted)
    patch.setattr(
        Fallbacks, "available", lambda self, nodes, **how: available(self, nodes, **how) or list(nodes.owners)
    )


def absence_at_a_fallback_believed(patch: Patch) -> None:
    """R2: "not found" at a fallback node counts as an answer."""
    patch.setattr(fallback_answers, "with_copy", lambda _batch, positions, _differing: positions)


def copy_of_a_fallback_dropped_when_sent(patch: Patch) -> None:
    """R4: the same, and the copy of the fallback node is deleted with the hint."""
    hint_forgotten_on_handover(patch)


# Counters.


def increment_written_as_a_sum(patch: Patch) -> None:
    """V9: the coordinator writes the new sum, so one of two increments at the same time is lost."""

    def put(working_copy, amount, *_):
        shown = reading.value_of(working_copy.record, working_copy.wall_ms)
        working_copy.write(Write(b"%d" % (number := int(shown or b"0") + int(amount))))
        return number

    replace_operation(patch, "increment", put)


def increment_sent_to_a_second_owner(patch: Patch) -> None:
    """R1: if the coordinator dies, another owner gets the increment, as if it were a SET."""

    def lost(self: Forwarding, batch: ForwardBatch) -> None:
        if self._sent.pop(batch.id, None) is not None:
            for i in sorted(batch.unanswered):
                operation = batch.operations[i]
                self.add(operation, slot_of(operation.key), batch.sinks[i], batch.indexes[i], (batch.owner,))

    patch.setattr(Forwarding, "lost", lost)


def repeated_increment_with_a_new_dot(patch: Patch) -> None:
    """V9: an increment that a client repeats counts twice."""
    increment = OPERATIONS["increment"]
    replace_operation(
        patch, "increment_once", lambda working_copy, amount, *_: bool(increment(working_copy, b"%d" % amount))
    )


def remove_all(working_copy, *_):
    """A removal that covers everything in the record."""
    working_copy.write_each([(sets.MEMBER_TOMBSTONE, b"")], None)
    return 1


def merge_all(patch: Patch, types: Container[str]) -> None:
    """Let merges keep the versions of these types from both sides, whatever the other side has seen."""
    survivors = versions.survivors

    def all_of(mine: Any, other: Any, seen: Any) -> set[Any]:
        return survivors(mine, other, seen) | {each for each in mine.siblings if each.content_type in types}

    patch.setattr(versions, "survivors", all_of)


def removal_of_a_member_removes_all(patch: Patch) -> None:
    """V9: SREM removes all members that it has seen, and not only its own."""
    replace_operation(patch, "set_remove", remove_all)


def members_merged_without_their_context(patch: Patch) -> None:
    """V9: a merge keeps the members of both sides, so removed ones come back."""
    merge_all(patch, {sets.MEMBER})


# Hashes and sorted sets.


def field_increment_written_as_a_sum(patch: Patch) -> None:
    """V9: the coordinator writes the new sum, so one of two increments at the same time is lost."""

    def put(working_copy, bytes_max, field, amount, *_):
        shown = (reading.fields(working_copy.record, working_copy.wall_ms) or {}).get(field, b"0")
        OPERATIONS["hash_set"](working_copy, bytes_max, field, total := b"%d" % (int(shown) + int(amount)))
        return total

    replace_operation(patch, "hash_increment", put)


def contributions_of_others_replaced(patch: Patch) -> None:
    """V9: a contribution replaces those of others, too, so their amounts are lost."""
    patch.setattr(Field, "of_actor", lambda self, _actor: self.counted)


def removal_of_a_field_removes_all(patch: Patch) -> None:
    """V9: ZREM removes all members that it has seen, and not only its own."""
    replace_operation(patch, "score_remove", remove_all)


def fields_merged_without_their_context(patch: Patch) -> None:
    """V9: a merge keeps the fields of both sides, so removed ones come back."""
    merge_all(patch, KINDS)


# HyperLogLogs.


def estimate_replaces_unread_versions(patch: Patch) -> None:
    """V9: PFADD replaces all versions that its coordinator has, and not only those that it has read."""

    def add(working_copy, added):
        working_copy.write(Write(added, content_type=ESTIMATE))
        return True

    replace_operation(patch, "estimate_add", add)


def newest_estimate_shown_alone(patch: Patch) -> None:
    """V9: a read shows the newest version, and not the maximum of all."""
    shown = hyperloglog.unexpired
    patch.setattr(hyperloglog, "unexpired", lambda found, wall_ms: sorted(shown(found, wall_ms), key=age_key)[-1:])


# Anti-entropy.


def difference_believed_once(patch: Patch) -> None:
    """R5: keys are exchanged at the first difference, although a write may be under way."""
    add = KeyExchange.add
    patch.setattr(KeyExchange, "add", lambda self, key: add(self, key._replace(seen_ms=-inf)))
    patch.setattr(KeyExchange, "_is_unchanged", lambda *_: True)
    fetch = RecordFetch.fetch
    patch.setattr(RecordFetch, "fetch", lambda self, batch, **_: fetch(self, batch))


def parts_hashed_without_memory(patch: Patch) -> None:
    """R5: the hashes below a large leaf leave out the rows of the memtable."""
    patch.setattr(PartHashes, "add_memory", lambda *_: None)


def tree_not_updated_by_merges(patch: Patch) -> None:
    """R5: the tree does not follow records that a replica merges."""
    merge = Replica._merge

    def unseen(self: Replica, *arguments: Any) -> bytes:
        store: Any = self._store
        count = len(store._written_row_keys)
        state = merge(self, *arguments)
        for column in (store._written_slots, store._written_row_keys, store._written_before, store._written_records):
            del column[count:]
        return state

    patch.setattr(Replica, "_merge", unseen)


# Liveness.


def refutation_ignored(patch: Patch) -> None:
    """R6: a node that is called dead does not refute it."""
    patch.setattr(Membership, "_refute", lambda *_: None)


def suspected_too_briefly(patch: Patch) -> None:
    """R6: a suspicion is shorter than a pause that must do no harm."""
    brief = msgspec.structs.replace(PRESETS["local"], suspicion_min_ms=500.0)
    patch.setitem(PRESETS, "local", brief)


# The log.


def last_entry_not_replayed(patch: Patch) -> None:
    init, replay = Replay.__init__, Replay.apply

    def skip_last(self: Replay, *arguments: Any) -> None:
        waiting: list[bytes] = []

        def delayed(chunk: bytes) -> None:
            waiting.append(chunk)
            if len(waiting) > 1:
                replay(self, waiting.pop(0))

        self.apply = delayed  # type: ignore[method-assign]
        init(self, *arguments)

    patch.setattr(Replay, "__init__", skip_last)


def log_cut_below_what_is_synced(patch: Patch) -> None:
    """S2: the synced part of the log is deleted, although the engine does not have it yet."""
    done = CommitLog._sync_done

    def cut_too(self: CommitLog, *result: Any) -> None:
        done(self, *result)
        self.cut(self.synced)

    patch.setattr(CommitLog, "_sync_done", cut_too)


def sync_covers_later_writes(patch: Patch) -> None:
    done = CommitLog._sync_done
    patch.setattr(CommitLog, "_sync_done", lambda self, _offset, *rest: done(self, self.offset, *rest))


def failed_sync_repeated(patch: Patch) -> None:
    """S3: the second sync succeeds, without the data that the first one lost."""
    done = CommitLog._sync_done

    def again(self: CommitLog, offset: int, rotated: Any, result: BaseException | None) -> None:
        done(self, offset, rotated, None if isinstance(result, OSError) else result)

    patch.setattr(CommitLog, "_sync_done", again)


# Flushes.


def flush_acknowledged_before_owners_know(patch: Patch) -> None:
    """T3: FLUSHDB answers when the voters have decided, and not when the owners know it."""
    patch.setattr(TopologyRequests, "_lacking", lambda *_: (0, 0))
    flush_ignores_silent_members(patch)


def flush_ignores_silent_members(patch: Patch) -> None:
    """T3: FLUSHDB goes ahead although the members that do not answer could acknowledge writes."""
    patch.setattr(FlushGuard, "could_acknowledge", lambda *_: False)


def old_incarnation_accepted(patch: Patch) -> None:
    """T5: owners accept frames of an old incarnation."""

    class Everything:
        def __contains__(self, prefix: bytes) -> bool:
            return True

    patch.setattr(Replica, "_live", property(lambda _: Everything(), lambda *_: None), raising=False)


def coordinators_ignore_a_flush(patch: Patch) -> None:
    """T5: reads and writes keep the old incarnation, because the node does not apply the new topology."""

    def ignore(self: Node) -> None:
        if self.topology.formed:
            self.membership.forming.resume()

    patch.setattr(Node, "_apply_topology", ignore)


def flush_of_one_bucket_voids_another(patch: Patch) -> None:
    """T5: a flush of one bucket flushes all."""
    patch.setattr(topology_requests, "flush", lambda document, _number: flush_all(document))


def purge_of_one_bucket_takes_another(patch: Patch) -> None:
    """T5: the purge of a flushed bucket also removes rows of the default one."""
    begin: Any = Purge.__init__

    def beyond(self: Purge, *arguments: Any, slots: bytes = b"") -> None:
        if slots:
            begin(self, *arguments, slots=slots)
            return
        *before, void, purged, failed, clock_ms = arguments
        begin(
            self, *before, [(bytes(6), b"\0\1" + bytes(4)), *void[void[0][0] == bytes(6) :]], purged, failed, clock_ms
        )

    patch.setattr(Purge, "__init__", beyond)


def flushed_rows_stay_in_the_merkle_trees(patch: Patch) -> None:
    """R5: a flushed bucket stays in the trees."""
    include = MerkleTree.include
    patch.setattr(MerkleTree, "include", lambda tree, prefix, bucket: bucket and include(tree, prefix, bucket))
    patch.setattr(BucketSummary, "end", lambda _: None)


def replayed_records_are_not_in_the_summaries(patch: Patch) -> None:
    """S9: a start takes the stored summaries for those of all its records."""
    patch.setattr(catch_up.ReplayedRows, "_compare", lambda *_: catch_up._Result({}, [], set(), {}))


# A lost member's place.


def node_counts_during_bootstrap(patch: Patch) -> None:
    """T4: an empty node counts as an owner as soon as it has its place."""
    patch.setattr(hash_responder, "BULK_KEYS", 1)  # so that the bootstrap takes some time
    install = Topology.install

    def serve(self: Topology, document: Document) -> bool:
        installed = install(self, document)
        self.serving.replace(list(self.owners), range(ring.SLOTS))
        self.sets[:] = [msgspec.structs.replace(replicas, serving=replicas.owners) for replicas in self.sets]
        return installed

    patch.setattr(Topology, "install", serve)


def bootstrap_from_one_donor(patch: Patch) -> None:
    """T4: one donor is asked, although some writes are only on the other one."""
    patch.setattr(Bootstrap, "_has_enough", lambda self: any(donor.done for donor in self.donors.values()))


def copied_records_are_not_flushed(patch: Patch) -> None:
    """T4: a node counts as an owner while the records that it has copied are in its memory alone."""
    patch.setattr(Store, "flush_taken", lambda _: True)


def racing(mix: Mix) -> Scenario:
    """Updates are ordered only at a majority. At `one`, they are concurrent."""
    return replace(ADDING, nodes=3, mix=replace(mix, levels=(("one", 1),)))


# Few keys, so that many changes of one come at once.
ADDING_FIELDS = Mix(kinds=(("hincr", 6), ("fields", 2)), levels=(("quorum", 1),), hashes=12)
ADDING_SCORES = Mix(kinds=(("zincr", 6), ("scores", 2)), levels=(("quorum", 1),), sorted_sets=14)
ESTIMATES = Mix(kinds=(("pfadd", 5), ("estimate", 3)), levels=(("quorum", 1),), estimates=4)
FAULTS: list[Fault] = [
    (one_acknowledgement_too_few, NETWORK, {"stale", "lost", "shadowed", "blind"}),
    (repeated_answer_counted_twice, DOUBLED, {"copies"}),
    (newer_answer_ignored, NETWORK, {"stale"}),
    (refusal_after_a_lost_coordinator, FORWARDS, {"ghost"}),
    (forward_coordinated_twice, DISORDER, {"twice", "ghost"}),
    (coordinated_by_a_node_that_is_no_owner, replace(FORWARDS, faults=("break",)), {"dots"}),
    (differences_not_repaired, NETWORK, {"backwards", "converged"}),
    (unseen_siblings_dropped, NETWORK, {"siblings"}),
    (merge_keeps_the_newest_only, NETWORK, {"siblings", "lost"}),
    (shadowed_write_not_repeated, SKEWED, {"shadowed"}),
    (incarnation_kept_after_a_crash, LOST_TAILS, {"dots"}),
    (acknowledged_before_it_is_logged, KILLS, {"lost", "stale"}),
    (acknowledged_before_it_is_synced, POWER, {"lost", "stale"}),
    (key_on_disk_taken_for_absent, LOADED, {"siblings", "lost", "stale", "dots"}),
    (scan_of_one_owner, WHOLE_SCANS, {"missed"}),
    (page_to_the_last_end, SCANS, {"missed"}),
    (cursor_one_too_far, SCANS, {"missed"}),
    (keys_of_one_position_on_two_pages, ONE_SLOT, {"missed"}),
    (frozen_memtable_forgotten, FIRST_FLUSHES, {"missed"}),
    (last_entry_not_replayed, KILLS, {"lost", "stale"}),
    (log_cut_below_what_is_synced, replace(KILLS, segment_bytes=4_000), {"lost", "stale", "exception"}),
    (sync_covers_later_writes, POWER, {"lost", "stale"}),
    (flush_acknowledged_before_owners_know, SLOW_FLUSHES, {"flushed", "stale"}),
    (flush_ignores_silent_members, SPLIT_FLUSHES, {"lost", "stale"}),
    (old_incarnation_accepted, FLUSHED, {"flushed", "lost", "stale"}),
    (coordinators_ignore_a_flush, FLUSHED, {"flushed"}),
    (flush_of_one_bucket_voids_another, FLUSHED, {"lost", "stale"}),
    (purge_of_one_bucket_takes_another, FLUSHED, {"lost", "stale"}),
    (flushed_rows_stay_in_the_merkle_trees, replace(FLUSHED, repairs=True), {"tree"}),
    (hint_forgotten_on_handover, LOST_HANDOVERS, {"handed"}),
    (silence_leaves_no_hint, HINTS, {"handed"}),
    (fallback_counted_at_strong, STRONG_FALLBACKS, {"backwards", "stale"}),
    (own_copy_and_hint_counted_as_two, replace(FALLBACKS, nodes=3), {"stale", "lost", "shadowed", "blind"}),
    (absence_at_a_fallback_believed, replace(FALLBACKS, mix=replace(WRITES, levels=(("quorum", 1),))), {"stale"}),
    (copy_of_a_fallback_dropped_when_sent, replace(FALLBACKS, network=Quality(100.0, 100.0)), {"lost", "handed"}),
    (increment_written_as_a_sum, racing(ADDING.mix), {"counted"}),
    (increment_sent_to_a_second_owner, ADDING, {"counted"}),
    (
        repeated_increment_with_a_new_dot,
        replace(ADDING, mix=replace(ADDING.mix, kinds=(("once", 10), ("count", 1)))),
        {"counted"},
    ),
    (removal_of_a_member_removes_all, replace(ADDING, mix=ADDING_MEMBERS), {"member"}),
    (members_merged_without_their_context, replace(ADDING, mix=ADDING_MEMBERS), {"member", "siblings"}),
    (field_increment_written_as_a_sum, racing(ADDING_FIELDS), {"counted"}),
    (contributions_of_others_replaced, racing(ADDING_SCORES), {"counted"}),
    (removal_of_a_field_removes_all, replace(ADDING, mix=SCORED), {"member"}),
    (fields_merged_without_their_context, replace(ADDING, mix=FIELDS), {"member", "siblings"}),
    (estimate_replaces_unread_versions, replace(ADDING, mix=ESTIMATES), {"member"}),
    (newest_estimate_shown_alone, racing(ESTIMATES), {"member"}),
    (difference_believed_once, SLOW, {"needless"}),
    (parts_hashed_without_memory, LARGE_SLOT, {"repaired"}),
    (tree_not_updated_by_merges, REPAIRS, {"tree"}),
    (refutation_ignored, replace(NETWORK, faults=("partition", "pause")), {"unseen"}),
    (suspected_too_briefly, PAUSES, {"death"}),
    (node_counts_during_bootstrap, replace(FEW_COPIES, network=Quality(50.0, 50.0)), {"stale", "backwards", "dots"}),
    (
        bootstrap_from_one_donor,
        replace(FEW_COPIES, mix=replace(FEW_COPIES.mix, kinds=(("set", 1),), keys=300)),
        {"filled", "stale", "lost"},
    ),
    (
        copied_records_are_not_flushed,
        replace(LOST_DISKS, faults=("crash", "empty disk"), mix=replace(LOST_DISKS.mix, kinds=(("set", 1),), keys=300)),
        {"filled", "stale", "lost"},
    ),
    (failed_sync_repeated, replace(POWER, faults=("bad disk", "crash all")), {"lost", "stale"}),
    (replayed_records_are_not_in_the_summaries, replace(KILLS, repairs=True), {"tree"}),
]


@pytest.mark.parametrize(("fault", "scenario", "checks"), FAULTS, ids=[fault.__name__ for fault, *_ in FAULTS])
@pytest.mark.long
def test_a_deliberate_fault_is_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], monkeypatch: Patch
) -> None:
    expect_caught(fault, scenario, checks, monkeypatch)


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
@pytest.mark.long
def test_no_node_is_called_dead_for_a_pause(seed: int) -> None:
    """The scenario of the liveness faults has no violation without them."""
    assert run_short(seed, PAUSES).violations == []


@pytest.mark.long
def test_writes_under_way_are_no_difference() -> None:
    """The scenario of the fault has no violation without it."""
    for seed in (1, 2, 3, 4):
        assert run_short(seed, SLOW).violations == []


@pytest.mark.parametrize(
    "scenario",
    [
        SLOW,
        REPAIRS,
        replace(REPAIRS, collection=True),
        replace(REPAIRS, mix=FIELDS),
        replace(POWER, repairs=True, hints=False),
    ],
    ids=["under way", "partitions", "tombstones", "hashes", "power"],
)
@pytest.mark.long
def test_owners_that_copy_each_difference_in_bulk_lose_nothing(scenario, monkeypatch):
    monkeypatch.setattr(range_sync, "MUCH", 1)
    for seed in (1, 2):
        assert run_short(seed, scenario).violations == []


@pytest.mark.parametrize("memtable_bytes", [5_000, 1_000_000], ids=["on disk", "in memory"])
@pytest.mark.long
def test_owners_of_a_large_slot_become_equal_by_the_hashes_of_parts(memtable_bytes, monkeypatch):
    answers, answer = [], PartHashes.answer
    monkeypatch.setattr(PartHashes, "answer", lambda *given: answers.append(answer(*given)))
    for seed in (1, 2):
        assert run_short(seed, replace(LARGE_SLOT, memtable_bytes=memtable_bytes)).violations == []
    assert answers


@pytest.mark.long
def test_a_scan_shows_all_keys_of_one_position(monkeypatch: Patch) -> None:
    """The scenario of the fault has no violation without it."""
    few_positions(monkeypatch)
    for seed in (1, 2):
        assert run_short(seed, ONE_SLOT).violations == []


@pytest.mark.parametrize("mix", [ADDING_FIELDS, ADDING_SCORES, FIELDS, SCORED, ESTIMATES])
@pytest.mark.long
def test_hashes_and_sorted_sets_lose_nothing(mix: Mix) -> None:
    """The scenarios of these faults have no violation without them."""
    report = run(1, replace(ADDING, mix=replace(mix, operations=1_800)))  # clients wait long for their leases
    assert report.violations == [] and report.operations > 700


@pytest.mark.parametrize("scenario", [LOST_DISKS, FEW_COPIES], ids=["partitions", "few copies"])
@pytest.mark.long
def test_a_lost_disk_loses_nothing(scenario: Scenario) -> None:
    """The scenarios of these faults have no violation without them."""
    for seed in (1, 2, 3, 4):
        assert run_short(seed, scenario).violations == []


@pytest.mark.parametrize(
    "scenario",
    [
        NETWORK,
        SKEWED,
        WHOLE_SCANS,
        FIRST_FLUSHES,
        SLOW_FLUSHES,
        SPLIT_FLUSHES,
        STRONG_FALLBACKS,
        racing(ADDING.mix),
        racing(ESTIMATES),
    ],
)
@pytest.mark.long
def test_the_scenarios_have_no_violation_without_the_faults(scenario: Scenario) -> None:
    assert run_short(1, scenario).violations == []


test_a_fault_can_be_planted = planting_test(FAULTS)
