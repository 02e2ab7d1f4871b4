"""An intent is the pending changes of one group in a step across groups (R17).

Its first row names the key of the decision (core/operations/decision.py), and has no record.
"""

from __future__ import annotations

from typing import NamedTuple

from ringwise.core.peers.chunks import Row, decode_chunk

_SYNCED = b"s"  # in the place of the base


class Intent(NamedTuple):
    slot: int
    rkey: bytes  # of the decision
    is_synced: bool  # the changes are linearizable, so the decision has to survive a power cut, too

    def as_row(self) -> Row:
        return self.slot, self.rkey, _SYNCED * self.is_synced, b""


def intent_in(changes: bytes) -> Intent | None:
    chunk = decode_chunk(changes)
    if not chunk.records or chunk.records[0]:
        return None
    return Intent(chunk.slots[0], chunk.rkeys[0], chunk.bases[0] == _SYNCED)
