"""The keys that the clients of this node may have cached (R18).

    a client reads a key ─ Watch ─▶ each owner that is up (watched_keys.py) ─ Changed ─▶ the clients get an invalidation

The watch leaves before the read, on the same link. So an owner whose copy the read sees has the watch already, and reports each
later change of that copy. Every write reaches that owner, or has reached it before.

The messages of a *session* are numbered in both directions. If one is missing, an owner is silent, members come or go, or slots
move, an invalidation may be lost. Then a new session begins, and all clients are told to drop their caches. The flush of a bucket
concerns only the clients that may have cached its keys. Their entries name its old incarnation, and are evicted in their turn.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from math import inf
from typing import Protocol

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_NUMBER_BYTES, extra_room_of, key_of
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Changed, KeyChange, NodeId, Watch, encode
from ringwise.core.timers import SOON
from ringwise.core.tracking.discard import Discarded
from ringwise.core.tracking.watched_keys import OF_EXPIRY, OF_PREFIX, WatchedKeys

ITEMS_MAX = 100_000  # pairs of a key and a client, in about 40 MB. Beyond it, the oldest keys are invalidated
EVICTED_AT_ONCE = 2_000
EXPIRIES_KEPT = 2_000  # of keys with a prefix, to drop the reports of further owners
PROBE_MS = 250  # between two questions to an owner, whose answers show that no report is missing
GATHER_MS = 50  # for the other owners to report the same change of a key with a prefix, so that clients get it once


class Tracker(Protocol):
    """The connection of a client that caches keys, and has turned on `CLIENT TRACKING` (server/connection/tracker.py)."""

    prefixes: list[bytes]

    def buckets(self) -> Collection[int]:
        """Returns the numbers of the buckets in which the client tracks key prefixes (`CLIENT TRACKING ... BCAST PREFIX`)."""

    def invalidate(self, bucket: int, key: bytes, checksums: Collection[bytes]) -> None:
        """Queues an invalidation of a key for the client. `checksums` has the new record's checksum from each reporting
        owner.
        """

    def send(self) -> None:
        """Sends the queued invalidations to the client."""

    def may_have_cached(self, bucket: int) -> bool: ...
    def drop_all(self) -> None: ...


@dataclass(eq=False, slots=True)
class _Entry:
    since: int  # the number of its first watch. A report on an earlier watch tells of a change from before the read
    owners: tuple[NodeId, ...]  # the owners that have got a watch
    trackers: set[Tracker]


@dataclass(eq=False, slots=True)
class _Owner:
    """The messages to and from one member in this session."""

    heard_ms: float
    sent: int = 0
    received: int = 0
    confirmed: int = 0  # how many of the sent messages the member has acknowledged


@dataclass(eq=False, slots=True)
class _Gathered:
    until_ms: float
    checksums: dict[NodeId, bytes] = field(default_factory=dict)


class TrackedKeys:
    """Invalidates the keys and prefixes that clients track. Nothing is sent until a client has read a key, or named a prefix."""

    def __init__(self, shared: SharedState) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._clock = shared.clock
        self._now = shared.now
        self.items_max = ITEMS_MAX
        self.trackers: dict[Tracker, None] = {}
        self.entries: OrderedDict[bytes, _Entry] = OrderedDict()  # by row key
        self.items = 0
        self.restarts = 0  # sessions that have ended in doubt
        self.watched = WatchedKeys(shared)
        self._with_prefixes: dict[Tracker, None] = {}
        self._gathered: dict[bytes, _Gathered] = {}  # by row key, the oldest first
        self._expiries: OrderedDict[tuple[bytes, bytes], None] = OrderedDict()  # row keys and times
        self._unsent: dict[Tracker, None] = {}  # the connections with unsent invalidations
        self._session = self._watches = 0
        self._owners: dict[NodeId, _Owner] = {}  # it is empty between sessions
        self._up: list[NodeId] = []  # the members that were up when the session began
        self._unwatched: list[bytes] = []  # row keys of which no owner is up
        self._confirmations: list[tuple[dict[NodeId, int], Callable[[], None]]] = []
        self._probe_ms = 0.0
        self._discarded = Discarded(shared.timers)
        self._timer = shared.timers.add(self._go_on)

    @property
    def prefixes(self) -> set[bytes]:
        return {prefix for tracker in self._with_prefixes for prefix in tracker.prefixes}

    # -- clients

    def add(self, tracker: Tracker, done: Callable[[], None]) -> None:
        """Registers a connection, or its further prefixes. Calls `done` when all nodes that are up know its prefixes."""
        self.trackers[tracker] = None
        self._timer.wake()
        if tracker.prefixes:
            self._with_prefixes[tracker] = None
            self._tell_prefixes(done)
        else:
            done()

    def remove(self, tracker: Tracker) -> None:
        """Unregisters a connection. Its keys stay watched until they change or are evicted, or no connection tracks any more."""
        del self.trackers[tracker]
        if tracker in self._with_prefixes:
            del self._with_prefixes[tracker]
            self._tell_prefixes(lambda: None)
        if not self.trackers:  # the owners forget its watches when it stays silent
            self._end_session()

    def track(self, tracker: Tracker, bucket: Bucket, keys: Iterable[bytes]) -> None:
        """Notes that a client may cache these keys, and asks their live owners to report changes. Call it before reading them."""
        # hot path
        self._watches += 1
        wanted: defaultdict[NodeId, list[bytes]] = defaultdict(list)
        for key in keys:
            row_key = bucket.row_key(key)
            owners = self._owners_up(bucket.slot_of(key))
            if (entry := self.entries.get(row_key)) is None:
                entry = self.entries[row_key] = _Entry(self._watches, (), set())
                self.items += extra_room_of(row_key)
            self.items += tracker not in entry.trackers
            entry.trackers.add(tracker)
            if not owners:
                self._unwatched.append(row_key)
            elif entry.owners != owners:
                entry.owners = owners
                for owner in owners:
                    wanted[owner].append(row_key)
        for owner, row_keys in wanted.items():
            self._send(owner, row_keys)
        if self._unwatched or self.items > self.items_max:
            self._timer.wake()

    def _owners_up(self, slot: int) -> tuple[NodeId, ...]:
        return tuple(filter(self._peers.is_up, self._topology.serving[slot])) if self._topology.formed else ()

    # -- owners

    def _members_up(self) -> list[NodeId]:
        return list(filter(self._peers.is_up, self._topology.members))

    def _send(self, node: NodeId, row_keys: list[bytes], prefixes: dict[int, list[bytes]] | None = None) -> None:
        if not self._owners:
            self._session = self._clock.issue()
            self._up = self._members_up()
        owner = self._owners.get(node) or self._owners.setdefault(node, _Owner(self._now.now_ms))
        owner.sent += 1
        message = Watch(self._session, owner.sent, self._watches, self._now.wall_ms, row_keys, prefixes)
        if node == self._peers.me:
            self.watched.receive(node, message, partial(self._take, node))
        elif (link := self._peers.links.get(node)) is not None:
            self._peers.post(link, encode(message))

    def _tell_prefixes(self, done: Callable[[], None]) -> None:
        by_bucket: defaultdict[int, set[bytes]] = defaultdict(set)
        for tracker in self._with_prefixes:
            for number in tracker.buckets():
                by_bucket[number].update(tracker.prefixes)
        for node in self._members_up():
            self._send(node, [], {number: sorted(each) for number, each in by_bucket.items()})
        self._confirmations.append(({node: owner.sent for node, owner in self._owners.items()}, done))
        self._confirm()

    def _confirm(self) -> None:
        while self._confirmations and all(
            self._owners[node].confirmed >= sent or node not in self._up
            for node, sent in self._confirmations[0][0].items()
        ):
            self._confirmations.pop(0)[1]()

    def receive_watch(self, link: Link, message: Watch) -> None:
        self.watched.receive(link.peer, message, lambda answer: self._peers.post(link, encode(answer)))

    def receive(self, link: Link, message: Changed) -> None:
        self._take(link.peer, message)

    def _take(self, node: NodeId, message: Changed) -> None:
        """Sends the invalidations of an owner's report, or restarts the session if a report is missing."""
        owner = self._owners.get(node)
        if owner is None or message.session != self._session or 0 < message.number <= owner.received:
            return
        if message.number != owner.received + 1:
            self._restart()
            return
        owner.heard_ms = self._now.now_ms
        owner.received = message.number
        owner.confirmed = message.received
        for change in message.changes:
            if change.watch == OF_PREFIX:
                self._gather(node, change)
            elif change.watch == OF_EXPIRY:
                self._note_expiry(change)
            elif (entry := self.entries.get(change.row_key)) is not None and change.watch >= entry.since:
                self._invalidate(change.row_key, [change.checksum])
        self._send_invalidations()
        self._confirm()

    def _gather(self, node: NodeId, change: KeyChange) -> None:
        """Collects the reports on a key with a tracked prefix, for one invalidation when all owners have reported, or after
        GATHER_MS. A later report causes another, because a client may meanwhile have read the old value from that owner.
        """
        gathered = self._gathered.setdefault(change.row_key, _Gathered(self._now.now_ms + GATHER_MS))
        self._timer.at(gathered.until_ms)
        if gathered.checksums.setdefault(node, change.checksum) != change.checksum:  # it has changed twice
            gathered.checksums[node] = b""
        if gathered.checksums.keys() >= set(self._owners_up(slot_of_row(change.row_key))):
            self._end_gathering(change.row_key)

    def _end_gathering(self, row_key: bytes) -> None:
        self._broadcast(row_key, self._gathered.pop(row_key).checksums.values())

    def _note_expiry(self, change: KeyChange) -> None:
        """Invalidates a key with a tracked prefix at the first report of its expiry. No owner reports before the key has expired
        by all clocks, so no client can read the old value afterwards.
        """
        if (expiry := (change.row_key, change.checksum)) not in self._expiries:
            self._expiries[expiry] = None
            self._broadcast(change.row_key, [change.checksum])
            if len(self._expiries) > EXPIRIES_KEPT:
                self._expiries.popitem(last=False)

    def _broadcast(self, row_key: bytes, checksums: Collection[bytes]) -> None:
        bucket = _bucket_of(row_key)
        key = key_of(row_key)
        for tracker in self._with_prefixes:
            if key.startswith(tuple(tracker.prefixes)):
                tracker.invalidate(bucket, key, checksums)
                self._unsent[tracker] = None

    def _invalidate(self, row_key: bytes, checksums: Collection[bytes] = (b"",)) -> None:
        trackers = self.entries.pop(row_key).trackers
        self.items -= len(trackers) + extra_room_of(row_key)
        assert self.entries or not self.items, "only entries have items"
        for tracker in filter(self.trackers.__contains__, trackers):
            tracker.invalidate(_bucket_of(row_key), key_of(row_key), checksums)
            self._unsent[tracker] = None

    def _send_invalidations(self) -> None:
        unsent = self._unsent
        self._unsent = {}
        for tracker in unsent:
            tracker.send()

    # -- sessions

    def apply_topology(self, change: TopologyChange) -> None:
        ended = set(map(_bucket_of, change.ended))
        flushed = [tracker for tracker in self.trackers if any(map(tracker.may_have_cached, ended))]
        if change.moved or (ended and len(flushed) == len(self.trackers)):
            self._restart()
        else:
            self._drop_caches(flushed)  # which also tells the prefixes of a new bucket

    def _end_session(self) -> None:
        confirmations = self._confirmations
        self._confirmations = []
        self._discarded.add(self.entries)
        self.entries = OrderedDict()
        self._gathered = {}
        self._owners = {}
        self._unwatched = []
        self.items = 0
        for _, done in confirmations:
            done()

    def _restart(self) -> None:
        """Ends the session, and tells all clients to drop their caches, because an invalidation may have been lost."""
        if not (self._owners or self.entries):
            return
        self.restarts += 1
        self._end_session()
        self._drop_caches(list(self.trackers))

    def _drop_caches(self, trackers: list[Tracker]) -> None:
        """Tells these clients to drop their caches, and sends all tracked prefixes to the members again. Changes go
        unreported until the prefixes have arrived, so the clients with prefixes are then told a second time.
        """
        self._drop_all(trackers)
        if self._with_prefixes:
            self._tell_prefixes(lambda: self._drop_all(filter(self._with_prefixes.__contains__, trackers)))

    def _drop_all(self, trackers: Iterable[Tracker]) -> None:
        for tracker in list(trackers):
            tracker.drop_all()

    def _go_on(self) -> float:
        """Restarts a doubtful session, probes the owners, evicts keys, and sends due invalidations. Returns when to run again."""
        if not self.trackers:
            return inf
        now_ms = self._now.now_ms
        silent_ms = self._now.now_ms - self._peers.timeout_ms
        has_silent_owner = any(each.heard_ms < silent_ms for each in self._owners.values())
        if self._owners and (self._up != self._members_up() or has_silent_owner):
            self._restart()
        if now_ms >= self._probe_ms:
            self._probe_ms = now_ms + min(PROBE_MS, self._peers.timeout_ms / 4)
            for node in list(self._owners):
                self._send(node, [])
        self._evict()
        for row_key in list(takewhile(lambda each: self._gathered[each].until_ms <= now_ms, self._gathered)):
            self._end_gathering(row_key)
        self._send_invalidations()
        if self.items > self.items_max:
            return SOON
        gathered_ms = next((each.until_ms for each in self._gathered.values()), inf)
        return min(
            self._probe_ms, gathered_ms, *(each.heard_ms + self._peers.timeout_ms for each in self._owners.values())
        )

    def _evict(self) -> None:
        unwatched = self._unwatched
        self._unwatched = []
        for row_key in filter(self.entries.__contains__, unwatched):
            self._invalidate(row_key)
        for _ in range(max(EVICTED_AT_ONCE, (self.items - self.items_max) // 4)):
            if self.items <= self.items_max:
                break
            self._invalidate(next(iter(self.entries)))


def _bucket_of(row_key: bytes) -> int:
    return int.from_bytes(row_key[:BUCKET_NUMBER_BYTES])
