"""The pages that no head needs any more. A later flush deletes them, when no state in memory can read them (S10).

    fe 'a' 000000     msgpack [[beginning of the storage keys, the numbers of the pages], …]

Each flush stores the list in its one atomic step, so a crash leaves no page behind. To lose this row costs only space.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from msgspec import msgpack

from ringwise.core.data.collections.pages import NUMBER_BYTES
from ringwise.storage.engine import SUMMARY_KEYS, Engine, Pairs
from ringwise.storage.errors import ReadFailed

KEY = SUMMARY_KEYS + b"a\0\0\0"
PAGE_BYTES = 4096  # on the disk, about
KEPT_MS_MAX = 3_600_000.0  # no request takes so long, and a state that was forgotten somewhere must not fill the disk

_decode = msgpack.Decoder(list[tuple[bytes, bytes]]).decode


@dataclass(frozen=True, eq=False, slots=True)
class FreedPages:
    """Those that one flush has replaced in one collection."""

    prefix: bytes
    numbers: bytes  # ascending
    snapshot: Callable[[], object] = lambda: None  # a weak reference to the last one that has them
    freed_ms: float = 0.0

    def storage_keys(self) -> Iterator[bytes]:
        return (self.prefix + self.numbers[at : at + NUMBER_BYTES] for at in range(0, len(self.numbers), NUMBER_BYTES))


class FreeList:
    """Of one store."""

    def __init__(self, engine: Engine) -> None:
        try:
            rows = engine.summaries(KEY, KEY + b"\0", 1)
        except ReadFailed:  # a node with a damaged disk has to start, and these pages only keep their space
            rows = []
        self.freed = [FreedPages(*each) for _, row in rows for each in _decode(row)]

    def unused(self, now_ms: float) -> list[FreedPages]:
        """Those that may be deleted."""
        return [each for each in self.freed if each.snapshot() is None or now_ms >= each.freed_ms + KEPT_MS_MAX]

    def unused_bytes(self, now_ms: float) -> int:
        """About the space of these."""
        return sum(len(each.numbers) for each in self.unused(now_ms)) // NUMBER_BYTES * PAGE_BYTES

    def rows_for(self, freed: Collection[FreedPages]) -> Pairs:
        """What a flush writes that leaves this list."""
        if not freed:
            return [(KEY, b"")] if self.freed else []
        return [(KEY, msgpack.encode([(each.prefix, each.numbers) for each in freed]))]
