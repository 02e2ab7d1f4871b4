"""A string that SETBIT, SETRANGE or APPEND has changed, kept so that the next change costs what it changes (V3).

    checksum 8 | 0a | length of the head u32 | head | value

The *head* is the ordinary record of the same state, with an empty value: one version, and perhaps expiries. The checksum is made
of the head and the hashes of the value's pages (pages.py). As bytes, a `LargeString` ends before the value.

Only the form is special. Each change makes a new version with a new dot, as a `SET` does, and two that are concurrent become
siblings. `record.unpack` gives the whole state, and other changes make an ordinary record of it. If one state is ever in both
forms, their merge is the ordinary one. A state remembers the last edits that led to it, and patches.py sends these.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec import structs

from ringwise.core.data import record as records
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, GENERAL, PAGED, PLAIN, Indexed, Record, head_of
from ringwise.core.data.strings.pages import Edit, Pages
from ringwise.core.data.types.counter import EXPIRY, is_value

PAGED_FROM_BYTES = 1024  # a shorter string costs little more to send than a patch
REVISION_BYTES = 200  # the memory that a revision takes beside the bytes of its edits
# Revisions take this part of the string's size, but not less or more than these bytes. They may grow to twice as much.
REVISIONS_SHARE = 4
REVISIONS_BYTES_MIN = 4 * 1024
REVISIONS_BYTES_MAX = 512 * 1024


class Revision(NamedTuple):
    """The edits that made a state of a string from the previous state. Revisions form a chain, newest first."""

    base: bytes  # the checksum of the state before
    edits: list[Edit]
    before: Revision | None
    size: int  # the bytes of memory of this revision and all earlier ones


class LargeString(Indexed):
    """The immutable record of a long string whose value is kept in pages."""

    head: bytes
    pages: Pages
    last: Revision | None

    def encoded(self) -> bytes:
        return b"".join((self, *self.pages.all))

    def state(self) -> Record:
        return records.with_value(records.unpack(self.head), self.pages[:])


def create(head: bytes, pages: Pages, last: Revision | None = None) -> LargeString:
    """Returns the record with this head and value, whose newest revision is `last`."""
    # hot path
    checksum = records.paged_checksum(head, pages.size, pages.hash)
    created = LargeString(b"%b%c%b%b" % (checksum, PAGED, len(head).to_bytes(4, "big"), head))
    created.head = head
    created.pages = pages
    created.last = last
    created.encoded_size = len(created) + pages.size
    created.memory_size = created.encoded_size + (last.size if last is not None else 0)
    return created


def is_paged(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == PAGED


def as_large(record: bytes) -> LargeString | None:
    """Returns a paged record as a `LargeString`, or None if the record has another form, or is damaged."""
    if type(record) is LargeString:
        return record
    if len(record) <= FORM_AT or record[FORM_AT] != PAGED:
        return None
    head, value = records.split_paged(record)
    large = create(head, Pages.of(value))
    return large if record.startswith(large) else None


def revised(last: Revision | None, changes: Iterable[tuple[bytes, list[Edit]]], string_bytes: int) -> Revision | None:
    """Appends revisions to the chain that ends with `last`, and returns its new end.

    Each change is the checksum of the record before it, and its edits. If the chain has grown too large for a string of
    `string_bytes`, old revisions are dropped first. The new ones are always kept.
    """
    size_max = min(max(REVISIONS_BYTES_MIN, string_bytes // REVISIONS_SHARE), REVISIONS_BYTES_MAX)
    if last is not None and last.size > 2 * size_max:
        kept = []
        floor = last.size - size_max
        while last is not None and last.before is not None and last.before.size >= floor:
            kept.append((last.base, last.edits))
            last = last.before
        last = None
        changes = [*reversed(kept), *changes]
    for base, edits in changes:
        size = REVISION_BYTES * max(1, len(edits)) + sum([len(part) for _, part in edits])
        last = Revision(base, edits, last, size if last is None else last.size + size)
    return last


def to_keep_value(record: bytes) -> tuple[bytes, Pages] | None:
    """Splits a record with one long value into its head and its pages, or returns None for any other record. A change of the
    expiry can then keep the pages, and send only the head.
    """
    if (large := as_large(record)) is not None:
        return large.head, large.pages
    if len(record) < records.LONG_BYTES or record[FORM_AT] not in (PLAIN, GENERAL):
        return None
    values = [each for each in records.unpack(record).siblings if each.content_type != EXPIRY]
    if len(values) != 1 or values[0].content_type[:1] == "\0":
        return None
    return records.encode(_without_values(record)), Pages.of(values[0].value)


def with_head(record: bytes, head: bytes, pages: Pages) -> bytes:
    """Returns the long string `record` with a new `head`, such as one with another expiry, and the same `pages`. If `head`
    has a tombstone, the result is `head` alone.
    """
    if any(each.tombstone for each in records.unpack(head).siblings):
        return head
    last = record.last if isinstance(record, LargeString) else None
    return create(head, pages, revised(last, [(record[:CHECKSUM_BYTES], [])], pages.size))


def merge(
    a: bytes, b: bytes, join: Callable[[Record, Record], Record], generic: Callable[[bytes, bytes], bytes]
) -> bytes:
    """Merges two records of which at least one is paged. `join` merges their states without the values, to see cheaply whether
    one supersedes the other. If neither does, `generic` merges their ordinary forms.
    """
    if a[:CHECKSUM_BYTES] == b[:CHECKSUM_BYTES]:
        return a
    if {a[FORM_AT], b[FORM_AT]} <= {PLAIN, GENERAL, PAGED}:
        mine = _without_values(a)
        theirs = _without_values(b)
        joined = join(mine, theirs)
        if joined == mine != theirs:
            return a
        if joined == theirs != mine:
            return as_large(b) or b
    return generic(_ordinary(a), _ordinary(b))


def _without_values(record: bytes) -> Record:
    state = records.unpack(head_of(record))
    siblings = [structs.replace(each, value=b"") if is_value(each) else each for each in state.siblings]
    return structs.replace(state, siblings=siblings)


def _ordinary(record: bytes) -> bytes:
    return records.encode(records.decode(record)) if record[FORM_AT] == PAGED else record
