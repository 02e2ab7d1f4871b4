"""COPY and RENAME: puts the value of one key in the place of everything that is known under another.

    source, read at R ─▶ its type, flags, expiry and values ─▶ `place` at the destination ─▶ for RENAME, `forget` at the source

The copy has what a client sees: the newest sibling, the sum of a counter, or all members of a collection, as if just written. The
two keys have different owners, so they do not change at the same moment. RENAME deletes only the versions that it has read, so a
later version of the source stays.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, filterfalse
from typing import Any

import msgspec

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.collections.collection_sync import RECORD_BYTES_MAX
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.rows import sorted_in_runs
from ringwise.core.data.collections.sifting import Seen, all_versions, sift
from ringwise.core.data.merging import contexts, reading, versions
from ringwise.core.data.merging.versions import Write, unseen
from ringwise.core.data.record import Sibling
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types import or_set as sets
from ringwise.core.data.types.counter import CONTRIBUTION, is_value
from ringwise.core.data.types.hyperloglog import ESTIMATE
from ringwise.core.data.types.or_list import elements
from ringwise.core.data.types.or_map import (
    HASH,
    LIST,
    SORTED,
    STREAM,
    Kind,
)
from ringwise.core.data.types.or_stream import stream_in
from ringwise.core.errors import OverLimit
from ringwise.core.operations.hashes import hash_set
from ringwise.core.operations.lists import list_store, list_store_entries
from ringwise.core.operations.long_change import AT_ONCE, in_parts
from ringwise.core.operations.maps import replace_all
from ringwise.core.operations.sets import set_store
from ringwise.core.operations.sorted_sets import score_set
from ringwise.core.operations.streams import copied_rows, stream_store
from ringwise.core.operations.strings import delete
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import paced

COPIED_AT_ONCE = 5_000  # members: a few milliseconds
WITH_SORT_KEYS = 2  # the `flags` of `place` for a list whose values are whole entries (source_changes.py)
_decode_expiries = msgspec.msgpack.Decoder(list[tuple[bytes, int]]).decode
SOURCE_STAYS = "too much was written to the source during its copy, so it stays; pause its writers"
_INCREMENTS = CONTRIBUTION, HASH.contribution, SORTED.contribution


def copied_values(record: bytes, version: Sibling, wall_ms: int) -> list[bytes]:
    """Returns what a client sees of a record, as the flat list from which `place` builds a copy. `version` is the record's
    visible version. If there are many values, other work may run meanwhile (B6).
    """
    if version.content_type == sets.MEMBER:
        return [name for (name,) in _in_order(zip(reading.members(record, wall_ms) or ()))]
    if version.content_type == HASH.entry:
        return _copied_fields(record, wall_ms)
    if version.content_type == LIST.entry:
        return list(elements(record, wall_ms) or ())
    if version.content_type == STREAM.entry:
        return copied_rows(stream) if (stream := stream_in(record, wall_ms)) else []
    if version.content_type == SORTED.entry:
        scores = _in_order((reading.scores(record, wall_ms) or {}).items())
        return [part for name, score in scores for part in (name, maps.score_bytes(score))]
    return [reading.hyperloglog_value(record, wall_ms) or b"" if version.content_type == ESTIMATE else version.value]


def copied_entries(record: bytes, wall_ms: int) -> list[bytes]:
    """Returns the elements of a list together with their sort keys, which `place` takes with the flags WITH_SORT_KEYS."""
    all_ = elements(record, wall_ms)
    return [each.value for each in paced(all_.each_entry(), COPIED_AT_ONCE)] if all_ else []


def _copied_fields(record: bytes, wall_ms: int) -> list[bytes]:
    """Returns a hash as a list of alternating fields and values. If fields expire, a last item encodes their expiries."""
    fields = reading.fields_in(HASH, record, wall_ms)
    pairs = [part for pair in _in_order(fields.values().items()) for part in pair]
    names = paced(pairs[::2]) if fields.last_expiry_ms() else ()
    expiries = [(name, expiry_ms) for name in names if (expiry_ms := fields.of(name).expiry_ms)]
    return [*pairs, msgspec.msgpack.encode(expiries)] if expiries else pairs


def _place_fields(working_copy: WorkingCopy, bytes_max: int, values: Sequence[bytes]) -> None:
    """Replaces whatever the key holds by a hash with expiring fields, as `_copied_fields` has listed it."""
    new = [(maps.FIELD_EXPIRY, maps.expiry_value(*each)) for each in paced(_decode_expiries(values[-1]), AT_ONCE)]
    store_all(working_copy, HASH, bytes_max, *values[:-1])
    if len(new) > AT_ONCE:
        in_parts(working_copy, new, lambda part: working_copy.write_each(part, ()))
    else:
        working_copy.write_each(new, ())


def _in_order[T: tuple[Any, ...]](items: Iterable[T]) -> Iterator[T]:
    return paced(sorted_in_runs(paced(items, COPIED_AT_ONCE)), COPIED_AT_ONCE)


def place(
    working_copy: WorkingCopy,
    replaces: bool,
    bytes_max: int,
    expiry_ms: int,
    flags: int,
    content_type: bytes,
    *values: bytes,
) -> bool:
    """Replaces whatever the key holds by a value of this content type, for COPY, RENAME, ZRANGESTORE and the like. Without
    `values`, it deletes the key. Returns True, or False if the key exists and `replaces` is not set.
    """
    if not replaces and working_copy.visible() is not None:
        return False
    role = content_type.decode()
    is_collection = role.startswith("\0")
    if not values:
        delete(working_copy)
    elif role == sets.MEMBER:
        set_store(working_copy, bytes_max, *values)
    elif role == LIST.entry:
        (list_store_entries if flags == WITH_SORT_KEYS else list_store)(working_copy, bytes_max, values)
    elif role == STREAM.entry:
        stream_store(working_copy, bytes_max, values)
    elif role == HASH.entry and len(values) % 2:
        _place_fields(working_copy, bytes_max, values)
    elif role in maps.KINDS:
        store_all(working_copy, maps.KINDS[role], bytes_max, *values)
    else:
        working_copy.write(Write(values[0], role, flags, 0 if is_collection else expiry_ms))
    if is_collection and expiry_ms:
        working_copy.expire(expiry_ms)
    return True


def read_context(record: bytes) -> bytes:
    """Returns the encoded causal context of a record, with which `forget` later deletes just the versions that were read."""
    return msgspec.msgpack.encode(versions.context_of(record))


def forget(working_copy: WorkingCopy, context: bytes) -> None:
    """Deletes those versions of a RENAME's source that `context` covers, and keeps later versions.

    If a later value exists, it writes a member tombstone, as SREM does, because a tombstone of the key could hide that value.
    """
    seen = msgspec.msgpack.decode(context, type=Context)
    siblings = versions.living_versions(working_copy.record)
    later = unseen([*siblings], DotSet(seen))
    state = as_indexed(working_copy.record)
    if len(later) == len(siblings) and (state is None or sift(state, Seen.by(seen)) == ([], False)):
        return
    if any(is_value(each) and reading.is_live(each, working_copy.wall_ms) for each in later):
        tombstones = [each for each in siblings if each.content_type == sets.MEMBER_TOMBSTONE]
        cut = sets.tombstone_value(tombstones)
        working_copy.write(Write(cut, sets.MEMBER_TOMBSTONE, context=contexts.context_with_versions(seen, tombstones)))
    else:
        working_copy.write(Write(b"", tombstone=True, context=seen))


def move_out(working_copy: WorkingCopy, context: bytes) -> None:
    """Deletes the versions of a RENAME's source that were copied, which `context` covers. Raises OverLimit for a record above
    RECORD_BYTES_MAX.

    If the key was incremented since the copy, it deletes all versions. The caller must then copy again, from the old record.
    """
    if records.size_of(working_copy.record) > RECORD_BYTES_MAX:
        raise OverLimit(SOURCE_STAYS)
    forget(
        working_copy,
        read_context(working_copy.record) if has_later_increments(working_copy.record, context) else context,
    )


def has_later_increments(record: bytes, context: bytes) -> bool:
    """Returns whether the record was incremented, but not overwritten, since `context` was read. RENAME has to move such
    increments to its target, or they would be lost or count twice.
    """
    seen = msgspec.msgpack.decode(context, type=Context)
    if any(map(is_value, unseen([*versions.living_versions(record)], DotSet(seen)))):
        return False
    return any(each.content_type in _INCREMENTS for each in later_versions(record, seen))


def later_versions(record: bytes, seen: Context) -> Iterable[Sibling]:
    """Returns the versions in `record` that the context `seen` does not cover. In a large collection, it usually reads only
    the pages that hold such versions.
    """
    if (state := as_indexed(record)) is None:
        return unseen(records.unpack(record).siblings, DotSet(seen))
    few, are_left = sift(state, sieve := Seen.by(seen))
    return filterfalse(sieve.takes, chain(state.others, few if are_left else all_versions(state)))


def store_all(working_copy: WorkingCopy, kind: Kind, bytes_max: int, *pairs: bytes) -> None:
    if len(pairs) > AT_ONCE:
        add = (
            partial(hash_set, working_copy, bytes_max)
            if kind is HASH
            else partial(score_set, working_copy, bytes_max, 0)
        )
        in_parts(
            working_copy, pairs, lambda part: add(*part), lambda part: store_all(working_copy, kind, bytes_max, *part)
        )
        return
    payloads = dict(zip(pairs[::2], pairs[1::2], strict=True))
    replace_all(working_copy, kind, bytes_max, [(kind.entry, maps.entry_of(*each)) for each in payloads.items()])
