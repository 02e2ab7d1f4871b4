"""The join of a node's record and the mirror of another owner's, in parts that each change only some pages (V4).

The result is made from the mirror, which no other code can see. So the caller may stage it between two parts. Until the last
part, it has the mirror's context: no context could describe half a join.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TypeAlias

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_supplement import StateHead, with_versions
from ringwise.core.data.collections.comparison import differing_keys
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.register import is_register
from ringwise.core.data.record import CHECKSUM, Sibling

PART_MEMBERS = 64  # each may change three pages
PART_DELTAS = 32

Part: TypeAlias = Callable[[bytes], bytes]  # gets the result so far, and returns the next one


def is_behind(mirror: bytes, local: bytes) -> bool:
    """Whether the record has all changes of the mirror, and more. That needs no member of either."""
    if not isinstance(mirror, IndexedCollection) or is_register(local) or versions.is_partial(local):
        return False
    mine = local.progress if isinstance(local, IndexedCollection) else Progress.of(versions.seen_dots(local))
    return mine.includes(mirror.progress) and mine != mirror.progress


def missed_deltas(mirror: bytes, local: bytes) -> list[bytes] | None:
    """Those that make the join of the mirror; None if the record does not remember them."""
    if not local or deltas.is_delta(local):
        return [local] if local else []
    if not (isinstance(mirror, IndexedCollection) and isinstance(local, IndexedCollection)):
        return None
    if mirror.partial > local.partial:
        return None
    if mirror.progress == local.progress:
        return [] if mirror[CHECKSUM] == local[CHECKSUM] else None
    if (revisions := local.revisions.missed_by(mirror.progress)) is not None:
        return [each.delta for each in revisions]
    return [] if mirror.progress.includes(local.progress) else None


def parts_of_join(mirror: bytes, local: bytes) -> Iterator[Part]:
    """Both the iterator and its parts read pages."""
    if (missed := missed_deltas(mirror, local)) is not None:
        for at in range(0, len(missed), PART_DELTAS):
            yield partial(after_deltas, missed[at : at + PART_DELTAS])
    elif type(mirror) is IndexedCollection and type(local) is IndexedCollection and mirror.kind is local.kind:
        names = (key[mirror.rows.hash_bytes :] for key in differing_keys(mirror.rows, local.rows))
        while some := list(islice(names, PART_MEMBERS)):
            rows = ([each for name in some for each in state.rows.get(name, ())] for state in (mirror, local))
            yield partial(_joined, mirror, local, list(rows), False)
        yield partial(_joined, mirror, local, [list(mirror.others), list(local.others)], True)
    else:
        yield partial(versions.merge, local)


def after_deltas(missed: Sequence[bytes], result: bytes) -> bytes:
    for delta in missed:
        result = versions.merge(result, delta)
    return result


def _joined(
    mirror: IndexedCollection, local: IndexedCollection, both: Sequence[list[Sibling]], is_last: bool, result: bytes
) -> bytes:
    """`both`: the versions of the mirror and of the record that this part joins."""
    joined = versions.merge_states(mirror.with_siblings(both[0]), local.with_siblings(both[1]))
    before, head = set(both[0]), StateHead.of(mirror)
    added, lost = [each for each in joined.siblings if each not in before], before.difference(joined.siblings)
    if is_last:
        missing = sorted(mirror.progress.missing_in_join(local.progress))
        head = StateHead(joined.vector, joined.cloud, missing, joined.world, joined.partial)
    elif not (added or lost):
        return result
    return with_versions(as_indexed(result) or records.unpack(result), added, lost, head)
