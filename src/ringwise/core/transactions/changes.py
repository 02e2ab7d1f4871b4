"""The changes of a participant (R17): first as the intents of their groups, and after the commit as ordinary records."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from msgspec import Struct

from ringwise.core.consensus.chosen import Change, Writer
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.read_set import CHANGES_BYTES_MAX
from ringwise.core.consensus.step_records import first_expiry_ms, revives, sent_row
from ringwise.core.consistency import Level
from ringwise.core.data.merging.lifetime import FOR_EVER, NEVER, lifetime
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import WHOLE_OR_NOT, Cause, OverLimit, UnknownOutcome
from ringwise.core.fibers import Future
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.linearizable_flag import mark
from ringwise.core.operations.long_change import too_much
from ringwise.core.peers.chunks import Row, encode_chunk
from ringwise.core.peers.messages import BulkGroup
from ringwise.core.slices import paced, paced_if_many
from ringwise.core.transactions.copies import OwnCopies
from ringwise.core.transactions.orders import Expired

KEYS_AT_ONCE = 128  # So many take a few milliseconds in each phase.
_row_of = attrgetter("row")


class Group(Struct, eq=False):
    """One group of keys that a participant has used, with the checksums to compare and the changes to store."""

    sent: BulkGroup
    changes: list[Change]


def store_changes(shared: SharedState, writer: Writer, changes: Sequence[Change]) -> None:
    """Writes the changes of a committed transaction to W owners each, and waits. Raises a Failure unless all are stored."""
    # hot path
    find = shared.store.find
    loader = shared.loader
    all_ended = Future()
    writer.expect(len(changes), all_ended.set)
    for at, each in enumerate(changes):
        if find(each.slot, each.row_key) is None:
            loader.records_of([(later.slot, later.row_key) for later in changes[at:]])
            while find(each.slot, each.row_key) is None:
                loader.wait_for(each.slot, each.row_key)
            if not writer.chosen.is_owner(each):
                raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
        writer.store(each)
    all_ended.get()
    if not all(each.is_stored for each in changes):
        raise UnknownOutcome(2, 1, WHOLE_OR_NOT)


class UsedSet:
    """The groups that a participant has used, divided into those to lock and those only to check for changes. The methods may
    wait, and may raise PageUnreadable.
    """

    def __init__(self, copies: OwnCopies, level: Level, keys: LeasedKeys, writer: Writer) -> None:
        self._copies = copies
        self._level = level
        self._keys = keys
        self._writer = writer
        self.to_lock: dict[bytes, Group] = {}  # by the name of the group
        self.to_check: list[Group] = []
        self.expiry_ms = NEVER  # This is the first expiry of what the run has found alive.
        self._with_expired: set[bytes] = set()  # the row keys of the records with something expired

    def gather(self, intent_row: Row, keeps_changes: bool) -> None:
        """Sorts the used groups into `to_lock` and `to_check`. Each group to lock gets an intent that begins with `intent_row`.
        Without `keeps_changes`, the transaction's changes are discarded.

        A group with an expired key is locked even if it was only read. An earlier leaseholder may have extended the key's time to
        live, and only a ballot keeps that write from taking effect.
        """
        # hot path
        copies = self._copies
        bucket = self._copies.bucket
        groups = dict[bytes, Group]()
        for key, working_copy in paced(copies.working_copies.items(), KEYS_AT_ONCE):
            slot, row_key, record = copies.rows[key]
            if (group := groups.get(name := bucket.group_of(key))) is None:
                group_key = row_key if name == key else bucket.row_key(name)
                group = groups[name] = Group(BulkGroup(group_key, slot, [], [], None), [])
            group.sent.row_keys.append(row_key)
            group.sent.checksums.append(record[CHECKSUM])
            if record and self._has_expired(record):
                self._with_expired.add(row_key)
                self.to_lock[name] = group
            if working_copy.makes_linearizable and working_copy.whole() is not record:
                mark(working_copy)
            after = (
                working_copy.whole() if working_copy.evicted_stamp is None else self._keys.with_tombstone(working_copy)
            )
            if after is not record and keeps_changes:
                row = sent_row(slot, row_key, record, after)
                floor = max(working_copy.stamp, working_copy.blind_stamp)
                group.changes.append(
                    Change(self._writer, slot, row_key, bucket, self._level, record, after, floor, row)
                )
                self.to_lock[name] = group
        for name, group in paced_if_many(groups.items()):
            if name in self.to_lock:
                group.sent.intent = self._intent_of(group, intent_row)
            else:
                self.to_check.append(group)

    def _intent_of(self, group: Group, intent_row: Row) -> bytes:
        intent = encode_chunk(*zip(intent_row, *map(_row_of, group.changes)))  # noqa: B905 - the keyword takes time
        if len(intent) > CHANGES_BYTES_MAX:
            raise OverLimit(too_much(len(intent), CHANGES_BYTES_MAX), Cause.TOO_LARGE)
        return intent

    def _has_expired(self, record: bytes) -> bool:
        """Returns whether the record or one of its fields had expired at the time of the run, and lowers `expiry_ms` to its next
        expiry. A linearizable record is ignored, because it expires only by a step, like any other change (R7).
        """
        # hot path
        if (life := lifetime(record)) is FOR_EVER or is_linearizable(record):
            return False
        first_ms = first_expiry_ms(life)
        wall_ms = self._copies.wall_ms
        if wall_ms < (next_ms := first_ms if first_ms > wall_ms else life.ends_ms) < self.expiry_ms:
            self.expiry_ms = next_ms
        return first_ms <= wall_ms

    def check_fields(self, now_ms: int) -> None:
        """Raises Expired if a change would bring back a hash field that has expired between the run and `now_ms`. Only hashes
        that already had an expired field are checked. For all others, `expiry_ms` has the time of the next expiry.
        """
        then_ms = self._copies.wall_ms
        for group in paced_if_many(self.to_lock.values()) if self._with_expired and now_ms > then_ms else ():
            for each in group.changes:
                if each.row_key in self._with_expired and revives(each.record, each.after, then_ms, now_ms):
                    raise Expired
