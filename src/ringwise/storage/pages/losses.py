"""Turns a collection with a damaged or missing page into a damaged record, which other owners replace (S4).

    any thread meets the page ─▶ `PageReader.faults` ─▶ does the present record need it? ─▶ the record is *lost*:
        it leaves the memtable, older states of it are hidden, and the next flush stores a damaged row in the place of its head

Invariant: the head never comes back without its deltas. Until that flush the log has them, and a replay either applies all of
them, or loses the record again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.collections.pages import Reference, Snapshot
from ringwise.core.data.keys import BUCKET_BYTES, split_storage_key, storage_key
from ringwise.storage.memtable.cold_reads import ColdReads
from ringwise.storage.pages.reader import PageFault, PageReader
from ringwise.storage.summaries.summaries import Summaries, Tables


class LostCollections:
    def __init__(
        self,
        reader: PageReader,
        summaries: Summaries,
        reads: ColdReads,
        peek: Callable[[int, bytes], bytes | None],
        on_lost: Callable[[int, bytes], None],
    ) -> None:
        """`on_lost` gets the slot and the row key of a lost record, and removes it from the memtable."""
        self._reader = reader
        self._summaries = summaries
        self._reads = reads
        self._peek = peek
        self._on_lost = on_lost

    def judge_faults(self) -> None:
        """Goes through the pages that could not be read since the last call, and marks each record that needs one as lost.

        After an I/O error, or if the present record no longer needs the page, it only has the slot's summaries rebuilt.
        """
        faults = self._reader.faults
        while faults:
            fault = faults.popleft()
            slot, row_key = split_storage_key(fault.snapshot.key)
            if not fault.is_lasting:
                self._summaries.doubt(slot)  # `lifetime` may have had to guess
            elif self._peek(slot, row_key) is not None:
                self._judge(slot, row_key, fault)
            else:  # if too many loads wait, the next reader of the page tells again
                self._reads.load(slot, row_key, partial(self._judge, slot, row_key, fault))

    def lose(self, slot: int, row_key: bytes) -> None:
        if self._is_void(row_key):
            return
        self._summaries.settle_rows([row_key])
        self._summaries.doubt(slot)
        self._reader.lost.add(storage_key(slot, row_key))
        self._reads.flushes += 1  # as after a flush, reads and listings that are under way begin again
        self._on_lost(slot, row_key)

    def freeze(self, tables: Tables) -> dict[bytes, int]:
        """Returns the lost records that the beginning flush has to store as damaged, as the slot of each by its row key.

        A record then stops counting as lost if the flushed memtable `tables` has its replacement, or if its bucket was
        emptied.
        """
        slots = {}
        for key in sorted(self._reader.lost):
            slot, row_key = split_storage_key(key)
            slots[row_key] = slot
            if row_key in tables[slot] or self._is_void(row_key):
                self._reader.lost.remove(key)
        return slots

    def _judge(self, slot: int, row_key: bytes, fault: PageFault) -> None:
        state = collection_in(self._peek(slot, row_key) or b"")
        if state is not None and {*_since(state.rows.snapshot)} & {*_since(fault.snapshot, fault.reference)}:
            self.lose(slot, row_key)
        else:
            self._summaries.doubt(slot)

    def _is_void(self, row_key: bytes) -> bool:
        return self._summaries.bucket_of(row_key[:BUCKET_BYTES]) is None


def _since(snapshot: Snapshot, page: Reference | None = None) -> Iterator[Snapshot]:
    """Yields `snapshot`, a stored version of a collection, and the versions that later flushes have made from it.

    It stops before the first version that lacks `page`.
    """
    yield snapshot
    while (flushed := snapshot.flushed) is not None and (page is None or page not in flushed.freed):
        yield (snapshot := flushed.snapshot)
