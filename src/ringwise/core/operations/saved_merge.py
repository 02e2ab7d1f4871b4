"""Merges a saved value into the present value of its key, for `undo --merge` and `restore --bucket --merge` (S13).

A member that the key lacks is added, and one that it has stays as it is. The exception is a counter that has begun at zero: it
gets the saved number as one more contribution (V9). That contribution has the origin of the saved number, and later increments
keep it. So a counter with one of the saved origins includes the saved number already, whether from an earlier merge or because
it was never flushed.

Invariant: to merge a part twice changes no more than to merge it once.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from functools import partial
from math import isnan

from msgspec import msgpack

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling
from ringwise.core.data.types import hyperloglog, stream_rows
from ringwise.core.data.types.counter import (
    CONTRIBUTION,
    HasNumber,
    VisibleValue,
    amount_text,
    checked_sum,
    has_expired,
    number_of,
)
from ringwise.core.data.types.or_list import EDITED, is_sort_key, tag_of
from ringwise.core.data.types.or_map import (
    FIELD_EXPIRY_MS_MAX,
    HASH,
    KINDS,
    LIST,
    SORTED,
    STREAM,
    Field,
    Kind,
    pack_field,
    score_bytes,
    score_from,
)
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.data.types.or_stream import Stream
from ringwise.core.data.types.stream_rows import ENTRIES, ENTRY_ID, GROUPS, HEAD, NAME, PAYLOAD, Cursor, Group, Head
from ringwise.core.errors import Failure, NotANumber
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import streams
from ringwise.core.operations.counters import increment
from ringwise.core.operations.field_expiry import FIELDS_AT_ONCE, fields_expire, is_past
from ringwise.core.operations.hashes import hash_set
from ringwise.core.operations.hyperloglogs import estimate_add
from ringwise.core.operations.load import Verdict, check_room, restore_string
from ringwise.core.operations.long_change import in_parts
from ringwise.core.operations.maps import fields_of
from ringwise.core.operations.row_writes import write_rows
from ringwise.core.operations.saved_lists import merge_elements
from ringwise.core.operations.saved_values import STRING, Member, SavedPart, role_of
from ringwise.core.operations.sets import set_add
from ringwise.core.operations.sorted_sets import score_set
from ringwise.core.operations.working_copy import WorkingCopy

decode_part = msgpack.Decoder(SavedPart).decode


def merge_part(working_copy: WorkingCopy, bytes_max: int, encoded_part: bytes) -> int:
    """Merges an encoded `SavedPart` into the key's value, and returns a `Verdict`. A key that exists keeps its expiry. Raises
    CollectionTooLarge, NumberOverflow, OverQuota and DisksFull.
    """
    part = decode_part(encoded_part)
    shown = working_copy.visible()
    before = working_copy.record
    if has_expired(part.expiry_ms, working_copy.now_ms):
        return Verdict.EXPIRED
    if shown is not None and role_of(shown) != part.role:
        return Verdict.OTHER_TYPE
    if part.role == STRING and not _adds_up(working_copy, part, shown):
        return restore_string(working_copy, False, part.sessions, msgpack.encode(part.siblings))
    try:
        _merge_members(working_copy, bytes_max, part)
        if working_copy.record is before:
            return Verdict.EQUAL
        check_room(working_copy)
    except Failure:
        working_copy.record = before
        raise
    if shown is None and part.expiry_ms:
        working_copy.expire(part.expiry_ms)
    return Verdict.WRITTEN if shown is None else Verdict.MERGED


def is_valid(part: SavedPart) -> bool:
    """Returns whether the members in a client's part fit its type. The caller has to validate its siblings and its sessions."""
    if part.role == STRING:
        return bool(part.siblings) and len(part.members) <= 1 and all(map(_is_number, part.members))
    return bool(part.members) and all(_fits(part.role, member) for member in part.members)


def _fits(role: str, member: Member) -> bool:
    if role == HASH.entry:
        is_value = _is_number(member) or not member.is_counter
        return is_value and bool(member.origins) and member.expiry_ms <= FIELD_EXPIRY_MS_MAX
    if role == SORTED.entry:
        is_score = len(member.value) == len(score_bytes(0)) and not isnan(score_from(member.value))
        return is_score and bool(member.origins) and not member.expiry_ms
    if role == LIST.entry:
        return is_sort_key(member.name, EDITED)
    if role == STREAM.entry:
        return stream_rows.is_valid(member.value)
    return role == MEMBER or (role == hyperloglog.ESTIMATE and hyperloglog.is_valid(member.value))


