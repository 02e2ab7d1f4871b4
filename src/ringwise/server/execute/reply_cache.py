"""Keeps the last reply of a turn, so that equal requests of the same turn need not make it again (B5).

Clients often read the same at the same moment: a page of a leaderboard, a configuration. Requests that come in one turn get the
same record (core/replication/reads/batch.py), so the reply to the first of them can be sent to all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

# A decoder, such as `reading.fields`, returns a record's value at a wall-clock time, or None if it has another type.
type Decoder[V] = Callable[[bytes, int], V | None]


class ReplyCache:
    """Keeps the last decoded record and the last reply of a turn, for all connections of a node. It is emptied at the end of
    the turn, because a cached collection would keep its pages in memory.
    """

    def __init__(self) -> None:
        self.flush()

    def flush(self) -> None:
        """Empties the cache. The node calls this at the end of a turn."""
        self.in_use = False  # The cache is in `node.dirty`, and so will be flushed.
        self._record: bytes | None = None
        self._decoded: tuple[object, int] | None = None
        self._value: Any = None
        self.answered: bytes | None = None  # the record from which `reply` was made
        self.question: object = None  # all else that the reply depends on
        self.reply = b""

    def value[V](self, record: bytes, decoder: Decoder[V], wall_ms: int) -> V | None:
        """Returns `decoder(record, wall_ms)`, which is None if the record has another type. The result is reused if the
        previous call of this turn had the same arguments.
        """
        if not self.in_use:
            return decoder(record, wall_ms)
        if self._record is not record or self._decoded != (decoder, wall_ms):
            self._value = decoder(record, wall_ms)
            self._record = record
            self._decoded = decoder, wall_ms
        value: V | None = self._value
        return value
