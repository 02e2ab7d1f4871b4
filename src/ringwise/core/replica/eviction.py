"""Evicts records of `memory` buckets that are above their limit (S7). storage/memory.py chooses them.

An eviction is no deletion: it leaves no tombstone, and other owners do not hear of it.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.peers.messages import Row, encode_rows
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.replica.store_interface import LogFailed

EVICTIONS_MAX = 256  # in a turn, beside one for each key that the turn has added: three milliseconds
RETIRED_BYTES_MAX = 8 * 1024 * 1024  # a bit for each of 64 million new keys


class Eviction(NodeProtocol):
    """Keeps the `memory` buckets of this node within their limits."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.has_buckets = False
        self.evicted = 0  # keys since the start
        self._keys = 0  # after the last turn
        self.apply_rules(())

    def apply_rules(self, fresh: Collection[bytes]) -> None:
        """Tells the store the present buckets. The `fresh` incarnations have no rows yet."""
        rules = self._buckets.memory_rules()
        if rules or self.has_buckets:
            self._store.set_memory_buckets(rules, fresh)
        self.has_buckets = bool(rules)

    def end_turn(self) -> None:
        """Call it when the writes of the turn are in the log, so that the evictions follow them there."""
        store, rows = self._store, list[Row]()
        keys = store.memory_keys
        allowed = 0 if store.failed else EVICTIONS_MAX + max(0, keys - self._keys)
        while len(rows) < allowed and (victim := store.victim()):
            slot, rkey, record = victim
            self._dots.retire(record)  # V2: an older copy may come back from another owner
            store.put(slot, rkey, record[:CHECKSUM_BYTES], b"")
            rows.append((slot, rkey, record[:CHECKSUM_BYTES], b""))
        self._keys = keys - len(rows)
        if not rows:
            return
        self.evicted += len(rows)
        with suppress(LogFailed):  # the store reports it, and nobody waits for an eviction
            store.append([encode_rows(rows)])
        if len(self._dots.retired) > RETIRED_BYTES_MAX:
            self._dots.renew(self._rng.randbytes(4))
