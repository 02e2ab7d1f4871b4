"""Publishes the events of the changes that this node coordinates, each when it is acknowledged (R13).

    a change runs ─▶ its announcement goes to the end of the queue ─▶ acknowledged ─▶ published at the end of the turn,
                                                                   └▶ failed: dropped    unless an earlier one has one of its keys

A step may run several times. Only its last run counts, and takes its place in the queue when it has found its keys.

MOVE writes its target before it deletes its source, but Redis tells of the source first. So `move_to` waits for `move_from`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from math import inf

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.expiries import expiring_hash
from ringwise.core.data.merging.field_times import Expired, expiries_around
from ringwise.core.data.merging.lifetime import NEVER
from ringwise.core.errors import Failure
from ringwise.core.events.expiries import Expiry, ExpiryEvents, bucket_of
from ringwise.core.events.expiry_reads import ExpiryReads
from ringwise.core.events.kinds import DEL, EVICTED, EXPIRED, FIELDS_EXPIRED, KEY_MISS, MOVE_FROM, MOVE_TO, Event, Look
from ringwise.core.events.setting import BY_EVENT, BY_KEY, published_by
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import KeyEvent, NodeId
from ringwise.core.pubsub.broker import Broker
from ringwise.core.sink import NULL_SINK, Sink

MOVE_TIMEOUTS = 0.5  # so long `move_to` waits: the deletion may fail, or another node may publish it
_OF_EXPIRY = {Expired.KEY: [EXPIRED], Expired.FIELDS: [FIELDS_EXPIRED], Expired.LAST_FIELDS: [FIELDS_EXPIRED, DEL]}
_EXPIRY_LETTERS = frozenset(letter for events in _OF_EXPIRY.values() for letter, _ in events)


class Announcement(Sink):
    """The events of one change. It is also the change's sink, and passes the outcome on to `sink`. With `is_write`, the client
    has sent a plain write, so success is reported by `stored` even if the write ran as a step.
    """

    def __init__(self, publisher: KeyEvents, bucket: Bucket, sink: Sink, is_write: bool = False) -> None:
        self._publisher = publisher
        self.bucket = bucket
        self._sink = sink
        self._is_write = is_write
        self.events: list[tuple[bytes, Event]] = []  # with their keys
        self.is_acknowledged = False
        self.is_expiry = False  # whether all its events belong to one expiry
        self.expiries: dict[bytes, KeyEvent] = {}  # by key: what goes along with its `expired`
        self.waits_until_ms = 0.0  # Its last event, a `move_to`, waits until then.
        # The expiries that this run has found, each with its events. They count only with the run, whose record may be old.
        self.found_expiries: list[tuple[Expiry, Announcement]] = []
        self._found: set[bytes] = set()  # the keys that this run has already changed or examined

    # -- while it runs

    def begin(self) -> None:
        """Starts a new run of the change: discards the events of earlier runs, and moves to the end of the queue."""
        self.events = []
        self._found = set()
        if self.found_expiries:
            self._publisher.take_expiries_back(self)
        self._publisher.enqueue(self)

    def finds_absent(self, key: bytes, record: bytes) -> None:
        """Notes that the change has found the key absent. If the key has expired, its `expired` event is published before the
        events of the change.
        """
        self._finds_expiry(key, record, NEVER)

    def finds_present(self, key: bytes, record: bytes, wall_ms: int) -> None:
        """Notes that the change has found the key present. If fields of its hash have expired, their event is published
        before the events of the change.
        """
        if expiring_hash(record) is not None:
            self._finds_expiry(key, record, wall_ms)

    def _finds_expiry(self, key: bytes, record: bytes, wall_ms: int) -> None:
        if record and key not in self._found and (expiries := self._publisher.expiries):
            last_ms, what, _ = expiries_around(record, wall_ms)
            expiries.note_before_change(Expiry(self.bucket.row_key(key), last_ms, what), self._hold_expiry)
            self._publisher.enqueue(self)

    def _hold_expiry(self, bucket: Bucket, expiry: Expiry, is_late: bool) -> None:
        self._publisher.enqueue(events := self._publisher.announcement_of(bucket, expiry, is_late))
        self.found_expiries.append((expiry, events))

    def add(self, key: bytes, events: Iterable[Event]) -> None:
        if key not in self._found and self in self._publisher.queue:  # It may have waited for the key's record.
            self._publisher.enqueue(self)
        self._found.add(key)
        self.events += [(key, event) for event in events]

    def leaves(self, key: bytes, after: Look | None, wall_ms: int) -> None:
        """Adds `expired` if the change has left the key with an expiry in the past. Call it after
        adding the change's own events.
        """
        if after is not None and 0 < after.expiry_ms <= wall_ms and (expiries := self._publisher.expiries):
            expiries.known.add(self.bucket.row_key(key), after.expiry_ms)
            self.expiries[key] = KeyEvent(self._publisher.primaries(self.bucket.slot_of(key)), after.expiry_ms)
            self.add(key, [EXPIRED])

    def goes_elsewhere(self) -> None:
        """Discards the events because the change is being forwarded. The node that gets the change publishes them itself."""
        self.events = []
        self._publisher.drop(self)

    # -- its outcome

    def is_in_key_order(self) -> bool:
        return self._sink.is_in_key_order()

    def is_forwarded(self) -> bool:
        return self._sink.is_forwarded()

    def is_abandoned(self, index: int) -> bool:
        return self._sink.is_abandoned(index)

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(index)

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


class KeyEvents:
    """The queue of announcements, one for each change that this node coordinates."""

    def __init__(self, shared: SharedState, broker: Broker, reads: ExpiryReads, started_ms: int) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._now = shared.now
        self._turn = shared.turn
        self.letters: frozenset[str] = frozenset()  # of the setting, while any bucket has events
        self.tells_misses = False
        self._publish = broker.publish
        self._receivers = broker.receivers
        self._reads = reads
        self.queue: dict[Announcement, None] = {}
        self._is_due = False  # something in the queue may be ready
        self._is_leaving = False
        self._move_ms = inf  # until when the first `move_to` waits
        self.expiries: ExpiryEvents | None = None  # while they are published
        self._away_ms: dict[NodeId, int] = {}  # as in `expiries`; it outlasts a time without subscribers
        self._move_timer = shared.timers.add(self._end_moves)
        self._expiry_timer = shared.timers.add(self._confirm_expiries)
        self.apply_setting(started_ms)
        self._turn.on(turn_end.KEY_EVENTS, self.end_turn)

    def apply_setting(self, restarted_ms: int = 0) -> None:
        heard = [each.number for each in self._buckets if each.has_events]
        letters = published_by(self._topology.document if heard else None)
        self._shared.expiry_search.listen(self._note_expired, heard if letters & _EXPIRY_LETTERS else ())
        if letters != self.letters:
            self.end_turn()
            self.letters = letters
            self.tells_misses = KEY_MISS[0] in letters
            self._shared.has_key_events = bool(letters)
            if not letters & _EXPIRY_LETTERS:
                self.expiries = None
            elif self.expiries is None:
                self.expiries = ExpiryEvents(
                    self._shared, self._reads, self._tell_expiry, restarted_ms, self._away_ms, self._expiry_timer
                )
                if not restarted_ms:
                    self.expiries.known.begin(self._now.certain_ms)
        if not letters:
            self.queue.clear()

    def _end_moves(self) -> float:
        if self._now.now_ms >= self._move_ms:
            self._move_ms = inf
            self._note_due()
        return self._move_ms

    def _note_due(self) -> None:
        self._is_due = True
        self._turn.asked |= turn_end.KEY_EVENTS

    def _confirm_expiries(self) -> float:
        return self.expiries.go_on() if self.expiries and self._topology.formed and not self._is_leaving else inf

    def note_away(self, member: NodeId) -> None:
        """Notes that a member was paused or has lost its link. It may have missed writes, so others publish its expiries, too."""
        if self.expiries is not None:
            self.expiries.away_ms[member] = self._now.wall_ms
            self._expiry_timer.wake()

    def leave(self) -> None:
        """Leaves the expiries that this node finds to the other owners, because it is shutting down."""
        self._is_leaving = True

    # -- the queue

    def enqueue(self, announcement: Announcement) -> None:
        if self._shared.vanished:
            self._note_vanished()
        self.queue.pop(announcement, None)
        if self.letters:
            self.queue[announcement] = None

    def acknowledge(self, announcement: Announcement) -> None:
        for _, events in announcement.found_expiries:
            self.acknowledge(events)
        announcement.is_acknowledged = True
        self._note_due()
        if announcement.events and self.letters:
            self.queue.setdefault(announcement)
            if announcement.events[-1][1] == MOVE_TO:
                announcement.waits_until_ms = self._now.now_ms + MOVE_TIMEOUTS * self._peers.timeout_ms

    def drop(self, announcement: Announcement) -> None:
        self.queue.pop(announcement, None)
        self.take_expiries_back(announcement)

    def take_expiries_back(self, announcement: Announcement) -> None:
        """Withdraws the `expired` events that a discarded run of a change has queued. A read has to confirm these expiries
        first.
        """
        for expiry, events in announcement.found_expiries:
            self.queue.pop(events, None)
            if self.expiries is not None:
                self.expiries.confirm_later(expiry)
        announcement.found_expiries = []
        self._note_due()

    def tell(self, bucket: Bucket, key: bytes, event: Event) -> None:
        """Queues an event that needs no acknowledgement, such as an eviction, if the bucket has key events."""
        if not bucket.has_events:
            return
        announcement = Announcement(self, bucket, NULL_SINK)
        announcement.add(key, [event])
        self.acknowledge(announcement)

    def end_turn(self) -> None:
        self._note_vanished()
        while self._is_due:
            self._is_due = False
            self._send_ready()

    def _send_ready(self) -> None:
        """Publishes the acknowledged announcements, except those that share a key with an earlier one that still waits."""
        held_up: set[tuple[int, bytes]] = set()  # keys, with the numbers of their buckets
        moves: dict[bytes, Announcement] = {}  # that wait, by key
        for announcement in list(self.queue):
            events = announcement.events
            keys = [(announcement.bucket.number, key) for key, _ in events]
            if not (announcement.is_acknowledged and held_up.isdisjoint(keys)):
                held_up.update(keys)
            elif self._now.now_ms < announcement.waits_until_ms:
                self._send(announcement, events[:-1])
                del events[:-1]
                held_up.update(keys)
                moves.setdefault(events[0][0], announcement)
            else:
                del self.queue[announcement]
                self._send(announcement, events)
                if events and events[-1][1] == MOVE_FROM and (move := moves.pop(events[-1][0], None)):
                    del self.queue[move]
                    self._send(move, move.events)
                    self._is_due = True  # for those that it has held up
        if moves:
            self._move_ms = min(each.waits_until_ms for each in moves.values())
            self._move_timer.at(self._move_ms)

    def _send(self, announcement: Announcement, events: Iterable[tuple[bytes, Event]]) -> None:
        assert announcement.is_acknowledged, "only acknowledged changes are published"
        bucket = announcement.bucket
        letters = self.letters
        label = bucket.label.encode()
        for key, event in events:
            letter, name = event
            if letter not in letters:
                continue
            about = (
                announcement.expiries[key]
                if event == EXPIRED or announcement.is_expiry
                else KeyEvent(self.primaries(bucket.slot_of(key)))
            )
            for channel, message in self._messages(label, key, name):
                self._publish(channel, message, False, about)

    def _messages(self, label: bytes, key: bytes, name: bytes) -> Iterator[tuple[bytes, bytes]]:
        if BY_KEY in self.letters:
            yield b"__keyspace@%b__:%b" % (label, key), name
        if BY_EVENT in self.letters:
            yield b"__keyevent@%b__:%b" % (label, name), key

    def is_heard(self, bucket: Bucket, key: bytes, events: Iterable[Event]) -> bool:
        """Returns whether this node knows of a subscriber that would get one of these events of the key."""
        label = bucket.label.encode()
        names = (name for letter, name in events if letter in self.letters)
        return any(self._receivers(channel) for name in names for channel, _ in self._messages(label, key, name))

    def primaries(self, slot: int, absent: Container[NodeId] = ()) -> list[NodeId]:
        """Returns the slot's *primary* in each data centre: the owner to which clients in cluster mode send their commands.
        An owner that is down or `absent` is chosen only if there is no other.
        """
        members = self._topology.members
        is_up = self._peers.is_up
        owners = [members[owner] for owner in self._topology.serving[slot] if owner in members]
        owners.sort(key=lambda each: (not is_up(each.id), each.id in absent, not each.weight))
        return list({each.dc: each.id for each in reversed(owners)}.values())

    # -- keys that no client has ended

    def _note_expired(self, expired: list[tuple[int, bytes, Expired]], done_ms: int) -> None:
        if self.expiries is not None and not self._is_leaving:
            self.expiries.note_all(expired, done_ms)

    def _tell_expiry(self, bucket: Bucket, expiry: Expiry, is_late: bool) -> None:
        self.acknowledge(self.announcement_of(bucket, expiry, is_late))

    def announcement_of(self, bucket: Bucket, expiry: Expiry, is_late: bool) -> Announcement:
        """Returns an announcement with the events of an expiry. If the expiry `is_late`, the events carry its age.

        The announcement names the owners that deliver it to clients in cluster mode. It avoids owners that have been away
        since the expiry, because they had no subscribers then.
        """
        key = key_of(expiry.row_key)
        away_ms = self.expiries.away_ms if self.expiries else {}
        absent = [member for member, at_ms in away_ms.items() if at_ms > expiry.ends_ms]
        age_ms = max(0, self._now.certain_ms - expiry.ends_ms) if is_late else 0
        announcement = Announcement(self, bucket, NULL_SINK)
        announcement.is_expiry = True
        announcement.add(key, _OF_EXPIRY[expiry.what])
        announcement.expiries[key] = KeyEvent(self.primaries(bucket.slot_of(key), absent), expiry.ends_ms, True, age_ms)
        return announcement

    def _note_vanished(self) -> None:
        """Queues an event for each record that the store has dropped: `expired` if its time was up, and otherwise `evicted`.
        Only the key's first live owner reports an eviction.
        """
        vanished = self._shared.vanished
        self._shared.vanished = []
        for row_key, record in vanished:
            (ends_ms, what, _) = expiries_around(record, NEVER)
            owners = self._topology.serving[slot_of_row(row_key)]
            if ends_ms <= self._now.wall_ms:
                if self.expiries is not None:
                    self.expiries.note_before_change(Expiry(row_key, ends_ms, what), self._tell_expiry)
            elif is_first(owners, self._peers.me, self._peers.is_up) and (bucket := bucket_of(self._shared, row_key)):
                self.tell(bucket, key_of(row_key), EVICTED)
