"""Estimates for INFO how many keys each bucket has, from a sample of the keys of this node.

Keys are evenly spread over the positions by their hashes (core/data/keys.py). So the keys up to some position tell how many there
are in all. If this node has fewer than `SAMPLE_ROWS` keys, the sample has all of them. DBSIZE is exact: it reads every key.
For a bucket of which this node has no slot, such as a grouped one, it asks an owner.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.cluster.ring import SLOTS, own_range, slots_of_bucket
from ringwise.core.data import versions
from ringwise.core.data.keys import BUCKET_NUMBER_BYTES, POSITION_BITS
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import KeyCounts, NodeId
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

SAMPLE_ROWS = 500  # takes about a millisecond, and errs by 5%
SAMPLE_AGE_MS = 250.0  # a younger sample is used again


class BucketKeys(NamedTuple):
    """The keys of a bucket in the whole cluster."""

    keys: int
    expires: int  # keys with a time to live
    ttl_ms: int  # their mean time to live


class KeyEstimate(NodeProtocol):
    """`buckets` has the last estimate, by bucket number, without empty buckets."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.buckets: dict[int, BucketKeys] = {}
        self.stored = 0  # keys of all buckets in the slots that this node serves
        self.record_bytes = 0  # the mean size of a record
        self._sampled_ms = -SAMPLE_AGE_MS
        self._waiting: list[Callable[[], None]] = []
        self.elsewhere: dict[int, BucketKeys] = {}  # like `buckets`, of those of which this node has no slot
        self._asked: dict[NodeId, list[int]] = {}  # for these buckets
        self._asked_ms = -SAMPLE_AGE_MS
        self._asking: list[Callable[[], None]] = []

    def update_all(self, done: Callable[[], None]) -> None:
        """Calls `done` when `elsewhere` is up to date, too. If an owner is silent, that may never happen."""
        if self._now.now_ms >= self._asked_ms + SAMPLE_AGE_MS and self._topology.format >= FORMAT_STEPS:
            self._ask_owners()
        if self._asked:
            self._asking.append(done)
        else:
            self.update(done)

    def _ask_owners(self) -> None:
        self._asked_ms, self._asked, self._asking = self._now.now_ms, {}, []
        before, self.elsewhere = self.elsewhere, {}
        for number in self._own_buckets():
            owners = {owner for slot in slots_of_bucket(number) for owner in self._topology.serving[slot]}
            if self._peers.me not in owners:
                if number in before:
                    self.elsewhere[number] = before[number]
                for owner in self._nearest(self._peers.up(sorted(owners)))[:1]:
                    self._asked.setdefault(owner, []).append(number)
        for owner in self._asked:
            self._peers.post_over_any_link(owner, KeyCounts())

    def receive(self, link: Link, message: KeyCounts) -> None:
        if message.buckets is None:
            self.update(partial(self._tell, link.peer))
            return
        for number in self._asked.pop(link.peer, ()):
            self.elsewhere.pop(number, None)
            if number in message.buckets:
                self.elsewhere[number] = BucketKeys(*message.buckets[number])
        while self._asking and not self._asked:
            self.update(self._asking.pop(0))

    def _tell(self, peer: NodeId) -> None:
        self._peers.post_over_any_link(peer, KeyCounts({**self.buckets}))

    def update(self, done: Callable[[], None]) -> None:
        """Calls `done` when `buckets` is up to date: now, or after a worker has read the disk."""
        if self._now.now_ms < self._sampled_ms + SAMPLE_AGE_MS:
            done()
            return
        self._waiting.append(done)
        if len(self._waiting) > 1:
            return
        self._sample([range(SLOTS), *map(slots_of_bucket, self._own_buckets())], {}, {})

    def _own_buckets(self) -> list[int]:
        """The numbers of the buckets with slots of their own. Each has a sample of its own."""
        document = self._topology.document
        buckets = document.buckets if document is not None else ()
        return [rules.number for rules in buckets if own_range(rules.number) is not None]

    def _sample(self, places: list[range], found: dict[int, BucketKeys], sizes: dict[bytes, int]) -> None:
        """`sizes`: of the records so far, in bytes, by their checksums."""
        wall_ms = self._now.wall_ms
        ttls_ms: dict[bytes, int] = {}  # likewise

        def is_live(record: bytes) -> bool:
            value = versions.visible_version(record, wall_ms) if record else None
            if value is not None:
                sizes[record[:CHECKSUM_BYTES]] = len(record)
            if value is not None and value.expiry_ms:
                ttls_ms[record[:CHECKSUM_BYTES]] = value.expiry_ms - wall_ms
            return value is not None

        def sampled(sample: list[tuple[bytes, bytes]] | None, upto: int) -> None:
            if sample is None:
                self._finish()
                return
            found.update(_estimate(sample, ttls_ms, owned, upto))
            if len(places) > 1:
                self._sample(places[1:], found, sizes)
                return
            self._sampled_ms, self.buckets = self._now.now_ms, found
            shares = {number: _share(owned, slots_of_bucket(number)) for number in found}
            self.stored = round(sum(found[number].keys * share for number, share in shares.items()))
            self.record_bytes = sum(sizes.values()) // max(1, len(sizes))
            self._finish()

        owned = self._topology.slots_where(lambda replicas: self._peers.me in replicas.serving)
        start, end = places[0].start << POSITION_BITS, places[0].stop << POSITION_BITS
        if not self._store.search(start, end, SAMPLE_ROWS, owned, is_live, sampled):
            self._finish()

    def _finish(self) -> None:
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done()


def _share(owned: bytes, slots: range) -> float:
    return owned.count(1, slots.start, slots.stop) / len(slots)


def _estimate(
    sample: list[tuple[bytes, bytes]], ttls_ms: dict[bytes, int], owned: bytes, upto: int
) -> dict[int, BucketKeys]:
    """By bucket number, from (row key, checksum) of all keys in the `owned` slots up to a position."""
    checksums: dict[int, list[bytes]] = {}
    for rkey, checksum in sample:
        checksums.setdefault(int.from_bytes(rkey[:BUCKET_NUMBER_BYTES], "big"), []).append(checksum)
    slot, part = upto >> POSITION_BITS, upto % (1 << POSITION_BITS) / (1 << POSITION_BITS)
    buckets: dict[int, BucketKeys] = {}
    for number, some in checksums.items():
        slots = slots_of_bucket(number)
        whole = sum(owned[slots.start : min(slot, slots.stop)])  # slots of the bucket that the sample has
        scale = len(slots) / (whole + (part * owned[slot] if part and slot in slots else 0) or 1)
        ttls = [ttls_ms[each] for each in some if each in ttls_ms]
        buckets[number] = BucketKeys(round(len(some) * scale), round(len(ttls) * scale), sum(ttls) // max(1, len(ttls)))
    return buckets
