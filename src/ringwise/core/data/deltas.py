"""A delta is what one change does to a large collection, so that the rest need not be sent (V3; core/data/indexed_collection.py).

    checksum 8 | 04 | msgpack [names, covered, siblings, overwritten, repeated]

A node that has nothing else of the key stores the delta as its record. It is then only a part of the key.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple, overload

import msgspec

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet, Progress
from ringwise.core.data.record import DELTA, FORM_AT, Delta, Dot, Sibling, dots_in
from ringwise.core.errors import RecordDamaged

STEPS_MAX = 4096
REVISION_BYTES = 300  # of memory for a revision, beside its delta

# Release 0f4377a logged an array of four: names, the vector and the cloud of all dots in the delta, and siblings.
_FIRST_FORM = bytes((DELTA, 0x94))
_first_form_decoder = msgspec.msgpack.Decoder(tuple[list[bytes], list[Dot], list[Dot], list[Sibling]])
_FIRST_FORM_DOTS_MAX = 2_000_000  # more than its largest collection had members


def encode_delta(delta: Delta) -> bytes:
    return records.with_checksum(bytes((DELTA,)) + records.pack(delta))


def decode_delta(record: bytes) -> Delta:
    """Raises RecordDamaged."""
    if not records.is_intact(record):
        raise RecordDamaged("its checksum does not match")
    return records.unpack_delta(record)


def is_delta(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == DELTA


def is_first_form(record: bytes) -> bool:
    return record.startswith(_FIRST_FORM, FORM_AT)


def from_first_form(record: bytes, has_base: bool) -> bytes:
    """A delta from the log of release 0f4377a, in today's form. Raises one of `UNDECODABLE`.

    That form does not say which changes are complete in it. For a node that has the state from which the delta was made
    (`has_base`), all are. Any other node counts those as missing that have left only their dots.
    """
    names, vector, cloud, siblings = _first_form_decoder.decode(memoryview(record)[FORM_AT + 1 :])
    if not records.is_intact(record) or sum(last for _, last in vector) > _FIRST_FORM_DOTS_MAX:
        raise RecordDamaged("its checksum or its context is wrong")
    seen = {*cloud, *((actor, counter) for actor, last in vector for counter in range(1, last + 1))}
    gone = sorted(seen - dots_in(siblings))
    return encode_delta(Delta(names, [], siblings, gone) if has_base else Delta(names, gone, siblings))


def repetition(siblings: list[Sibling], names: Iterable[bytes] = (), covered: Iterable[Dot] = ()) -> bytes:
    """A delta with versions that their owners have already sent, without all that they covered."""
    return encode_delta(Delta(list(names), list(covered), siblings, repeated=[each.dot for each in siblings]))


def as_partial_state(delta: bytes) -> bytes:
    """A delta as a state that has seen nothing else, and is marked as a part."""
    content = decode_delta(delta)
    dots = DotSet()
    dots.add(content.dots())
    return records.encode(records.Record(*dots.lists(), content.siblings, partial=1))


def combine_encoded(deltas: Sequence[bytes]) -> bytes:
    return deltas[0] if len(deltas) == 1 else combine(map(decode_delta, deltas))


def combine(deltas: Iterable[Delta]) -> bytes:
    """One delta with the effects of several, in any order."""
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


class Revision(NamedTuple):
    """How a state was made from the one before."""

    base: bytes  # the checksum of the state before
    progress: Progress  # of the state before
    changes: tuple[Dot, ...]  # those that are complete in the delta; none if it only repeats versions
    delta: bytes


class Revisions(Sequence[Revision]):
    """The last revisions that led to a state.

    The revisions of the next state are these and one more. Both use the same list, and each knows its own part.
    """

    __slots__ = ("_all", "_begin", "_end", "_forgotten", "size")

    def __init__(self, revisions: Iterable[Revision] = ()) -> None:
        self._all = list(revisions)
        self._begin, self._end = 0, len(self._all)
        self.size = sum(len(revision.delta) + REVISION_BYTES for revision in self._all)  # of memory, in bytes
        self._forgotten = 0  # bytes of the revisions before the first one

    def and_then(self, revision: Revision, size_max: int) -> Revisions:
        """These revisions and one more. The first ones are dropped if there are too many revisions or bytes."""
        revisions, begin, forgotten = self._all, self._begin, self._forgotten
        size = self.size + len(revision.delta) + REVISION_BYTES
        while begin < self._end and (self._end - begin >= STEPS_MAX or size > size_max):
            dropped = len(revisions[begin].delta) + REVISION_BYTES
            size -= dropped
            forgotten += dropped
            begin += 1
        is_continued = self._end < len(revisions)  # by another state
        if is_continued or begin > STEPS_MAX or forgotten > size_max:
            revisions, begin, forgotten = revisions[begin : self._end], 0, 0
        revisions.append(revision)
        following = Revisions.__new__(Revisions)
        following._all, following._begin, following._end = revisions, begin, len(revisions)
        following.size, following._forgotten = size, forgotten
        return following

    @property
    def last(self) -> Revision | None:
        return self._all[self._end - 1] if self._begin < self._end else None

    def __len__(self) -> int:
        return self._end - self._begin

    @overload
    def __getitem__(self, at: int) -> Revision: ...
    @overload
    def __getitem__(self, at: slice) -> list[Revision]: ...
    def __getitem__(self, at: int | slice) -> Revision | list[Revision]:
        if isinstance(at, slice):
            return self._all[self._begin : self._end][at]
        if not -len(self) <= at < len(self):
            raise IndexError(at)
        return self._all[at + (self._begin if at >= 0 else self._end)]

    def after(self, checksum: bytes) -> list[Revision] | None:
        """The revisions since the state with this checksum; None if it is not among them. The search begins at the latest."""
        for at in range(self._end - 1, self._begin - 1, -1):
            if self._all[at].base == checksum:
                return self._all[at : self._end]
        return None

    def missed_by(self, reader: Progress) -> list[Revision] | None:
        """The revisions with changes that the reader lacks; None if it lacks changes from before the first revision.

        The progress of a state includes that of all states before it. So a binary search finds the latest state that the reader
        includes.
        """
        revisions = self._all
        # The reader includes the state before revision `low`, and not the one before revision `high`.
        low, high = self._begin, self._end
        if low == high or not reader.includes(revisions[low].progress):
            return None
        while high - low > 1:
            middle = (low + high) // 2
            if reader.includes(revisions[middle].progress):
                low = middle
            else:
                high = middle
        # Revisions without complete changes are in no progress, so nobody knows whether the reader has them.
        while low > self._begin and not revisions[low - 1].changes:
            low -= 1
        later = revisions[low : self._end]
        return [each for each in later if not (each.changes and all(map(reader.contains, each.changes)))]
