"""What the head of a large collection knows about all its versions (S10)."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from xxhash import xxh3_64_intdigest

from ringwise.core.data.collections.expiry_index import ExpiryIndex
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.record import Sibling, is_row, pack
from ringwise.core.data.types import or_map as maps

CONTRIBUTIONS = {kind.contribution for kind in maps.KINDS.values()}
_NEVER = (1 << 64) - 1  # above any stamp


class Totals(msgspec.Struct, gc=False):
    """Sums and bounds over all versions of a collection. A write updates them without reading the versions that it keeps."""

    hash: int = 0  # XOR of the hashes of all versions
    size: int = 0  # of all versions as bytes
    stamp: int = 0  # the greatest stamp, which is also the greatest ever seen
    oldest_stamp: int = _NEVER  # no member has a smaller one
    baseless: int = 0  # contributions that name a cut (core/data/types/or_map.py)
    oldest_cut: int = _NEVER  # no contribution names a smaller cut
    newest_cut: int = 0  # no contribution names a greater cut
    count: int = 0  # of all versions
    # The ends of the expiry index of a hash, so that EXISTS and the like read no page; 0 without one.
    first_expiry_ms: int = 0
    last_expiry_ms: int = 0

    def note_ends(self, derived: Tree | None) -> None:
        """Sets the first and the last expiry of these totals from `derived`, if that is the expiry index of a hash."""
        if type(derived) is ExpiryIndex:
            self.first_expiry_ms, self.last_expiry_ms = derived.expiry_at(0), derived.expiry_at(derived.size - 1)

    def after(self, added: Sequence[Sibling], removed: Sequence[Sibling]) -> Totals:
        """Returns the totals after the versions `added` have come, and the versions `removed` have gone."""
        # hot path
        checksum = self.hash
        size = self.size
        stamp = self.stamp
        oldest = self.oldest_stamp
        baseless = self.baseless
        oldest_cut = self.oldest_cut
        newest_cut = self.newest_cut
        for each in added:
            checksum ^= xxh3_64_intdigest(code := pack(each))
            size += len(code)
            if each.stamp > stamp:
                stamp = each.stamp
            if each.stamp < oldest and is_row(each):
                oldest = each.stamp
            if each.content_type in CONTRIBUTIONS and (cut := maps.cut_of(each)) is not None:
                baseless += 1
                oldest_cut = min(oldest_cut, cut)
                newest_cut = max(newest_cut, cut)
        for each in removed:
            checksum ^= xxh3_64_intdigest(code := pack(each))
            size -= len(code)
            if each.content_type in CONTRIBUTIONS and maps.cut_of(each) is not None:
                baseless -= 1
        return Totals(
            checksum,
            size,
            stamp,
            oldest,
            baseless,
            oldest_cut,
            newest_cut,
            self.count + len(added) - len(removed),
            self.first_expiry_ms,
            self.last_expiry_ms,
        )

    def plus(self, other: Totals) -> Totals:
        """Returns the totals over the versions of both. The first and the last expiry come from `self` alone."""
        return Totals(
            self.hash ^ other.hash,
            self.size + other.size,
            max(self.stamp, other.stamp),
            min(self.oldest_stamp, other.oldest_stamp),
            self.baseless + other.baseless,
            min(self.oldest_cut, other.oldest_cut),
            max(self.newest_cut, other.newest_cut),
            self.count + other.count,
            self.first_expiry_ms,
            self.last_expiry_ms,
        )
