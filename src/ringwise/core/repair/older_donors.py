"""Gets batches of rows from a donor of release 0.8.0, which knows only `GetDigests` (T6).

Such a donor sends records by their row keys, and only the checksum of a large collection. This file can go with format 16.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, first_storage_key, position_in, storage_key
from ringwise.core.data.row_batch import RowBatch
from ringwise.core.repair.ranges import ranges_of_slots
from ringwise.core.repair.sync_peer import SyncPeer

_NO_BUCKET = bytes(BUCKET_BYTES)  # No incarnation has this prefix, and its storage keys are the first of their slot.
_POSITION_KEY_BYTES = len(first_storage_key(_NO_BUCKET, 0))


def ask_older_donor(
    remote: SyncPeer, slots: Sequence[int], start: bytes, rows_max: int, bytes_max: int
) -> tuple[RowBatch, bytes, int]:
    """Asks a peer of release 0.8.0, from which this node copies these slots, for the next batch of their rows. The batch
    begins at the storage key `start`.

    Returns the batch, the `start` of the following batch, and the number of requests that the peer has served, which shows
    its load. The returned `start` is empty after the last batch. Raises RemoteFailed if the peer refuses or does not answer.
    """
    (keys,) = ranges_of_slots(list(slots), gap=slots[-1])
    keys = keys.behind(position_in(start.ljust(_POSITION_KEY_BYTES, b"\0")))
    page = remote.page(keys.start, keys.end, rows_max, keys.wanted, records=True, bytes_max=bytes_max)
    digests = page.by_row()
    records = dict(zip(page.row_keys, page.records, strict=False))
    rows = sorted(
        (storage_key(slot_of_row(row_key), row_key), records.get(row_key) or digests[row_key])
        for row_key in page.row_keys
    )
    batch = RowBatch([key for key, _ in rows], [record for _, record in rows])
    is_last = page.end >> POSITION_BITS > slots[-1]
    return batch, b"" if is_last else first_storage_key(_NO_BUCKET, page.end), page.requests
