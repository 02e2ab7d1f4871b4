"""The ring: a circle of 2^128 points with virtual nodes and 16,384 evenly spaced slots on it (Dynamo, 4.2 and 6.2).

A key belongs to a *slot*, by the rule of Redis Cluster, so clients in cluster mode can compute it. The point of a slot is
`slot * 2^114`. Each node has virtual nodes on the circle, in proportion to its weight. The first nodes clockwise from the point
of a slot should own the slot:

        slot 0        slot 1            slot 2
          |---x-----y---|----z---x--------|---
              a     b        c   a            from slot 0: a, b, c;  from slot 1: c, a, ...

placement.py chooses the owners in this order, but evens out their loads, and keeps copies on different machines.

Invariant: the points of a node depend only on its name and on numbers, never on its address, its id or `hash()`. So every
process computes the same circle, and a node that lost its disk has the same points under its old name.
"""

from binascii import crc_hqx
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import chain

from xxhash import xxh3_128_intdigest

from ringwise.core.cluster.hash_tags import HASHTAG, tag_of
from ringwise.core.data.keys import POSITION_BITS

SLOTS = 16384  # as in Redis Cluster: small enough for a table in every node, large enough for 1,000 nodes
CIRCLE_BITS = 128
VIRTUAL_NODES = 256  # for each unit of weight: shares then differ by 12 %, and placement.py evens them out
VIRTUAL_NODES_MIN = 100  # a light node, too, shares slots with many others

# Behind these slots come those of the buckets with an N of their own (bucket_slots.py).
OWN_SLOTS = 256  # of one such bucket: enough to spread it over 50 nodes
OWN_RANGES = 16  # so many such buckets can be there at a time
ALL_SLOTS = SLOTS + OWN_RANGES * OWN_SLOTS
POSITIONS_END = ALL_SLOTS << POSITION_BITS  # behind every position


def slot_of(key: bytes) -> int:
    """Returns the slot of a key: the CRC16 of the key, or of its hash tag, modulo 16,384."""
    # hot path
    return crc_hqx(tag_of(key) if HASHTAG in key else key, 0) & 16383


def slot_point(slot: int, slots: int = SLOTS) -> int:
    """Returns the point of a slot on the circle."""
    return slot * ((1 << CIRCLE_BITS) // slots)


def points_of(name: str, weight: float) -> list[int]:
    """Returns the points of a node's virtual nodes. Another weight only lengthens or shortens the list at its end."""
    prefix = name.encode() + b"#"
    count = max(VIRTUAL_NODES_MIN, round(VIRTUAL_NODES * weight))
    return [xxh3_128_intdigest(prefix + b"%d" % number) for number in range(count)]


@lru_cache(maxsize=1024)
def _sorted_points(name: str, weight: float) -> list[int]:
    return sorted(points_of(name, weight))


def successors(slot: int, nodes: Sequence[tuple[str, float]]) -> list[str]:
    """Returns the names of `nodes` (name, weight) in the order in which a clockwise walk from the slot meets them."""
    start = slot_point(slot)

    def distance(node: tuple[str, float]) -> int:
        points = _sorted_points(*node)
        following = bisect_left(points, start)
        return (points[following % len(points)] - start) % (1 << CIRCLE_BITS)

    return [name for name, _ in sorted(nodes, key=distance)]


class Ring:
    """The circle with the virtual nodes of `nodes` (name, weight). A node is named by its index in `nodes`."""

    def __init__(self, nodes: Sequence[tuple[str, float]], slots: int = SLOTS) -> None:
        self._count = len(nodes)
        points = sorted((point, node) for node, (name, weight) in enumerate(nodes) for point in points_of(name, weight))
        self._nodes = [node for _, node in points]
        # By slot: the index of the first virtual node at or after its point.
        spacing = slot_point(1, slots)
        self.first: list[int] = []
        for index, (point, _) in enumerate(points):
            self.first += [index] * (min(point // spacing + 1, slots) - len(self.first))
        self.first += [len(points)] * (slots - len(self.first))

    def walk(self, slot: int) -> Iterator[int]:
        """Yields the index of each node once, clockwise from the slot. The first N nodes are Dynamo's preference list."""
        first = self.first[slot]
        seen = set[int]()
        for index in chain(range(first, len(self._nodes)), range(first)):
            node = self._nodes[index]
            if node not in seen:
                seen.add(node)
                yield node
                if len(seen) == self._count:
                    return
