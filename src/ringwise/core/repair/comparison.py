"""Compares the keys of a range and the checksums of their records with those of a peer, page by page.

To list a key costs ten times as much as to hash it. So of a large leaf, only the *parts* whose hashes differ are listed (R5).
Hashes that differ are only a reason to look at the keys. Listing the keys corrects a small leaf, and the scrub a large one.

What this node cannot list counts as absent. Otherwise it would become an owner without these records (T4).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial, reduce
from itertools import compress, count
from operator import xor
from typing import NamedTuple

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, key_of, position_of
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.peers import messages
from ringwise.core.peers.refusals import DAMAGED, OVERLOADED
from ringwise.core.repair import hash_responder
from ringwise.core.repair.bucket_tree import LEAF_BITS, LEAVES
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.merkle_tree import LEAF_SHIFT
from ringwise.core.repair.ranges import Range, ranges_of
from ringwise.core.repair.report import Reason
from ringwise.core.repair.sync_peer import SyncFailed, SyncPeer, reason_for

GAP_KEYS = 8  # To list so many equal keys between two leaves that differ is cheaper than another question.
LARGE_SLOT_KEYS = 12_800  # with more, the keys of a leaf do not fit into a page, and its parts are compared first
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
    """What one question to a peer has found."""

    upto: int = 0  # the position that the sync has reached
    listed: int = 0  # keys that the peer has there
    differing: Sequence[DifferingKey] = ()  # those of one incarnation stand together
    copied: int = 0  # records that this node has lacked, and has now
    peer_lacks_much: bool = False
    left_out: tuple[Reason, list[int]] | None = None  # slots that could not be compared
    hashed: int = 0  # about so many keys were read for the hashes of their parts


class Comparison:
    """Compares ranges of keys with one peer, and yields a finding after each question. The methods may raise RemoteFailed."""

    def __init__(self, remote: SyncPeer, responder: HashResponder) -> None:
        self._live = remote.shared.buckets.live
        self._store = remote.shared.store
        self._now = remote.shared.now
        self.remote = remote
        self._job = remote.job
        self._responder = responder

    def both_hashes(self, level: int, parents: list[int]) -> tuple[list[int | None], list[int | None]]:
        """Returns this node's and the peer's Merkle hashes below `parents`. Raises SyncFailed if the lists differ in length."""
        theirs = self.remote.hashes(level, parents)
        own = self._responder.hashes_of(level, parents, self.remote.peer)
        if len(own) != len(theirs):
            raise SyncFailed(Reason.UNREADABLE)
        return own, theirs

    def pages(self, keys: Range, caches: bool = False) -> Iterator[Finding]:
        """Compares all keys of a range. With `caches`, it compares only those of `memory` buckets, which are in no tree (S7)."""
        while keys:
            found = self._page(keys, caches)
            yield found
            keys = keys.behind(found.upto)

    def leaves(self, leaves: list[int]) -> Iterator[Finding]:
        """Finds the differing keys in these leaves. It lists a small leaf whole, and of a large leaf only the parts that
        differ.
        """
        slots = {leaf >> LEAF_BITS for leaf in leaves}
        large = {slot for slot in slots if self._store.records_in(slot) > LARGE_SLOT_KEYS}
        small = ranges_of([leaf for leaf in leaves if leaf >> LEAF_BITS not in large], LEAF_SHIFT, self._are_near)
        yield from as_far_as_readable(self.pages, small)
        ranges = [Range(leaf << LEAF_SHIFT, leaf + 1 << LEAF_SHIFT) for leaf in leaves if leaf >> LEAF_BITS in large]
        yield from as_far_as_readable(self._descend_into_leaf, ranges)

    def _descend_into_leaf(self, leaf: Range) -> Iterator[Finding]:
        """Compares the parts of a large leaf, unless a write or a repair has made the leaf equal meanwhile."""
        slot, at = divmod(leaf.start >> LEAF_SHIFT, LEAVES)
        self.remote.wait_for_own_tree()
        own, theirs = (hashes[at] for hashes in self.both_hashes(messages.LEAVES, [slot]))
        difference = None if own is None or theirs is None else own ^ theirs
        yield Finding(leaf.start)
        yield from self._parts(leaf, self._store.records_in(slot) >> LEAF_BITS, difference)

    def _are_near(self, last: int, leaf: int) -> bool:
        """Returns whether two differing leaves are adjacent, or have so few keys between them that one question should list
        both.
        """
        if last + 1 == leaf or last >> LEAF_BITS != leaf >> LEAF_BITS:
            return last + 1 == leaf
        leaves = self._store.tree.leaves_of(leaf >> LEAF_BITS)
        return sum(map(bool, leaves[last % len(leaves) + 1 : leaf % len(leaves)])) <= GAP_KEYS

    def _parts(self, leaf: Range, key_count: int, difference: int | None) -> Iterator[Finding]:
        """Lists the keys of those parts of a leaf whose hashes differ or cannot be computed.

        `difference` is the XOR of both nodes' hashes of the leaf, or None if it is unknown. The comparison stops as soon as
        the parts so far account for all of it.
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
        """Returns the XOR of both nodes' hashes for each part of 2^`part_bits` positions. The list may cover only the first
        parts, or none, because a node hashes a limited number of keys at once.
        """
        self.remote.wait_for_link()
        own = self._responder.own_parts(self._job, keys.start, keys.end, part_bits)
        if not own:
            return []
        theirs = self.remote.hashes(messages.PARTS, [keys.start, keys.start + (len(own) << part_bits), part_bits])
        return [hashed ^ (other or 0) for hashed, other in zip(own, theirs, strict=False)]

    def _page(self, keys: Range, caches: bool = False) -> Finding:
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


def as_far_as_readable(sync: Callable[[Range], Iterator[Finding]], ranges: list[Range]) -> Iterator[Finding]:
    """Runs `sync` on each range, and yields its findings.

    If the peer is overloaded or cannot read a range, a finding reports the rest of that range as left out.
    """
    for keys in ranges:
        upto = keys.start
        try:
            for found in sync(keys):
                upto = found.upto
                yield found
        except RemoteFailed as failure:
            if failure.refusal not in (DAMAGED, OVERLOADED):
                raise
            yield Finding(upto, left_out=(reason_for(failure), keys.behind(upto).slots))
