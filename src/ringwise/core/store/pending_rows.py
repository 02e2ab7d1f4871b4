"""The keys of this owner that a transaction on several keys may have changed already, as seen from elsewhere (R21).

Such changes are pending at a majority before any of them is stored. So a read of a majority meets them here.

Invariant: a key counts from the accept until this owner has stored the change, or until no read from before its end is left.
"""

from __future__ import annotations

from functools import partial

from ringwise.core.cluster.ring import group_row
from ringwise.core.data.keys import key_of
from ringwise.core.data.record import CHECKSUM
from ringwise.core.operations.internal_keys import is_internal_key
from ringwise.core.peers.chunks import decode_chunk, rkeys_in
from ringwise.core.store.interface import Store
from ringwise.core.timers import Timers

DECODED_BYTES_MAX = 64 * 1024  # Larger changes count for all keys of their group.


class PendingRows:
    """Hot paths first test whether `groups` is empty."""

    def __init__(self, store: Store, timers: Timers, timeout_ms: float) -> None:
        self._store, self._timers, self._timeout_ms = store, timers, timeout_ms
        # Each group has its pending changes. With the suffix, it has settled ones that this node had not stored.
        self.groups: dict[bytes, bytes] = {}
        self.is_complete = True

    def begin_loading(self) -> None:
        """After a start, any key may be pending until the votes are loaded."""
        self.groups[b""], self.is_complete = b"", False

    def end_loading(self) -> None:
        self.groups.pop(b"", None)
        self.is_complete = True

    def has(self, rkey: bytes) -> bool:
        name = group_row(rkey)
        if (changes := self.groups.get(name)) and _is_among_several(rkey, changes):
            return True
        return not self.is_complete or ((late := self.groups.get(name + b"s")) is not None and self._lacks(late, rkey))

    def settle(self, name: bytes) -> None:
        """A reader may have asked another owner just before that one stored the changes, and be about to ask this one."""
        if self._lacks(changes := self.groups.pop(name)):
            self.groups[name + b"s"] = changes
            self._timers.after(self._timeout_ms, partial(self._forget, name + b"s", changes))

    def _lacks(self, changes: bytes, only: bytes = b"") -> bool:
        if len(changes) > DECODED_BYTES_MAX:
            return True
        chunk, find = decode_chunk(changes), self._store.find
        for slot, rkey, base, record in zip(chunk.slots, chunk.rkeys, chunk.bases, chunk.records, strict=True):
            if (
                record
                and only in (b"", rkey)
                and ((own := find(slot, rkey)) is None or own[CHECKSUM] == base[CHECKSUM])
            ):
                return True
        return False

    def _forget(self, key: bytes, changes: bytes) -> None:
        if self.groups.get(key) is changes:
            del self.groups[key]


def _is_among_several(rkey: bytes, changes: bytes) -> bool:
    """No client sees a receipt (R19), so a single change beside receipts is no reason to wait."""
    if len(changes) > DECODED_BYTES_MAX:
        return True
    if rkey not in changes or rkey not in (rkeys := rkeys_in(changes)):
        return False
    others = (key_of(each) for each in rkeys if each != rkey)
    return any(not (key.startswith(b"{") and is_internal_key(key)) for key in others)
