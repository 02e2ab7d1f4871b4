"""A delta is what one change does to a large collection, so that the rest need not be sent (V3; indexed_collection.py).

    checksum 8 | 04 | msgpack [names, covered, siblings, overwritten, repeated]

A node that has nothing else of the key stores the delta as its record. It is then only a part of the key.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec
from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet, Progress
from ringwise.core.data.record import CHECKSUM, COUNT_AT, DELTA, FORM_AT, Delta, Dot, Sibling, dots_in
from ringwise.core.errors import RecordDamaged
from ringwise.core.hybrid_clock import stamp_at

LONG_BYTES = 256 * 1024  # of a delta that takes too long for the event loop of another owner
REVISION_BYTES = 700  # of memory for a revision, beside its delta
# Revisions take at most this part of the versions' size. Beyond that, the complete state costs little more to send.
REVISIONS_SHARE = 3
REVISIONS_BYTES_MIN = 4096
REVISIONS_BYTES_MAX = 3 * 1024 * 1024
# However small a collection is, it keeps so much of its latest revisions: their changes may still be on their way.
RECENT_STAMPS = stamp_at(50)
RECENT_BYTES = 48 * 1024

_FORM = bytes((DELTA,))
_BODY = slice(FORM_AT, None)
_CONTENT = slice(COUNT_AT, None)
_decode = msgspec.msgpack.Decoder(Delta).decode

# Release 0f4377a logged an array of four: names, the vector and the cloud of all dots in the delta, and siblings.
_FIRST_FORM = bytes((DELTA, 0x94))
_first_form_decoder = msgspec.msgpack.Decoder(tuple[list[bytes], list[Dot], list[Dot], list[Sibling]])
_FIRST_FORM_DOTS_MAX = 2_000_000  # more than its largest collection had members


def encode_delta(delta: Delta) -> bytes:
    # hot path
    body = _FORM + records.pack(delta)
    return xxh3_64_digest(body) + body


def decode_delta(record: bytes) -> Delta:
    """Decodes a delta. Raises RecordDamaged if its checksum does not match."""
    # hot path
    if xxh3_64_digest(record[_BODY]) != record[CHECKSUM]:
        raise RecordDamaged("its checksum does not match")
    return _decode(record[_CONTENT])


def is_delta(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == DELTA


def is_first_form(record: bytes) -> bool:
    return record.startswith(_FIRST_FORM, FORM_AT)


def from_first_form(record: bytes, has_base: bool) -> bytes:
    """Converts a logged delta from the format of release 0f4377a to the present one. Raises one of `UNDECODABLE` if it is
    damaged.

    `has_base` says that this node has the state from which the delta was made. Otherwise the writes that the delta has
    replaced count as changes that this node may still lack.
    """
    names, vector, cloud, siblings = _first_form_decoder.decode(memoryview(record)[FORM_AT + 1 :])
    if not records.is_intact(record) or sum(last for _, last in vector) > _FIRST_FORM_DOTS_MAX:
        raise RecordDamaged("its checksum or its context is wrong")
    seen = {*cloud, *((actor, counter) for actor, last in vector for counter in range(1, last + 1))}
    gone = sorted(seen - dots_in(siblings))
    return encode_delta(Delta(names, [], siblings, gone) if has_base else Delta(names, gone, siblings))


def repetition(siblings: list[Sibling], names: Iterable[bytes] = (), covered: Iterable[Dot] = ()) -> bytes:
    """Encodes a delta that sends the existing versions `siblings` again, and removes the versions `covered` from the members
    `names`. Unlike the original deltas, it does not say which versions `siblings` have replaced.
    """
    return encode_delta(Delta(list(names), list(covered), siblings, repeated=[each.dot for each in siblings]))


def as_partial_state(delta: bytes) -> bytes:
    """Converts a delta to an ordinary record that has seen only its writes, and is marked as partial."""
    content = decode_delta(delta)
    dots = DotSet()
    dots.add(content.dots())
    return records.encode(records.Record(*dots.lists(), content.siblings, partial=1))


def combine_encoded(deltas: Sequence[bytes]) -> bytes:
    return deltas[0] if len(deltas) == 1 else combine(map(decode_delta, deltas))


def combine(deltas: Iterable[Delta]) -> bytes:
    """Encodes one delta that has the effects of all `deltas`, which may come in any order."""
    names: set[bytes] = set()
    covered: set[Dot] = set()
    complete: set[Dot] = set()
    siblings: set[Sibling] = set()
    for delta in deltas:
        names.update(delta.names)
        covered.update(delta.covered)
        complete.update(delta.changes())
        siblings.update(delta.siblings)
    left = sorted((each for each in siblings if each.dot not in covered), key=records.order)
    alive = dots_in(left)
    return encode_delta(
        Delta(sorted(names), sorted(covered - complete), left, sorted(complete - alive), sorted(alive - complete))
    )


# -- the revisions to a state


class Revision(msgspec.Struct, frozen=True, gc=False):
    """The delta that made a state of a collection from the previous state."""

    base: bytes  # the checksum of the state before
    progress: Progress  # of the state before
    changes: tuple[Dot, ...]  # those that are complete in the delta; none if it only repeats versions
    delta: bytes
    totals: Any  # the `Totals` of the state before


class Revisions(msgspec.Struct, gc=False):
    """The last revisions that led to a state, oldest first. Successive states share one list, and each knows its own end."""

    _all: list[Revision] = []
    _end: int = 0
    size: int = 0  # of memory, in bytes
    _size_max: int = 0  # beyond it, the first ones are dropped

    def and_then(self, revision: Revision, versions_size: int) -> Revisions:
        """Returns these revisions with `revision` appended. The oldest are dropped if the list takes too much memory for a
        collection of `versions_size` bytes.
        """
        # hot path
        revisions = self._all
        size = self.size + len(revision.delta) + REVISION_BYTES
        if size > self._size_max or len(revisions) != self._end:  # or another state has continued the list
            return _latest([*revisions[: self._end], revision], size, versions_size)
        revisions.append(revision)
        if revisions[self._end] is not revision:  # another thread has continued it just now
            return _latest([*revisions[: self._end], revision], size, versions_size)
        return Revisions(revisions, self._end + 1, size, self._size_max)

    def within(self, size_max: int) -> Revisions:
        """Returns the latest revisions that together fit into `size_max` bytes of memory."""
        first = 0
        size = self.size
        while size > size_max:
            size -= len(self._all[first].delta) + REVISION_BYTES
            first += 1
        return Revisions(self._all[first : self._end], self._end - first, size, self._size_max) if first else self

    @property
    def last(self) -> Revision | None:
        return self._all[self._end - 1] if self._end else None

    def __len__(self) -> int:
        return self._end

    def __iter__(self) -> Iterator[Revision]:
        return iter(self._all[: self._end])

    def __reversed__(self) -> Iterator[Revision]:
        return map(self._all.__getitem__, reversed(range(self._end)))

    def after(self, checksum: bytes) -> list[Revision] | None:
        """Returns the revisions since the state with this checksum, or None if none was made from that state."""
        for at in range(self._end - 1, -1, -1):
            if self._all[at].base == checksum:
                return self._all[at : self._end]
        return None

    def missed_by(self, reader: Progress) -> list[Revision] | None:
        """Returns the revisions that a node with the progress `reader` lacks. Returns None if there are no revisions, or if the
        node also lacks writes from before the oldest.
        """
        revisions = self._all
        # The reader includes the state before revision `low`, and not the one before revision `high`.
        low, high = 0, self._end
        if low == high or not reader.includes(revisions[low].progress):
            return None
        while high - low > 1:
            middle = (low + high) // 2
            if reader.includes(revisions[middle].progress):
                low = middle
            else:
                high = middle
        # Revisions without complete changes are in no progress, so nobody knows whether the reader has them.
        while low and not revisions[low - 1].changes:
            low -= 1
        later = revisions[low : self._end]
        return [each for each in later if not (each.changes and all(map(reader.contains, each.changes)))]


def _latest(revisions: list[Revision], size: int, versions_size: int) -> Revisions:
    """Drops the oldest of `revisions` until the rest take half of their memory limit, and returns the rest. The newest stays
    in any case, and very recent ones may stay.

    `size` is the memory of the list, and `versions_size` the size of the collection, on which the limit depends. Both are
    bytes.
    """
    size_max = min(max(versions_size // REVISIONS_SHARE, REVISIONS_BYTES_MIN), REVISIONS_BYTES_MAX)
    dropped = 0
    recent = revisions[-1].totals.stamp - RECENT_STAMPS
    for first in revisions:
        if 2 * size <= size_max or first is revisions[-1] or (size <= RECENT_BYTES and first.totals.stamp > recent):
            break
        dropped += 1
        size = size - len(first.delta) - REVISION_BYTES
    del revisions[:dropped]
    return Revisions(revisions, len(revisions), size, max(size_max, 2 * min(size, RECENT_BYTES)))
