"""Copies the records of a range of keys with one question a page, for a node that lacks most of them (T4).

    GetDigests with `records` ─▶ the donor's keys and records, in one pass over its disk ─▶ the store takes those of absent keys
    GetDigests with `roots`   ─▶ the slots in which this node already has all that the donor has

This node lists none of its own keys. What the store takes is in no log, and gets to the disk with the next flush. A record that
meets one of this node is merged with it, and logged. Large collections (V4) and damaged records (S4) are fetched by their keys
(record_fetch.py).
"""

from __future__ import annotations

from collections import defaultdict
from typing import Protocol

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.keys import BUCKET_BYTES, slots_of_range
from ringwise.core.data.merging import versions
from ringwise.core.data.record import is_intact, is_ordinary_state
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DIGEST_BYTES, Answer, DigestsReply, GetDigests, NodeId
from ringwise.core.repair.comparison import Comparer, Comparison, DifferingKey
from ringwise.core.repair.hash_responder import BULK_FRAMES, HashResponder, pack_slots
from ringwise.core.store.shared_state import SharedState


def _needs_no_log(record: bytes) -> bool:
    """The votes of a linearizable key have to be in the log (R7). Of an indexed collection it gets changes, which need a base."""
    return is_ordinary_state(record) and as_indexed(record) is None


class Copier(Comparer, Protocol):
    """Gets the results of a copy."""

    def merge(self, key: DifferingKey, record: bytes) -> None:
        """For a record that the store has not taken as it is."""

    def count(self, keys: int, size_bytes: int) -> None:
        """The store has taken so many."""

    def roots_compared(self, same: list[int]) -> None:
        """The slots in which both nodes have the same records."""


class BulkCopy(Comparison):
    """A comparison with one donor, which can bring the records along."""

    def __init__(self, shared: SharedState, responder: HashResponder, peer: NodeId, copier: Copier) -> None:
        super().__init__(shared, responder, peer, copier)
        self._copier = copier
        self.brought = 0  # records with the last page, which this node lacked
        self.peer_requests = 0  # as in the last answer
        self.asked_upto = 0  # the end of the range in the last question that was answered
        self._in_haste = False

    def compare_roots(self, link: Link, start: int, end: int) -> None:
        self._ask(link, GetDigests(self._peers.next_id(), self._topology.epoch, start, end, 1, roots=True))

    def copy_records(self, link: Link, start: int, end: int, wanted: bytes, keys_max: int, in_haste: bool) -> None:
        """As `compare_keys`. The copier gets only the differing keys that came without their records.

        `in_haste`: neither node has clients.
        """
        self._in_haste = in_haste
        number, epoch, slots = (
            self._peers.next_id(),
            self._topology.epoch,
            pack_slots(wanted, *slots_of_range(start, end)),
        )
        bytes_max = self._config.frame_bytes_max * (BULK_FRAMES if in_haste else 1)
        self._ask(
            link, GetDigests(number, epoch, start, end, max(1, keys_max), slots, records=True, bytes_max=bytes_max)
        )

    def answer(self, link: Link, message: Answer) -> None:
        question, self.brought = self.question, 0
        if isinstance(message, DigestsReply) and isinstance(question, GetDigests):
            self.peer_requests, self.asked_upto = message.requests, question.end
            if question.roots and not message.refused:
                self.cancel()
                first, last = slots_of_range(question.start, question.end)
                pairs = enumerate(zip(message.roots, self._responder.roots(first, last), strict=False), first)
                self._copier.roots_compared([slot for slot, (theirs, own) in pairs if own and own == theirs])
                return
            if question.records and message.whole and not message.refused:
                self.cancel()
                rest = (message.end, question.end) if message.end < question.end else None
                self._copier.keys_compared(self._store_page(message), len(message.rkeys), rest)
                return
        super().answer(link, message)

    def _store_page(self, page: DigestsReply) -> list[DifferingKey]:
        """Returns the keys that are left to fetch."""
        rkeys, store = page.rkeys, self._store
        sent = page.records if len(page.records) == len(rkeys) and not store.failed else [b""] * len(rkeys)
        records = [record if is_intact(record) else b"" for record in sent]
        by_bucket: defaultdict[bytes, list[int]] = defaultdict(list)  # positions
        for at, rkey in enumerate(rkeys):
            by_bucket[rkey[:BUCKET_BYTES]].append(at)
        left: list[DifferingKey] = []
        for prefix, positions in by_bucket.items():
            for at in self._take(positions, rkeys, records) if prefix in self._live else ():
                slot, digest = slot_of_row(rkeys[at]), page.digests[at * DIGEST_BYTES : (at + 1) * DIGEST_BYTES]
                local = (store.find(slot, rkeys[at]) or b"")[:DIGEST_BYTES]
                key = DifferingKey(slot, rkeys[at], local, digest, self._now.now_ms)
                if local != digest and records[at]:
                    self.brought += 1
                    self._copier.merge(key, records[at])
                elif local != digest:
                    left.append(key)
        return left

    def _take(self, positions: list[int], rkeys: list[bytes], records: list[bytes]) -> list[int]:
        """Offers rows of one incarnation to the store. Returns the positions of those that it does not take as they are."""
        offered = [at for at in positions if _needs_no_log(records[at])]
        others = set(positions).difference(offered)
        if offered:
            rkeys, records = [rkeys[at] for at in offered], [records[at] for at in offered]
            for stamp in sorted(filter(self._clock.last.__lt__, map(versions.max_stamp, records))):
                self._clock.follow(stamp, self._now.wall_ms)
            refused = self._store.take(list(map(slot_of_row, rkeys)), rkeys, records, self._in_haste)
            others.update(offered[at] for at in refused)
            self.brought += len(offered) - len(refused)
            self._copier.count(
                len(offered) - len(refused), sum(map(len, records)) - sum(len(records[at]) for at in refused)
            )
        return sorted(others)
