"""Fetches single records from a peer by their keys, and merges them into this node's own (R5, T4)."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from itertools import islice, takewhile

from ringwise.core.data.collections.collection_sync import FOR_PAGES
from ringwise.core.data.keys import BUCKET_BYTES, may_have_pages
from ringwise.core.data.record import CHECKSUM
from ringwise.core.repair.comparison import DifferingKey
from ringwise.core.repair.hash_responder import BULK_FRAMES
from ringwise.core.repair.intake import Intake, Merged
from ringwise.core.repair.pauses import Pace
from ringwise.core.repair.sync_peer import SyncPeer

BATCH_KEYS_FIRST = 32  # the size of the records is not known yet
BATCH_KEYS_MAX = 100  # a key on the disk takes the event loop some twenty microseconds, during which requests wait
BATCH_BYTES = 512 * 1024  # if records vary, twice as much is under way, beside one value of any size: less than 1 MiB


class RecordFetch:
    """The fetches of one job from one peer. The methods may raise RemoteFailed."""

    def __init__(self, remote: SyncPeer, intake: Intake, pace: Pace) -> None:
        self._store = remote.shared.store
        self._now = remote.shared.now
        self.remote = remote
        self.intake = intake
        self.pace = pace
        self._batch_keys = BATCH_KEYS_FIRST

    def wait_for_room(self) -> float:
        """Waits until the pace allows the next question and the memtable has room, and returns the time in milliseconds."""
        self.remote.wait_for_link(self.pace.due_ms)
        while self._store.pressure >= 1:  # the rest of the memtable is for clients
            self.remote.pause()
        return self._now.now_ms

    def next_batch(self, keys: Iterable[DifferingKey]) -> list[DifferingKey]:
        """Returns as many of the first `keys` as one call of `fetch` should take.

        They are all of one bucket, and their records have about BATCH_BYTES, judging by the last fetch.
        """
        batch = list(islice(keys, self._batch_keys))
        return list(takewhile(lambda key: key.row_key[:BUCKET_BYTES] == batch[0].row_key[:BUCKET_BYTES], batch))

    def fetch(self, batch: list[DifferingKey], only_unchanged: bool = False) -> list[Merged]:
        """Reads these keys from the peer, and merges each record that still differs. With `only_unchanged`, it skips a record
        that has changed at the peer since the comparison.
        """
        merged: list[Merged] = []
        size = 0
        absent = FOR_PAGES if self._store.writes_pages and may_have_pages(batch[0].row_key) else b""
        with closing(self.remote):
            for part in self.remote.read([key.row_key for key in batch], [key.local or absent for key in batch]):
                records = {}
                for at, record in part.items():
                    size += len(record or b"")
                    if record is None:
                        merged.append(Merged(batch[at].row_key, b"", None))
                    elif not only_unchanged or record[CHECKSUM] == batch[at].remote:
                        records[batch[at].row_key] = record
                merged += self.intake.merge(records)
        bytes_max = BATCH_BYTES // (BULK_FRAMES if self.pace.has_clients else 1)
        self._batch_keys = max(1, min(BATCH_KEYS_MAX, bytes_max // (size // len(batch) + 1)))
        return merged
