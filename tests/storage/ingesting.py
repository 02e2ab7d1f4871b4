"""Moves rows into a store, as a new owner does (T4)."""

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import storage_key
from ringwise.core.data.row_batch import BatchMaker


def batches_of(runs, rows_max=1_000, bytes_max=1 << 20, large_bytes=None):
    maker = BatchMaker(iter(runs), large_bytes)
    while not maker.is_done:
        yield maker.next_batch(rows_max, bytes_max)


def batch_of(records):
    """Returns one batch with these records, which are given by their row keys."""
    run = sorted((storage_key(slot_of_row(row_key), row_key), record) for row_key, record in records.items())
    return BatchMaker(iter([run])).next_batch(1 << 30, 1 << 30)


def ingest(store, records):
    """Returns the records that the store sets aside."""
    ingestion = store.begin_ingestion()
    return ingestion.commit(ingestion.prepare(batch_of(records), 0)(), in_haste=False).others
