"""The *remainder* of an expired record is that record without the bytes of its values and members (V12).

    SET k <12 KB> EX 2             a tombstone with the same expiry, just above the stamp of the value
    HSET k f <12 KB>, EXPIRE k 2   the expiry, and a member tombstone as the removal of all fields leaves it
    HSETEX k EX 2 … f <12 KB>      the name and the expiry of the field, and such a member tombstone

It is the result of an ordinary write, so it replaces the whole record wherever the two meet.

Invariant: beside any concurrent write, a remainder shows what the whole record would show. So no older value comes back, and no
later one is hidden. Only a later EXPIRE or PERSIST tells them apart. tombstones/reclaimer.py rules out one that has seen the
record. One that was meant for a concurrent value keeps that value.
"""

from __future__ import annotations

from msgspec import Struct, structs

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context
from ringwise.core.data.collections.head import has_pages
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.linearizable import needs_settling
from ringwise.core.data.record import Record, Sibling, is_row
from ringwise.core.data.types.counter import CONTRIBUTION, EXPIRY, YIELDS, expiry_of, is_value, newest_of
from ringwise.core.data.types.or_map import HASH, Fields
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE, expired_stamp


class DeadState(Struct, frozen=True):
    """Keeps, in little memory, what is needed to make the remainder of an expired record."""

    state: Record  # Its values are empty, and it has only the versions of members that stay.
    first_stamp: int  # No version of the record has a smaller one.
    last_stamp: int
    loses_members: bool

    @classmethod
    def of(cls, record: bytes, wall_ms: int) -> DeadState:
        """Condenses a record that is deleted or expired at `wall_ms`. No page of a large collection is read."""
        large = as_indexed(record)
        state = large.without_rows() if large else records.unpack(records.head_of(record))
        stamps = [each.stamp for each in state.siblings] + ([large.totals.oldest_stamp] if large else [])
        last_stamp = versions.max_stamp(record)
        kept = [
            structs.replace(each, value=b"") if _is_content(each) else each
            for each in state.siblings
            if not is_row(each)
        ]
        loses_members = bool(large) or len(kept) < len(state.siblings)
        if loses_members and last_stamp >= expired_stamp(kept, wall_ms):
            rows = [] if has_pages(record) else list(filter(is_row, records.unpack(records.head_of(record)).siblings))
            staying = rows if any(map(_is_content, kept)) else _without_expired_entries(rows, wall_ms)
            loses_members = len(staying) < len(rows)
            kept = kept + staying if loses_members else []
        return cls(structs.replace(state, siblings=kept), min(stamps, default=0), last_stamp, loses_members)

    def has_remainder(self, wall_ms: int) -> bool:
        """Returns whether replacing the record by its remainder would drop any values or members. Members count only if the
        whole key has expired by `wall_ms`, because they may otherwise hide older versions.
        """
        content = list(filter(_is_content, self.state.siblings))
        if any(not is_value(each) and each.content_type != CONTRIBUTION for each in content):
            return self.last_stamp < expired_stamp(self.state.siblings, wall_ms)
        return self.loses_members or bool(content)

    def remainder(self, dots: DotSource) -> bytes:
        """Returns the remainder. The caller must store it before it writes the key again, or a dot would be issued twice (V2)."""
        siblings = self.state.siblings
        content = list(filter(_is_content, siblings))
        values = list(filter(is_value, content))
        record = records.encode(
            structs.replace(self.state, siblings=[each for each in siblings if not _is_content(each)])
        )
        for mark in (0, YIELDS):  # a value that yields hides less, and so must its tombstone
            alike = [each for each in values if each.flags & YIELDS == mark]
            if (newest := newest_of(alike)) is not None:
                context = Context([], [each.dot for each in alike], newest.stamp)
                expiry_ms = expiry_of(newest, siblings)
                record = dots.write_each(record, [("", b"")], context, 0, mark, expiry_ms, tombstone=True, derived=True)
        if self.loses_members or len(values) < len(content):
            context = Context([], [each.dot for each in content], self.last_stamp)
            record = dots.write_each(record, [(MEMBER_TOMBSTONE, b"")], context, 0, derived=True)
        return record


def may_have_remainder(record: bytes) -> bool:
    """Returns whether an owner may replace the record by its remainder without asking the others. It may not if the record is
    only a part of the key's state, or is a linearizable record of an old release (`needs_settling`).
    """
    return not (needs_settling(record) or versions.is_partial(record))


def _is_content(version: Sibling) -> bool:
    return not (version.tombstone or is_row(version)) and version.content_type not in (EXPIRY, MEMBER_TOMBSTONE)


def _without_expired_entries(rows: list[Sibling], wall_ms: int) -> list[Sibling]:
    """Returns the versions of a hash's fields without the values that have expired. Incremented fields keep theirs."""
    fields = Fields(HASH, rows, wall_ms)
    ended = (each for each in map(fields.of, fields.by_name) if not (each.exists or each.was_added_to))
    gone = {each.dot for field in ended for each in field.versions if each.content_type == HASH.entry}
    return [each for each in rows if each.dot not in gone]
