"""Keeps the last reply of a turn, so that equal requests of the same turn need not make it again (B5).

Clients often read the same at the same moment: a page of a leaderboard, a configuration. Requests that come in one turn get the
same record (core/replication/reads/batch.py), so the reply to the first of them can be sent to all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

V = TypeVar("V")
# A record at a wall-clock time, seen as a type, as versions.fields; None: of another type.
Decoder = Callable[[bytes, int], V | None]


class ReplyCache:
    """Shared by all sessions of a node, and emptied at the end of the turn: a collection that stays also keeps its pages."""

    def __init__(self) -> None:
        self.flush()

    def flush(self) -> None:
        """The turn ends."""
        self.in_use = False  # in node.dirty
        self._record: bytes | None = None
        self._decoded: tuple[object, int] | None = None
        self._value: Any = None
        self.answered: bytes | None = None  # the record
        self.question: object = None  # all else that the reply depends on
        self.reply = b""

    def value(self, record: bytes, decoder: Decoder[V], wall_ms: int) -> V | None:
        """The record, seen as a type; None if it is of another."""
        if not self.in_use:
            return decoder(record, wall_ms)
        if self._record is not record or self._decoded != (decoder, wall_ms):
            self._record, self._decoded, self._value = record, (decoder, wall_ms), decoder(record, wall_ms)
        value: V | None = self._value
        return value
