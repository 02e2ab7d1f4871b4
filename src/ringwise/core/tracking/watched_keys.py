"""An owner's part in tracking (R18): it tells the nodes that watch a key when its copy changes or expires.

It learns of changes from the journal, which has every record that any protocol stores. A watch of a key ends with its first
report. A watch of a prefix lasts.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from math import inf

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, is_memory_row, key_of
from ringwise.core.data.merging.field_times import Expired, expiries_around
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.data.record import CHECKSUM
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.internal_keys import is_internal_key
from ringwise.core.peers.chunks import row_keys_in
from ringwise.core.peers.messages import ANY_BUCKET, Changed, KeyChange, NodeId, Watch
from ringwise.core.tracking.discard import Discarded

KEYS_MAX = 300_000  # of all watchers, in about 75 MB. Beyond it, the oldest ones are reported as changed
SILENT_TIMEOUTS = 10  # then a watcher is forgotten
GRID_MS = 10  # of the times at which keys expire
AHEAD = 50  # so many of these times are searched for the next expiry
OF_PREFIX, OF_EXPIRY = 0, -1  # in the place of the number of a watch: a key with a prefix has changed, or has expired

Send = Callable[[Changed], None]


@dataclass(eq=False)
class _Watcher:
    """A node that watches keys here, in one of its sessions."""

    session: int
    send: Send
    heard_ms: float
    received: int = 0  # messages
    sent: int = 0
    # By row key: the number of the watch, and when the key expires, or 0.
    keys: OrderedDict[bytes, tuple[int, int]] = field(default_factory=OrderedDict)
    expiring: dict[int, set[bytes]] = field(
        default_factory=dict
    )  # the row keys that expire at each time, in units of GRID_MS
    prefixes: dict[int, tuple[bytes, ...]] = field(default_factory=dict)  # by the number of the bucket
    prefixes_since_ms: int = 0

    def report(self, changes: list[KeyChange]) -> None:
        self.sent += 1
        self.send(Changed(self.session, self.sent, self.received, changes))

    def pop(self, row_key: bytes, checksum: bytes = b"") -> KeyChange:
        number, due = self.keys.pop(row_key)
        if due in self.expiring:
            self.expiring[due].discard(row_key)
            if not self.expiring[due]:
                del self.expiring[due]
        return KeyChange(row_key, number, checksum)

    def has_prefix_of(self, row_key: bytes) -> bool:
        of_bucket = self.prefixes.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES]), ())
        key = key_of(row_key)
        return key.startswith((*of_bucket, *self.prefixes.get(ANY_BUCKET, ()))) and not is_internal_key(key)


class WatchedKeys:
    """The watches that other nodes and this one have here. While there is none, writes have no extra cost."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._journal = shared.journal
        self._loader = shared.loader
        self.watchers: dict[NodeId, _Watcher] = {}
        self._count = 0  # the number of keys of all watchers
        self._expired_until = 0  # Expiries are reported up to this time, in units of GRID_MS.
        self._discarded = Discarded(shared.timers)
        self._timer = shared.timers.add(self._report_expired)

    def receive(self, node: NodeId, message: Watch, send: Send) -> None:
        watcher = self.watchers.get(node)
        if message.number == 1 and (watcher is None or watcher.session != message.session):
            self._forget(node)
            watcher = self.watchers[node] = _Watcher(message.session, send, 0.0)
            self._timer.wake()
            if len(self.watchers) == 1:
                self._expired_until = self._now.wall_ms // GRID_MS
        if watcher is None or watcher.session != message.session or message.number > watcher.received + 1:
            send(Changed(message.session, 0, 0, []))  # a message was lost, or this node has restarted
            return
        if message.number <= watcher.received:
            return
        watcher.send = send
        watcher.heard_ms = self._now.now_ms
        watcher.received = message.number
        if message.prefixes is not None:
            watcher.prefixes = {number: tuple(each) for number, each in message.prefixes.items()}
            watcher.prefixes_since_ms = watcher.prefixes_since_ms or self._now.certain_ms
        if message.prefixes is not None or message.number == 1:
            self._listen()
        for row_key in message.row_keys:
            self._add(watcher, row_key, message.watch, message.wall_ms)
        if not message.row_keys:
            watcher.report([])

    def _forget(self, node: NodeId) -> None:
        if (watcher := self.watchers.pop(node, None)) is not None:
            self._count -= len(watcher.keys)
            self._discarded.add(watcher.keys, watcher.expiring)
            self._listen()

    def _listen(self) -> None:
        self._journal.on_commit = self._note_stored if self.watchers else None
        numbers = {number for watcher in self.watchers.values() for number in watcher.prefixes}
        numbers = {each.number for each in self._buckets} if ANY_BUCKET in numbers else numbers
        self._shared.expiry_search.listen(self._note_expired, numbers)

    def _add(self, watcher: _Watcher, row_key: bytes, number: int, wall_ms: int) -> None:
        if row_key in watcher.keys:
            self._end(watcher, row_key)
        watcher.keys[row_key] = number, 0
        self._count += 1
        if self._count > KEYS_MAX:
            largest = max(self.watchers.values(), key=lambda each: len(each.keys))
            largest.report([self._end(largest, next(iter(largest.keys)))])
        self._time_expiry(
            watcher, row_key, number, min(wall_ms, self._now.wall_ms), max(0, self._now.wall_ms - wall_ms)
        )

    def _end(self, watcher: _Watcher, row_key: bytes, checksum: bytes = b"") -> KeyChange:
        self._count -= 1
        return watcher.pop(row_key, checksum)

    def _time_expiry(self, watcher: _Watcher, row_key: bytes, number: int, since_ms: int, ahead_ms: int) -> None:
        """Schedules a report for the key's next expiry after `since_ms`, unless the watch `number` has ended. The report is
        delayed by `ahead_ms`, by which this node's clock may be ahead of the watcher's, so that the key has expired by both.
        """
        if watcher not in self.watchers.values() or watcher.keys.get(row_key) != (number, 0):
            return
        slot = slot_of_row(row_key)
        if (record := self._store.find(slot, row_key)) is None:
            again = partial(self._time_expiry, watcher, row_key, number, since_ms, ahead_ms)
            self._loader.load(slot, row_key, again, lambda _: self._give_up(watcher, row_key))
        elif record and (next_ms := _next_expiry(record, since_ms)) < NEVER:
            due = max(self._expired_until, (next_ms + ahead_ms) // GRID_MS) + 1
            watcher.keys[row_key] = number, due
            watcher.expiring.setdefault(due, set()).add(row_key)
            self._timer.after(due * GRID_MS - self._now.wall_ms)

    def _give_up(self, watcher: _Watcher, row_key: bytes) -> None:
        if watcher in self.watchers.values() and row_key in watcher.keys:
            watcher.report([self._end(watcher, row_key)])

    # -- changes

    def _note_stored(self, chunks: list[bytes]) -> None:
        """Reports the watched keys among the chunks that this turn has logged, before any reply shows their new records."""
        # hot path
        row_keys = {
            row_key: None for chunk in chunks for row_key in row_keys_in(chunk) if row_key[:BUCKET_BYTES] in self._live
        }
        for watcher in list(self.watchers.values()):
            watched = self._with_checksums(filter(watcher.keys.__contains__, row_keys))
            changes = [self._end(watcher, row_key, checksum) for row_key, checksum in watched]
            if watcher.prefixes:
                matching = self._with_checksums(filter(watcher.has_prefix_of, row_keys))
                changes += [KeyChange(row_key, OF_PREFIX, checksum) for row_key, checksum in matching]
            if changes:
                watcher.report(changes)

    def _with_checksums(self, row_keys: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
        """Returns each of these changed keys with the checksum of its record. A key without a record is left out, because
        clients cannot see the collection of a tombstone. A key of a `memory` bucket stays, since it may have been evicted.
        """
        found = [(row_key, self._store.find(slot_of_row(row_key), row_key)) for row_key in row_keys]
        return [
            (row_key, bytes((record or b"")[CHECKSUM]))
            for row_key, record in found
            if record != b"" or is_memory_row(row_key)
        ]

    def _note_expired(self, expired: list[tuple[int, bytes, Expired]], _done_ms: int) -> None:
        for watcher in list(self.watchers.values()):
            since_ms = watcher.prefixes_since_ms
            if found := [
                (row_key, at_ms)
                for at_ms, row_key, _ in expired
                if at_ms >= since_ms and watcher.has_prefix_of(row_key)
            ]:
                watcher.report([KeyChange(row_key, OF_EXPIRY, b"%d" % at_ms) for row_key, at_ms in found])

    def _report_expired(self) -> float:
        if not self.watchers:
            return inf
        silent_ms = self._now.now_ms - SILENT_TIMEOUTS * self._peers.timeout_ms
        for node in [node for node, watcher in self.watchers.items() if watcher.heard_ms < silent_ms]:
            self._forget(node)
        first, last = self._expired_until + 1, self._now.wall_ms // GRID_MS
        self._expired_until = last
        for watcher in list(self.watchers.values()):
            times = range(first, last + 1) if last - first < len(watcher.expiring) else sorted(watcher.expiring)
            if row_keys := [row_key for due in times if due <= last for row_key in watcher.expiring.get(due, ())]:
                watcher.report([self._end(watcher, row_key) for row_key in sorted(row_keys)])
        ahead = range(last + 1, last + AHEAD)
        coming = [due for each in self.watchers.values() if each.expiring for due in ahead if due in each.expiring]
        return self._now.now_ms + min(coming, default=ahead.stop) * GRID_MS - self._now.wall_ms


def _next_expiry(record: bytes, since_ms: int) -> int:
    """Returns when the key or one of its fields next expires after `since_ms`, or NEVER. If finding that would need a disk
    read, it returns the record's earliest expiry, even if that is before `since_ms`.
    """
    try:
        return without_waiting(expiries_around, record, since_ms).next_ms
    except PageCold, PageUnreadable:
        life = lifetime(record)
        return min(life.ends_ms, life.fields_ms)
