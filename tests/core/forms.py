"""The forms in which a record of a collection is held: as bytes, and as rows (core/data/collections/indexed_collection.py)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.collections import tree

NEVER = 1 << 60
ALWAYS = 20  # bytes: less than any record of a collection has


@contextmanager
def opening(from_bytes: int) -> Iterator[None]:
    """Records of this size are held as rows."""
    before = rows.INDEX_FROM_BYTES
    rows.INDEX_FROM_BYTES = from_bytes
    try:
        yield
    finally:
        rows.INDEX_FROM_BYTES = before


@pytest.fixture(autouse=True, scope="module", params=[NEVER, ALWAYS], ids=["bytes", "rows"])
def both_forms(request: pytest.FixtureRequest) -> Iterator[None]:
    """Every test of a module that imports this, in both."""
    with opening(request.param):
        yield


@pytest.fixture(autouse=True)
def tiny_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """In a module that imports this, a page has only a few members."""
    monkeypatch.setattr(tree, "LEAF_BYTES_MAX", 600)
    monkeypatch.setattr(tree, "CHILDREN_MAX", 3)
