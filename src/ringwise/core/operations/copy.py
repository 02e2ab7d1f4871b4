"""COPY and RENAME: puts the value of one key in the place of everything that is known under another.

    source, read at R ─▶ its type, flags, expiry and values ─▶ `place` at the destination ─▶ for RENAME, `forget` at the source

The copy has what a client sees: the newest sibling, the sum of a counter, or all members of a collection, as if just written. The
two keys have different owners, so they do not change at the same moment. RENAME deletes only the versions that it has read, so a
later version of the source stays.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from ringwise.core.data import hyperloglog, versions
from ringwise.core.data import or_map as maps
from ringwise.core.data import or_set as sets
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.counter import is_value
from ringwise.core.data.dots import DotSource
from ringwise.core.data.hyperloglog import ESTIMATE
from ringwise.core.data.or_map import HASH, SORTED
from ringwise.core.data.record import Sibling
from ringwise.core.data.versions import Write, unseen
from ringwise.core.operations.change import Change, as_bytes, as_int
from ringwise.core.operations.expiry import Expire
from ringwise.core.operations.maps import StoreAll
from ringwise.core.operations.sets import StoreMembers
from ringwise.core.operations.strings import delete

_contexts = msgspec.msgpack.Decoder(Context)

Values = tuple[bytes, ...]
Arguments = tuple[bytes | int, ...]


class Kind(NamedTuple):
    """How a type of value is copied."""

    values: Callable[[Sequence[Sibling], int], Values]
    store: Callable[[Values, int], Change]  # (values, most bytes)


class StoreEstimate(Change, frozen=True):
    """Replaces everything that is known by this HyperLogLog."""

    value: bytes

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        return dots.write(record, Write(self.value, content_type=ESTIMATE), stamp)


def _items(kind: maps.Kind, siblings: Sequence[Sibling], wall_ms: int) -> Values:
    """Fields and values, or members and scores, in turn."""
    if kind is HASH:
        pairs = sorted(maps.Fields(HASH, siblings, wall_ms).values().items())
    else:
        pairs = [
            (name, maps.score_bytes(score))
            for name, score in sorted(maps.Fields(SORTED, siblings, wall_ms).scores().items())
        ]
    return tuple(part for pair in pairs for part in pair)


def _store_items(entry: str, values: Values, bytes_max: int) -> Change:
    return StoreAll(entry, tuple(zip(values[::2], values[1::2], strict=True)), bytes_max)


KINDS: dict[str, Kind] = {
    sets.MEMBER: Kind(lambda siblings, wall_ms: tuple(sorted(sets.Members(siblings, wall_ms).by_name)), StoreMembers),
    **{kind.entry: Kind(partial(_items, kind), partial(_store_items, kind.entry)) for kind in (HASH, SORTED)},
    ESTIMATE: Kind(
        lambda siblings, wall_ms: (
            hyperloglog.union([each.value for each in hyperloglog.unexpired(siblings, wall_ms)]),
        ),
        lambda values, _: StoreEstimate(*values),
    ),
}


def copied_value(record: bytes, wall_ms: int) -> Arguments | None:
    """The value of a key, as the last arguments of `place`; None if the key is absent."""
    live = versions.visible_version(record, wall_ms)
    if live is None:
        return None
    kind = KINDS.get(live.content_type)
    values = (live.value,) if kind is None else kind.values(records.unpack(record).siblings, wall_ms)
    return live.expiry_ms, live.flags, live.content_type.encode(), *values


class Place(Change, frozen=True):
    """Replaces everything that is known by a copied value."""

    expiry_ms: int
    flags: int
    content_type: str
    values: Values
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        kind = KINDS.get(self.content_type)
        if kind is None:
            (value,) = self.values
            write = Write(value, content_type=self.content_type, flags=self.flags, expiry_ms=self.expiry_ms)
            return dots.write(record, write, stamp)
        changed = kind.store(self.values, self.bytes_max).apply(dots, record, stamp, wall_ms)
        return Expire(self.expiry_ms).apply(dots, changed, stamp, wall_ms) if self.expiry_ms else changed


class Forget(Change, frozen=True):
    """Replaces the versions that were read by a tombstone, or by a mark if a tombstone would hide a later value."""

    seen: Context

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        siblings = records.unpack(record).siblings
        if not any(is_value(each) and versions.is_live(each, wall_ms) for each in unseen(siblings, DotSet(self.seen))):
            return dots.write(record, Write(b"", tombstone=True, context=self.seen), stamp)
        marks = [each for each in siblings if each.content_type == sets.MARK]
        cut = sets.mark_value(marks)
        mark = Write(cut, content_type=sets.MARK, context=versions.context_with_versions(self.seen, marks))
        return dots.write(record, mark, stamp)


def forget(record: bytes, arguments: Sequence[bytes | int], _wall_ms: int) -> Change | None:
    """RENAME: (the context of the record that was copied)."""
    (encoded,) = arguments
    context = _contexts.decode(as_bytes(encoded))
    siblings = records.unpack(record).siblings
    return Forget(context) if len(unseen(siblings, DotSet(context))) < len(siblings) else None


def read_context(record: bytes) -> bytes:
    """The argument of `forget`."""
    return msgspec.msgpack.encode(versions.context_of(record))


def replacement(content_type: str, values: Iterable[bytes], bytes_max: int) -> Arguments:
    """The arguments of `place` for a new collection that replaces any value."""
    return 1, bytes_max, 0, 0, content_type.encode(), *values


def place(record: bytes, arguments: Sequence[bytes | int], wall_ms: int) -> Write | Change | None:
    """COPY, RENAME, ZRANGESTORE and its kin: (1 to replace a present value, most bytes of a collection, `copied_value`)."""
    replaces, bytes_max, expiry_ms, flags, content_type, *values = arguments
    if not replaces and versions.visible_version(record, wall_ms) is not None:
        return None
    if not values:
        return delete(record, (), wall_ms)
    parts = tuple(map(as_bytes, values))
    return Place(as_int(expiry_ms), as_int(flags), as_bytes(content_type).decode(), parts, as_int(bytes_max))
