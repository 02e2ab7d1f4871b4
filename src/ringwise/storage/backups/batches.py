"""Turns a backup into the batches that the owners of a new cluster take (S8, core/transfer/restore.py).

The work is divided into ranges of slots, so several processes can share it. If a snapshot proves damaged, the range begins
again with the equal copies of other snapshots. That does no harm, because a record replaces the one that an owner has.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

import msgspec

from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.ring import ALL_SLOTS, SLOTS
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import is_memory_row, key_of
from ringwise.core.data.record import CHECKSUM, encoded, size_of
from ringwise.core.repair.merkle_tree import term
from ringwise.core.transfer.restore import BATCH_BYTES_MAX, BATCH_ROWS_MAX, in_parts
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import BackupReader, Unsettled
from ringwise.storage.errors import BackupUnusable, StorageError

PIECE_BYTES = 1024 * 1024  # every node accepts an argument of this size
RANGE_RECORDS = 20_000  # of a snapshot, about: enough for full batches


class Batch(NamedTuple):
    owners: Sequence[NodeId]
    data: bytes
    is_part: bool = False  # of a large collection. An owner puts only one together at a time


class RangeRead(NamedTuple):
    """Follows upon the batches of a range."""

    slots: range
    records: int
    roots: dict[NodeId, int]  # what its records add to the Merkle root of each owner


class DamageFound(NamedTuple):
    text: str


def ranges_of(backup: Backup) -> list[range]:
    records = max(each.manifest.records for each in backup.snapshots.values())
    length = max(1, SLOTS * RANGE_RECORDS // max(1, records))
    return [range(ALL_SLOTS)[first : first + length] for first in range(0, ALL_SLOTS, length)]


@dataclass(frozen=True)
class Batches:
    """It can be sent to another process."""

    backup: Backup
    unsettled: Unsettled
    owners: Sequence[Sequence[NodeId]]  # by slot, in the new cluster
    takes_parts: bool

    def of(self, ranges: Sequence[range]) -> Iterator[Batch | RangeRead | DamageFound]:
        """Raises StorageError, OSError, and OverflowError for a record that the owners cannot take."""
        with closing(BackupReader(self.backup)) as reader:
            for slots in ranges:
                yield from self._despite_damage(reader, slots)

    def _despite_damage(self, reader: BackupReader, slots: range) -> Iterator[Batch | RangeRead | DamageFound]:
        avoided: set[NodeId] = set()
        while True:
            try:
                yield from self._of_range(slots, reader.records(self.unsettled, slots, avoided=avoided))
                return
            except (StorageError, PageUnreadable) as error:
                damage = reader.take_damage()
                text = ". ".join(damage.values()) or str(error)
                if damage.keys() <= avoided:
                    raise BackupUnusable(text) from error
                avoided.update(damage)
                yield DamageFound(text)

    def _of_range(self, slots: range, records: Iterator[tuple[int, bytes, bytes]]) -> Iterator[Batch | RangeRead]:
        shares: defaultdict[NodeId, _Share] = defaultdict(_Share)
        count = 0
        for slot, of_slot in groupby(records, itemgetter(0)):
            owners = self.owners[slot]
            root = 0
            run = _Share()
            for _, row_key, record in of_slot:
                count += 1
                root ^= 0 if is_memory_row(row_key) else term(row_key, record[CHECKSUM])
                if self.takes_parts and (parts := in_parts(row_key, record)):
                    yield from (Batch(owners, part, is_part=True) for part in parts)
                    continue
                whole = record if type(record) is bytes else _whole(row_key, record)
                if not run.has_room(1, len(whole)):
                    yield Batch(owners, run.take())
                run.rows.append((row_key, whole))
                run.bytes += len(row_key) + len(whole)
            for owner in owners:  # the rest shares a batch with other slots
                share = shares[owner]
                if not share.has_room(len(run.rows), run.bytes):
                    yield Batch([owner], share.take())
                share.rows += run.rows
                share.bytes += run.bytes
                share.root ^= root
        yield from (Batch([owner], share.take()) for owner, share in shares.items())
        yield RangeRead(slots, count, {owner: share.root for owner, share in shares.items()})


def _whole(row_key: bytes, record: bytes) -> bytes:
    if size_of(record) > BATCH_BYTES_MAX:
        raise OverflowError(
            f"key {key_of(row_key)!r} is too large for these nodes: start a new cluster of this version"
        )
    return encoded(record)


class _Share:
    """What an owner gets."""

    def __init__(self) -> None:
        self.root = 0
        self.rows: list[tuple[bytes, bytes]] = []  # of its next batch
        self.bytes = 0

    def has_room(self, rows: int, size: int) -> bool:
        return not self.rows or (len(self.rows) + rows <= BATCH_ROWS_MAX and self.bytes + size <= PIECE_BYTES)

    def take(self) -> bytes:
        rows = self.rows
        self.rows = []
        self.bytes = 0
        return msgspec.msgpack.encode(rows)
