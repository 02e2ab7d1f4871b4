"""Copies the records of a range of keys with one question a page, for a node that lacks most of them (T4).

    GetDigests with `records` ─▶ the donor's keys, their digests, and the small records ─▶ memtable and log

This node lists none of its own keys. Large collections (V4) and damaged records (S4) come without their record, and are fetched
by their keys (record_fetch.py). So are all records of an older version, which ignores the wish.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data import versions
from ringwise.core.data.keys import BUCKET_BYTES, slots_of_range
from ringwise.core.data.record import is_intact
from ringwise.core.data.register import is_register
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DIGEST_BYTES, Answer, Chunk, DigestsReply, GetDigests, NodeId, encode_chunk
from ringwise.core.repair.comparison import Comparer, Comparison, DifferingKey
from ringwise.core.repair.hash_responder import HashResponder, pack_slots
from ringwise.core.replica.shared_state import SharedState


class BulkCopy(Comparison):
    """A comparison with one donor, which can bring the records along."""

    def __init__(
        self,
        shared: SharedState,
        responder: HashResponder,
        peer: NodeId,
        comparer: Comparer,
        merge: Callable[[DifferingKey, bytes], None],
        on_stored: Callable[[int, int], None],
    ) -> None:
        """`merge` gets the records that meet one of this node, and `on_stored` the number and the bytes of the others."""
        super().__init__(shared, responder, peer, comparer)
        self._merge = merge
        self._on_stored = on_stored
        self.brought = 0  # records with the last page, which this node lacked
        self.peer_requests = -1  # as in the last answer
        self._record_bytes = 0  # on average, in the last page

    def copy_records(self, link: Link, start: int, end: int, wanted: bytes, keys_max: int) -> None:
        """As `compare_keys`. The comparer gets only the differing keys that came without their records."""
        limit = max(1, min(keys_max, self._config.frame_bytes_max * 3 // 4 // (self._record_bytes + 1)))
        slots = pack_slots(wanted, *slots_of_range(start, end))
        self._ask(link, GetDigests(self._peers.next_id(), self._topology.epoch, start, end, limit, slots, records=True))

    def answer(self, link: Link, message: Answer) -> None:
        question, self.brought = self.question, 0
        if isinstance(message, DigestsReply) and isinstance(question, GetDigests):
            self.peer_requests = message.requests
            if question.records and message.whole and not message.refused:
                self.cancel()
                rest = (message.end, question.end) if message.end < question.end else None
                self._comparer.keys_compared(self._store_page(message), len(message.rkeys), rest)
                return
        super().answer(link, message)

    def _store_page(self, page: DigestsReply) -> list[DifferingKey]:
        """Returns the keys that are left to fetch."""
        store, now_ms = self._store, self._now.now_ms
        records = page.records if len(page.records) == len(page.rkeys) and not store.failed else [b""] * len(page.rkeys)
        self._record_bytes = sum(map(len, records)) // max(1, sum(map(bool, records)))
        slots = list(map(slot_of_row, page.rkeys))
        new: defaultdict[bytes, list[int]] = defaultdict(list)  # positions by incarnation: a chunk has rows of one
        others: list[int] = []
        for at, (rkey, record) in enumerate(zip(page.rkeys, records, strict=True)):
            if (prefix := rkey[:BUCKET_BYTES]) in self._live:
                is_whole = record and not is_register(record) and is_intact(record)
                (new[prefix] if is_whole and store.find(slots[at], rkey) == b"" else others).append(at)
        for some in new.values():
            rkeys, stored = [page.rkeys[at] for at in some], [records[at] for at in some]
            chunk = Chunk([slots[at] for at in some], rkeys, [b""] * len(some), stored)
            others += [some[at] for at in self._store_new(chunk)]
        left: list[DifferingKey] = []
        for at in others:
            local = (store.find(slots[at], page.rkeys[at]) or b"")[:DIGEST_BYTES]
            digest = page.digests[at * DIGEST_BYTES : (at + 1) * DIGEST_BYTES]
            key = DifferingKey(slots[at], page.rkeys[at], local, digest, now_ms)
            if local != digest and records[at]:
                self.brought += 1
                self._merge(key, records[at])
            elif local != digest:
                left.append(key)
        return left

    def _store_new(self, chunk: Chunk) -> list[int]:
        """Records of keys that this node lacks. Returns the positions of those that the store does not take as they are."""
        records = chunk.records
        for stamp in map(versions.max_stamp, records):
            self._clock.follow(stamp, self._now.wall_ms)
        others = self._journal.store_chunk(chunk, encode_chunk(chunk.slots, chunk.rkeys, chunk.bases, records))
        self.brought += len(records) - len(others)
        self._on_stored(len(records) - len(others), sum(map(len, records)))
        return others
