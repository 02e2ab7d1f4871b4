"""APPEND and SETRANGE, and what they share with SETBIT: to read and to change some bytes of a string without a copy of all."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from ringwise.core.data.merging import reading
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    COUNT_AT,
    DOT_AT,
    ENTRY_BYTES,
    FORM_AT,
    GENERAL,
    PAGED,
    PLAIN,
    Sibling,
    head_of,
    split_paged,
)
from ringwise.core.data.strings import large_string, patches
from ringwise.core.data.strings.large_string import LargeString, as_large
from ringwise.core.data.strings.pages import Edit, Pages
from ringwise.core.data.types.counter import EXPIRY, VisibleValue, is_value
from ringwise.core.data.types.hyperloglog import ESTIMATE
from ringwise.core.errors import StringTooLong, WrongType
from ringwise.core.operations.working_copy import WorkingCopy

Text: TypeAlias = bytes | memoryview | Pages  # it has a length, and slices

COPIED_BYTES_MAX = 64 * 1024  # a copy of so many takes no longer than to avoid it


class _Viewed(Sibling, frozen=True):
    value: memoryview  # type: ignore[assignment]


_viewing_decoder = msgspec.msgpack.Decoder(tuple[msgspec.Raw, msgspec.Raw, list[_Viewed], int, int])


def text_of(record: bytes, wall_ms: int) -> Text | None:
    """Returns the string in a record, or None if the key is absent. A large string comes as a view where possible."""
    if record and record[FORM_AT] == PAGED:
        if reading.visible_version(head_of(record), wall_ms) is None:
            return None
        return record.pages if isinstance(record, LargeString) else split_paged(record)[1]
    if len(record) > COPIED_BYTES_MAX and record[FORM_AT] == PLAIN:
        return memoryview(record)[DOT_AT + record[COUNT_AT] * ENTRY_BYTES :]
    if len(record) > COPIED_BYTES_MAX and record[FORM_AT] == GENERAL:
        siblings = _viewing_decoder.decode(memoryview(record)[COUNT_AT:])[2]
        if all(each.content_type == EXPIRY or is_value(each) for each in siblings):
            version = VisibleValue(siblings, wall_ms).version
            return None if version is None else version.value
    return reading.value_of(record, wall_ms)


def append(working_copy: WorkingCopy, suffix: bytes, bytes_max: int) -> int:
    """Appends bytes to a string, and returns its new length."""
    old, text = old_string(working_copy)
    return edit(working_copy, old, text, [(len(text), suffix)], bytes_max)


def set_range(working_copy: WorkingCopy, offset: int, part: bytes, bytes_max: int) -> int:
    """Overwrites a string from `offset` on, and returns its length. Zeros fill a gap. An empty `part` changes nothing."""
    if not part:
        return len(text_of(working_copy.record, working_copy.wall_ms) or b"")
    if offset + len(part) > bytes_max:
        raise StringTooLong(offset + len(part), bytes_max)
    return edit(working_copy, *old_string(working_copy), [(offset, part)], bytes_max)


def old_string(working_copy: WorkingCopy) -> tuple[Sibling | Write, bytes | Pages]:
    """Returns the visible version of a string, and its bytes. An absent key gives an empty Write with the bucket's default
    expiry. Raises WrongType if the key holds a collection or a HyperLogLog.
    """
    large = as_large(working_copy.record)
    old = working_copy.string() if large is None else reading.visible_version(large.head, working_copy.wall_ms)
    if old is None:
        return Write(b"", expiry_ms=working_copy.default_expiry_ms), b""
    if old.content_type == ESTIMATE:
        raise WrongType  # its bytes are not those that a client reads
    return old, old.value if large is None else large.pages


def edit(
    working_copy: WorkingCopy, old: Sibling | Write, text: bytes | Pages, edits: list[Edit], bytes_max: int
) -> int:
    """Writes the string that `old_string` has returned as a new version with these edits, and returns its length. Raises
    StringTooLong if that would exceed `bytes_max`.
    """
    # hot path
    record = working_copy.record
    size = max(len(text), *[offset + len(part) for offset, part in edits])
    if size > bytes_max:
        raise StringTooLong(size, bytes_max)
    may_be_paged = not record or record[FORM_AT] in (PLAIN, GENERAL, PAGED)
    if isinstance(text, bytes) and not (may_be_paged and size >= large_string.PAGED_FROM_BYTES):
        value = bytearray(text.ljust(size, b"\0"))
        for offset, part in edits:
            value[offset : offset + len(part)] = part
        working_copy.write(Write(bytes(value), old.content_type, old.flags, old.expiry_ms))
        return size
    last = None
    if isinstance(text, Pages) or text == patches.value_to_patch(record):  # else it has expired, or is a sum
        before = record.last if isinstance(record, LargeString) else None
        last = large_string.revised(before, [(record[:CHECKSUM_BYTES], edits)], size)
    pages = text if isinstance(text, Pages) else Pages.of(text)
    write = Write(b"", old.content_type, old.flags, old.expiry_ms)
    head = working_copy.dots.write(head_of(record), write, working_copy.stamp or working_copy.clock.issue())
    working_copy.record = large_string.create(head, pages.edited(edits), last)
    return size
