"""Finds keys and fields within a second of their expiry, while key events ask for that (R13).

    each second: its entries in the expiry index, from memory and engine ─▶ their records ─▶ expired: reported
                                                                                             └▶ later: into the index again

Tombstone collection takes the same entries some seconds later, so this only reads them.

Invariant: a key that will expire has an entry behind the second that was read last, and not behind that of its expiry. The first
reading covers the whole past, which makes this true for what was written before.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, storage_key
from ringwise.core.data.merging import field_times
from ringwise.core.data.merging.lifetime import NEVER, Lifetime
from ringwise.core.data.record import UNDECODABLE
from ringwise.core.local.interface import ExpiredCallback
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.errors import ReadFailed
from ringwise.storage.memtable.cold_reads import checked
from ringwise.storage.summaries.due_records import Peek
from ringwise.storage.summaries.expiry_index import Page
from ringwise.storage.summaries.summaries import SETTLE_RUN, Summaries

PAGE_KEYS = 256  # at once: a millisecond or two
SURELY_AHEAD_MS = 2_000  # a due time so far ahead is an expiry, and not that of a tombstone
_NONE = field_times.Expiries()


class Expiries:
    """The search for what has just expired. It exists only while key events are on."""

    def __init__(self, summaries: Summaries, engine: Engine, worker: Worker, peek: Peek) -> None:
        self._summaries = summaries
        self._expiry_index = summaries.expiry_index
        self._engine = engine
        self._worker = worker
        self._peek = peek
        self._second = -1  # the second that is being read
        self._due: list[bytes] = []  # its row keys, the earliest last
        self._next_row: bytes | None = None  # where its entries go on in the engine
        self._late: dict[bytes, None] = {}  # keys whose expiry had passed when their write was settled
        self._is_reading = False
        self._buckets: frozenset[bytes] = frozenset()  # the numbers of the watched buckets
        self._reads_past = True  # The next reading begins at the earliest second.

    def watch(self, buckets: frozenset[bytes]) -> None:
        if buckets - self._buckets:
            self._expiry_index.kept_from = 0
            self._reads_past = True
        self._buckets = buckets

    def note(self, row_key: bytes, due_before_ms: int, life: Lifetime) -> None:
        """Schedules a check for when a just written key or one of its fields expires, if key events watch the key's bucket.

        `due_before_ms` is the time of the key's earlier entry in the expiry index. That entry is enough for the key's own
        expiry if the search has yet to reach it, and it is not too late.
        """
        if row_key[:BUCKET_NUMBER_BYTES] not in self._buckets:
            return
        if life.fields_ms <= life.ends_ms and life.fields_ms < NEVER:
            self._look_again(row_key, life.fields_ms)
        elif 0 < life.ends_ms < NEVER and not 1000 * self._second + SURELY_AHEAD_MS < due_before_ms <= life.ends_ms:
            self._look_again(row_key, life.ends_ms)

    def _look_again(self, row_key: bytes, ends_ms: int) -> None:
        if self._second < 0 or ends_ms <= 1000 * self._second:
            self._late[row_key] = None
        else:
            self._expiry_index.add(row_key, ends_ms, 1000 * self._second)

    @property
    def has_more(self) -> bool:
        return bool(self._is_reading or self._due or self._next_row is not None or self._summaries.unsettled)

    def find(self, until_ms: int, then: ExpiredCallback) -> None:
        """Advances the search: reads more of the expiry index, or tells `then` which due keys have expired by `until_ms`."""
        self._summaries.settle(2 * SETTLE_RUN)
        if self._is_reading:
            return
        if not self._due and self._next_row is None and until_ms // 1000 != self._second:
            first = min(self._second + 1, until_ms // 1000)  # the clock may be set back
            self._second = until_ms // 1000
            first = 0 if self._reads_past else first
            self._reads_past = False
            self._expiry_index.kept_from = first
            in_memory, self._next_row = self._expiry_index.between(first, self._second)
            self._due = [*reversed(in_memory), *self._late]
            self._late = {}
        if self._next_row is not None and len(self._due) < PAGE_KEYS:
            self._submit(partial(self._expiry_index.read, self._next_row, self._second, 8 * PAGE_KEYS), self._add_page)
        elif self._due:
            row_keys = [row_key for row_key in self._due[-PAGE_KEYS:] if row_key[:BUCKET_BYTES] in self._summaries.live]
            row_keys = [row_key for row_key in row_keys if row_key[:BUCKET_NUMBER_BYTES] in self._buckets]
            del self._due[-PAGE_KEYS:]
            rows = zip(row_keys, self._peek(list(map(slot_of_row, row_keys)), row_keys), strict=True)
            if cold := [row_key for row_key, record in rows if record is None]:
                self._submit(partial(self._read, cold, until_ms), partial(self._judge, until_ms, then, row_keys))
            else:
                self._judge(until_ms, then, row_keys, {})

    def _submit[T](self, job: Callable[[], T], then: Callable[[T], None]) -> None:
        def done(result: T | BaseException) -> None:
            self._is_reading = False
            if isinstance(result, (ReadFailed, *UNDECODABLE)):  # collection and the scrub deal with the damage
                self._next_row = None
            elif isinstance(result, BaseException):
                raise result  # a bug
            else:
                then(result)

        self._is_reading = True
        self._worker.submit(job, done)

    def _add_page(self, page: Page) -> None:
        row_keys, rows, next_row = page
        self._due += reversed(row_keys)
        self._next_row = next_row if rows else None

    def _read(self, row_keys: list[bytes], until_ms: int) -> dict[bytes, field_times.Expiries]:
        """Reads these records in a worker. Returns each one's last expiry up to `until_ms` and its next expiry, by row key."""
        records = map(
            checked, read_each(self._engine, [storage_key(slot_of_row(row_key), row_key) for row_key in row_keys])
        )
        return dict(zip(row_keys, (_expiries_of(each, until_ms) if each else _NONE for each in records), strict=True))

    def _judge(
        self, until_ms: int, then: ExpiredCallback, row_keys: list[bytes], on_disk: dict[bytes, field_times.Expiries]
    ) -> None:
        """Tells `then` which keys or fields have expired by `until_ms`, and schedules a check of each key's next expiry.

        A record in memory is newer than what `_read` has found `on_disk`.
        """
        expired = []
        for row_key, record in zip(row_keys, self._peek(list(map(slot_of_row, row_keys)), row_keys), strict=True):
            if record is None and row_key not in on_disk:  # it has left the memory while the worker read the others
                self._due.append(row_key)
                continue
            last_ms, what, next_ms = on_disk[row_key] if record is None else _expiries_of(record, until_ms)
            if last_ms:
                expired.append((last_ms, row_key, what))
            if next_ms < NEVER:
                self._look_again(row_key, next_ms)
        then(expired, 1000 * (self._expiry_index.kept_from - 1))


def _expiries_of(record: bytes, until_ms: int) -> field_times.Expiries:
    try:
        return field_times.expiries_around(record, until_ms)
    except PageUnreadable:  # S4: it is looked at again in the next second
        return field_times.Expiries(next_ms=until_ms + 1000)
