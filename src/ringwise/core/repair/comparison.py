"""Compares the keys of a range and the checksums of their records with those of a peer, page by page.

To list a key costs ten times as much as to hash it. So of a large leaf, only the *parts* whose hashes differ are listed (R5).

What this node cannot list counts as absent. Otherwise it would become an owner without these records (T4).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial, reduce
from itertools import compress, count
from operator import xor
from typing import NamedTuple

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, key_of, position_of
from ringwise.core.peers.messages import PARTS
from ringwise.core.repair import hash_responder
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.merkle_tree import LEAF_SHIFT
from ringwise.core.repair.ranges import Range, ranges_of
from ringwise.core.repair.report import Reason
from ringwise.core.repair.sync_peer import SyncPeer

PART_KEYS = 16  # A part has at most so many on average. To list them costs about as much as the question itself.
PARTS_MIN = 4  # A leaf has at least so many parts.
GAP_PARTS = 1  # To list so many equal parts between two that differ is cheaper than another question.


class DifferingKey(NamedTuple):
    """A key whose records differ. A digest is the checksum of a record, or b"" if there is none."""

    slot: int
    row_key: bytes
    local: bytes  # this node's digest
    remote: bytes  # the peer's digest
    seen_ms: float


class Finding(NamedTuple):
    """Tells what one question to a peer has found while the two nodes compare their keys."""

    upto: int = 0  # the position that the sync has reached
    listed: int = 0  # keys that the peer has there
    differing: Sequence[DifferingKey] = ()  # those of one incarnation stand together
    copied: int = 0  # records that this node has lacked, and has now
    peer_lacks_much: bool = False
    left_out: tuple[Reason, list[int]] | None = None  # slots that could not be compared
    hashed: int = 0  # about so many keys were read for the hashes of their parts


class Comparison:
    """Compares this node's keys in a range, and the checksums of their records, with those of a peer. All methods may raise
    RemoteFailed.

    A range consists of *positions*: numbers that order the keys by slot, and then by hash. A *page* is as many keys as one
    reply of the peer lists. A *finding* is the result of one request to the peer, with the keys that differ.
    """

    def __init__(self, remote: SyncPeer, responder: HashResponder) -> None:
        self._live = remote.shared.buckets.live
        self._store = remote.shared.store
        self._now = remote.shared.now
        self.remote = remote
        self._job = remote.job
        self._responder = responder

    def pages(self, keys: Range, caches: bool = False) -> Iterator[Finding]:
        """Compares a range with the peer page by page, and yields a finding for each page. With `caches`, it compares only
        the keys of `memory` buckets, which are caches and are in no Merkle tree (S7).
        """
        while keys:
            found = self.page(keys, caches)
            yield found
            keys = keys.behind(found.upto)

    def parts(self, leaf: Range, key_count: int, difference: int | None) -> Iterator[Finding]:
        """Compares a large Merkle leaf of about `key_count` keys with the peer, and yields a finding after each request.

        It divides the leaf's range into equal parts, and compares the hashes of the parts. It lists keys only for the parts
        whose hashes differ or cannot be computed.

        `difference` is the XOR of both nodes' hashes of the whole leaf, or None if unknown. A leaf's hash is the XOR of its
        parts' hashes. So the comparison stops early once the parts compared so far account for all of `difference`.
        """
        part_bits = LEAF_SHIFT - max(PARTS_MIN - 1, key_count // PART_KEYS).bit_length()
        found = 0
        while leaf and found != difference:
            asked = leaf._replace(end=min(leaf.end, leaf.start + (hash_responder.PARTS_MAX << part_bits)))
            differences = self._compare_parts(asked, part_bits)
            if differences:
                first = asked.start >> part_bits
                asked = asked._replace(end=first + len(differences) << part_bits)
                differing = compress(count(first), differences)
                ranges = ranges_of(differing, part_bits, lambda last, part: part - last <= 1 + GAP_PARTS)
                found = reduce(xor, differences, found)
            else:
                ranges = [asked]
            yield Finding(asked.start, hashed=key_count * (asked.end - asked.start) >> LEAF_SHIFT)
            for keys in ranges:
                yield from self.pages(keys)
            leaf = leaf.behind(asked.end)

    def _compare_parts(self, keys: Range, part_bits: int) -> list[int]:
        """Divides the range into parts of 2^`part_bits` positions, and returns for each part the XOR of this node's hash and
        the peer's hash. A part with equal hashes has a 0.

        The list may cover only the first parts, or be empty, because each node hashes only a limited number of keys at once.
        """
        self.remote.wait_for_link()
        own = self._responder.own_parts(self._job, keys.start, keys.end, part_bits)
        if not own:
            return []
        theirs = self.remote.hashes(PARTS, [keys.start, keys.start + (len(own) << part_bits), part_bits])
        return [hashed ^ (other or 0) for hashed, other in zip(own, theirs, strict=False)]

    def page(self, keys: Range, caches: bool = False) -> Finding:
        (start, end, wanted) = keys
        limit = self._responder.page_keys
        self.remote.wait_for_link()
        list_own = self._store.cached if caches else self._store.digests
        rows, upto = self._job.list_rows(partial(list_own, start, end, limit, wanted))
        upto = end if rows is None else upto
        page = self.remote.page(start, upto, limit, wanted, caches=caches)
        own = dict(rows or ())
        theirs = page.by_row()
        upto = min(upto, page.end)
        differing = []
        for row_key in sorted({row_key for row_key, _ in own.items() ^ theirs.items()}):
            key = DifferingKey(
                slot_of_row(row_key), row_key, own.get(row_key, b""), theirs.get(row_key, b""), self._now.now_ms
            )
            is_listed = start <= position_of(key.slot, key_of(row_key)) < upto
            if is_listed and key.local != key.remote and row_key[:BUCKET_BYTES] in self._live:
                differing.append(key)
        return Finding(upto, len(theirs), differing, left_out=(Reason.UNREADABLE, keys.slots) if rows is None else None)
