"""The delta between two states of a collection, for when the deltas that led from one to the other are not known (V3)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from ringwise.core import slices
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.bodies import differing_rows, share_a_type
from ringwise.core.data.collections.deltas import Revision, Revisions, encode_delta
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed, name_of
from ringwise.core.data.collections.reconciliation import is_worth_ranges
from ringwise.core.data.collections.sifting import Seen, all_versions, sift
from ringwise.core.data.record import CHECKSUM, Delta, Dot, Sibling, is_row

BRIDGED_MAX = 20_000  # versions, which an owner applies in one turn. With more, it is better off with a whole state,
WHOLE_BYTES_MAX = 32 * 1024 * 1024  # unless that is larger than this


def bridge(before: bytes, after: bytes) -> None:
    """Computes the delta from `before` to `after`, and attaches it to `after`, so that the write can be sent as that delta.

    It does nothing if `after` is cheaper to send whole, does not descend from `before`, has such deltas already, or is a
    large copy. Nor does it unless both are large collections with the same `partial` mark.
    """
    if type(before) is not IndexedCollection or type(after) is not IndexedCollection or not is_worth_ranges(after):
        return
    if before == after or after.is_placed or after.revisions.after(before[CHECKSUM]) is not None:
        return
    is_continued = share_a_type(after, before) and before.totals.stamp >= after.totals.oldest_stamp
    if not (is_continued and after.partial == before.partial and after.progress.includes(before.progress)):
        return
    written = sum(after.vector.values()) - sum(before.vector.values())
    changed = 2 * written + before.totals.count - after.totals.count  # those that came, and those that went
    if changed <= min(BRIDGED_MAX, after.totals.count) or after.encoded_size > WHOLE_BYTES_MAX:
        delta = difference(after, before)
        revision = Revision(
            before[CHECKSUM], before.progress, tuple(delta.changes()), encode_delta(delta), before.totals
        )
        after.revisions = Revisions().and_then(revision, after.totals.size)


def difference(state: IndexedCollection, record: bytes) -> Delta:
    """Returns one delta that has the same effect on `record` as a merge with the whole collection `state`. Pages that the two
    share are not read.
    """
    other = as_indexed(record) or records.unpack(record)
    mine = state.progress
    theirs = Progress.of(other)
    new: list[Sibling] = []
    lost: set[Dot] = set()
    names: set[bytes] = set()
    for only_here, only_there in _differing(state, other):
        new += [each for each in only_here if not theirs.has_seen(each.dot)]
        for each in only_there:
            if mine.has_seen(each.dot):
                lost.add(each.dot)
                names.update([name_of(each)] if is_row(each) else ())
    alive = records.dots_in(new)
    gone = set(mine.dots_beyond(theirs)) - alive
    covered = sorted(lost | (gone & mine.missing))
    overwritten = sorted(gone - mine.missing)
    return Delta(sorted(names), covered, sorted(new, key=records.order), overwritten, sorted(alive & mine.missing))


def _differing(
    state: IndexedCollection, other: IndexedCollection | records.Record
) -> Iterator[tuple[Iterable[Sibling], Iterable[Sibling]]]:
    """Yields the differences between two states as pairs: (versions of `state`, versions that only `other` has). Together,
    the first parts include every version that `other` has not seen, and maybe more.
    """
    if isinstance(other, IndexedCollection) and share_a_type(state, other):
        rows = differing_rows(state, other)
        for here, there in slices.paced(rows):
            yield here, set(there).difference(here)
        yield state.others, set(other.others).difference(state.others)
        return
    few, are_left = sift(state, Seen.by(other))
    theirs = other.versions() if isinstance(other, IndexedCollection) else other.siblings
    yield few if are_left else all_versions(state), ()
    yield state.others, (each for each in theirs if not state.has_version(each))
