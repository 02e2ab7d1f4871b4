"""The keys of this owner that a transaction on several keys may have changed already, as seen from elsewhere (R21).

Such changes are pending at a majority before any of them is stored. So a read of a majority meets them here.

Invariant: a key counts from its lock or accept until this owner has stored the change,
or until no read from before its end is left.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, compress, count

from ringwise.core.cluster.bucket_slots import group_row, slot_of_row
from ringwise.core.data.keys import POSITION_BITS, key_of, position_of
from ringwise.core.data.record import CHECKSUM
from ringwise.core.local.interface import Store
from ringwise.core.operations.internal_keys import is_internal_key
from ringwise.core.peers.chunks import decode_chunk, row_keys_in
from ringwise.core.slices import paced
from ringwise.core.timers import Timers

DECODED_BYTES_MAX = 64 * 1024  # Larger changes count for all keys of their group.
_LOADING, _UNSTORED = b"", b"s"  # These entries name no group, and keep the table from being empty.


class PendingRows:
    """Tracks, by group, the *pending* changes: those that this owner has accepted in a vote, but has not stored yet. Hot paths
    first test whether `groups` is empty.
    """

    def __init__(self, store: Store, timers: Timers, timeout_ms: float) -> None:
        self._store = store
        self._timers = timers
        self._timeout_ms = timeout_ms
        self.groups: dict[bytes, bytes] = {}  # Each has its pending changes.
        self._unstored: dict[bytes, deque[bytes]] = {}  # These changes were settled before this node had stored them.
        self._early: list[Callable[[], None]] = []

    def begin_loading(self) -> None:
        """Makes every key count as pending until `end_loading`, because a restarted node has yet to load its votes."""
        self.groups[_LOADING] = b""

    def end_loading(self) -> None:
        self.groups.pop(_LOADING, None)
        early = self._early
        self._early = []
        for then in early:
            then()

    @property
    def is_loading(self) -> bool:
        return _LOADING in self.groups

    def after_loading(self, then: Callable[[], None]) -> None:
        if self.is_loading:
            self._early.append(then)
        else:
            then()

    def among(self, row_keys: Iterable[bytes]) -> list[int]:
        """Returns the ordinals of the pending keys."""
        return [*compress(count(), map(self.has, row_keys))]

    def has(self, row_key: bytes) -> bool:
        """Returns whether a read of this key has to wait, because a transaction on several keys may have changed it."""
        name = group_row(row_key)
        if (changes := self.groups.get(name)) and _is_among_several(row_key, changes):
            return True
        return _LOADING in self.groups or any(self._lacks(each, row_key) for each in self._unstored.get(name, ()))

    def snapshot(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterates over a copy of the name and the pending changes of each group, so the caller may pause between two items."""
        late = ((name, each) for name, all_ in self._unstored.copy().items() for each in tuple(all_))
        return chain(self.groups.copy().items(), late)

    def is_open(self, name: bytes, changes: bytes) -> bool:
        """Returns whether a group's changes, as `snapshot` has returned them, may still have to be stored on this node."""
        return self.groups.get(name) == changes or (changes in self._unstored.get(name, ()) and self._lacks(changes))

    def settle(self, name: bytes) -> None:
        """Removes the pending changes of a group, because their transaction is over.

        If they are not stored here yet, reads wait for them for one more request timeout. Otherwise a quorum read could miss
        them twice: at another owner just before that stores them, and then at this one.
        """
        if self._lacks(changes := self.groups.pop(name)):
            self._unstored.setdefault(name, deque()).append(changes)
            self.groups[_UNSTORED] = b""
            self._timers.after(self._timeout_ms, partial(self._forget, name))

    def _lacks(self, changes: bytes, only: bytes = b"") -> bool:
        """Returns whether the store may still lack any of `changes`, or the change of the row key `only` if that is given."""
        if len(changes) > DECODED_BYTES_MAX:
            return True
        chunk = decode_chunk(changes)
        find = self._store.find
        for slot, row_key, base, record in zip(chunk.slots, chunk.row_keys, chunk.bases, chunk.records, strict=True):
            is_concerned = record and only in (b"", row_key)
            if is_concerned and ((own := find(slot, row_key)) is None or own[CHECKSUM] == base[CHECKSUM]):
                return True
        return False

    def _forget(self, name: bytes) -> None:
        self._unstored[name].popleft()
        if not self._unstored[name]:
            del self._unstored[name]
        if not self._unstored:
            del self.groups[_UNSTORED]


def keys_in(groups: Iterable[tuple[bytes, bytes]], prefix: bytes, start: int, end: int) -> dict[bytes, int]:
    """Returns the keys that unfinished transactions are about to change in the bucket `prefix`, each with its position.

    Only keys with start <= position < end count. `groups` comes from `PendingRows.snapshot`. Within `Slices.run`, it may
    pause.
    """
    slots = range(start >> POSITION_BITS, ((end - 1) >> POSITION_BITS) + 1)
    changed = (
        (slot, key_of(row_key))
        for name, changes in paced(groups)
        if name.startswith(prefix) and (slot := slot_of_row(name)) in slots
        for row_key in row_keys_in(changes)
    )
    return {
        key: position
        for slot, key in paced(changed)
        if not is_internal_key(key) and start <= (position := position_of(slot, key)) < end
    }


def _is_among_several(row_key: bytes, changes: bytes) -> bool:
    """Returns whether a transaction's encoded `changes` write this key and also another key that is not internal.

    The result is also True for changes too large to decode, and for an intent, which protects even keys that were only read.
    """
    if len(changes) > DECODED_BYTES_MAX or not all((chunk := decode_chunk(changes)).records[:1]):
        return True
    others = (key_of(each) for each in chunk.row_keys if each != row_key)
    return row_key in chunk.row_keys and not all(map(is_internal_key, others))
