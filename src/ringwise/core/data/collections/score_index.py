"""The members of a large sorted set in their order: a second tree (tree.py), which is derived from the rows.

key   the score, as eight bytes that sort as numbers do | member        value   the score, with the sign of a zero
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import Self, TypeAlias, overload

from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.rows import columns_of
from ringwise.core.data.collections.tree import Tree

ScoredMember: TypeAlias = tuple[float, bytes]
Move: TypeAlias = tuple[bytes, float | None, float | None]  # a member, and its score before and after; None: absent

_double = Struct(">d")
_SIGN, _ALL_BITS = 1 << 63, (1 << 64) - 1


def _key_of(score: float, member: bytes) -> bytes:
    bits = int.from_bytes(_double.pack(score))
    return (bits ^ _ALL_BITS if score < 0 else bits | _SIGN).to_bytes(8) + member


class ScoreIndex(Tree, Sequence[ScoredMember]):
    """(score, member) by rank."""

    __slots__ = ()

    @classmethod
    def of(cls, members: Iterable[ScoredMember], snapshot: Snapshot) -> Self:
        entries = ((_key_of(score, member), _double.pack(score)) for score, member in members)
        return cls.of_sorted(*columns_of(entries), snapshot)

    @overload
    def __getitem__(self, ranks: int) -> ScoredMember: ...
    @overload
    def __getitem__(self, ranks: slice) -> list[ScoredMember]: ...
    def __getitem__(self, ranks: int | slice) -> ScoredMember | list[ScoredMember]:
        chosen = range(self.size)[ranks]
        if isinstance(chosen, int):
            return next(self._between(chosen, chosen + 1))
        if not chosen:
            return []
        return list(self._between(min(chosen[0], chosen[-1]), max(chosen[0], chosen[-1]) + 1))[:: chosen.step]

    def __iter__(self) -> Iterator[ScoredMember]:
        return self._between(0, self.size)

    def _between(self, start: int, end: int) -> Iterator[ScoredMember]:
        for keys, values in self.runs(start, end):
            scores = _double.iter_unpack(b"".join(values))
            yield from [(score, key[8:]) for (score,), key in zip(scores, keys, strict=True)]

    def rank_of(self, score: float, member: bytes) -> int:
        """How many members are before this one, which need not be there."""
        return self.count_before(_key_of(score, member))

    def moved(self, moves: Iterable[Move]) -> Self:
        """HOT"""
        entries: dict[bytes, bytes | None] = {}
        for member, old, new in moves:
            if old is not None:
                entries[_key_of(old, member)] = None
            if new is not None:
                entries[_key_of(new, member)] = _double.pack(new)
        if len(entries) > 2:
            return self.with_entries(entries)
        index = self
        for key, value in entries.items():
            index = index.swap(key, value)[0]
        return index
