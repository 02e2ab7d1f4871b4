"""The model engine: a sorted map that keeps the contract of `storage.engine`, and fails on request.

Its records are in a `Medium`, which outlives the processes. `finish` brings a flush to the medium in one step. So a process that
dies earlier leaves nothing of the flush, as with the real engine. `get_many` and `finish` run in a worker, and are as slow.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.head import is_head
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.pages import NUMBER_BYTES, Branch
from ringwise.core.data.keys import POSITION_BITS, is_btree_row, is_page
from ringwise.core.local.lost_range import LostRange
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.engine import SUMMARY_KEYS
from ringwise.storage.errors import BlockDamaged, FlushFailed, ReadFailed
from ringwise.storage.integrity.damage import Damage
from ringwise.storage.pages.reader import PageReader, snapshot_in
from ringwise.storage.walks.record_page import RecordPage
from ringwise.storage.walks.walk import end_key, walk_engine


class Medium:
    """The durable records of a machine."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self._keys: list[bytes] | None = []  # sorted. None if records came or went since
        self.summaries: dict[bytes, bytes] = {}
        self.log_offset = 0
        self.stamp = 0
        self.flushes = 0
        self.bad_blocks: list[LostRange] = []  # a read that needs one fails, and so does each flush (S4)
        self.lost: tuple[LostRange, ...] = ()

    def sorted_keys(self) -> list[bytes]:
        if self._keys is None:
            self._keys = sorted(self.records)
        return self._keys

    def record(self, key: bytes) -> bytes:
        """Returns the record under a storage key, or b"" if there is none. A record that is stored in pages can read its
        pages.
        """
        stored = self.records.get(key, b"")
        return ModelEngine(self).pages.opened(key, stored) if is_head(stored) else stored

    def pages(self, key: bytes) -> list[bytes]:
        """Returns the storage keys of the pages of a large record, up to the first damaged page. Other records have no pages."""
        snapshot = snapshot_in(self.record(key))
        if snapshot is None:
            return []
        pages = list(snapshot.roots)
        with suppress(PageUnreadable):
            pages.extend(snapshot.read_all())
        children = [child for page in pages if isinstance(page, Branch) for child in page.children]
        return [snapshot.prefix + child[:NUMBER_BYTES] for child in children if isinstance(child, bytes)]

    def opened(self) -> dict[bytes, bytes]:
        """Returns all records by their storage keys, as `record` returns them. Pages are not listed by themselves."""
        return {key: self.record(key) for key in self.records if not is_page(key)}

    def write(self, records: Iterable[tuple[bytes, bytes]]) -> None:
        """Stores records under their keys. An empty record removes the key."""
        for key, record in records:
            rows = self.summaries if key.startswith(SUMMARY_KEYS) else self.records
            if record:
                rows[key] = record
            else:
                rows.pop(key, None)
        self._keys = None

    def damage(self, key: bytes) -> None:
        """Flips a bit of a stored record, so that its checksum fails (S4)."""
        record = self.records[key]
        self.records[key] = record[:-1] + bytes([record[-1] ^ 1])


