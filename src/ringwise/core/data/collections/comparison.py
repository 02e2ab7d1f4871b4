"""Finds where two trees differ, and reads only the pages on the way there (tree.py).

Each reference has the XOR of the hashes of the entries below it. So two trees of one node skip the pages that they share. For two
nodes, whose pages have other boundaries, the hash of any range of keys follows from two paths.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from functools import reduce
from operator import xor

from ringwise.core.data.collections.pages import Branch, Child, Leaf, hash_of, hash_of_entries
from ringwise.core.data.collections.tree import Tree


def before(tree: Tree, key: bytes | None) -> tuple[int, int]:
    """The count and the hash of the entries before a key; of all for None."""
    if key is None:
        return tree.size, hash_of(tree.root)
    page, count, hashed = tree.root, 0, 0
    while isinstance(page, Branch):
        at = bisect_right(page.keys, key)
        count, hashed = count + sum(page.counts[:at]), reduce(xor, map(hash_of, page.children[:at]), hashed)
        page = tree.page_of(page.children[at])
    at = bisect_left(page.keys, key)
    return count + at, hashed ^ hash_of_entries(page.keys[:at], page.values[:at])


def differing_keys(one: Tree, other: Tree) -> list[bytes]:
    """Those that only one tree has, or that have different values."""
    mine, theirs = _Level(one), _Level(other)
    while True:
        shared = set(map(hash_of, mine.pages)).intersection(map(hash_of, theirs.pages))
        for level in (mine, theirs):
            level.pages = [each for each in level.pages if hash_of(each) not in shared]
        if not (height := max(mine.height, theirs.height)):
            break
        for level in (mine, theirs):
            if level.height == height:
                level.descend()
    entries = dict(mine.entries())
    return [*(key for key, value in theirs.entries() if entries.pop(key, None) != value), *entries]


class _Level:
    """Some pages of one height."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self.pages: Sequence[Child] = [tree.root]
        self.height = tree.root.height if isinstance(tree.root, Branch) else 0

    def descend(self) -> None:
        branches = map(self._tree.page_of, self.pages)
        self.pages = [child for page in branches if isinstance(page, Branch) for child in page.children]
        self.height -= 1

    def entries(self) -> Iterator[tuple[bytes, bytes]]:
        for leaf in map(self._tree.page_of, self.pages):
            assert isinstance(leaf, Leaf)
            yield from zip(leaf.keys, leaf.values, strict=True)
