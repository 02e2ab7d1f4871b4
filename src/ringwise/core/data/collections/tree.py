"""A persistent B+tree from bytes to bytes, with counts, whose pages may be on the disk (pages.py).

                 root: 61 | 58 | 40                 the counts give ranks, and the entry at a rank
                  ╱       │       ╲
           stored 7    in memory   stored 9         a change copies the path to its leaf, and shares all other pages

Invariants
* A tree never changes, so any thread may read it, and whoever holds an earlier state still sees that one.
* The root is in memory. Only the root may be empty, and all leaves have the same depth.
* A page goes when it is empty, and is not merged before (Johnson and Shasha 1993). So a change reads no page beside its path.

Every method that reads a stored page raises PageUnreadable if it cannot.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, chain, pairwise, repeat
from operator import add, attrgetter
from typing import Any, Self, TypeAlias

from xxhash import xxh3_64_intdigest

from ringwise.core.data.collections.pages import (
    ENTRY_BYTES,
    Branch,
    Child,
    Flushed,
    Leaf,
    Page,
    Snapshot,
    count_of,
    leaf_of,
    memory_below,
)

# The simulator and the tests change these two.
LEAF_BYTES_MAX = 8 * 1024  # of memory: about a block on the disk. A larger entry has a leaf of its own
CHILDREN_MAX = 128

# In a large tree, nearly each write also reads and rewrites the branch above its leaf. So that is narrow, unless it is the root.
LEAVES_MAX = 24

# A write to one entry rewrites its whole leaf, in a flush and in each compaction.
# So a leaf with more entries than these has only half of LEAF_BYTES_MAX.
FEW_ENTRIES = 16

Run: TypeAlias = tuple[list[bytes], list[bytes]]  # the keys and the values of some neighbours
_Pages: TypeAlias = tuple[list[bytes], Sequence[Page]]  # neighbours, behind the separators between them

_new = object.__new__
_keys_of = attrgetter("keys")


class Tree:
    """An immutable B+tree, whose changes return a new tree. An entry's *rank* is its index in the order of the keys."""

    __slots__ = ("__weakref__", "memory_bytes", "root", "size", "snapshot")

    def __init__(self, root: Page, size: int, memory_bytes: int, snapshot: Snapshot) -> None:
        self.root = root
        self.size = size
        self.memory_bytes = memory_bytes  # of its pages in memory, about
        self.snapshot = snapshot

    @classmethod
    def with_root(cls, root: Page, snapshot: Snapshot) -> Self:
        return cls(root, count_of(root), memory_below(root), snapshot)

    @classmethod
    def of_sorted(cls, keys: list[bytes], values: list[bytes], snapshot: Snapshot) -> Self:
        return cls.with_root(_root_of(_split_leaf(leaf_of(keys, values))), snapshot)

    def __len__(self) -> int:
        return self.size

    # -- reads

    def find(self, key: bytes) -> bytes | None:
        # hot path
        page: Any = self.root
        while type(page) is Branch:
            page = page.children[bisect_right(page.keys, key)]
            if type(page) is bytes:
                page = self.snapshot.load(page)
        keys = page.keys
        at = bisect_right(keys, key) - 1
        return page.values[at] if at >= 0 and keys[at] == key else None

    def count_before(self, key: bytes) -> int:
        """Returns how many keys of the tree are smaller than `key`, which need not be in the tree."""
        # hot path
        page: Any = self.root
        count = 0
        while type(page) is Branch:
            at = bisect_right(page.keys, key)
            count += sum(page.counts[:at])
            page = page.children[at]
            if type(page) is bytes:
                page = self.snapshot.load(page)
        return count + bisect_left(page.keys, key)

    def leaf_at(self, rank: int) -> tuple[Leaf, int]:
        """Returns the leaf that has the entry with this rank, and the entry's index in that leaf."""
        # hot path near the ends.
        page: Any = self.root
        size = self.size
        while type(page) is Branch:
            counts = page.counts
            if rank < counts[0]:
                at = 0
            elif rank >= size - counts[-1]:
                at = -1
                rank = rank - size + counts[-1]
            else:
                ends = list(accumulate(counts))
                at = bisect_right(ends, rank)
                rank -= ends[at - 1]
            page = page.children[at]
            size = counts[at]
            if type(page) is bytes:
                page = self.snapshot.load(page)
        return page, rank

    def runs(self, start: int, end: int, backwards: bool = False) -> Iterator[Run]:
        """Yields the entries with start <= rank < end, leaf by leaf, each time as a list of keys and a list of values."""
        end = min(end, self.size)
        while start < end:
            if backwards:
                leaf, at = self.leaf_at(end - 1)
                part = slice(at, at - (end - start) if at >= end - start else None, -1)
                end -= at + 1
            else:
                leaf, at = self.leaf_at(start)
                part = slice(at, at + end - start)
                start += len(leaf.keys) - at
            yield leaf.keys[part], leaf.values[part]

    def leaves(self, start: int, end: int, below: Page | None = None) -> Iterator[Leaf]:
        """Yields the entries with start <= rank < end as leaves, from the root or from the page `below`. It loads the children
        of a branch together, which is faster for a caller that copies many entries.
        """
        page = below or self.root
        if isinstance(page, Branch):
            starts = list(accumulate(page.counts, initial=0))
            first = max(0, bisect_right(starts, start) - 1)
            last = bisect_left(starts, end)
            for child, offset in zip(self._pages_of(page.children[first:last]), starts[first:], strict=False):
                yield from self.leaves(start - offset, end - offset, child)
        elif keys := page.keys[(part := slice(max(0, start), end))]:
            yield page if len(keys) == len(page.keys) else leaf_of(keys, page.values[part])

    def in_memory(self, below: Page | None = None) -> Page:
        """Returns the root, or the page `below`, with all pages under it loaded. A worker thread should call it."""
        page = below or self.root
        if isinstance(page, Leaf):
            return page
        return Branch(page.keys, list(map(self.in_memory, self._pages_of(page.children))), page.counts, page.height)

    def _pages_of(self, children: list[Child]) -> Iterator[Page]:
        for at in range(0, len(children), LEAVES_MAX):
            some = children[at : at + LEAVES_MAX]
            stored = iter(self.snapshot.load_many([child for child in some if isinstance(child, bytes)]))
            yield from (next(stored) if isinstance(child, bytes) else child for child in some)

    def keys_from(self, rank: int) -> Iterator[bytes]:
        return chain.from_iterable(keys for keys, _ in self.runs(rank, self.size))

    def page_of(self, child: Child) -> Page:
        return self.snapshot.load(child) if isinstance(child, bytes) else child

    # -- changes

    def swap(self, key: bytes, value: bytes | None) -> tuple[Self, bytes | None]:
        """Returns the tree with this value for `key`, and the previous value or None. A `value` of None removes the key."""
        # hot path
        page: Any = self.root
        path: Any = None  # a linked list of branches, the lowest first
        memory_bytes = self.memory_bytes
        while type(page) is Branch:
            at = bisect_right(page.keys, key)
            path = page, at, path
            page = page.children[at]
            if type(page) is bytes:
                page = self.snapshot.load_to_change(page)
                memory_bytes += page.memory_bytes
        keys = page.keys
        values = page.values.copy()
        old = None
        at = bisect_right(keys, key)
        if at and keys[at - 1] == key:
            old = values[at := at - 1]
            if value is None:
                keys = keys.copy()
                added = -1
                growth = -len(key) - len(old) - ENTRY_BYTES
                del keys[at], values[at]
            else:
                values[at] = value
                added = 0
                growth = len(value) - len(old)
        elif value is None:
            return self, None
        else:
            keys = keys.copy()
            added = 1
            growth = len(key) + len(value) + ENTRY_BYTES
            keys.insert(at, key)
            values.insert(at, value)
        known = page.hash
        page = Leaf(keys, values, page.memory_bytes + growth)
        if known is not None:
            page.hash = known ^ _hash_of_change(key, old, value)
        if page.memory_bytes > (LEAF_BYTES_MAX // 2 if len(keys) > FEW_ENTRIES else LEAF_BYTES_MAX) or not keys:
            if path is None or not keys or not _fits(page := _with_split(path[0], path[1], page), path[2] is None):
                return self.with_entries({key: value}), old
            path = path[2]
        while path is not None:
            branch, at, path = path
            children = branch.children.copy()
            counts = branch.counts
            children[at] = page
            if added:
                counts = counts.copy()
                counts[at] += added
            page = Branch(branch.keys, children, counts, branch.height, branch.origin)
        after = _new(type(self))  # to call `__init__` takes twice as long
        after.root = page
        after.size = self.size + added
        after.memory_bytes = memory_bytes + growth
        after.snapshot = self.snapshot
        return after, old

    def with_entries(self, entries: Mapping[bytes, bytes | None], replaced: dict[bytes, bytes] | None = None) -> Self:
        """Returns the tree with these entries set. A value of None removes its key. The old entries are put into `replaced`."""
        change = _Change(self, entries, {} if replaced is None else replaced)
        root = _root_of(change.below(self.root, sorted(entries)))
        return type(self)(root, count_of(root), self.memory_bytes + change.growth, self.snapshot)

    def extended(self, leaves: list[Leaf]) -> Self:
        """Returns the tree with these leaves at its end. Their keys must ascend, and be greater than all keys of the tree."""
        change = _Change(self, {}, {})
        root = _root_of(change.behind(self.root, leaves))
        return type(self)(root, count_of(root), self.memory_bytes + change.growth, self.snapshot)

    def after(self, flushed: Flushed) -> Self:
        """Returns an equal tree in which the pages that a flush has written are references to the disk, which frees their
        memory. If the flush has freed stored pages that this tree still needs, they are read into memory.
        """
        return self.with_root(self._page_after(self.root, flushed), flushed.snapshot)

    def _page_after(self, page: Page, flushed: Flushed) -> Page:
        if isinstance(page, Leaf):
            return page
        children = page.children.copy()
        (_, token, freed) = flushed
        for at, child in enumerate(children):
            if not isinstance(child, bytes):
                children[at] = child.written[1] if child.written[0] is token else self._page_after(child, flushed)
            elif child in freed:
                children[at] = self._page_after(self.snapshot.load(child), flushed)
        return Branch(page.keys, children, page.counts, page.height, page.origin)


class _Change:
    """Applies one change of many entries, and copies each page on the paths to them once."""

    __slots__ = ("_entries", "_replaced", "_tree", "growth")

    def __init__(self, tree: Tree, entries: Mapping[bytes, bytes | None], replaced: dict[bytes, bytes]) -> None:
        self._tree = tree
        self._entries = entries
        self._replaced = replaced
        self.growth = 0  # of memory, in bytes

    def below(self, page: Child, changed: list[bytes]) -> _Pages:
        """Applies the updates of the sorted keys `changed` to the subtree `page`, and returns the pages that replace `page`."""
        if isinstance(page, bytes):
            page = self._tree.snapshot.load_to_change(page)
            self.growth += page.memory_bytes
        if isinstance(page, Leaf):
            return _split_leaf(self._leaf_after(page, changed))
        keys = page.keys
        children = page.children.copy()
        counts = page.counts.copy()
        end = len(changed)
        while end:  # from the right, so that the other children keep their places
            at = bisect_right(page.keys, changed[end - 1])
            start = bisect_left(changed, page.keys[at - 1], 0, end) if at and end > 1 else 0
            separators, pages = self.below(children[at], changed[start:end])
            if len(pages) == 1:
                children[at], counts[at] = pages[0], count_of(pages[0])
            else:
                children[at : at + 1], counts[at : at + 1] = pages, map(count_of, pages)
                keys = keys[:at] + separators + keys[at:]
            if not pages and keys:
                del keys[max(0, at - 1)]
            end = start
        after = Branch(keys, children, counts, page.height, page.origin)
        return ([], [after]) if keys is page.keys else _split_branch(after, page is self._tree.root)

    def behind(self, page: Child, leaves: list[Leaf]) -> _Pages:
        """Appends leaves below `page`, which is the last of its level, and returns the pages that replace it."""
        if isinstance(page, bytes):
            page = self._tree.snapshot.load_to_change(page)
            self.growth += page.memory_bytes
        if isinstance(page, Leaf):
            self.growth += sum(leaf.memory_bytes for leaf in leaves)
            leaves = [Leaf(page.keys, page.values, page.memory_bytes, hash=page.hash), *leaves] if page.keys else leaves
            return _separators(leaves), leaves
        separators, pages = self.behind(page.children[-1], leaves)
        children = [*page.children[:-1], *pages]
        counts = [*page.counts[:-1], *map(count_of, pages)]
        after = Branch(page.keys + separators, children, counts, page.height, page.origin)
        return _split_branch(after, page is self._tree.root)

    def _leaf_after(self, leaf: Leaf, changed: list[bytes]) -> Leaf:
        keys = leaf.keys.copy()
        values = leaf.values.copy()
        growth = 0
        old = None
        for key in changed:
            at = bisect_left(keys, key)
            if at < len(keys) and keys[at] == key:
                old = self._replaced[key] = values.pop(at)
                growth -= len(keys.pop(at)) + len(old) + ENTRY_BYTES
            if (value := self._entries[key]) is not None:
                keys.insert(at, key)
                values.insert(at, value)
                growth += len(key) + len(value) + ENTRY_BYTES
        self.growth += growth
        after = Leaf(keys, values, leaf.memory_bytes + growth)
        if leaf.hash is not None and len(changed) == 1:
            after.hash = leaf.hash ^ _hash_of_change(key, old, value)
        return after


def _hash_of_change(key: bytes, old: bytes | None, new: bytes | None) -> int:
    """Returns what to XOR into a leaf's hash when the value of `key` changes, so that a flush need not hash the leaf again."""
    # hot path
    return (0 if old is None else xxh3_64_intdigest(key + old)) ^ (0 if new is None else xxh3_64_intdigest(key + new))


def _with_split(parent: Branch, at: int, leaf: Leaf) -> Branch:
    """Splits an oversized leaf, and returns a copy of `parent` with the resulting leaves in place of its child number `at`."""
    keys = parent.keys.copy()
    children = parent.children.copy()
    counts = parent.counts.copy()
    keys[at:at], leaves = _split_leaf(leaf)
    children[at : at + 1], counts[at : at + 1] = leaves, map(len, map(_keys_of, leaves))
    return Branch(keys, children, counts, parent.height, parent.origin)


def _split_leaf(leaf: Leaf) -> _Pages:
    leaves = divided(leaf)
    return _separators(leaves) if len(leaves) > 1 else [], leaves


def divided(leaf: Leaf) -> list[Leaf]:
    """Divides a leaf of any size into leaves of about equal size that keep to the limit. An empty leaf gives none."""
    keys, values = leaf.keys, leaf.values
    if leaf.memory_bytes <= (LEAF_BYTES_MAX // 2 if len(keys) > FEW_ENTRIES else LEAF_BYTES_MAX):
        return [leaf] if keys else []
    bytes_max = min(LEAF_BYTES_MAX, max(LEAF_BYTES_MAX // 2, FEW_ENTRIES * leaf.memory_bytes // len(keys)))
    if (half := len(keys) // 2) and leaf.memory_bytes < 2 * bytes_max:  # as after one insertion
        lower = leaf_of(keys[:half], values[:half])
        upper = Leaf(keys[half:], values[half:], leaf.memory_bytes - lower.memory_bytes)
        if max(lower.memory_bytes, upper.memory_bytes) <= bytes_max:
            return [lower, upper]
    share = leaf.memory_bytes / (leaf.memory_bytes // bytes_max + 1)
    ends = list(accumulate(map(add, map(add, map(len, keys), map(len, values)), repeat(ENTRY_BYTES)), initial=0))
    leaves = []
    start = 0
    while start < len(keys):
        end = min(bisect_left(ends, ends[start] + share), bisect_right(ends, ends[start] + bytes_max) - 1)
        end = max(end, start + 1)
        leaves.append(Leaf(keys[start:end], values[start:end], ends[end] - ends[start]))
        start = end
    return leaves


def _separators(leaves: Sequence[Leaf]) -> list[bytes]:
    return [_separator(lower.keys[-1], upper.keys[0]) for lower, upper in pairwise(leaves)]


def _separator(lower: bytes, upper: bytes) -> bytes:
    """Returns the shortest prefix of the key `upper` that sorts above the key `lower` (Bayer and Unterauer 1977)."""
    size = min(len(lower), len(upper))
    differing_bits = (int.from_bytes(lower[:size]) ^ int.from_bytes(upper[:size])).bit_length()
    return upper[: size - (differing_bits + 7) // 8 + 1]


def _children_max(height: int) -> int:
    """Returns how many children a branch of this height may have, unless it is the root."""
    return min(LEAVES_MAX, CHILDREN_MAX) if height == 1 else CHILDREN_MAX


def _fits(branch: Branch, is_root: bool) -> bool:
    return len(branch.children) <= (CHILDREN_MAX if is_root else _children_max(branch.height))


def _split_branch(branch: Branch, is_root: bool) -> _Pages:
    keys = branch.keys
    children = branch.children
    size = len(branch.children)
    if _fits(branch, is_root):
        return [], [branch] if size else []
    parts = -(-size // _children_max(branch.height))
    starts = [part * size // parts for part in range(parts)]
    return [keys[at - 1] for at in starts[1:]], [
        Branch(keys[start : end - 1], children[start:end], branch.counts[start:end], branch.height)
        for start, end in pairwise([*starts, size])
    ]


def _root_of(level: _Pages) -> Page:
    separators, pages = level
    while len(pages) > 1:
        height = 1 if isinstance(pages[0], Leaf) else pages[0].height + 1
        separators, pages = _split_branch(Branch(separators, list(pages), list(map(count_of, pages)), height), True)
    root = pages[0] if pages else Leaf([], [], 0)
    while isinstance(root, Branch) and len(root.children) == 1 and not isinstance(root.children[0], bytes):
        root = root.children[0]
    return root
