"""The expired keys whose records stay: while a member is down, or because a record outlives its key (V8, S9).

The counts follow from the records alone, so they have an expired key until it is collected. If collection finds one that it
cannot remove soon, it *notes* the key here, with its size. DBSIZE and quotas subtract the noted keys.
A cluster that collects in time has next to no notes.

Invariant: a noted record has expired, and is in the counts as a key. Whatever replaces the record removes its note.

A bucket's notes are divided by hash into *groups*, each of which is one row of the engine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from struct import iter_unpack

from xxhash import xxh3_64_digest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.storage.engine import SUMMARY_KEYS, Pairs

KEYS = SUMMARY_KEYS + b"y\0\0\0"
UNSIZED_KEYS = SUMMARY_KEYS + b"x\0\0\0"  # Releases up to 0.6.0 have stored these.
NAME_BYTES, NOTE_BYTES = 8, 12  # A note has the slot, six bytes of a hash, and then the size.
SIZE_MAX = (1 << 32) - 1
# Further bits of that hash divide a bucket's notes into groups. Each is one byte string, and one row of the engine.
GROUPS = 1_024
RUN_GROUPS = 16


class ExpiredKeys:
    def __init__(self) -> None:
        self.count = 0
        self.count_max = 1 << 20  # Further keys are not noted.
        self._groups: dict[bytes, bytes] = {}  # by bucket and number
        self._by_slot: dict[bytes, Counter[int]] = {}  # by bucket
        self._bytes_by_slot: dict[bytes, Counter[int]] = {}
        self._by_bucket = Counter[bytes]()
        self.latest_ms = 0  # All noted keys had expired by this time.
        self._unsized: list[bytes] = []  # The next flush removes these rows.
        self._changed: set[bytes] = set()  # the groups that have changed since the last flush began

    def by_slot(self, prefix: bytes) -> Counter[int]:
        """Returns how many expired keys of a bucket are noted in each slot."""
        return self._by_slot.get(prefix, Counter())

    def bytes_by_slot(self, prefix: bytes) -> Counter[int]:
        return self._bytes_by_slot.get(prefix, Counter())

    def count_in(self, prefix: bytes) -> int:
        return self._by_bucket[prefix]

    def note(self, slot: int, row_key: bytes, size: int | None) -> None:
        """Sets the note of an expired key, or removes it if `size` is None. It adds none beyond `count_max`."""
        hashed = xxh3_64_digest(row_key)
        prefix = row_key[:BUCKET_BYTES]
        name = prefix + (int.from_bytes(hashed[:2]) % GROUPS).to_bytes(2)
        note_name = slot.to_bytes(2) + hashed[2:]
        group = self._groups.get(name, b"")
        at = group.find(note_name)
        while at > 0 and at % NOTE_BYTES:
            at = group.find(note_name, at + 1)
        old = group[at : at + NOTE_BYTES] if at >= 0 else b""
        new = b"" if size is None else note_name + min(size, SIZE_MAX).to_bytes(NOTE_BYTES - NAME_BYTES)
        if new == old or (not old and self.count >= self.count_max):
            return
        self._groups[name] = group[:at] + new + group[at + NOTE_BYTES :] if old else group + new
        self._changed.add(name)
        self._count(prefix, old, -1)
        self._count(prefix, new, 1)

    def _count(self, prefix: bytes, notes: bytes, sign: int) -> None:
        if prefix not in self._by_slot:
            self._by_slot[prefix] = Counter()
            self._bytes_by_slot[prefix] = Counter()
        for slot, size in iter_unpack(">H6xI", notes):
            self._by_slot[prefix][slot % ALL_SLOTS] += sign
            self._bytes_by_slot[prefix][slot % ALL_SLOTS] += sign * size
        self.count += (change := sign * (len(notes) // NOTE_BYTES))
        self._by_bucket[prefix] += change

    def clear(self, is_void: Callable[[bytes], bool]) -> None:
        """Removes all notes of the buckets whose prefixes `is_void` accepts."""
        void = set(filter(is_void, self._by_slot))
        for prefix in void:
            self.count -= self._by_bucket.pop(prefix)
            del self._by_slot[prefix], self._bytes_by_slot[prefix]
        for name in self._groups if void else ():
            if name[:BUCKET_BYTES] in void:
                self._groups[name] = b""
                self._changed.add(name)

    def clear_rows(self, is_void: Callable[[int, bytes], bool]) -> Iterator[None]:
        """Removes the notes for which `is_void(slot, bucket prefix)` is true, and yields after each group of notes."""
        for name in list(self._groups):
            group = self._groups.get(name, b"")
            prefix = name[:BUCKET_BYTES]
            kept = bytearray()
            void = bytearray()
            for slot, at in zip(iter_unpack(">H10x", group), range(0, len(group), NOTE_BYTES), strict=True):
                (void if is_void(slot[0] % ALL_SLOTS, prefix) else kept).extend(group[at : at + NOTE_BYTES])
            if void:
                self._groups[name] = bytes(kept)
                self._changed.add(name)
                self._count(prefix, bytes(void), -1)
            yield

    def load(self, key: bytes, group: bytes) -> None:
        """Loads one group of notes from its row in the engine."""
        name = key[len(KEYS) :]
        group = group[: len(group) // NOTE_BYTES * NOTE_BYTES]
        self._groups[name] = group
        self._count(name[:BUCKET_BYTES], group, 1)

    def load_unsized(self, key: bytes, group: bytes) -> None:
        """Loads a group in the format of release 0.6.0. Its notes have the size 0 until their records are checked again."""
        names = (group[at : at + NAME_BYTES] for at in range(0, len(group), NAME_BYTES))
        self.load(key, b"".join(each.ljust(NOTE_BYTES, b"\0") for each in names))
        self._unsized.append(key)
        self._changed.add(key[len(KEYS) :])

    def freeze(self) -> Callable[[], Iterator[Pairs]]:
        """Returns a function that yields the changed groups as they are now, in short ascending lists of rows, for a flush."""
        rows = [(key, b"") for key in self._unsized]
        self._unsized = []
        rows += [(KEYS + name, self._groups[name]) for name in sorted(self._changed)]
        for name in self._changed:
            if not self._groups[name]:
                del self._groups[name]
        self._changed = set()
        return lambda: (rows[at : at + RUN_GROUPS] for at in range(0, len(rows), RUN_GROUPS))
