"""The check that compares what machines know of the owners of a slot (T4)."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from sim.checks.members import check_versions

from ringwise.core.cluster.quorum import Replicas

FIRST, SECOND = (b"a", b"b", b"c"), (b"a", b"b", b"d")  # D takes the place of C in one step


@pytest.mark.parametrize(("knowing", "is_found"), [("ad", True), ("abd", False)])
def test_two_documents_with_enough_owners_each_are_found(knowing: str, is_found: bool) -> None:
    """If only A and D know the second document, B and C still answer reads by the first one."""
    members = [SimpleNamespace(id=name.encode(), name=name) for name in "abcd"]
    cluster: Any = SimpleNamespace(
        documents=lambda: [SimpleNamespace(epoch=epoch, formed=True, members=members) for epoch in (1, 2)],
        replica_sets={1: [Replicas(FIRST, FIRST)], 2: [Replicas(SECOND, SECOND)]},
        epochs={name: [(0.0, 1), *([(9.0, 2)] if name in knowing else [])] for name in "abcd"},
    )
    assert bool(list(check_versions(cluster))) is is_found
