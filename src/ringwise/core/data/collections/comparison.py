"""Finds where two trees differ, and reads only the pages on the way there (tree.py).

Each reference has the XOR of the hashes of the entries below it. So two trees of one node skip the pages that they share. For two
nodes, whose pages have other boundaries, the hash of any range of keys follows from two paths.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import reduce
from operator import xor

from ringwise.core.data.collections.pages import Branch, Child, Leaf, hash_of, hash_of_entries
from ringwise.core.data.collections.tree import Tree


def before(tree: Tree, key: bytes | None) -> tuple[int, int]:
    """Returns how many entries sort before `key`, and the XOR of their hashes. If `key` is None, all entries count."""
    if key is None:
        return tree.size, hash_of(tree.root)
    page = tree.root
    count = 0
    hashed = 0
    while isinstance(page, Branch):
        at = bisect_right(page.keys, key)
        count = count + sum(page.counts[:at])
        hashed = reduce(xor, map(hash_of, page.children[:at]), hashed)
        page = tree.page_of(page.children[at])
    at = bisect_left(page.keys, key)
    return count + at, hashed ^ hash_of_entries(page.keys[:at], page.values[:at])


def differing_keys(one: Tree, other: Tree) -> Iterator[bytes]:
    """Yields, in ascending order, the keys that only one tree has, or that have different values."""
    mine = _Cursor(one)
    theirs = _Cursor(other)
    while True:
        if not (mine.entries or theirs.entries) and mine.next_hash() == theirs.next_hash():
            if not mine.pages:
                return
            del mine.pages[-1], theirs.pages[-1]
        elif (higher := max(mine, theirs, key=_Cursor.height)).height() >= 0:
            higher.descend()
        else:
            yield from _differing_entries(mine.entries, theirs.entries)


class _Cursor:
    """The part of a tree that a comparison has not visited yet: first `entries`, then `pages`. Both lists are in descending
    order, so the next item is the last.
    """

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self.entries: list[tuple[bytes, bytes]] = []  # before the pages
        self.pages: list[tuple[Child, int]] = [(tree.root, tree.root.height if isinstance(tree.root, Branch) else 0)]

    def next_hash(self) -> int | None:
        return hash_of(self.pages[-1][0]) if self.pages else None

    def height(self) -> int:
        """Returns the height of the next page, which is 0 for a leaf. Returns -1 if entries come first, or no page is left."""
        return self.pages[-1][1] if self.pages and not self.entries else -1

    def descend(self) -> None:
        page = self._tree.page_of(self.pages.pop()[0])
        if isinstance(page, Leaf):
            self.entries = list(zip(page.keys, page.values, strict=True))[::-1]
        else:
            self.pages += [(child, page.height - 1) for child in reversed(page.children)]


def _differing_entries(mine: list[tuple[bytes, bytes]], theirs: list[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Pops entries from two descending lists until one is used up, and yields the keys in which they differ. A list that is
    empty from the start means that its tree has ended, so all keys of the other are yielded.
    """
    if not (mine and theirs):
        while rest := mine or theirs:
            yield rest.pop()[0]
    while mine and theirs:
        if (key := mine[-1][0]) != theirs[-1][0]:
            yield (mine if key < theirs[-1][0] else theirs).pop()[0]
        elif mine.pop() != theirs.pop():
            yield key
