"""RENAME between unrelated keys (V11): what has happened to the source since it was copied follows to the target.

    two states of the source ─▶ `changes_between` ─▶ `put_changes` at the target

The target serves meanwhile. A member that a client has written there is newer, and stays. Increments at both keys add up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeAlias

from msgspec import msgpack

from ringwise.core.data.causal_context import Context
from ringwise.core.data.collections.large import changed_members, changes_unseen_by
from ringwise.core.data.collections.rows import sort_key_of
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import Sibling
from ringwise.core.data.types import stream_rows
from ringwise.core.data.types.counter import add, amount_text, decimal_of
from ringwise.core.data.types.or_list import Elements, elements
from ringwise.core.data.types.or_map import (
    FIELD_EXPIRY,
    HASH,
    KINDS,
    LIST,
    STREAM,
    Field,
    Kind,
    expiry_value,
    score_bytes,
    score_from,
)
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.data.types.or_stream import Stream, stream_in
from ringwise.core.errors import NotANumber, ScoreNotANumber
from ringwise.core.operations import hashes, lists, maps, sets, sorted_sets, streams
from ringwise.core.operations.copy import forget, has_later_increments, read_context
from ringwise.core.operations.working_copy import WorkingCopy


class Shown(NamedTuple):
    """What a client sees of one member of a collection."""

    value: bytes  # the value of a field, a score, or a whole row of a list or a stream
    expiry_ms: int = 0


class Change(NamedTuple):
    name: bytes
    before: Shown | None  # None: it is absent
    after: Shown | None

    @property
    def size(self) -> int:
        return len(self.name) + sum(len(each.value) for each in (self.before, self.after) if each)


_Lookup: TypeAlias = Callable[[bytes], Shown | None]
_decode_changes = msgpack.Decoder(list[Change]).decode


def is_replaced(role: str, record: bytes, wall_ms: int) -> bool:
    """Returns whether the collection of the type `role` in `record` was deleted as a whole, or replaced by another type."""
    if (shown := reading.visible_version(record, wall_ms)) is not None:
        return shown.content_type != role
    return any(each.tombstone for each in versions.living_versions(record))


def _lookup(role: str, record: bytes, wall_ms: int) -> _Lookup:
    """Returns a function that tells what a client sees of a member. It gives equal results for a collection and its copy."""
    if role == MEMBER:
        members = reading.members_in(record, wall_ms).by_name
        return lambda name: Shown(b"") if name in members else None
    if role in (LIST.entry, STREAM.entry):
        return partial(_shown_by_row, _rows_in(role, record, wall_ms))
    fields = reading.fields_in(KINDS[role], record, wall_ms)
    return lambda name: _shown_by_field(fields.kind, fields.of(name))


def _shown_by_field(kind: Kind, field: Field) -> Shown | None:
    return Shown(field.value if kind is HASH else score_bytes(field.score), field.expiry_ms) if field.exists else None


def _shown_by_row(rows: Elements, name: bytes) -> Shown | None:
    if (row := _row_at(rows, name)) is None:
        return None
    if isinstance(rows, Stream) and row.value.startswith(stream_rows.GROUPS):
        return Shown(streams.copied_group(rows, rows.group_of(row)))
    return Shown(row.value)


def _rows_in(role: str, record: bytes, wall_ms: int) -> Elements:
    rows = elements(record, wall_ms) if role == LIST.entry else stream_in(record, wall_ms)
    assert rows is not None, "it is not replaced"
    return rows


def _row_at(rows: Elements, name: bytes) -> Sibling | None:
    at = rows.index_of(name)
    return row if at < rows.size and sort_key_of(row := rows.entry(at)) == name else None


# -- at the source


def changes_between(role: str, earlier: bytes, later: bytes, wall_ms: int) -> Iterator[Change]:
    """Yields the members that differ between two states, unless the collection was replaced as a whole. It may read the disk."""
    if is_replaced(role, earlier, wall_ms) or is_replaced(role, later, wall_ms):
        return
    before = _lookup(role, earlier, wall_ms)
    after = _lookup(role, later, wall_ms)
    for name in changed_members(earlier, later, role):
        if (change := Change(name, before(name), after(name))).before != change.after:
            yield change


def takes_away(role: str, change: Change) -> bool:
    """Returns whether a change removes a member, or updates a stream's groups, consumers or pending entries."""
    return change.after is None or (role == STREAM.entry and change.after.value < stream_rows.ENTRIES)


