"""Keeps ordinary states that have met the register of their key, until the owners have agreed on them (V10).

Fallback nodes, and owners that have not heard of a register, acknowledge ordinary writes. A register replaces such a record, or
its owner refuses it. So the state gets a row of its own among the hints, and is handed over from there
(core/coordinator/linearizable/late_handover.py).

    key of the row    six zeros, in the place of an owner | checksum of the state | row key

Invariant: the row is in the log before the record or the hint that had the state is gone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import HINTS
from ringwise.core.data.merging import register
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import has_seen_all
from ringwise.core.data.record import CHECKSUM_BYTES, encoded
from ringwise.core.operations.late import late_part
from ringwise.core.replica.journal import Journal
from ringwise.core.replica.store_interface import Store

LATE = bytes(NODE_ID_BYTES)  # the keys of these rows begin with it
_ROW_KEY_AT = len(LATE) + CHECKSUM_BYTES


def written_row(key: bytes) -> bytes:
    """The row key to which a late write belongs."""
    return key[_ROW_KEY_AT:]


class LateWrites:
    """The late writes on this node, by the keys of their rows."""

    def __init__(
        self, store: Store, journal: Journal, dots: DotSource, is_large: Callable[[bytes, bytes], bool]
    ) -> None:
        self._is_large = is_large
        self._store = store
        self._dots = dots
        self.keys: set[bytes] = set()
        self.queue: deque[bytes] = deque()  # those that are not being handed over
        self._journal = journal

    def keep(self, rkey: bytes, state: bytes) -> None:
        """Keeps an ordinary state of a key that is linearizable."""
        self._dots.retire(state)  # V2: the register may lack the last dots of this node
        key = LATE + state[:CHECKSUM_BYTES] + rkey
        if state and key not in self.keys:
            self._put(key, b"", encoded(state))  # the pages of a collection end with its own key
            self.add(key)

    def keep_replaced(self, rkey: bytes, record: bytes, *before: bytes) -> None:
        """`record` takes the place of those `before`. Keeps their ordinary states, if it lacks them because of a register.

        An accepted state that has seen them proves nothing, because it need not last. But a very large state is not copied. It
        comes into a register only with a founding ballot, whose state counts as an ordinary one, and lasts before any other
        state is made from it. So only what the register has not seen of it is kept.
        """
        if register.is_register(record) or any(map(register.is_register, before)):
            after = register.decode(record)
            for each in before:
                state = _without_operations(register.decode(each))
                if not state or has_seen_all(_without_operations(after), state):
                    continue
                if register.is_fast(after.accepted) or not self._is_large(rkey, state):
                    self.keep(rkey, state)
                else:
                    self._dots.retire(state)
                    self.keep(rkey, late_part(state, after.state))

    def add(self, key: bytes) -> None:
        """Adds a row to the index."""
        if key not in self.keys:
            self.keys.add(key)
            self.queue.append(key)

    def delete(self, key: bytes) -> None:
        """The register has the write, or a later one."""
        self.keys.remove(key)
        self._put(key, key[len(LATE) : _ROW_KEY_AT], b"")

    def _put(self, key: bytes, base: bytes, state: bytes) -> None:
        self._journal.store(slot_of(key), HINTS.row_key(key), base, state, first=True)


def _without_operations(held: register.Register) -> bytes:
    return held.state if register.is_founding(held.accepted) else held.ordinary
