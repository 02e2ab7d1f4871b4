"""Publishes the events of the changes that this node coordinates, each when it is acknowledged (R13).

    a change runs ─▶ its announcement goes to the end of the queue ─▶ acknowledged ─▶ published at the end of the turn,
                                                                   └▶ failed: dropped    unless an earlier one has one of its keys

A step may run several times. Only its last run counts, and has the place in the queue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.lifetime import lifetime
from ringwise.core.errors import Failure
from ringwise.core.events.expiries import ToldExpiries
from ringwise.core.events.kinds import EVICTED, EXPIRED, KEY_MISS, Event, Look
from ringwise.core.events.setting import BY_EVENT, BY_KEY, published_by
from ringwise.core.replica.shared_state import NodeProtocol, SharedState, TopologyChange
from ringwise.core.sink import NULL_SINK, Sink


class Announcement(Sink):
    """The events of one write or step. It is the sink of that, and passes the outcome on. `is_write`: with `stored`."""

    def __init__(self, publisher: KeyEvents, bucket: Bucket, sink: Sink, is_write: bool = False) -> None:
        self._publisher, self.bucket, self._sink, self._is_write = publisher, bucket, sink, is_write
        self.events: list[tuple[bytes, Event]] = []  # with their keys
        self.is_acknowledged = False
        self._found: set[bytes] = set()  # keys
        self._mark = 0

    # -- while it runs

    def begin(self) -> None:
        self.events, self._found = [], set()
        self._publisher.enqueue(self)

    def finds_absent(self, key: bytes, record: bytes) -> None:
        """Before a change. If the key has expired, that is told first."""
        is_first_look = key not in self._found and record
        if is_first_look and self._publisher.note_expiry(self.bucket.row_key(key), lifetime(record).ends_ms):
            self._publisher.enqueue(self)

    def add(self, key: bytes, events: Iterable[Event]) -> None:
        self._found.add(key)
        self.events += [(key, event) for event in events]

    def leaves(self, key: bytes, after: Look | None, wall_ms: int) -> None:
        """Behind the events of a change. A value that is set with an expiry in the past expires at once."""
        if after is not None and 0 < after.expiry_ms <= wall_ms:
            self._publisher.is_news(self.bucket.row_key(key), after.expiry_ms)
            self.add(key, [EXPIRED])

    def mark(self) -> None:
        self._mark = len(self.events)

    def undo(self) -> None:
        """Drops the events since the mark."""
        del self.events[self._mark :]

    # -- its outcome

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(index)

    def promised(self, index: int, ballot: bytes) -> None:
        self._sink.promised(index, ballot)

    def found_linearizable(self, index: int) -> None:
        self._sink.found_linearizable(index)

    def stored(self, index: int, record: bytes) -> None:
        self._publisher.acknowledge(self)
        self._sink.stored(index, record)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        if self._is_write:
            self.stored(index, after)
        else:
            self._publisher.acknowledge(self)
            self._sink.updated(index, before, after)

    def replied(self, index: int, reply: bytes) -> None:
        self._publisher.acknowledge(self)
        self._sink.replied(index, reply)

    def holds_on(self, index: int, deliver: Callable[[], None]) -> bool:
        self._publisher.drop(self)  # or the later events of its keys would wait as long as its client does
        return self._sink.holds_on(index, deliver)

    def failed(self, index: int, error: Failure) -> None:
        self._publisher.drop(self)
        self._sink.failed(index, error)


class KeyEvents(NodeProtocol):
    """The node calls `tick` and `end_turn` only while `letters` has some."""

    def __init__(self, shared: SharedState, publish: Callable[[bytes, bytes], object]) -> None:
        super().__init__(shared)
        self.letters: frozenset[str] = frozenset()  # of the setting
        self.tells_misses = False
        self._publish = publish
        self._queue: dict[Announcement, None] = {}
        self._is_due = False  # something in the queue may be ready
        self._told: ToldExpiries | None = None  # while expiries are published
        self.apply_topology(TopologyChange(frozenset(), False))

    def apply_topology(self, change: TopologyChange) -> None:
        letters = published_by(self._topology.document)
        if letters != self.letters:
            self.end_turn()
            self.letters, self.tells_misses = letters, KEY_MISS[0] in letters
            self._shared.has_key_events = bool(letters)
            self._store.watch_expiries(EXPIRED[0] in letters)
            self._told = (self._told or ToldExpiries()) if EXPIRED[0] in letters else None
        if not letters:
            self._queue.clear()

    # -- the queue

    def enqueue(self, announcement: Announcement) -> None:
        if self._shared.vanished:
            self._note_vanished()
        self._queue.pop(announcement, None)
        if self.letters:
            self._queue[announcement] = None

    def acknowledge(self, announcement: Announcement) -> None:
        announcement.is_acknowledged = self._is_due = True
        if announcement.events and self.letters:
            self._queue.setdefault(announcement)

    def drop(self, announcement: Announcement) -> None:
        self._queue.pop(announcement, None)
        self._is_due = True

    def tell(self, bucket: Bucket, key: bytes, event: Event) -> None:
        """An event that needs no acknowledgement."""
        announcement = Announcement(self, bucket, NULL_SINK)
        announcement.add(key, [event])
        self.acknowledge(announcement)

    def end_turn(self) -> None:
        self._note_vanished()
        if not self._is_due:
            return
        self._is_due, held_up = False, set[bytes]()
        for announcement in list(self._queue):
            keys = [key for key, _ in announcement.events]
            if announcement.is_acknowledged and held_up.isdisjoint(keys):
                del self._queue[announcement]
                self._send(announcement)
            else:
                held_up.update(keys)

    def _send(self, announcement: Announcement) -> None:
        label, letters = announcement.bucket.label.encode(), self.letters
        for key, (letter, name) in announcement.events:
            if letter in letters and BY_KEY in letters:
                self._publish(b"__keyspace@%b__:%b" % (label, key), name)
            if letter in letters and BY_EVENT in letters:
                self._publish(b"__keyevent@%b__:%b" % (label, name), key)

    # -- keys that no client has ended

    def tick(self) -> None:
        if self._told is not None and self._topology.formed:
            self._told.begin(self._now.certain_ms)
            self._store.find_expired(self._now.certain_ms, self._note_expiries)

    def _note_expiries(self, expired: list[tuple[int, bytes]], done_ms: int) -> None:
        self._note_vanished()
        for ends_ms, rkey in sorted(expired):
            self.note_expiry(rkey, ends_ms)
        if self._told is not None:
            self._told.forget(done_ms, self._now.wall_ms)

    def note_expiry(self, rkey: bytes, ends_ms: int) -> bool:
        """Every owner notes it, so that the next one does not tell it again. Returns whether it was news."""
        if is_news := self.is_news(rkey, ends_ms):
            self._tell_if_first(rkey, EXPIRED)
        return is_news

    def is_news(self, rkey: bytes, ends_ms: int) -> bool:
        """Afterwards, this expiry counts as told."""
        return self._told is not None and self._told.add(rkey, ends_ms)

    def _note_vanished(self) -> None:
        vanished, self._shared.vanished = self._shared.vanished, []
        for rkey, record in vanished:
            ends_ms = lifetime(record).ends_ms
            if ends_ms <= self._now.wall_ms:
                self.note_expiry(rkey, ends_ms)
            else:
                self._tell_if_first(rkey, EVICTED)

    def _tell_if_first(self, rkey: bytes, event: Event) -> None:
        bucket = self._buckets.get(int.from_bytes(rkey[:BUCKET_NUMBER_BYTES]))
        is_live = rkey[:BUCKET_BYTES] in self._live
        if (
            bucket
            and is_live
            and is_first(self._topology.serving[slot_of_row(rkey)], self._peers.me, self._peers.is_up)
        ):
            self.tell(bucket, key_of(rkey), event)
