"""Reads the records of an engine, to find damage and to compute its Merkle root and its table of contents from the disk (S8).

`ringwise backup`, `restore` and `check` all verify data in this way.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from pathlib import Path

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, is_page, key_of, split_storage_key
from ringwise.core.data.record import CHECKSUM, ROWS_BODY_AT, is_intact
from ringwise.core.errors import RecordDamaged
from ringwise.core.repair.merkle_tree import term
from ringwise.storage.engine import SUMMARY_KEYS, Engine
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import ReadFailed
from ringwise.storage.integrity.contents import ENTRY, SECTION_BYTES
from ringwise.storage.key_ranges import rows_between
from ringwise.storage.pages.reader import snapshot_in

PAGE_ROWS_MAX = 256  # a millisecond, during which a thread may keep the interpreter lock from the event loop
PAGE_BYTES = 1024 * 1024
DAMAGE_MAX = 20  # more places tell an operator nothing new
BLOCK_CACHE_BYTES = 8 * 1024 * 1024  # for indexes and filters: each other block is read once
PAGE_CACHE_BYTES = 1024 * 1024  # for the paths to some leaves
_END = ALL_SLOTS.to_bytes(2, "big")
_SECTION = slice(SECTION_BYTES)
_DIGESTS = slice(ROWS_BODY_AT)  # of a stored row: its checksum, and the digest of what that leaves out

StoredRow = tuple[bytes, int, bytes, bytes]  # storage key, slot, row key, record


def open_to_read(path: Path) -> Engines:
    """Opens the engines of a snapshot or of a stopped node read-only, with small caches. Raises StorageError."""
    engine = Engines(path, BLOCK_CACHE_BYTES, read_only=True)
    engine.pages.cache.resize(PAGE_CACHE_BYTES)
    return engine


class Verification:
    """One pass over the records of an engine. The attributes describe the rows that were read so far."""

    def __init__(
        self,
        engine: Engine,
        buckets: Container[bytes] | None = None,
        *,
        live: Container[bytes] | None = None,
    ) -> None:
        """The pass counts and yields the rows of `buckets`, and checks the pages of those in `live`. None means all buckets.

        Leave an emptied bucket out of `live`, because its pages may be deleted before their heads.
        """
        self.records = 0
        self.root = 0  # of the Merkle tree over all slots
        self.damage: list[str] = []
        self._engine = engine
        self._buckets = buckets
        self._live = live
        self._start = b""
        self._limit = 1
        self._entries = bytearray()
        self._section, self._hash = b"", 0  # the unfinished entry of the table of contents

    @property
    def slot(self) -> int:
        """Returns the slot that the pass has reached. The earlier slots are done."""
        return int.from_bytes(self._start[:2], "big")

    @property
    def contents(self) -> bytes:
        """Returns the encoded table of contents (contents.py) of the rows that were read so far."""
        return bytes(self._entries) + self._last_entry()

    def pages(self) -> Iterator[list[StoredRow]]:
        """Runs the pass. It yields the intact rows as short ascending lists, which may be empty, and notes others in `damage`."""
        while self._start < _END:
            try:
                page = self._engine.scan(self._start, _END, self._limit)
            except ReadFailed as error:
                if self._limit == 1:  # else the damage may be behind rows that can be read
                    self._note(str(error))
                    self._start = (self.slot + 1).to_bytes(2, "big")
                self._limit = 1
                yield []
                continue
            self._start = max(self._start, page[-1][0]) + b"\0" if page else _END
            is_large = sum([len(record) for _, record in page]) > PAGE_BYTES
            self._limit = max(1, self._limit // 2) if is_large else min(PAGE_ROWS_MAX, 2 * self._limit)
            rows = list(self._intact([row for row in page if not is_page(row[0])]))
            for _, _, row_key, record in rows:
                if type(record) is not bytes:
                    yield from self._read_pages(row_key, record)
            yield rows

    def _read_pages(self, row_key: bytes, record: bytes) -> Iterator[list[StoredRow]]:
        """Reads all pages of a large collection, notes any damage, and yields empty lists so that the caller can pause."""
        snapshot = snapshot_in(record) if self._live is None or row_key[:BUCKET_BYTES] in self._live else None
        try:
            for count, _ in enumerate(snapshot.read_all() if snapshot else (), 1):
                if not count % PAGE_ROWS_MAX:
                    yield []
        except PageUnreadable:
            self._note(f"a page of {_name_of(row_key)} is damaged or missing")

    def _intact(self, page: list[tuple[bytes, bytes]]) -> Iterator[StoredRow]:
        for key, record in page:
            try:
                slot, row_key = split_storage_key(key)
            except RecordDamaged:
                slot = ALL_SLOTS
                row_key = b""
            if slot >= ALL_SLOTS:
                self._note(f"the storage key {key[:64].hex()} is damaged")
            elif not record or not is_intact(record):
                self._note(f"the record of {_name_of(row_key)} fails its checksum")
            elif self._buckets is None or row_key[:BUCKET_BYTES] in self._buckets:
                self.records += 1
                self.root ^= term(row_key, record[CHECKSUM])
                if key[_SECTION] != self._section:
                    self._entries += self._last_entry()
                    self._section = key[_SECTION]
                    self._hash = 0
                self._hash ^= xxh3_64_intdigest(row_key + record[_DIGESTS])
                yield key, slot, row_key, self._engine.pages.opened(key, record)

    def _last_entry(self) -> bytes:
        return ENTRY.pack(self._section, self._hash) if self._section else b""

    def _note(self, damage: str) -> None:
        if damage not in self.damage and len(self.damage) < DAMAGE_MAX:
            self.damage.append(damage)


def count_summaries(engine: Engine) -> int:
    """Reads all rows of the stored summaries (S9), and returns their number. Raises ReadFailed."""
    return sum(1 for _ in rows_between(engine.summaries, SUMMARY_KEYS, b"\xff", PAGE_ROWS_MAX))


def _name_of(row_key: bytes) -> str:
    return f"key {key_of(row_key)!r} in bucket number {int.from_bytes(row_key[:BUCKET_NUMBER_BYTES])}"
