"""Joins the copies of a key in a backup, in bounded memory (S8).

Mostly one copy of a large collection has all changes of the others, as their heads tell. If not, it is joined with them part by
part, as in a node. The files of a backup never change, so the changed pages go to a temporary file.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterable
from functools import reduce
from tempfile import TemporaryFile

from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large, with_trees
from ringwise.core.data.collections.pages import (
    NUMBER_BYTES,
    Branch,
    Child,
    Page,
    Reference,
    Snapshot,
    decode_page,
    encode_page,
    reference_to,
)
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.long_join import chunks_of_join, is_behind

MEMORY_BYTES_MAX = 32 * 1024 * 1024  # of changed pages
_IN_FILE = 1 << 8 * NUMBER_BYTES - 1  # in the number of a page, beside its offset
_LENGTH_BYTES = 4


def joined(copies: Iterable[bytes]) -> bytes:
    """Merges the copies of a record into one, without the rules for linearizable keys. Returns b"" if there is no copy.

    Raises PageUnreadable and OSError.
    """
    present = list(filter(None, copies))
    if IndexedCollection not in map(type, present):
        return reduce(versions.merge, dict.fromkeys(present), b"")
    return reduce(_join, sorted(map(indexed_if_large, present), key=_changes_in, reverse=True))


def _changes_in(record: bytes) -> int:
    """Returns how many writes a large collection has seen, or 0 for any other record."""
    return sum(record.vector.values()) + len(record.cloud) if isinstance(record, IndexedCollection) else 0


def _join(state: bytes, other: bytes) -> bytes:
    """Merges two copies, a large collection part by part. Changed pages move to a temporary file when memory runs short."""
    if is_behind(state, other):
        return other
    for part in chunks_of_join(state, other):
        state = part(state)
        if isinstance(state, IndexedCollection) and state.memory_size > MEMORY_BYTES_MAX:
            snapshot = state.rows.snapshot
            scratch = snapshot if isinstance(snapshot, _Scratch) else _Scratch(snapshot)
            state = with_trees(state, [tree.with_root(scratch.store_below(tree.root), scratch) for tree in state.trees])
    return state


class _Scratch(Snapshot):
    """Loads unchanged pages from one copy in the backup, and changed pages from a temporary file."""

    def __init__(self, copy: Snapshot) -> None:
        super().__init__()
        self._copy = copy
        self._file = TemporaryFile()  # noqa: SIM115 - it ends with the last state that needs it
        weakref.finalize(self, self._file.close)

    def load(self, reference: Reference) -> Page:
        if (offset := int.from_bytes(reference[:NUMBER_BYTES]) - _IN_FILE) < 0:
            return self._copy.load(reference)
        self._file.seek(offset)
        return decode_page(self._file.read(int.from_bytes(self._file.read(_LENGTH_BYTES))))

    def store_below(self, page: Page) -> Page:
        """Writes the pages in memory below `page` to the file, and returns an equal page that only refers to its children."""
        if not isinstance(page, Branch):
            return page
        return Branch(page.keys, list(map(self._store, page.children)), page.counts, page.height)

    def _store(self, child: Child) -> Child:
        if isinstance(child, bytes):
            return child
        content = encode_page(page := self.store_below(child))
        offset = self._file.seek(0, os.SEEK_END)
        self._file.write(len(content).to_bytes(_LENGTH_BYTES) + content)
        return reference_to(page, _IN_FILE + offset)