def leave(working_copy: WorkingCopy, role: bytes, context: bytes) -> tuple[bytes, bool] | None:
    """Deletes a RENAME's source after it was copied, and returns the changes that the source has had since the copy.

    It deletes the versions that `context` covers, or all versions if a member was incremented since. The result is a record
    of the changes, and whether these were deleted, too. That record is b"" if the collection was replaced as a whole. If the
    changes are too many to list, it deletes nothing, and returns None.
    """
    record = working_copy.record
    if is_replaced(role.decode(), record, working_copy.wall_ms):
        forget(working_copy, context)
        return b"", False
    if (changes := changes_unseen_by(msgpack.decode(context, type=Context), record)) is None:
        return None
    takes_all = bool(changes) and has_later_increments(record, context)
    forget(working_copy, read_context(record) if takes_all else context)
    return changes, takes_all


# -- at the target


def put_changes(working_copy: WorkingCopy, bytes_max: int, content_type: bytes, expiry_ms: int, packed: bytes) -> None:
    """Applies an encoded list of `Change` to the target, unless its collection has expired or was replaced as a whole.

    A collection loses its expiry when it becomes empty. So a target that was empty gets `expiry_ms` again.
    """
    role = content_type.decode()
    changes = _decode_changes(packed)
    if is_replaced(role, working_copy.record, working_copy.wall_ms) or 0 < expiry_ms <= working_copy.wall_ms:
        return
    present = _lookup(role, working_copy.record, working_copy.wall_ms)
    was_empty = not working_copy.exists()
    due: dict[bytes, Shown | None] = {}
    for change in changes:
        is_head = role == STREAM.entry and stream_rows.NAME_LENGTH + change.name == stream_rows.HEAD_NAME
        if is_head or present(change.name) == change.before:
            due[change.name] = change.after
        elif role not in (MEMBER, LIST.entry, STREAM.entry):
            _add_difference(working_copy, bytes_max, KINDS[role], change)
    written = {name: shown for name, shown in due.items() if shown}
    removed = [name for name in due if name not in written]
    if role == MEMBER:
        sets.set_add(working_copy, bytes_max, *written)
        sets.set_remove(working_copy, *removed)
    elif role in (LIST.entry, STREAM.entry):
        _put_rows(working_copy, bytes_max, role, [each.value for each in written.values()], list(due))
    else:
        _put_fields(working_copy, bytes_max, KINDS[role], written, removed)
    if was_empty and expiry_ms and working_copy.exists():
        working_copy.expire(expiry_ms)


def _put_fields(
    working_copy: WorkingCopy, bytes_max: int, kind: Kind, written: dict[bytes, Shown], removed: list[bytes]
) -> None:
    if pairs := [part for name, shown in written.items() for part in (name, shown.value)]:
        if kind is HASH:
            hashes.hash_set(working_copy, bytes_max, *pairs)
        else:
            sorted_sets.score_set(working_copy, bytes_max, 0, *pairs)
    if expiries := [(FIELD_EXPIRY, expiry_value(name, at_ms)) for name, (_, at_ms) in written.items() if at_ms]:
        working_copy.write_each(expiries, ())
    (hashes.hash_remove if kind is HASH else sorted_sets.score_remove)(working_copy, *removed)


def _put_rows(
    working_copy: WorkingCopy, bytes_max: int, role: str, values: Sequence[bytes], names: Sequence[bytes]
) -> None:
    rows = _rows_in(role, working_copy.record, working_copy.wall_ms)
    old = [row for name in names if (row := _row_at(rows, name))]
    if isinstance(rows, Stream):
        streams.stream_merge(working_copy, bytes_max, values, old)
    elif names:
        lists.list_merge(working_copy, bytes_max, values, old)


def _add_difference(working_copy: WorkingCopy, bytes_max: int, kind: Kind, change: Change) -> None:
    """Adds to a member of the target the amount by which the same member has changed at the source. It does so only if a
    client has incremented the member at the target.
    """
    name, before, after = change
    if after is None or not maps.fields_of(kind, working_copy).of(name).counted:
        return
    with suppress(NotANumber, ScoreNotANumber):  # then it was a value, and that of the target is newer
        if kind is HASH:
            amount = add(decimal_of(after.value), decimal_of(before.value).copy_negate() if before else 0)
            hashes.hash_increment(working_copy, bytes_max, name, amount_text(amount), is_decimal=True)
        else:
            difference = score_from(after.value) - (score_from(before.value) if before else 0.0)
            sorted_sets.score_increment(working_copy, bytes_max, 0, name, score_bytes(difference))
