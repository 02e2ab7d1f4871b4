"""An intent is the pending changes of one group in a step across groups (R17).

Its first row names the key of the decision (core/operations/decision.py), and has no record. In the place of the base, it has
whether the intent is synced, and the placement on which the decision depends, if there is one.
"""

from __future__ import annotations

from typing import NamedTuple

from ringwise.core.data.record import ACTOR_BYTES
from ringwise.core.peers.chunks import Row, decode_chunk

_SYNCED, _UNSYNCED = b"s", b"-"


class Placement(NamedTuple):
    """Names the large copy (V11) that a COPY or RENAME in a transaction makes. The transaction commits only if that copy is
    stored under its key.

    A restart loses a staged copy, so the owners cannot promise to store it after the decision. Instead, it is stored once all
    other participants are prepared, and its success decides the transaction (the *last agent* of Samaras et al. 1993).
    """

    actor: bytes  # of the copy
    key: bytes

    def encode(self) -> bytes:
        return self.actor + self.key


def placement_in(encoded: bytes) -> Placement | None:
    return Placement(encoded[:ACTOR_BYTES], encoded[ACTOR_BYTES:]) if encoded else None


class Intent(NamedTuple):
    """The first row of a transaction's prepared changes, which says where the decision to commit or abort is kept."""

    slot: int
    row_key: bytes  # of the decision
    is_synced: bool  # the changes are linearizable, so the decision has to survive a power cut, too
    placement: Placement | None = None

    def as_row(self) -> Row:
        placement = self.placement.encode() if self.placement else b""
        return self.slot, self.row_key, (_SYNCED if self.is_synced else _UNSYNCED) + placement, b""


def intent_in(changes: bytes) -> Intent | None:
    """Returns the `Intent` in the first row of these encoded changes, or None if they are not those of a transaction."""
    chunk = decode_chunk(changes)
    if not chunk.records or chunk.records[0]:
        return None
    return Intent(chunk.slots[0], chunk.row_keys[0], chunk.bases[0][:1] == _SYNCED, placement_in(chunk.bases[0][1:]))
