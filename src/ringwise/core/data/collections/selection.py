"""Some members of a set, a hash or a sorted set: by chance, or from a cursor on. Of a large one, only their pages are read.

`members` is what `versions.members`, `fields` or `scores` returns.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice
from random import Random

from xxhash import xxh3_64_intdigest

from ringwise.core.data.collections.rows import Rows
from ringwise.core.data.types.or_map import LazyMapping

PROBES_SHARE = 8  # to list all members costs as much as to probe for this part of them


def _rows_of(members: Collection[bytes]) -> Rows | None:
    """They may also have the names of fields that were removed."""
    rows = members.fields.by_name if isinstance(members, LazyMapping) else members
    return rows if isinstance(rows, Rows) else None


def by_hash(members: Collection[bytes], start: int) -> Iterator[tuple[int, bytes]]:
    """(hash, name) in ascending order, from a hash on. Hashes have 64 bits."""
    if (rows := _rows_of(members)) is None:
        return iter(sorted((hashed, name) for name in members if (hashed := xxh3_64_intdigest(name)) >= start))
    names = rows.names_from(rows.count_before(start.to_bytes(8)))
    if rows.size > len(members):
        names = filter(members.__contains__, names)
    return ((xxh3_64_intdigest(name), name) for name in names)


def by_chance(members: Collection[bytes], count: int, rng: Random) -> list[bytes]:
    """So many different members, or all. A negative count may return a member several times."""
    if (rows := _rows_of(members)) is None or abs(count) * PROBES_SHARE >= len(members):
        names = sorted(members)
        return rng.choices(names, k=-count) if names and count < 0 else rng.sample(names, min(abs(count), len(names)))
    probes = filter(members.__contains__, iter(lambda: rows.at(rng.randrange(rows.size))[0], None))
    if count < 0:
        return list(islice(probes, -count))
    chosen: dict[bytes, None] = {}
    while len(chosen) < count:
        chosen[next(probes)] = None
    return list(chosen)
