"""Sends a large collection as its pages, followed by its head (S10, core/data/row_batch.py).

The sender numbers the pages from 0, and decodes only the branches. The receiver chooses the name of their generation, so they
never collide with pages that it has.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from itertools import count

from msgspec import Struct

from ringwise.core.data.collections.head import Generation, encode_head, encode_with_pages, is_inline
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.pages import (
    NUMBER_BYTES,
    Branch,
    Child,
    Leaf,
    Page,
    Snapshot,
    decode_page,
    encode_page,
    hash_of,
)


class Pages(Struct, array_like=True, gc=False):
    """The next pages of a collection that is being sent. Its head follows the last page, in the same batch or a later one."""

    key: bytes  # The head has this storage key.
    first: int  # The first of these pages has this number.
    contents: list[bytes]


def check_pages(pages: Pages) -> None:
    """Raises msgspec.DecodeError unless each item of `pages.contents` decodes as a B+tree page."""
    for content in pages.contents:
        decode_page(content)


def pages_and_head(key: bytes, record: bytes, state: IndexedCollection) -> Generator[Pages, None, bytes]:
    """Yields the pages of a collection, and returns its head. A small one has all pages in its head. Raises PageUnreadable."""
    if is_inline(state):
        return encode_with_pages(record, state)
    yield Pages(key, 0, [])
    numbers = count()
    trees = []
    for tree in state.trees:
        root = yield from _pages_below(key, tree.root, tree.snapshot, numbers)
        trees.append(tree.with_root(root, tree.snapshot))
    return encode_head(record, trees, Generation(b"", 0, next(numbers)))


def _pages_below(key: bytes, page: Page, snapshot: Snapshot, numbers: Iterator[int]) -> Generator[Pages, None, Page]:
    """Yields all pages below `page`, and returns a copy of `page` that refers to its children by their new numbers."""
    if isinstance(page, Leaf):
        return page
    references = [child for child in page.children if isinstance(child, bytes)]
    children: list[Child] = []
    if page.height == 1:
        stored_leaves = snapshot.load_encoded(references)
        for child in page.children:
            content = next(stored_leaves) if isinstance(child, bytes) else encode_page(child)
            children.append((yield from _numbered(key, content, child, numbers)))
    else:
        stored_branches = iter(snapshot.load_many(references))
        for child in page.children:
            branch = next(stored_branches) if isinstance(child, bytes) else child
            content = encode_page((yield from _pages_below(key, branch, snapshot, numbers)))
            children.append((yield from _numbered(key, content, child, numbers)))
    return Branch(page.keys, children, page.counts, page.height)


def _numbered(key: bytes, content: bytes, child: Child, numbers: Iterator[int]) -> Generator[Pages, None, bytes]:
    """Yields an encoded page under the next number, and returns the reference to it."""
    number = next(numbers)
    yield Pages(key, number, [content])
    return number.to_bytes(NUMBER_BYTES) + hash_of(child).to_bytes(8)