def _is_number(member: Member) -> bool:
    try:
        number_of(member.value)
    except NotANumber:
        return False
    return bool(member.origins)


def _merge_members(working_copy: WorkingCopy, bytes_max: int, part: SavedPart) -> None:
    members = part.members
    if part.role == STRING:
        _add_to_counter(working_copy, members[0], part.sessions)
    elif part.role == hyperloglog.ESTIMATE:
        estimate_add(working_copy, hyperloglog.union([each.value for each in members]))
    elif part.role == MEMBER:
        set_add(working_copy, bytes_max, *(each.name for each in members))
    elif part.role == LIST.entry:
        merge_elements(working_copy, bytes_max, part)
    elif part.role == STREAM.entry:
        _merge_rows(working_copy, bytes_max, {each.value[NAME]: each.value for each in members})
    else:
        in_parts(
            working_copy,
            members,
            partial(_merge_fields, working_copy, bytes_max, KINDS[part.role]),
            at_once=FIELDS_AT_ONCE,
        )


# -- counters


def _adds_up(working_copy: WorkingCopy, part: SavedPart, shown: Sibling | None) -> bool:
    """Returns whether a saved string is to be added to the key's value like an increment. The saved string must be a number,
    and the key's value must come from increments alone. If the key is absent, the saved number must come from increments
    alone.
    """
    if not part.members:
        return False
    if shown is None:
        return part.members[0].is_counter
    base = _counter_in(working_copy).base
    return base is None or base.tombstone


def _counter_in(working_copy: WorkingCopy) -> VisibleValue:
    return VisibleValue(reading.beside_members(working_copy.record), working_copy.wall_ms)


def _add_to_counter(working_copy: WorkingCopy, saved: Member, sessions: bytes) -> None:
    if working_copy.record and not working_copy.exists():
        increment(working_copy, b"0")  # This replaces what a deleted or expired value has left.
    counter = _counter_in(working_copy)
    if _includes(working_copy, counter.contributions, saved):
        return
    amount = _checked_amount(counter, saved)
    _leave_own_contribution(working_copy, counter.contributions)
    # The context of a session that has gone on since would replace its present contribution.
    seen = versions.seen_dots(working_copy.record)
    saved_sessions = Context.parse(sessions) if sessions else Context()
    unseen = Context([dot for dot in saved_sessions.vector if not seen.has_actor(dot[0])])
    working_copy.write(Write(counter.tag + amount, CONTRIBUTION, min(saved.origins), context=unseen))


def _includes(working_copy: WorkingCopy, contributions: Sequence[Sibling], saved: Member) -> bool:
    """Returns whether the counter with these `contributions` includes the saved number already.

    It does if a contribution has one of the number's origins. A saved number that was set, as by a RENAME, may be a copy of
    the counter. So it also counts as included if the counter is older, by more than the clocks can differ.
    """
    certainly_older = min(saved.origins) - stamp_at(working_copy.clock.max_offset_ms)
    if not saved.is_counter and any(each.flags < certainly_older for each in contributions):
        return True
    return any(each.flags in saved.origins for each in contributions)


def _checked_amount(counter: HasNumber, saved: Member) -> bytes:
    """Returns a saved number as the text of an increment. Raises NumberOverflow if adding it would overflow the counter."""
    amount = number_of(saved.value)
    checked_sum(counter, amount if isinstance(counter.number, int) else Decimal(amount))
    return amount_text(amount)


def _leave_own_contribution(working_copy: WorkingCopy, contributions: Sequence[Sibling]) -> None:
    """Keeps this node's next write from replacing one of these contributions, by switching to a new actor if need be."""
    actor = working_copy.dots.last_actor(working_copy.record)
    if any(each.actor == actor for each in contributions):
        working_copy.dots.retire(working_copy.record)


# -- hashes and sorted sets


def _merge_fields(working_copy: WorkingCopy, bytes_max: int, kind: Kind, members: Sequence[Member]) -> None:
    living = {each.name: each for each in members if not is_past(working_copy, each.expiry_ms)}
    fields = fields_of(kind, working_copy)
    absent = []
    for member in living.values():
        field = fields.of(member.name)
        if not field.exists:
            absent.append(member)
        if _takes_contribution(working_copy, kind, field, member):
            _add_to_field(working_copy, bytes_max, kind, member)
    pairs = [word for each in absent if not each.is_counter for word in (each.name, each.value)]
    if pairs and kind is HASH:
        hash_set(working_copy, bytes_max, *pairs)
    elif pairs:
        score_set(working_copy, bytes_max, 0, *pairs)
    working_copy.whole()
    for member in absent:
        if member.expiry_ms:
            fields_expire(working_copy, bytes_max, member.expiry_ms, 0, [member.name])


