"""Divides a restore into tasks, and turns each task into batches for the new owners (S8, core/transfer/restore.py).

A *task* is some slots of the buckets of one engine. The order of the tasks keeps the files few that are needed at a time:

    lsm and memory   by slot, because an SSTable has a range of slots
    btree            by the set of snapshots that are read, because each snapshot has only one such file

The tasks follow from the backup alone, so every run and every machine finds the same ones.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from math import ceil
from operator import add, itemgetter, xor
from typing import NamedTuple

from msgspec import msgpack
from xxhash import xxh3_64_digest, xxh3_64_intdigest

from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.collections.indexed_collection import indexed_if_large, may_be_large_collection
from ringwise.core.data.keys import is_btree_row, is_memory_row, may_have_pages, row_keys_in
from ringwise.core.data.plain_records import are_simple
from ringwise.core.data.record import CHECKSUM
from ringwise.core.data.row_batch import BatchMaker, RowBatch, Run
from ringwise.core.data.types.or_map import SORTED
from ringwise.core.repair.row_sender import BATCH_ROWS_MAX
from ringwise.core.transfer.restore import encode_batch
from ringwise.storage.backups.backup import Backup, prefixes_of
from ringwise.storage.backups.reader import SLOTS_AT_ONCE, sources_of

# A task has about so much, with all copies, unless it is one slot. It takes a second or two, and ends with a flush.
TASK_RECORDS = 1_000_000
TASK_BYTES = 384 * 1024 * 1024
BATCH_BYTES = 900 * 1024  # Such a batch mostly fits into one request.

_checksum_in = itemgetter(CHECKSUM)

Owners = Sequence[Sequence[NodeId]]  # It has the owners of each slot in the new cluster.


class Task(NamedTuple):
    slots: Sequence[int]  # These ascend.
    buckets: frozenset[bytes]  # These are the prefixes of their row keys.
    size_bytes: int  # The files of the backup have about so much of these rows.

    @property
    def name(self) -> bytes:
        """Returns a hash that identifies the task. Nodes record it with the task's rows, so that a resumed restore skips it."""
        return xxh3_64_digest(msgpack.encode((list(self.slots), sorted(self.buckets))))

    def members(self, owners: Owners) -> set[NodeId]:
        """Returns the nodes that own any of the task's slots. `owners` lists the owning nodes of each slot."""
        return {node for nodes in {tuple(owners[slot]) for slot in self.slots} for node in nodes}


class Batch(NamedTuple):
    """An encoded batch of rows, and the owners to which it is sent."""

    owners: Sequence[NodeId]
    data: bytes


class TaskRead(NamedTuple):
    """Marks the end of a task's batches, and has the task's totals, by which the restore is verified."""

    records: int
    roots: Mapping[NodeId, int]  # The task adds this to the Merkle root of each owner.


def tasks_of(backup: Backup, lsm_bytes: int, btree_bytes: int) -> list[Task]:
    """Returns the tasks of a restore in the order in which to run them. The sizes are those of all files of each engine."""
    slots = range(len(backup.document.owners()))
    live = prefixes_of(backup.document)
    of_btree = frozenset(filter(is_btree_row, live))
    records = sum(each.manifest.records for each in backup.snapshots.values())
    count = ceil(max(1, records / TASK_RECORDS, (lsm_bytes + btree_bytes) / TASK_BYTES))
    length = ceil(len(slots) / min(count, SLOTS))
    tasks = _tasks(slots, length, frozenset(live - of_btree), lsm_bytes)
    if of_btree:
        tasks += _tasks(_by_sources(backup, slots, of_btree), length, of_btree, btree_bytes)
    return tasks