class ModelEngine:
    """The `Engine` of a simulated process."""

    def __init__(self, medium: Medium, is_cached: bool = False, on_step: Callable[[], None] = lambda: None) -> None:
        """Opens an engine on a medium.

        With `is_cached`, the event loop may read the rows of all buckets directly, and not only the rows of `btree` buckets.
        `on_step` is called before and while the engine removes the rows of dropped slots, and may cut the power
        (crash_points.py).
        """
        self._on_step = on_step
        self._medium = medium
        self._is_cached = is_cached
        self._asked_now = 0
        self.pages = PageReader(self)
        self.damage = Damage()
        self.damage.add_lost(medium.lost)
        self.fail_reads = False
        self.fail_flushes = False
        self.behind = False  # Makes `busy` true, as if compactions were behind.

    @property
    def log_offset(self) -> int:
        return self._medium.log_offset

    @property
    def stamp(self) -> int:
        return self._medium.stamp

    @property
    def table_bytes(self) -> int:
        return sum(map(len, self._medium.records.values()))

    def unfinished(self) -> list[tuple[bytes, bytes]]:
        return []

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        self._check_reads()
        for key in keys:
            self.check_blocks(key, key + b"\0")
        records = [self._medium.records.get(key, b"") for key in keys]
        self.damage.check_records(keys, records)
        return records

    def get_now(self, key: bytes) -> bytes | None:
        """Returns a record without a worker, or None if the caller has to read it in a worker.

        It imitates a page cache by answering four calls, and then returning None for the next four.
        """
        if not (self._is_cached or is_btree_row(key[2:])):
            return None
        self._asked_now += 1
        if self.fail_reads or self._asked_now & 4 or self._medium.bad_blocks:
            return None
        return self._medium.records.get(key, self.damage.absent)

    def may_be_large(self, slot: int) -> bool:
        return not slot % 16

    def take_memory(self, spare_bytes: int) -> int:
        return 0

    def flush(self) -> ModelWriter:
        return ModelWriter(self, self._medium)

    def busy(self) -> bool:
        return self.behind

    @property
    def compaction_bytes(self) -> int:
        return 0

    def count(self) -> int:
        return len(self._medium.records)

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        medium = self._medium
        keys = medium.sorted_keys()
        first = bisect_left(keys, start)
        last = min(bisect_left(keys, end), first + limit)
        return [(key, medium.records[key]) for key in keys[first:last]]

    def summaries(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        self._check_reads()
        return sorted(row for row in self._medium.summaries.items() if start <= row[0] < end)[:limit]

    def rows(
        self,
        live: Collection[bytes],
        start: int,
        end: int,
        limit: int,
        wanted: bytes = b"",
        page: RecordPage | None = None,
    ) -> tuple[list[tuple[int, bytes]], int]:
        self._check_reads()
        rows, upto = walk_engine(_Iterator(self._medium, end_key(end)), live, start, end, limit, wanted, page)
        self.check_blocks((start >> POSITION_BITS).to_bytes(2), end_key(upto))
        self.damage.check_walk(live, start, upto, wanted)
        return rows, upto

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[list[tuple[bytes, bytes]], bytes]:
        self._check_reads()
        run, upto = wanted.read_run(_Iterator(self._medium, wanted.end), start)
        self.check_blocks(start, upto)
        wanted.check(self.damage, start, upto)
        return run, upto

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        keys = self._medium.sorted_keys()
        within = keys[bisect_left(keys, first.to_bytes(2, "big")) : bisect_left(keys, end.to_bytes(2, "big"))]
        within = [key for key in within if not slots or slots[int.from_bytes(key[:2])]]
        dropped = [key for key in within if any(low <= key[2 : 2 + len(high)] < high for low, high in void)]
        if slots and dropped:  # The B-tree needs several transactions for that.
            self._on_step()
            self._medium.write((key, b"") for key in dropped[: len(dropped) // 2 + 1])
            self._on_step()
        self._medium.write((key, b"") for key in dropped)
        return len({key[:2] for key in dropped})

    def reclaim(self, first: int = 0, end: int = ALL_SLOTS) -> None:
        """Does nothing, since `drop` has already given the space back."""

    def salvage(self) -> None:
        medium = self._medium
        rows = [*medium.records, *medium.summaries]
        medium.write((key, b"") for key in rows if any(block.covers(key) for block in medium.bad_blocks))
        self.damage.add_lost(medium.bad_blocks)
        medium.bad_blocks = []
        medium.lost = self.damage.lost
        self.damage.tables = frozenset()

    def check_blocks(self, start: bytes, end: bytes, error: type[Exception] = BlockDamaged) -> None:
        """Raises `error`, and notes the damage, if a bad block covers any key with start <= key < end."""
        for number, block in enumerate(self._medium.bad_blocks):
            if start < block.end and block.start < end:
                self.damage.tables |= {number}
                raise error("Corruption: a block of the model engine is damaged")

    def empty(self) -> bool:
        return not (self._medium.records or self.damage.lost)

    def close(self) -> None:
        """Does nothing, since the medium keeps the records and there is nothing to release."""

    def _check_reads(self) -> None:
        if self.fail_reads:
            raise ReadFailed("reads of the model engine fail")


class _Iterator:
    """An iterator like that of RocksDB, over a sorted list."""

    def __init__(self, medium: Medium, end: bytes) -> None:
        self._records = medium.records
        self._keys = medium.sorted_keys()
        self._end = bisect_left(self._keys, end)
        self._at = 0

    def seek(self, key: bytes) -> None:
        self._at = bisect_left(self._keys, key)

    def valid(self) -> bool:
        return self._at < self._end

    def key(self) -> bytes:
        return self._keys[self._at] if self.valid() else b""

    def value(self) -> bytes:
        return self._records[self.key()]

    def next(self) -> None:
        self._at += 1


class ModelWriter:
    """Collects the records of one flush, which reach the medium all at once in `finish`."""

    def __init__(self, engine: ModelEngine, medium: Medium) -> None:
        self._engine = engine
        self._medium = medium
        self._records: list[tuple[bytes, bytes]] = []
        self._last = b""

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        for key, record in records:
            assert key > self._last, "the keys of a flush are in ascending order"
            self._last = key
            self._records.append((key, record))

    def replacement(self) -> None:
        return None

    def finish(self, log_offset: int, stamp: int) -> None:
        if self._engine.fail_flushes:
            raise FlushFailed("no space left on device")
        self._engine.check_blocks(b"", b"\xff", FlushFailed)
        medium = self._medium
        medium.write(self._records)
        medium.lost = self._engine.damage.lost
        medium.log_offset = log_offset
        medium.stamp = stamp
        medium.flushes += 1

    def abort(self) -> None:
        self._records.clear()
