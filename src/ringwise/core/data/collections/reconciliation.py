"""Two nodes find the members in which their states of a collection differ, by dividing ranges (V4).

This is range-based set reconciliation. Its traffic grows with the differences, and only by the logarithm with the size.

    reader: ranges, each with its count and hash ─▶ owner: same, different, or its entries if either side has few
       ▲                                                      │
       └────────── each different range, divided ◀────────────┘

Invariant: all questions are about one state of the reader, and all answers about one of the owner. So at the end the reader has
exactly the rows of that state, and can join it with its context in one step. Workers run both sides.
"""

from __future__ import annotations

from collections import deque
from functools import cache, partial
from itertools import islice, pairwise
from typing import NamedTuple

from msgspec import Struct, msgpack

from ringwise.core.data import record as records
from ringwise.core.data.collections.collection_supplement import StateHead, supplement_of_members
from ringwise.core.data.collections.comparison import before, differing_keys
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.pages import hash_of
from ringwise.core.data.collections.rows import Rows
from ringwise.core.data.collections.tree import Run
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, COUNT_AT, FORM_AT, RANGES, Sibling
from ringwise.core.errors import RecordDamaged

FROM_BYTES = 256 * 1024  # for a smaller collection, the dots of all members cost less than several round trips
PARTS = 8  # of a range
FEW = 16  # entries, which are sent instead of being divided
RANGES_MAX = 1_024  # of a question: some 50 KB
_TAG = b"\x94\x02"  # with which msgpack begins an `AboutRanges`


class KeyRange(NamedTuple):
    """Of the reader: its entries with low <= key < high."""

    low: bytes
    high: bytes | None  # None: up to the end
    size: int
    hash: int


class AboutRanges(Struct, array_like=True, frozen=True, tag=2):
    """A question, as those of collection_sync.py."""

    content_type: str
    state: bytes  # the checksum in the owner's first answer; empty before that
    ranges: list[KeyRange]


class _Answer(Struct, array_like=True, frozen=True):
    state: bytes
    head: StateHead
    others: list[Sibling]
    hash: int  # of all entries
    ranges: list[bool | list[Run]]  # whether each one differs, or its entries


_decode_question, _decode_answer = msgpack.Decoder(AboutRanges).decode, msgpack.Decoder(_Answer).decode


def ranges_in(question: bytes) -> AboutRanges | None:
    """None for any other question."""
    return _decode_question(question[CHECKSUM_BYTES:]) if question.startswith(_TAG, CHECKSUM_BYTES) else None


def answer(state: IndexedCollection, question: AboutRanges) -> bytes:
    upto = cache(partial(before, state.rows))
    ranges: list[bool | list[Run]] = []
    for low, high, size, hashed in question.ranges:
        (start, lower), (end, upper) = upto(low), upto(high)
        differs = (end - start, lower ^ upper) != (size, hashed)
        ranges.append(list(state.rows.runs(start, end)) if differs and min(size, end - start) <= FEW else differs)
    content = _Answer(state[CHECKSUM], StateHead.of(state), list(state.others), hash_of(state.rows.root), ranges)
    return records.with_checksum(bytes((RANGES,)) + records.pack(content))


def is_answer(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == RANGES


class Reconciliation:
    """The reader's side."""

    def __init__(self, local: IndexedCollection) -> None:
        self.local = local
        self._theirs = local.rows  # the owner's rows, as far as they are known
        self._waiting: deque[KeyRange] = deque()
        self._asked: list[KeyRange] = []
        self._last: _Answer | None = None

    def first_question(self) -> bytes:
        self._divide(b"", None)
        return self._question(b"")

    def next_question(self, record: bytes) -> bytes:
        """Takes an intact answer. Returns b"" if that was the last one. Raises RecordDamaged."""
        self._last = answered = _decode_answer(memoryview(record)[COUNT_AT:])
        rows = self.local.rows
        for (low, high, size, _), found in zip(self._asked, answered.ranges, strict=True):
            if isinstance(found, list):
                entries: dict[bytes, bytes | None] = dict.fromkeys(islice(rows.keys_from(rows.count_before(low)), size))
                for keys, values in found:
                    entries.update(zip(keys, values, strict=True))
                self._theirs = self._theirs.with_entries(entries)
            elif found:
                self._divide(low, high)
        if not self._waiting and hash_of(self._theirs.root) != answered.hash:
            raise RecordDamaged("its ranges do not add up to the owner's state")
        return self._question(answered.state) if self._waiting else b""

    def supplement(self, later: Rows | None = None) -> bytes:
        """The owner's state, as a supplement for `local`. If the reader has `later` rows by now, it needs a second one for the
        members that it has changed since: the owner may have seen and removed their new versions."""
        assert self._last is not None
        keys = differing_keys(self.local.rows, self._theirs if later is None else later)
        return supplement_of_members(self._last.head, self._last.others, self._theirs, keys)

    def _divide(self, low: bytes, high: bytes | None) -> None:
        rows = self.local.rows
        upto = cache(partial(before, rows))
        start, end = upto(low)[0], upto(high)[0]
        ranks = sorted({start + part * (end - start) // PARTS for part in range(PARTS)} - {start})
        lows = [low, *(next(rows.keys_from(rank)) for rank in ranks)]
        for lower, upper in pairwise([*lows, high]):
            assert lower is not None
            self._waiting.append(
                KeyRange(lower, upper, upto(upper)[0] - upto(lower)[0], upto(upper)[1] ^ upto(lower)[1])
            )

    def _question(self, state: bytes) -> bytes:
        self._asked = [self._waiting.popleft() for _ in range(min(RANGES_MAX, len(self._waiting)))]
        return self.local[CHECKSUM] + records.pack(AboutRanges(self.local.content_type, state, self._asked))
