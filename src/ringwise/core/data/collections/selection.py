"""Some members of a set, a hash or a sorted set: by chance, or from a cursor on. Of a large one, only their pages are read.

`members` is what `reading.members`, `fields` or `scores` returns.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from random import Random

from xxhash import xxh3_64_intdigest

from ringwise.core.data.collections.rows import Rows
from ringwise.core.data.types.or_map import LazyMapping
from ringwise.core.slices import paced

LISTED_MAX = 10_000  # more members are listed only if the reply has most of them
PROBES_SHARE = 8  # to list all members costs as much as to probe for this part of them


def _rows_of(members: Collection[bytes]) -> Rows | None:
    """Returns the tree of a large collection, which may also have removed and expired fields, or None for a small one."""
    rows = members.fields.by_name if isinstance(members, LazyMapping) else members
    return rows if isinstance(rows, Rows) else None


def _few_names(members: Collection[bytes], wanted: int) -> list[bytes] | None:
    return members.fields.few_names(wanted) if isinstance(members, LazyMapping) else None


def has_absent_names(members: Collection[bytes]) -> bool:
    """Returns whether the collection still stores removed or expired fields. `by_hash` may yield the names of such fields."""
    return (rows := _rows_of(members)) is not None and rows.size > len(members)


def by_hash(members: Collection[bytes], start: int, wanted: int) -> Iterator[tuple[int, bytes]]:
    """Returns an iterator over (hash, name) of the members, in ascending order from the hash `start` on. `wanted` estimates
    how many the caller will take.

    Removed or expired fields may come, too, because skipping any number of them could take very long.
    """
    if (rows := _rows_of(members)) is None:
        return iter(sorted((hashed, name) for name in members if (hashed := xxh3_64_intdigest(name)) >= start))
    if (few := _few_names(members, wanted)) is None:
        names = rows.names_from(rows.count_before(start.to_bytes(8)))
    else:
        names = iter(few[bisect_left(few, start, key=xxh3_64_intdigest) :])
    return ((xxh3_64_intdigest(name), name) for name in names)


def by_chance(members: Collection[bytes], count: int, rng: Random) -> list[bytes]:
    """Returns up to `count` different random members, or `-count` with repetitions if `count` is negative. If the call meets
    many expired fields, it pauses for other work (B6).
    """
    size = len(members)
    rows = _rows_of(members)
    index, first = (members.fields.unexpired() if isinstance(members, LazyMapping) else None) or (None, 0)
    if index is not None and index.size - first == size:  # all expire, so the index passes over those that have
        ranks = range(first, index.size)
        return [next(index.names_from(rank)) for rank in paced(_some_of(ranks, count, rng))]
    if (few := _few_names(members, abs(count))) is not None:
        return _some_of(few, count, rng)
    if rows is None or abs(count) * (PROBES_SHARE if size <= LISTED_MAX else 1.5) >= size:
        names = filter(members.__contains__, paced(rows)) if first and rows else members
        return _some_of(sorted(names), count, rng)
    tried = iter(lambda: rows.at(rng.randrange(rows.size))[0], None)
    probes = filter(members.__contains__, paced(tried) if first else tried)
    if count < 0:
        return list(islice(probes, -count))
    chosen: dict[bytes, None] = {}
    while len(chosen) < count:
        chosen[next(probes)] = None
    return list(chosen)


def _some_of[T](items: Sequence[T], count: int, rng: Random) -> list[T]:
    return rng.choices(items, k=-count) if items and count < 0 else rng.sample(items, min(abs(count), len(items)))