def _takes_contribution(working_copy: WorkingCopy, kind: Kind, field: Field, saved: Member) -> bool:
    if not field.exists:
        return saved.is_counter
    is_addable = field.base is None and (kind is SORTED or _is_number(saved))
    return is_addable and not _includes(working_copy, field.counted, saved)


def _add_to_field(working_copy: WorkingCopy, bytes_max: int, kind: Kind, saved: Member) -> None:
    working_copy.whole()
    fields = fields_of(kind, working_copy, (saved.name,))
    field = fields.of(saved.name)
    amount = saved.value if kind is SORTED else _checked_amount(field, saved)
    _leave_own_contribution(working_copy, field.counted)
    new = {saved.name: (kind.contribution, pack_field(saved.name, field.tag + amount))}
    write_rows(working_copy, fields, new, field.ended, bytes_max, kind.noun, min(saved.origins))


# -- streams


def _merge_rows(working_copy: WorkingCopy, bytes_max: int, rows: dict[bytes, bytes]) -> None:
    """Adds the saved rows that the key's stream lacks, and updates the stream's last id and counts.

    A consumer group does not deliver again the added entries that it had delivered when it was saved. The exception is a
    group that has yet to deliver an older entry.
    """
    stream = streams.stream_of(working_copy)
    absent = [row for row in rows.values() if not (row.startswith((GROUPS, HEAD)) or _has_row(stream, row))]
    ids = [row[ENTRY_ID] for row in absent if row.startswith(ENTRIES)]
    # A group may pass over the saved entries that it had delivered, unless it would also pass over a present one.
    passing = []
    for saved in (stream_rows.group_in(row) for row in rows.values() if row.startswith(GROUPS)):
        present = stream.group(saved.name)
        group = present or Group(saved.name, saved.read, [Cursor(stream_rows.LEAST_ID, stream_rows.NO_EPOCH, [], [])])
        if ids or present is None:
            first = next(stream.undelivered(group), None)
            passing.append((group, saved.last if first is None or first.value[ENTRY_ID] > saved.last else None))
    head = stream.head()
    new_head = head._replace(last=max([head.last, *ids]), added=min(head.added + len(ids), stream_rows.COUNT_MAX))
    for saved_head in (Head.of(row) for row in rows.values() if row.startswith(HEAD)):
        new_head = Head(*map(max, new_head[:3], saved_head[:3]), head.epoch)  # type: ignore[arg-type,call-arg]
    if ids and min(ids) <= head.last:  # The groups look for entries below their cursors only in a new epoch.
        new_head = new_head._replace(epoch=tag_of(working_copy.dots.prefix, working_copy.clock.issue()))
    if absent or new_head != head or not stream.size:
        streams.write(working_copy, stream, [*absent, new_head.value()], [stream.head_row()], bytes_max)
    for group, last in passing:
        _put_group(working_copy, bytes_max, group, last)


def _has_row(stream: Stream, row: bytes) -> bool:
    """Returns whether a stream has a saved row. Entries are compared only by id and fields, and not by their writer, which
    RESTORE and an import do not keep.
    """
    if stream.row(row[NAME]) is not None:
        return True
    start = row[: ENTRY_ID.stop]
    return row.startswith(ENTRIES) and any(each.value[PAYLOAD] == row[PAYLOAD] for each in stream.rows(start, start))


def _put_group(working_copy: WorkingCopy, bytes_max: int, group: Group, last: bytes | None) -> None:
    """Writes a consumer group into the key's stream. If `last` is given, all entries up to that id are marked as delivered."""
    stream = streams.stream_of(working_copy)
    if last is not None:
        further = [each for each in group.cursors if each.id > last]
        cursors = [streams.cursor_at(working_copy, stream.epoch(), last), *further]
        group = Group(group.name, stream_rows.UNKNOWN if further else group.read, cursors)
    streams.write(working_copy, stream, [group.value()], [stream.row(stream_rows.group_name(group.name))], bytes_max)
