"""An acknowledged change of a member lasts without any one owner, whatever each of them had missed before (V3)."""

from __future__ import annotations

from itertools import combinations
from typing import NamedTuple

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, rejoin, settle

from ringwise.core.consistency import ALL, QUORUM, Level
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.merging import reading

LIMIT = 1 << 25
ONE = Level.parse(b"one")
LINKS = list(combinations(range(3), 2))


class Scene(NamedTuple):
    """Changes of one member that only some nodes hear of, then a change with all nodes there, and then one node is lost."""

    earlier: list[tuple[int, bool, set[tuple[int, int]]]]  # who adds (or removes) it, and the links that work
    last: tuple[int, bool]
    lost: int
    asked_first: int = 0  # shifts which other owner the last change reads from


scenes = st.builds(
    Scene,
    st.lists(st.tuples(st.integers(0, 2), st.booleans(), st.sets(st.sampled_from(LINKS), max_size=2)), max_size=6),
    st.tuples(st.integers(0, 2), st.booleans()),
    st.integers(0, 2),
    st.integers(0, 1),
)


class Changes(Cluster):
    """Three nodes with a set or a hash, and its member or field `m`."""

    def __init__(self, kind: str) -> None:
        super().__init__()
        self.kind = kind
        names = [b"m", *(b"name-%d" % each for each in range(20))]
        pairs = [text for name in names for text in (name, b"0")]
        settle(self)  # the nodes know their hints
        self.update(0, "set_add" if kind == "set" else "hash_set", (LIMIT, *(names if kind == "set" else pairs)), ALL)

    def update(self, number: int, operation: str, arguments: tuple[bytes | int, ...], level: Level) -> None:
        heard = Heard()
        self.nodes[number].update(b"k", operation, arguments, level, heard, 0)
        self.run()
        for _ in range(20):  # the fence of an update may ask the owners again in a later tick (R11)
            if not heard.outcomes:
                self.pass_time(10)
        assert heard.outcomes[0][0] == "updated", heard.outcomes

    def change(self, number: int, adds: bool, level: Level) -> None:
        if not adds:
            self.update(number, f"{self.kind}_remove", (b"m",), level)
        elif self.kind == "set":
            self.update(number, "set_add", (LIMIT, b"m"), level)
        else:
            self.update(number, "hash_increment", (LIMIT, b"m", b"1", 0), level)

    def read(self, number: int) -> bytes | None:
        heard = Heard()
        self.nodes[number].get(b"k", QUORUM, heard, 0)
        self.run()
        how, record = heard.outcomes[0]
        assert how == "found" and isinstance(record, bytes), record
        if self.kind == "set":
            return b"m" if b"m" in (reading.members(record, self.wall_ms) or ()) else None
        return (reading.fields(record, self.wall_ms) or {}).get(b"m")


def play(scene: Scene, kind: str, index_from: int) -> list[bytes | None]:
    """What the two others read in the end, if collections of so many bytes are sent as changes."""
    indexed_collection.INDEX_FROM_BYTES = index_from
    cluster = Changes(kind)
    for _ in range(scene.asked_first):
        cluster.read(scene.last[0])
    for number, adds, links in scene.earlier:
        for node in cluster.nodes:
            isolate(cluster, node)
        for a, b in links:
            cluster.connect(cluster.nodes[a], cluster.nodes[b])
            cluster.connect(cluster.nodes[b], cluster.nodes[a])
        cluster.change(number, adds, ONE)
    for node in cluster.nodes:
        rejoin(cluster, node)
    cluster.change(*scene.last, QUORUM)
    isolate(cluster, cluster.nodes[scene.lost])
    return [cluster.read(number) for number in range(3) if number != scene.lost]


@pytest.mark.parametrize("kind", ["set", "hash"])
# Only node 0 knows what its last change replaces, or rests on.
@example(Scene([(0, False, set()), (0, True, set())], last=(0, False), lost=0))
@example(Scene([(0, False, set())], last=(0, True), lost=0))
# Node 0 learns of the member from node 2, and not what node 2 had replaced, which node 1 still has.
@example(Scene([(1, False, {(1, 2)}), (1, True, {(1, 2)}), (2, False, set()), (2, True, set())], (0, False), 2, 0))
@example(Scene([(1, False, {(1, 2)}), (1, True, {(1, 2)}), (2, False, set()), (2, True, set())], (0, False), 2, 1))
@given(scene=scenes)
@settings(max_examples=30)
def test_a_change_lasts_as_if_the_whole_collection_was_sent(kind: str, scene: Scene) -> None:
    """Small collections are always sent as a whole."""
    before = indexed_collection.INDEX_FROM_BYTES
    try:
        assert play(scene, kind, index_from=400) == play(scene, kind, index_from=1 << 20)
    finally:
        indexed_collection.INDEX_FROM_BYTES = before
