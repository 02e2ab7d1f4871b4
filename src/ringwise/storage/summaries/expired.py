"""The expired keys whose records stay: while a member is down, or because a record outlives its key (V8, S9).

The counts follow from the records alone, so they have an expired key until it is collected. If collection finds one that it
cannot remove soon, it *marks* it here, and DBSIZE subtracts the marks. A cluster that collects in time has next to none.

Invariant: a marked record has expired, and is in the counts as a key. Whatever replaces it takes its mark away.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from struct import iter_unpack

from xxhash import xxh3_64_digest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.storage.engine import SUMMARY_KEYS, Pairs

KEYS = SUMMARY_KEYS + b"x\0\0\0"
MARK_BYTES = 8  # the slot, and six bytes of a hash
GROUPS = 1_024  # of a bucket, by further bits of that hash. Each is one string of marks, and one row of the engine
RUN_GROUPS = 16


class ExpiredKeys:
    """The marks of one store."""

    def __init__(self) -> None:
        self.count = 0
        self.count_max = 1 << 20  # further keys are not marked
        self._groups: dict[bytes, bytes] = {}  # by bucket and number
        self._by_slot: dict[bytes, Counter[int]] = {}  # by bucket
        self._changed: set[bytes] = set()  # groups, since the last flush began

    def by_slot(self, prefix: bytes) -> Counter[int]:
        """How many marks a bucket has in each slot."""
        return self._by_slot.get(prefix, Counter())

    def mark(self, slot: int, rkey: bytes, is_expired: bool) -> None:
        """Sets the mark, or takes it away."""
        hashed, prefix = xxh3_64_digest(rkey), rkey[:BUCKET_BYTES]
        name, mark = prefix + (int.from_bytes(hashed[:2]) % GROUPS).to_bytes(2), slot.to_bytes(2) + hashed[2:]
        group = self._groups.get(name, b"")
        at = group.find(mark)
        while at > 0 and at % MARK_BYTES:
            at = group.find(mark, at + 1)
        if is_expired == (at >= 0) or (is_expired and self.count >= self.count_max):
            return
        self._groups[name] = group + mark if is_expired else group[:at] + group[at + MARK_BYTES :]
        self._changed.add(name)
        change = 1 if is_expired else -1
        self.count += change
        if prefix not in self._by_slot:
            self._by_slot[prefix] = Counter()
        self._by_slot[prefix][slot] += change

    def clear(self, is_void: Callable[[bytes], bool]) -> None:
        """Takes away all marks of some buckets."""
        void = set(filter(is_void, self._by_slot))
        for prefix in void:
            self.count -= self._by_slot.pop(prefix).total()
        for name in self._groups if void else ():
            if name[:BUCKET_BYTES] in void:
                self._groups[name] = b""
                self._changed.add(name)

    def load(self, key: bytes, group: bytes) -> None:
        """Takes a row of the engine."""
        name, group = key[len(KEYS) :], group[: len(group) // MARK_BYTES * MARK_BYTES]
        self._groups[name] = group
        self._by_slot.setdefault(name[:BUCKET_BYTES], Counter()).update(
            slot % ALL_SLOTS for (slot,) in iter_unpack(">H6x", group)
        )
        self.count += len(group) // MARK_BYTES

    def freeze(self) -> Callable[[], Iterator[Pairs]]:
        """What a flush writes: the changed rows in ascending order, in short runs."""
        rows = [(KEYS + name, self._groups[name]) for name in sorted(self._changed)]
        for name in self._changed:
            if not self._groups[name]:
                del self._groups[name]
        self._changed = set()
        return lambda: (rows[at : at + RUN_GROUPS] for at in range(0, len(rows), RUN_GROUPS))
