"""The chance that three nodes, which fail at random and at the same time, have all copies of some slot (Cidon et al. 2013)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import comb

from ringwise.core.cluster.document import NodeId


def loss_chance(owners: Iterable[tuple[NodeId, ...]], nodes: int) -> float:
    """Returns the chance that three random nodes out of `nodes` hold all copies of some slot, given each slot's `owners`."""
    if nodes <= 3:
        return 1.0
    sets = {frozenset(each) for each in set(owners)}
    alone = {node for each in sets if len(each) == 1 for node in each}
    sets = {each for each in sets if alone.isdisjoint(each)}
    pairs = [each for each in sets if len(each) == 2]
    partners: defaultdict[NodeId, set[NodeId]] = defaultdict(set)
    for a, b in pairs:
        partners[a].add(b)
        partners[b].add(a)
    others = nodes - len(alone)
    with_one = comb(nodes, 3) - comb(others, 3)
    # Three nodes may include one, two or three pairs, and count once.
    triangles = sum(len(partners[a] & partners[b]) for a, b in pairs) // 3
    with_pair = len(pairs) * (others - 2) - sum(comb(len(each), 2) for each in partners.values()) + triangles
    exactly = sum(len(each) == 3 and all(partners[node].isdisjoint(each) for node in each) for each in sets)
    return (with_one + with_pair + exactly) / comb(nodes, 3)
