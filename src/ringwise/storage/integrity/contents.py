"""The table of contents of a snapshot (S8). A *section* is the rows of one bucket in one slot, which are one range of an engine.

    entry    slot u16 | bucket 6 | hash u64         ascending, for each section that has rows

The hash covers the rows as they are stored. So it tells which snapshots have equal copies of a section, and whether the one
that was read is whole.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Container, Iterable
from itertools import groupby
from struct import Struct

from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.storage.key_ranges import behind

SECTION_BYTES = 2 + BUCKET_BYTES  # with which its storage keys begin
ENTRY = Struct(f">{SECTION_BYTES}sQ")


def sections_in(contents: bytes, slots: range) -> dict[bytes, int]:
    """Returns the hash of each section in these slots, in ascending order, by the prefix of the section's storage keys."""
    entries = range(0, len(contents), ENTRY.size)
    first, end = (
        ENTRY.size * bisect_left(entries, slot.to_bytes(2), key=lambda at: contents[at : at + 2])
        for slot in (slots.start, slots.stop)
    )
    return dict(ENTRY.iter_unpack(contents[first:end]))


def bucket_of(section: bytes) -> bytes:
    return section[-BUCKET_BYTES:]


def key_ranges(sections: Iterable[bytes], wanted: Container[bytes]) -> list[tuple[bytes, bytes]]:
    """Returns the ranges of storage keys that cover the `wanted` sections. `sections` lists all sections in ascending order.

    Wanted neighbours share one range, which saves seeks.
    """
    runs = [list(run) for is_wanted, run in groupby(sections, wanted.__contains__) if is_wanted]
    return [(run[0], behind(run[-1])) for run in runs]
