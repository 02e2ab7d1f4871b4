"""A few hundred members stand for millions."""

import pytest
from sim.small_trees import small_trees

from ringwise.core.data.collections import collection_sync, reconciliation, tree
from ringwise.core.data.collections.indexed_collection import IndexedCollection

COUNT = 150


@pytest.fixture(autouse=True)
def never_whole(monkeypatch):
    """In a module that imports this, a test fails if a node lists all versions of a collection."""
    listed, state = [], IndexedCollection.state

    def checked(collection, *arguments):
        listed.append(collection.rows.size)
        assert collection.rows.size < COUNT // 3
        return state(collection, *arguments)

    with small_trees(200), monkeypatch.context() as patch:
        patch.setattr(IndexedCollection, "state", checked)
        patch.setattr(collection_sync, "SENT_WHOLE_MAX", 2_000)
        patch.setattr(reconciliation, "ANSWER_BYTES", 20_000)
        patch.setattr(tree, "CHILDREN_MAX", 8)
        yield
    assert max(listed, default=0) < COUNT // 3
