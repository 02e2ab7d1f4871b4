"""The summaries on the disk. A flush writes them behind its records, in the same atomic step (S9).

    fe 'd' 000000 | second u40 | xxh3(value)     msgpack: the row keys that are due in this second (expiry_index.py)
    fe 'p' 000000 | second u40 | xxh3(value)     the same for the parked ones
    fe 's' 000000 | bucket 6 | slot u16          root u64 | packed counts, signed | the leaves, the first one last
    fe 't' 000000                                msgpack `Head`
    fe 'y' 000000 | bucket 6 | group u16         the notes of expired keys (expired.py)

A flush writes the rows that have changed. These keys sort behind all storage keys, so release 0.3.0 does not see them. If it has
flushed since, the offset in the head is not that of the engine, and all summaries are made anew.

The `Head` here is the summaries' header, and not the head of a large value.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, HINTS
from ringwise.core.data.record import UNDECODABLE
from ringwise.core.local.counts import PACKED_BYTES
from ringwise.core.repair.bucket_tree import LEAVES
from ringwise.storage.engine import SUMMARY_KEYS, Engine, Pairs
from ringwise.storage.errors import ReadFailed
from ringwise.storage.key_ranges import rows_between
from ringwise.storage.summaries import expired
from ringwise.storage.summaries.bucket import BucketSummary, FrozenBucket, SlotSummary
from ringwise.storage.summaries.summaries import Summaries

RUN_ROWS = 64  # These take a fraction of a slice.
LOADED_ROWS = 4_096
_SLOT_KEYS = SUMMARY_KEYS + b"s\0\0\0"
_HEAD_KEY = SUMMARY_KEYS + b"t\0\0\0"
_COUNTS_AT = 8
_LEAVES_AT = 8 + PACKED_BYTES
_CHECK_MASK = (1 << 64) - 1


class Head(msgspec.Struct, array_like=True):
    log_offset: int = 0  # the log offset of the flush that wrote this head
    check: int = 0  # the lower bits of the sum of all counts: a row that is missing or left over changes it
    unknown: bytes = b""  # a byte for each slot, without the zeros at the end
    scrub_slot: int = 0  # where the scrub goes on
    scrubbed_ms: int = 0  # when the last pass of the scrub ended, by the wall clock
    has_void: bool = False  # the engine may have rows of flushed buckets, which are in no summary any more
    counts_row_keys: bool = False  # The sizes include the row keys. In releases up to 0.5.0 they did not.
    # All noted keys had expired by then. Releases up to 0.6.0 leave it out, and count the sizes of tombstones.
    noted_ms: int | None = None


class FrozenSummaries:
    """The summaries as they were when a flush began. Make it only when they include all writes."""

    def __init__(self, summaries: Summaries, head: Head) -> None:
        """Freezes the summaries, and removes the empty buckets from them.

        The caller has set the log offset and the scrub's progress in `head`. The other fields are filled in here.
        """
        self._expiry_index = summaries.expiry_index.freeze()
        self._parked = summaries.parked.freeze()
        self._expired = summaries.expired.freeze()
        self._changed = {prefix: each.freeze() for prefix, each in summaries.buckets.items() if each.needs_flush}
        self._head = msgspec.structs.replace(
            head,
            check=_check(summaries),
            unknown=bytes(summaries.unknown.rstrip(b"\0")),
            has_void=1 in summaries.void.slots,
            counts_row_keys=True,
            noted_ms=summaries.expired.latest_ms,
        )
        for prefix in [prefix for prefix, each in summaries.buckets.items() if not each.entries]:
            summaries.tree.include(prefix, None)
            del summaries.buckets[prefix]

    def runs(self) -> Iterator[Pairs]:
        """Yields the rows of the changed summaries as short ascending lists. An empty list only lets the caller pause."""
        yield from self._expiry_index.runs()
        yield from filter(None, self._parked.runs())
        for prefix, bucket in sorted(self._changed.items()):
            slots = sorted(bucket.slots)
            for at in range(0, len(slots), RUN_ROWS):
                yield [_row(prefix, bucket, slot) for slot in slots[at : at + RUN_ROWS]]
        yield [(_HEAD_KEY, msgspec.msgpack.encode(self._head))]
        yield from self._expired()


def _check(summaries: Summaries) -> int:
    return sum(bucket.total for bucket in summaries.buckets.values()) & _CHECK_MASK


def _row(prefix: bytes, bucket: FrozenBucket, slot: int) -> tuple[bytes, bytes]:
    key = _SLOT_KEYS + prefix + slot.to_bytes(2)
    leaves, root, counts = bucket.to_flush(slot)
    if not (leaves or counts):
        return key, b""
    return key, root.to_bytes(_COUNTS_AT) + counts.to_bytes(PACKED_BYTES, signed=True) + leaves


def load(engine: Engine, summaries: Summaries) -> Head:
    """Loads the stored summaries, and returns their head. If they are unreadable or outdated, all slots become unknown."""
    try:
        _load_slots(engine, summaries)
        for row in _rows(engine, expired.KEYS):
            summaries.expired.load(*row)
        heads = engine.summaries(_HEAD_KEY, _HEAD_KEY + b"\0", 1)
        head = msgspec.msgpack.decode(heads[0][1], type=Head) if heads else Head()
        if head.noted_ms is None:  # An earlier release has flushed last, and has not kept these notes up to date.
            summaries.expired.clear(lambda _: True)
        for row in _rows(engine, expired.UNSIZED_KEYS):
            summaries.expired.load_unsized(*row)
        summaries.expired.latest_ms = head.noted_ms or 0
        summaries.expiry_index.is_parking = summaries.parked.find_first()
        is_right = (head.log_offset, head.check) == (engine.log_offset, _check(summaries)) and (heads or engine.empty())
    except (ReadFailed, *UNDECODABLE):  # the scrub reads the records, and reports the damage that matters
        head = Head()
        is_right = False
    summaries.unknown[:] = head.unknown.ljust(ALL_SLOTS, b"\0")[:ALL_SLOTS] if is_right else b"\1" * ALL_SLOTS
    if not is_right:
        summaries.expired.clear(lambda _: True)
    if head.has_void:
        summaries.void.add_unknown()
    if not head.counts_row_keys or head.noted_ms is None:  # a whole pass of the scrub is due, which corrects the sizes
        head.scrub_slot = head.scrubbed_ms = 0
    return head


def _load_slots(engine: Engine, summaries: Summaries) -> None:
    for key, value in _rows(engine, _SLOT_KEYS):
        prefix = key[len(_SLOT_KEYS) :][:BUCKET_BYTES]
        slot = int.from_bytes(key[-2:])
        bucket = summaries.buckets.get(prefix) or summaries.buckets.setdefault(prefix, BucketSummary())
        leaves = int.from_bytes(value[_LEAVES_AT:][: 8 * LEAVES])
        root = int.from_bytes(value[:_COUNTS_AT])
        bucket.load(slot, SlotSummary(leaves, root, int.from_bytes(value[_COUNTS_AT:_LEAVES_AT], signed=True)))


def _rows(engine: Engine, kind: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yields the stored rows whose keys are `kind`, followed by the prefix of a bucket."""
    return rows_between(engine.summaries, kind, kind + HINTS.prefix, LOADED_ROWS)
