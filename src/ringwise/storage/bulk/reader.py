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
    """Yields the `wanted` rows from the storage key `start` on, as they are stored, in short sorted lists. Raises ReadFailed."""
    while start < wanted.end:
        run, start = engine.read_run(wanted, start)
        yield run


def read_engine(engine: Engine, prefixes: Collection[bytes], slots: Sequence[int], start: bytes = b"") -> Iterator[Run]:
    """Does the same as `stored_runs`, but decodes heads, and replaces an unreadable record by UNKNOWN. Raises ReadFailed.

    The pages of a collection are not deleted while its decoded head exists.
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
    """Does the same as `read_engine`, with the rows of the memtables in `layers`, the newest first, merged in.

    The call copies the memtables at once. A flush hides no record, because one leaves memory only after the engine has it.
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