def share_of(tasks: Sequence[Task], number: int, count: int) -> list[Task]:
    """Returns the tasks of machine `number`, from 1, of `count`. They are consecutive, so that they read the same files."""
    share: list[Task] = []
    for buckets in dict.fromkeys(each.buckets for each in tasks):
        of_engine = [each for each in tasks if each.buckets == buckets]
        share += of_engine[len(of_engine) * (number - 1) // count : len(of_engine) * number // count]
    return share


def _tasks(slots: Sequence[int], length: int, buckets: frozenset[bytes], size_bytes: int) -> list[Task]:
    groups = (sorted(slots[first : first + length]) for first in range(0, len(slots), length))
    return [Task(group, buckets, 1 + size_bytes * len(group) // len(slots)) for group in groups]


def _by_sources(backup: Backup, slots: range, buckets: frozenset[bytes]) -> list[int]:
    """Returns the slots, sorted so that those whose rows of `buckets` are read from the same snapshots are together."""
    sources: defaultdict[int, set[NodeId]] = defaultdict(set)
    for first in range(0, len(slots), SLOTS_AT_ONCE):
        for node, sections in sources_of(backup, slots[first : first + SLOTS_AT_ONCE], buckets).items():
            for section in sections:
                sources[int.from_bytes(section[:2])].add(node)
    return sorted(slots, key=lambda slot: sorted(sources[slot]))


def batches_of(runs: Iterator[Run], owners: Owners) -> Iterator[Batch | TaskRead]:
    """Yields the rows of a task as encoded batches, and then its totals. Raises PageUnreadable, and the errors of `runs`."""
    maker = BatchMaker(map(with_indexes, runs))
    records = 0
    roots: defaultdict[NodeId, int] = defaultdict(int)
    while not maker.is_done:
        batch = maker.next_batch(BATCH_ROWS_MAX, BATCH_BYTES)
        records += len(batch.keys)
        yield from _divided(batch, owners, roots)
    yield TaskRead(records, dict(roots))


def with_indexes(run: Run) -> Run:
    """Returns these rows with each large collection converted to the B+trees in which a running node keeps it.

    Releases up to 0.4.0 stored a collection as one string, and a merged sorted set may lack the index of its scores.
    """
    if are_simple([record for _, record in run]):
        return run
    rows = []
    for key, stored in run:
        is_whole = type(stored) is bytes and may_be_large_collection(stored) and may_have_pages(key[2:])
        record = indexed_if_large(stored) if is_whole else stored
        state = collection_in(record)
        if state is not None and (sorted_set := state.by_type.get(SORTED.entry)):
            sorted_set.in_order()
        rows.append((key, record))
    return rows


def _divided(batch: RowBatch, owners: Owners, roots: defaultdict[NodeId, int]) -> Iterator[Batch]:
    """Splits a batch by owner, and yields the parts. Nodes that own the same slots of the batch share one part.

    It also XORs the hashes of each node's rows into `roots`, which has what the task adds to each node's Merkle root.
    """
    sums = [0, *accumulate(_terms_of(batch), xor)]
    spans = _spans_of(batch)
    slots_by_owner: defaultdict[NodeId, list[int]] = defaultdict(list)
    for slot, span in spans.items():
        for owner in owners[slot]:
            slots_by_owner[owner].append(slot)
            roots[owner] ^= sums[span.start] ^ sums[span.stop]
    owners_by_slots: defaultdict[tuple[int, ...], list[NodeId]] = defaultdict(list)
    for owner, own_slots in slots_by_owner.items():
        owners_by_slots[tuple(own_slots)].append(owner)
    for slots, receivers in owners_by_slots.items():
        part = RowBatch(pages=[each for each in batch.pages if int.from_bytes(each.key[:2]) in slots])
        for slot in slots:
            part.keys += batch.keys[spans[slot]]
            part.records += batch.records[spans[slot]]
        yield Batch(receivers, encode_batch(part))


def _terms_of(batch: RowBatch) -> list[int]:
    """Returns the hash that each row adds to the Merkle tree, which is 0 in a `memory` bucket."""
    row_keys = row_keys_in(batch.keys)
    terms = map(xxh3_64_intdigest, map(add, row_keys, map(_checksum_in, batch.records)))
    return [0 if is_memory_row(row_key) else term for row_key, term in zip(row_keys, terms, strict=True)]


def _spans_of(batch: RowBatch) -> dict[int, slice]:
    """Returns, for each slot of the batch in ascending order, the slice of `batch.keys` that belongs to the slot.

    The slice is empty if the batch has only pages of large collections in that slot.
    """
    spans = {int.from_bytes(each.key[:2]): slice(0, 0) for each in batch.pages}
    first = 0
    while first < len(batch.keys):
        slot = int.from_bytes(batch.keys[first][:2])
        end = bisect_left(batch.keys, (slot + 1).to_bytes(2), first)
        spans[slot] = slice(first, end)
        first = end
    return dict(sorted(spans.items()))
