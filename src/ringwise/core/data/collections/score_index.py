"""The members of a large sorted set in their order: a derived tree (derived.py).

key   the score, as eight bytes that sort as numbers do | member        value   the score, with the sign of a zero
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import TypeAlias, overload

from ringwise.core.data.collections.tree import Tree

ScoredMember: TypeAlias = tuple[float, bytes]

_double = Struct(">d")
_SIGN = 1 << 63
_ALL_BITS = (1 << 64) - 1


def scored_entry(score: float, member: bytes) -> tuple[bytes, bytes]:
    """Returns the key and the value of a member in the score index. The keys sort by score, and then by member."""
    # hot path
    bits = int.from_bytes(value := _double.pack(score))
    return (bits ^ _ALL_BITS if score < 0 else bits | _SIGN).to_bytes(8) + member, value


class ScoreIndex(Tree, Sequence[ScoredMember]):
    """A tree that gives the (score, member) pairs of a sorted set by rank."""

    __slots__ = ()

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
        """Returns how many members sort before this score and member, which need not be in the set."""
        return self.count_before(scored_entry(score, member)[0])
