"""An excerpt has some members of an indexed collection, so that a command about these need not send the others (V3).

`generic` is the function that merges two fully decoded states.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_changes import (
    Join,
    after_delta,
    covering,
)
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed, copy_of
from ringwise.core.data.collections.living_fields import is_lasting
from ringwise.core.data.collections.totals import CONTRIBUTIONS
from ringwise.core.data.record import (
    EXCERPT,
    FORM_AT,
    Excerpt,
    Record,
    Sibling,
)
from ringwise.core.data.types.counter import EXPIRY
from ringwise.core.data.types.or_map import HASH
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE

SEARCHED_MAX = 32  # fields: about a page


def excerpt(state: IndexedCollection, names: Collection[bytes]) -> bytes:
    """Encodes an excerpt with the collection's causal context and the versions of the members `names`. If these members may
    all be absent, it adds an existing member, so that the reader still sees the key's type.
    """
    versions = state.versions_of(names)
    asked = names
    if len(versions) == len(state.others) and state.rows:
        names = [*names, state.any_row()[0]]
    if _has_absent_fields(state) and (lasting := _lasting_field(state)) is not None and lasting not in names:
        names = [*names, lasting]
    if names is not asked:
        versions = state.versions_of(names)
    versions.sort(key=records.order)
    return _encode_excerpt(list(names), state.with_siblings(versions))


def shows_type(state: IndexedCollection) -> bool:
    """Returns whether a reader can tell the key's type from an excerpt of this collection.

    The reader cannot if the key has several types. Nor can it if some fields are removed or expire, and a short search finds
    no field that lives as long as the key.
    """
    if state.bodies or not all(map(_is_of_any_type, state.others)):
        return False  # the newest member decides which type is shown
    return not _has_absent_fields(state) or _lasting_field(state) is not None


def _is_of_any_type(version: Sibling) -> bool:
    return version.tombstone or version.content_type in (MEMBER_TOMBSTONE, EXPIRY)


def _has_absent_fields(state: IndexedCollection) -> bool:
    """Returns whether some fields of the collection are removed while others are not, or whether any field has an expiry."""
    return state.expiries is not None or 0 < state.removed.size < state.rows.size


def _lasting_field(state: IndexedCollection) -> bytes | None:
    """Returns the name of a field that never expires, or that expires last. Returns None if a short search finds none."""
    if state.expiries is not None and state.has_only_expiring_fields:
        return next(state.expiries.names_from(state.expiries.size - 1))
    for name, row in islice(state.rows.items(), SEARCHED_MAX):
        if is_lasting(state.kind or HASH, row):
            return name
    return None


def _encode_excerpt(names: list[bytes], state: Record) -> bytes:
    return records.with_checksum(bytes((EXCERPT,)) + records.pack(Excerpt(names, state)))


def is_excerpt(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == EXCERPT


def with_confirmation(record: bytes, names: Collection[bytes]) -> bytes:
    """Returns a copy of a large collection with a *confirmation* attached: the present versions of the members `names`, or
    proof of their absence. Any other record is returned unchanged.

    The confirmation is sent to the other owners like a write. A client's reply may rely on members that its command has not
    changed, and their state has to reach a quorum, too.
    """
    state = as_indexed(record)
    if state is None or not names:
        return record
    siblings = sorted(filter(records.is_row, state.versions_of(names)), key=records.order)
    same = copy_of(state)
    same.unconfirmed = state.unconfirmed or state
    same.confirmation = deltas.repetition(siblings) if siblings else excerpt(state, sorted(names))
    return same


def lacks_only_sums(record: bytes, excerpt: bytes) -> bool:
    """Returns whether `record` is a large collection that differs from another owner's `excerpt` only in increments of
    fields.

    An increment can merge without the earlier changes, because it stores the total that its actor has added.
    """
    theirs = records.unpack_excerpt(excerpt)
    indexed = as_indexed(record)
    if indexed is None:
        return False
    differing = set(indexed.versions_of(theirs.names)).symmetric_difference(theirs.state.siblings)
    return all(each.content_type in CONTRIBUTIONS for each in differing)


def merge_excerpt(record: bytes, excerpt: bytes, generic: Join) -> bytes:
    """Merges another owner's excerpt into `record`. If `record` is no large collection, the result is an excerpt, too."""
    indexed = as_indexed(record)
    if indexed is not None:
        delta = delta_from_excerpt(record, excerpt)
        return after_delta(indexed, deltas.decode_delta(delta), generic, delta) if delta else indexed
    theirs = records.unpack_excerpt(excerpt)
    names = {*theirs.names, *(records.unpack_excerpt(record).names if is_excerpt(record) else ())}
    return _encode_excerpt(sorted(names), generic(records.decode(record), theirs.state))


def delta_from_excerpt(record: bytes, excerpt: bytes) -> bytes:
    """Returns the delta that brings `record` up to date with another owner's excerpt, or b"" if it lacks nothing. If the record
    is no large collection, the delta has all versions of the excerpt.
    """
    theirs = records.unpack_excerpt(excerpt)
    indexed = as_indexed(record)
    siblings = theirs.state.siblings
    if indexed is None:
        return deltas.repetition(siblings)
    dots = DotSet(theirs.state)
    alive = set(siblings)
    versions = indexed.versions_of(theirs.names)
    lost = [each for each in versions if each not in alive and dots.has(each.actor, each.counter)]
    new = [each for each in siblings if not indexed.progress.has_seen(each.dot)]
    covered = covering(lost)
    return deltas.repetition(new, covered.names, covered.cloud) if lost or new else b""
