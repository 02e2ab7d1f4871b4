"""Gives the few members of a simulated collection the trees, splits and stored pages of a large one.

It also gives a slot with a few keys the comparisons of a large one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from ringwise.core.data.collections import head, indexed_collection, reconciliation, sifting, tree
from ringwise.core.repair import comparison, hash_responder
from ringwise.core.transfer import tree_transfer


@contextmanager
def small_trees(indexed_bytes: int) -> Iterator[None]:
    """Lowers the size limits within the `with` block, so that small collections and slots take the code paths of large ones.

    A collection of at least `indexed_bytes` gets an index, whose pages hold two or three members.
    """
    with (
        patch.object(indexed_collection, "INDEX_FROM_BYTES", indexed_bytes),
        patch.object(tree, "LEAF_BYTES_MAX", 400),
        patch.object(tree, "CHILDREN_MAX", 3),
        patch.object(head, "INLINE_BYTES_MAX", indexed_bytes + 200),
        patch.multiple(reconciliation, FROM_BYTES=indexed_bytes + 400, PARTS=3, FEW=2, ANSWER_BYTES=2_000),
        patch.object(sifting, "FEW_BYTES", 300),
        patch.object(tree_transfer, "LOGGED_BYTES_MAX", 1_500),
        patch.object(comparison, "LARGE_SLOT_KEYS", 3),
        patch.multiple(hash_responder, PARTS_MAX=3, HASHED_KEYS_MAX=2),
    ):
        yield
