"""The ring: a circle of 2^128 points with virtual nodes and 16,384 evenly spaced slots on it (Dynamo, 4.2 and 6.2).

A key belongs to a *slot*, by the rule of Redis Cluster, so clients in cluster mode can compute it. The point of a slot is
`slot * 2^114`. Each node has virtual nodes on the circle, in proportion to its weight. The first nodes clockwise from the point
of a slot should own the slot:

        slot 0        slot 1            slot 2
          |---x-----y---|----z---x--------|---
              a     b        c   a            from slot 0: a, b, c;  from slot 1: c, a, ...

A bucket with an N of its own has slots of its own: 256, behind those that all other buckets share. So all rows of a slot have the
same owners, and copying, repair and moves need not know of buckets. The number of such a bucket tells its slots.
A *grouped* bucket (R12) is one of these that has all its keys in its first slot. One bit of its number says so.

Invariant: the points of a node depend only on its *name* and on numbers, never on its address, its id or `hash()`. So every
process computes the same circle, and a node that lost its disk has the same points under its old name.
"""

import re
from binascii import crc_hqx
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import chain

from xxhash import xxh3_128_intdigest

from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, HINTS, KEY_AT, POSITION_BITS, key_of

SLOTS = 16384  # as in Redis Cluster: small enough for a table in every node, large enough for 1,000 nodes
OWN_SLOTS = 256  # of a bucket with an N of its own: enough to spread it over 50 nodes
OWN_RANGES = 16  # so many such buckets can be there at a time
ALL_SLOTS = SLOTS + OWN_RANGES * OWN_SLOTS
OWN_NUMBERS = 0xC000  # the first number of such a bucket
OWN_NUMBERS_EACH = 512  # for the buckets that have the same slots, one after another
GROUPED = OWN_RANGES * OWN_NUMBERS_EACH  # added to the number of a grouped bucket
_OWN_BUCKETS = OWN_NUMBERS >> 8  # the first byte of the row keys of these buckets, at least
POSITIONS_END = ALL_SLOTS << POSITION_BITS  # behind every position
HASHTAG = ord("{")  # finding a byte by its number costs a third
# No hash tag can contain a `}`. So the receipt (R19) of a key such as `jobs}1` names its group at its end.
_group_at_end = re.compile(rb"\{\}receipt:[0-9a-f]{20}:[0-9a-f]+:[0-9a-f]+:(.+)", re.DOTALL).fullmatch
CIRCLE_BITS = 128
VIRTUAL_NODES = 256  # for each unit of weight: shares then differ by 12 %, and placement.py evens them out
VIRTUAL_NODES_MIN = 100  # a light node, too, shares slots with many others


def slot_of(key: bytes) -> int:
    """Returns the slot of a key as Redis Cluster does: the CRC16 of its hash tag `{…}`, or else of the whole key, modulo
    16,384.
    """
    # hot path
    return crc_hqx(tag_of(key) if HASHTAG in key else key, 0) & 16383


def tag_of(key: bytes) -> bytes:
    """Returns the part of a key that decides its slot: the text between its first `{` and the next `}`, or else the whole
    key.

    An empty `{}` is no hash tag.
    """
    if HASHTAG not in key:
        return key
    if (end := key.find(b"}", start := key.find(b"{") + 1)) > start:
        return key[start:end]
    return receipt[1] if (receipt := _group_at_end(key)) else key


def can_be_tag(group: bytes) -> bool:
    """Returns whether a hash tag can name this group. Otherwise, the group has only one key of a client: the group's name."""
    return b"}" not in group


def own_range(number: int) -> int | None:
    """Returns which of the additional ranges of hash slots the bucket with this number has to itself, as an index from 0.

    Returns None for an ordinary bucket, which uses the 16,384 slots that buckets share.
    """
    return (number - OWN_NUMBERS) % GROUPED // OWN_NUMBERS_EACH if OWN_NUMBERS <= number < HINTS.number else None


def is_grouped(number: int) -> bool:
    return OWN_NUMBERS + GROUPED <= number < HINTS.number


def group_row(row_key: bytes) -> bytes:
    """Returns the storage key that names the group of the key stored under `row_key` (R12).

    A *group* is the set of a bucket's keys that have the same hash tag, and so share one lease. The result consists of the
    bucket's prefix and the hash tag. A key without a hash tag is its own tag. In a bucket with the setting `grouped`, all
    keys have the empty tag.
    """
    name = b"" if is_grouped(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big")) else tag_of(key_of(row_key))
    return row_key[:BUCKET_BYTES] + len(name).to_bytes(2, "big") + name


def slots_of_bucket(number: int) -> range:
    """Returns the range of slots in which the bucket with this number keeps its keys."""
    own = own_range(number)
    if own is None:
        return range(SLOTS)
    first = SLOTS + own * OWN_SLOTS
    return range(first, first + (1 if is_grouped(number) else OWN_SLOTS))


def slot_in(number: int, key: bytes) -> int:
    """Returns the slot of a key in the bucket with this number."""
    slots = slots_of_bucket(number)
    return slots.start + slot_of(key) % len(slots)


def slots_of_rows(row_keys: list[bytes]) -> list[int]:
    """Returns the hash slot for each of these storage keys, which must all belong to one bucket.

    Each storage key must end with the client's key. The storage keys of hinted writes do not, so they must not be passed.
    """
    # hot path
    if row_keys[0][0] >= _OWN_BUCKETS:
        return list(map(slot_of_row, row_keys))
    return [slot_of(key) if HASHTAG in (key := row_key[KEY_AT:]) else crc_hqx(key, 0) & 16383 for row_key in row_keys]


def slot_of_row(row_key: bytes) -> int:
    """Returns the hash slot for a storage key, which contains a bucket's number and a client's key."""
    if row_key[0] >= _OWN_BUCKETS:
        return slot_in(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big"), key_of(row_key))
    return slot_of(key_of(row_key))


def slot_point(slot: int, slots: int = SLOTS) -> int:
    """Returns the position of a slot on the hash ring of 2^128 points, if the ring has `slots` evenly spaced slots."""
    return slot * ((1 << CIRCLE_BITS) // slots)


def points_of(name: str, weight: float) -> list[int]:
    """Returns the positions of a node's virtual nodes on the hash ring. A greater `weight` gives more positions.

    A different weight only lengthens or shortens the list at its end, so the other positions stay the same.
    """
    prefix = name.encode() + b"#"
    count = max(VIRTUAL_NODES_MIN, round(VIRTUAL_NODES * weight))
    return [xxh3_128_intdigest(prefix + b"%d" % number) for number in range(count)]


@lru_cache(maxsize=1024)
def _sorted_points(name: str, weight: float) -> list[int]:
    return sorted(points_of(name, weight))


def successors(slot: int, nodes: Sequence[tuple[str, float]]) -> list[str]:
    """Returns the names of `nodes` in the order in which a clockwise walk around the hash ring meets them, starting at
    `slot`.

    Each node is given as (name, weight).
    """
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
