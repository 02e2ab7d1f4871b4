"""The fields of a large hash that have an expiry, in its order: a derived tree (derived.py).

key   the expiry in wall milliseconds u64 | field        value   empty
"""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.core.data.collections.tree import Tree

_TIME_BYTES = 8


class ExpiryIndex(Tree):
    __slots__ = ()

    @staticmethod
    def key_of(expiry_ms: int, name: bytes) -> bytes:
        return expiry_ms.to_bytes(_TIME_BYTES) + name

    @staticmethod
    def expiry_in(key: bytes) -> int:
        return int.from_bytes(key[:_TIME_BYTES])

    def count_upto(self, wall_ms: int) -> int:
        """Returns how many fields of the hash have expired by `wall_ms`."""
        return self.count_before((wall_ms + 1).to_bytes(_TIME_BYTES))

    def expiry_at(self, rank: int) -> int:
        leaf, at = self.leaf_at(rank)
        return self.expiry_in(leaf.keys[at])

    def names_from(self, rank: int) -> Iterator[bytes]:
        return (key[_TIME_BYTES:] for key in self.keys_from(rank))
