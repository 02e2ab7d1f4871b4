"""Looks up and deletes the dead records of one node, when the first owner of their slots asks for it (V8).

    CheckTombstones ─▶ is each record absent here, or the same as the asker's and dead by this node's clock?
                        └─▶ all of these records are on the disk ─▶ CheckReply
    Quiesce ─▶ the clock advances past the asker's ─▶ all that was under way has ended (quiescence.py)
                        └─▶ all members have stored a later disk mark of this node (T9) ─▶ QuiesceReply
    DropTombstones ─▶ each record that is still the same is dropped ─▶ DropReply. Frames from before are refused from now on.

Nothing of this has to survive a restart. An old frame can only come on a connection from before, and a restart ends all
connections.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import compress, count, starmap
from operator import itemgetter, not_
from typing import TypeAlias

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_slots import OWN_NUMBERS, slot_of_row
from ringwise.core.cluster.hash_tags import HASHTAG
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.data.collections.head import collection_in, has_pages
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, KEY_AT, key_of
from ringwise.core.data.merging import expiries, reading, removals
from ringwise.core.data.merging.linearizable import (
    ONLY_LINEARIZABLE_FLAG,
    after_collection,
    hides_earlier_state,
    is_linearizable,
    needs_settling,
)
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure
from ringwise.core.local.interface import DueCallback, DueQuestion, Remains
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import DROP_REMOVED, Step
from ringwise.core.peers import refusals
from ringwise.core.peers.disk_marks import DiskMarks
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    DIGEST_BYTES,
    CheckReply,
    CheckTombstones,
    DropReply,
    DropTombstones,
    NodeId,
    Quiesce,
    QuiesceReply,
    encode,
)
from ringwise.core.sink import NULL_SINK
from ringwise.core.tombstones.quiescence import QuiescenceBarrier

MEMBERS_AT_ONCE = 64  # So many members of collections with pages are handled in one turn.
PARTS_MAX = 4  # of a frame. Frames grow with the load of the clients, and so must the work of a turn
QUESTIONS_MAX = 1_000  # So many checks may wait for the disk, with a few hundred records each.


# Row key and digest of a record without a visible value, and None; or of the rest of a removed member in a collection that is
# alive, and the name of the member.
DeadRecord: TypeAlias = tuple[bytes, bytes, bytes | None]


@dataclass(eq=False, slots=True)
class Lookup:
    """The progress of looking up some dead records: which this node has with the same digest, and which are absent here."""

    records: Sequence[DeadRecord]
    then: Callable[[Lookup], None]
    confirmed: bool = False  # all owners have agreed that these are dead
    same: list[int] = field(default_factory=list)  # ordinals of the records that this node has, too
    absent: list[int] = field(default_factory=list)
    log_offset: int = -1  # up to which the log has what was found; -1: not known before the end of the turn
    parts: int = 1  # unfinished parts: one for the records in memory, and one for each record that is being loaded

    def finish_part(self, _error: Failure | None = None) -> None:
        """Notes that one part of the lookup has ended, and calls `then` after the last part.

        A record that could not be read counts as neither the same nor absent.
        """
        self.parts -= 1
        if not self.parts:
            self.then(self)


class LocalTombstones:
    """An owner's part in the rounds of collection (round.py), also in those of this node."""

    def __init__(
        self, shared: SharedState, barrier: QuiescenceBarrier, linearizable: LinearizableKeys, disk_marks: DiskMarks
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._journal = shared.journal
        self._loader = shared.loader
        self._disk_marks = disk_marks
        self._linearizable = linearizable
        self._barrier = barrier
        self.expired = 0  # records that were dropped here, of slots whose first owner this node is
        self._unsynced: deque[tuple[Lookup, Callable[[list[int]], None]]] = deque()  # in the order of the log
        self._turn.on(turn_end.TOMBSTONES, self.end_turn)

    @property
    def _dead_since_ms(self) -> int:
        return self._now.wall_ms - self._config.collect_after_ms

    def _judge(self) -> Callable[[bytes], bool]:
        """Returns a function that tells whether a record has been deleted or expired for at least `collect_after_ms`."""
        since_ms = self._dead_since_ms
        lag_ms = self._now.lag_ms(0)

        def is_dead(record: bytes) -> bool:
            # hot path
            at_ms = since_ms - lag_ms if lag_ms and is_linearizable(record) else since_ms  # R7: on the slowest clock
            try:
                return reading.is_dead(record, at_ms)
            except PageUnreadable:
                return False

        return is_dead

    def find_due(
        self,
        limit: int,
        wanted: bytes,
        is_held_up: bool,
        then: DueCallback,
        on_living: Callable[[bytes, IndexedCollection], None],
        on_dead: Callable[[bytes, bytes], None] | None = None,
    ) -> None:
        """Examines about `limit` due keys of the expiry index in the `wanted` slots, and gives `then` the dead records among
        them. Before that, `on_living` gets each collection that is still alive. `is_held_up` and `on_dead` go to `Store.due`.
        """
        is_dead = self._judge()
        since_ms = self._dead_since_ms
        living: dict[bytes, IndexedCollection] = {}  # by digest. A worker may add to it

        def accepts(record: bytes) -> bool:
            if is_dead(record):
                return True
            state = collection_in(record) or removals.with_removed_members(record) or expiries.expiring_hash(record)
            if state is not None:
                living[record[:DIGEST_BYTES]] = state
            return state is not None

        def found(page: list[tuple[bytes, bytes]], looked: int, next_ms: int) -> None:
            for row_key, digest in page if living else ():
                if digest in living:
                    on_living(row_key, living[digest])
            then([each for each in page if each[1] not in living] if living else page, looked, next_ms)

        self._store.due(
            DueQuestion(since_ms, limit, wanted, accepts, self._config.collect_interval_ms, is_held_up, on_dead), found
        )

    def _after_reading(self, members: Iterable[tuple[bytes, bytes]], then: Callable[[], None]) -> None:
        """Has a worker load the pages of these (record, member) pairs, and then calls `then`, even if a page is damaged (B4)."""
        self._loader.read_pages(
            lambda: list(starmap(removals.digest_of_member, members)), lambda _: then(), is_long=True
        )

    def _in_parts(
        self,
        records: Sequence[DeadRecord],
        work: Callable[[range, Callable[[], None]], None],
        then: Callable[[], None],
        start: int = 0,
    ) -> None:
        """Calls `work` for each portion of the records once its pages are loaded, and `then` after the last. `work` gets the
        portion's ordinals, and a function that it must call to continue.
        """
        end = len(records)
        members = []
        for at in compress(count(start), map(itemgetter(2), records[start:])):
            row_key, _, name = records[at]
            if has_pages(record := self._store.find(slot_of_row(row_key), row_key) or b""):
                members.append((record, name or b""))
            if len(members) >= max(MEMBERS_AT_ONCE, len(records) / PARTS_MAX):
                end = at + 1
                break
        following = partial(self._in_parts, records, work, then, end) if end < len(records) else then
        if members:
            self._after_reading(members, partial(work, range(start, end), following))
        else:
            work(range(start, end), following)

    def _find(self, named: Sequence[DeadRecord]) -> Iterator[tuple[DeadRecord, int, bytes | None]]:
        """Returns each dead record with its slot and this node's copy, which is None if it is not in memory."""
        # hot path: `slot_of_row` is written out for most keys.
        row_keys = [each[0] for each in named]
        slots = [
            slot_of_row(row_key)
            if HASHTAG in row_key or row_key[0] >= OWN_NUMBERS >> 8
            else crc_hqx(row_key[KEY_AT:], 0) % SLOTS
            for row_key in row_keys
        ]
        return zip(named, slots, self._store.peek_many(slots, row_keys), strict=True)

    # -- checking

    def check(self, records: Sequence[DeadRecord], then: Callable[[list[int]], None], floor: int = 0) -> None:
        """Gives `then` the ordinals of the records that are absent here, or the same and dead, once the copies are on the
        disk.

        `floor` is 0 in the first check of a round. In the second, it is a stamp below which this node refuses writes from now
        on. That check does not consult the clock, because all owners have agreed that the records are dead.
        """
        if floor and self._shared.observe(floor):
            self._clock.floor = max(self._clock.floor, floor)
        lookup = Lookup(records, partial(self._answer_when_synced, then), confirmed=bool(floor))

        def look_up(ordinals: range, following: Callable[[], None]) -> None:
            lookup.parts += 1
            known = self._remains_of(records[ordinals.start : ordinals.stop])
            lookup.same += compress(ordinals, known)
            self._look_up(lookup, list(compress(ordinals, map(not_, known))))
            following()

        self._with_remains(records, partial(self._in_parts, records, look_up, lookup.finish_part))

    def _with_remains(self, records: Sequence[DeadRecord], then: Callable[[], None]) -> None:
        """Has the store read and cache what collection needs of each dead key (its `Remains`), and then calls `then`."""
        row_keys = [row_key for row_key, _, member in records if member is None]
        if unknown := list(compress(row_keys, map(not_, self._store.remains(row_keys)))):
            self._store.read_remains(unknown, self._dead_since_ms, then)
        else:
            then()

    def _remains_of(self, records: Sequence[DeadRecord]) -> list[Remains | None]:
        """Returns, for each dead record, what the store has cached about its key (`Remains`), without a disk read.

        The entry is None unless the cache shows that this node's copy is the same record, and has been dead for long enough.
        """
        # hot path
        live = self._live
        since_ms = self._dead_since_ms
        known = self._store.remains([each[0] for each in records])
        return [
            remains
            if remains
            and remains.record[CHECKSUM] == digest
            and member is None
            and remains.dead_ms <= since_ms
            and row_key[:BUCKET_BYTES] in live
            else None
            for (row_key, digest, member), remains in zip(records, known, strict=True)
        ]

    def _look_up(self, lookup: Lookup, ordinals: Sequence[int]) -> None:
        """Notes in `lookup` which of these records are the same or absent. It loads the copies that are not in memory."""
        # hot path
        confirmed = lookup.confirmed
        live = self._live
        is_dead = self._judge()
        found = self._find([lookup.records[ordinal] for ordinal in ordinals])
        for ordinal, ((row_key, digest, member), slot, record) in zip(ordinals, found, strict=True):
            if row_key[:BUCKET_BYTES] not in live:  # flushed: neither the same nor absent
                continue
            if record is None:
                lookup.parts += 1
                self._loader.load(slot, row_key, partial(self._look_up, lookup, [ordinal]), lookup.finish_part)
            elif member is not None:
                with suppress(PageUnreadable):  # neither the same nor absent
                    if not (local := removals.digest_of_member(record, member)):
                        lookup.absent.append(ordinal)
                    elif local == digest and (confirmed or removals.is_removed(record, member, self._dead_since_ms)):
                        lookup.same.append(ordinal)
            elif not (local := record[:DIGEST_BYTES]):
                lookup.absent.append(ordinal)
            elif hides_earlier_state(record):
                # V10: once some owners had dropped a tentative state, it would not count, and the hidden value would be back.
                if self._topology.owners[slot][0] == self._peers.me and is_dead(record):
                    self._linearizable.settle(row_key)
            elif local == digest and (confirmed or is_dead(record)):
                lookup.same.append(ordinal)
        lookup.finish_part()

    def _answer_when_synced(self, then: Callable[[list[int]], None], lookup: Lookup) -> None:
        self._unsynced.append((lookup, then))
        self._turn.asked |= turn_end.TOMBSTONES

    def end_turn(self) -> None:
        """Answers the checks whose records are on the disk by now. It runs after the writes of the turn are logged."""
        store = self._store
        waiting = self._unsynced
        for lookup, _ in reversed(waiting):
            if lookup.log_offset >= 0:
                break
            lookup.log_offset = store.log_offset
        while waiting:
            is_synced = store.sync_mode == "off" or store.synced >= waiting[0][0].log_offset >= 0
            if not (store.failed or is_synced):
                break
            lookup, then = waiting.popleft()
            then([] if store.failed else sorted([*lookup.same, *lookup.absent]))
        if waiting:
            self._turn.next |= turn_end.TOMBSTONES

    # -- dropping

    def drop(self, records: Sequence[DeadRecord], stamp: int, then: Callable[[], None]) -> None:
        """Drops the records whose copies are still the same, and refuses writes from before `stamp` from now on. If `stamp`
        is too far ahead of this node's clock, it only calls `then`.
        """
        if self._shared.observe(stamp):
            self._clock.floor = max(self._clock.floor, stamp)
            self._in_parts(
                records, lambda at, following: self._drop(records[at.start : at.stop], stamp, following), then
            )
        else:  # V7: the clocks were set back during the round. The next one finds the records again
            then()

    def _drop(self, records: Sequence[DeadRecord], stamp: int, then: Callable[[], None]) -> None:
        """Drops those records of one portion whose copies here are still the same, and then calls `then`.

        A copy on disk goes as soon as it is loaded, because the cache may be too small for them all. A linearizable key keeps
        a record with only its flag, which a later round drops (V10).
        """
        # S8: the first owner keeps the records, too, and finds them again.
        if self._shared.keeps_records or self._store.failed:
            then()
            return
        cold: dict[bytes, list[DeadRecord]] = {}
        members: dict[bytes, list[bytes]] = {}
        live = self._live
        gone = []
        for (row_key, digest, member), slot, record in self._find(self._drop_remains(records)):
            if row_key[:BUCKET_BYTES] not in live:
                continue
            if record is None:
                cold.setdefault(row_key, []).append((row_key, digest, member))
            elif member is not None:
                try:
                    if removals.digest_of_member(record, member) == digest:
                        members.setdefault(row_key, []).append(member)
                except PageUnreadable:
                    continue  # as if this node had missed the drop
            elif record[:DIGEST_BYTES] == digest:
                if record == ONLY_LINEARIZABLE_FLAG or not is_linearizable(record):
                    self._dots.retire(record)
                    gone.append((slot, row_key, record))
                elif (left := after_collection(record, stamp)) is not None:
                    self._dots.retire(record)
                    self._journal.store(slot, row_key, digest, left)
        self._journal.remove(gone)
        own = (record for slot, _, record in gone if self._topology.owners[slot][0] == self._peers.me)
        with suppress(PageUnreadable):  # it is only a metric
            self.expired += sum(reading.visible_version(record, 0) is not None for record in own)
        for row_key, names in members.items():
            slot = slot_of_row(row_key)
            record = self._store.find(slot, row_key)
            if not record:  # it was dropped as a whole
                continue
            try:
                if needs_settling(record):
                    self._drop_by_step(slot, row_key, record, names)
                    continue
                left = removals.without_members(record, names)
                base = record[:DIGEST_BYTES]
                self._journal.store(slot, row_key, base, left)
            except PageUnreadable:
                continue  # as if this node had missed the drop
        # This lookup compares nothing. It only calls `then` after the last load.
        loads = Lookup((), lambda _: then(), parts=len(cold) + 1)
        for row_key, of_key in cold.items():
            drop = partial(self._drop, of_key, stamp, loads.finish_part)
            self._loader.load(slot_of_row(row_key), row_key, drop, loads.finish_part)
        loads.finish_part()

    def _drop_remains(self, records: Sequence[DeadRecord]) -> list[DeadRecord]:
        """Drops the records that need no disk read, and returns the others."""
        # hot path
        known = self._remains_of(records)
        owners = self._topology.owners
        me = self._peers.me
        found = {each[0]: remains for each, remains in zip(records, known, strict=True) if remains}
        for remains in found.values():
            self._dots.retire(remains.record)
            self.expired += remains.has_expired and owners[remains.slot][0] == me
        self._journal.remove([(remains.slot, row_key, remains.record) for row_key, remains in found.items()])
        return list(compress(records, map(not_, known)))

    def _drop_by_step(self, slot: int, row_key: bytes, record: bytes, names: list[bytes]) -> None:
        """Starts a linearizable update that drops the tombstones of the removed members `names` from a collection.

        It is for a `record` that no owner may change alone (`needs_settling`, V10). Only the first owner starts the update.
        If the update fails, a later round finds the members again.
        """
        bucket = self._buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big"))
        if bucket is not None and self._topology.owners[slot][0] == self._peers.me:
            arguments = [part for name in names for part in (name, removals.digest_of_member(record, name))]
            self._linearizable.update(key_of(row_key), Step(DROP_REMOVED, arguments), NULL_SINK, 0, bucket)

    # -- questions of other nodes

    def answer_check(self, link: Link, message: CheckTombstones) -> None:
        refusal = self._refusal(message.epoch) or (0 if _is_whole(message) else refusals.DAMAGED)
        if not refusal and len(self._unsynced) >= QUESTIONS_MAX:
            refusal = refusals.OVERLOADED
        if refusal:
            self._peers.post(link, encode(CheckReply(message.id, [], refusal)))
            return

        def checked(ordinals: list[int]) -> None:
            refusal = self._refusal(message.epoch)
            self._peers.post(link, encode(CheckReply(message.id, [] if refusal else ordinals, refusal)))

        self.check(_records_in(message), checked, message.floor)

    def answer_quiesce(self, link: Link, message: Quiesce) -> None:
        """Replies once this node is quiescent. There is no reply if the epochs differ, or the stamp is too far ahead."""
        if not self._refusal(message.epoch) and self._shared.observe(message.stamp):
            self.quiesce(lambda: self._peers.post(link, encode(QuiesceReply(message.id))), link.peer)

    def quiesce(self, then: Callable[[], None], asker: NodeId) -> None:
        """Calls `then` when the present work has ended, and all members have stored a new disk mark of this node (T9)."""
        self._barrier.ask(partial(self._disk_marks.publish, then, asker), asker)

    @property
    def publish_ms(self) -> float:
        """Returns how long a node may need until all members have stored its disk mark (T9). `Quiesce` may take so much
        longer.
        """
        return self._disk_marks.publish_ms

    def answer_drop(self, link: Link, message: DropTombstones) -> None:
        refusal = self._refusal(message.epoch) or (0 if _is_whole(message) else refusals.DAMAGED)
        if refusal:
            self._peers.post(link, encode(DropReply(message.id, refusal)))
            return

        def dropped() -> None:
            kept = self._store.failed or self._shared.keeps_records
            self._peers.post(link, encode(DropReply(message.id, refusals.NOT_WRITING if kept else 0)))

        self.drop(_records_in(message), message.stamp, dropped)

    def _refusal(self, epoch: int) -> int:
        return refusals.refuse_epoch(epoch, self._topology.epoch) or (refusals.NOT_WRITING if self._store.failed else 0)


def _records_in(message: CheckTombstones | DropTombstones) -> list[DeadRecord]:
    digests = [message.digests[at : at + DIGEST_BYTES] for at in range(0, len(message.digests), DIGEST_BYTES)]
    return [*zip(message.row_keys, digests, message.members or [None] * len(digests), strict=True)]


def _is_whole(message: CheckTombstones | DropTombstones) -> bool:
    """Returns whether a message names at least one key, with a digest for each, and with a member for each or for none."""
    count = len(message.row_keys)
    return bool(count) and len(message.digests) == DIGEST_BYTES * count and len(message.members) in (0, count)
