"""Knows up to which stamp the cluster may have evicted records of each `memory` bucket (S7).

Owners that lack a key may have evicted a later write of it, or may only have missed it. The bucket's *mark* tells the two apart:
no record with a greater stamp was evicted anywhere. So a record above the mark is no remnant, and is repaired like any other.

Invariants
* A node raises the mark before it evicts. It logs the mark ahead of the eviction, and sends it ahead of each reply that could
  show the eviction. A node adopts the greater marks of its peers, so a mark outlives the node and follows the slots.
* Without a mark, everything may have been evicted. That is so while a member is of 0.9.0, and until the stored marks are read.
* A start raises the mark to the present if the disk has none. A bucket without the log stores none: a start loses its keys.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.data import record as records
from ringwise.core.data.keys import BUCKET_BYTES, HINTS
from ringwise.core.data.merging import versions
from ringwise.core.hybrid_clock import HybridClock, stamp_at
from ringwise.core.local.interface import Store
from ringwise.core.local.journal import Journal
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import EvictedUpto, NodeId, encode
from ringwise.core.peers.requests import Peers

MARKS = b"{evicted}"  # This is the key of the row that has the marks, among the hints.
STEP = stamp_at(1_000)  # A mark is a multiple of this, so that a full cache logs and sends it only once a second.
NO_MARK = 1 << 64  # It is above all stamps.

_ROW_KEY = HINTS.row_key(MARKS)
_ACTOR = bytes(records.ACTOR_BYTES)


class EvictionMarks:
    """Keeps, stores and spreads the marks. Each bucket is named by the prefix of its row keys."""

    def __init__(self, peers: Peers, topology: Topology, store: Store, journal: Journal, clock: HybridClock) -> None:
        self._peers = peers
        self._topology = topology
        self._store = store
        self._journal = journal
        self._clock = clock
        self._marks: dict[bytes, int] = {}
        self._known: set[bytes] = set()  # The marks of these buckets include what happened before the start.
        self._unlogged: set[bytes] = set()  # These buckets have had their log off since the start.
        self._rules: Mapping[bytes, BucketRules] = {}
        self._is_loading = False
        self._row: bytes | None = None  # It is None until the stored row is read.
        self._heard_epoch = 0  # Until this node has that topology, it keeps the marks of buckets that it does not know.
        self._told: dict[NodeId, Link] = {}  # These links have carried the present marks.

    def upto(self, row_key: bytes) -> int:
        """Returns an upper bound for the stamps of all evicted records in the key's bucket. It is 0 if none was evicted."""
        prefix = row_key[:BUCKET_BYTES]
        return self._marks[prefix] if prefix in self._known else NO_MARK

    def may_be_remnant(self, row_key: bytes, record: bytes) -> bool:
        """Returns whether the owners that lack a key may have evicted this record of it, or a later one."""
        return versions.max_stamp(record) <= self.upto(row_key)

    def note_eviction(self, row_key: bytes, stamp: int) -> None:
        prefix = row_key[:BUCKET_BYTES]
        if stamp > self._marks.get(prefix, 0):
            self._marks[prefix] = stamp + -stamp % STEP
            self._publish()

    def receive(self, _link: Link, message: EvictedUpto) -> None:
        self._heard_epoch = max(self._heard_epoch, message.epoch)
        if self._adopt(message.marks):
            self._publish()

    def tell(self, link: Link) -> None:
        """Sends the marks over a link, unless it has carried them already."""
        if self._known and self._told.get(link.peer) is not link:
            if link.ready():  # Otherwise the frame may be dropped.
                self._told[link.peer] = link
            if marks := {prefix: mark for prefix, mark in self._marks.items() if mark}:
                self._peers.post(link, encode(EvictedUpto(self._topology.epoch, marks)))

    def apply_rules(self, rules: Mapping[bytes, BucketRules], fresh: Collection[bytes]) -> None:
        """Updates which buckets have marks, from the `rules` of all `memory` buckets.

        `fresh` has the buckets that were just created or emptied. Their marks start at 0.
        """
        if not self._topology.allows(Format.EVICTION_MARKS):
            return
        self._rules = rules
        if self._topology.epoch >= self._heard_epoch:
            self._marks = {prefix: mark for prefix, mark in self._marks.items() if prefix in rules}
        self._known = {prefix for prefix in rules if prefix in self._known or prefix in fresh}
        self._unlogged = {prefix for prefix, each in rules.items() if prefix in self._unlogged or not each.log}
        self._marks = dict.fromkeys(self._known, 0) | self._marks
        if self._row is not None:
            self._publish()
        elif rules and not self._is_loading:
            self._is_loading = True
            self._peers.timers.after(0, self._load)

    def _load(self) -> None:
        slot = slot_of(MARKS)
        if self._store.find(slot, _ROW_KEY) is not None or not self._store.load(slot, _ROW_KEY, self._loaded):
            self._loaded()

    def _loaded(self) -> None:
        self._row = self._store.find(slot_of(MARKS), _ROW_KEY) or b""  # A damaged row has no marks.
        stored = decode_marks(self._row) if self._row else {}
        now = max(self._clock.last, stamp_at(self._peers.now.wall_ms))
        self._adopt({prefix: stored.get(prefix, now) for prefix in self._rules.keys() - self._known})
        self._known.update(self._rules)
        self._publish()

    def _adopt(self, marks: Mapping[bytes, int]) -> bool:
        """Raises this node's marks to these, and returns whether any has changed."""
        greater = {prefix: mark for prefix, mark in marks.items() if mark > self._marks.get(prefix, -1)}
        self._marks |= greater
        return bool(greater)

    def _publish(self) -> None:
        """Logs the marks, and sends them to all peers."""
        if self._row is not None and not self._store.failed:
            marks = {prefix: self._marks[prefix] for prefix in sorted(self._known - self._unlogged)}
            row = encode_marks(marks) if marks else b""
            if row != self._row:
                self._journal.store(slot_of(MARKS), _ROW_KEY, self._row[records.CHECKSUM], row, first=True)
                self._row = row
        self._told.clear()
        for link in self._peers.links.values():
            self.tell(link)


def encode_marks(marks: dict[bytes, int]) -> bytes:
    """Returns a record with the marks. Its version has no meaning, because each such record replaces the one before."""
    value = records.Sibling(_ACTOR, 1, 0, 0, 0, "", False, msgspec.msgpack.encode(marks))
    return records.encode(records.Record([(_ACTOR, 1)], [], [value]))


def decode_marks(row: bytes) -> dict[bytes, int]:
    return msgspec.msgpack.decode(records.unpack(row).siblings[0].value, type=dict[bytes, int])
