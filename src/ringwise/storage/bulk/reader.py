"""Reads the records of whole slots in the order of their storage keys, past the caches. Only a worker advances the results.

Nothing is checked here. The receiver compares each record with its checksum.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from operator import itemgetter

from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.plain_records import are_simple
from ringwise.core.data.record import UNKNOWN
from ringwise.core.data.row_batch import Run, merged_runs
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.engine import Engine
from ringwise.storage.memtable.flush import sorted_runs

_record_in = itemgetter(1)
_PREFIX = slice(2, 2 + BUCKET_BYTES)


def stored_runs(engine: Engine, wanted: WantedRows, start: bytes = b"") -> Iterator[Run]:
    """Yields the wanted records from a storage key on, as the engine stores them. Raises ReadFailed."""
    while start < wanted.end:
        run, start = engine.read_run(wanted, start)
        yield run


def read_engine(engine: Engine, prefixes: Collection[bytes], slots: Sequence[int], start: bytes = b"") -> Iterator[Run]:
    """Yields the engine's records of some buckets and slots as short sorted lists of (storage key, record), from `start` on.

    The head of a large collection is decoded, which keeps the collection's pages from being deleted. An unreadable record is
    replaced by UNKNOWN, a checksum that no record has. Raises ReadFailed.
    """
    pages = engine.pages
    for run in stored_runs(engine, WantedRows(prefixes, slots), start):
        if pages.lost or not are_simple(list(map(_record_in, run))):
            yield [(key, pages.opened(key, record) or UNKNOWN) for key, record in run]
        else:
            yield run


def read_store(
    engine: Engine,
    layers: Sequence[list[dict[bytes, bytes]]],
    prefixes: Collection[bytes],
    slots: Sequence[int],
    start: bytes,
) -> Iterator[Run]:
    """Returns a running store's records of some buckets and slots as short ascending runs, from the storage key `start` on.

    It merges the engine with the memtables in `layers`, the newest first, which it copies at once. A record leaves memory
    only when the engine has it, so the copies or the engine have each record that the store has now, or a newer one.
    """
    tables: dict[int, dict[bytes, bytes]] = {}
    for layer in reversed(layers):
        for slot in slots:
            if layer[slot]:
                tables[slot] = tables[slot] | layer[slot] if slot in tables else layer[slot].copy()
    in_memory = (
        [row for row in run if row[0] >= start and row[0][_PREFIX] in prefixes]
        for run in sorted_runs(sorted(tables.items()))
    )
    runs = merged_runs(in_memory, read_engine(engine, prefixes, slots, start))
    return (list(filter(_record_in, run)) for run in runs)  # A removed row is b"" in memory.
