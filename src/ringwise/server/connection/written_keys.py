"""The writes of a connection for which WAIT has to account (commands/connection/wait.py)."""

from __future__ import annotations

from collections import deque

from ringwise.core.consistency import Level

WRITTEN_MAX = 64  # A connection that has sent more writes between two WAITs gets the lower bound.


class WrittenKeys:
    """The keys that a connection has written in its selected bucket, and the consistency levels of these writes."""

    __slots__ = ("_wrote_elsewhere", "keys", "levels")

    def __init__(self) -> None:
        self.keys: deque[bytes] = deque(maxlen=WRITTEN_MAX + 2)
        self.levels: list[Level] = []
        self._wrote_elsewhere = False

    def reset(self, level: Level) -> None:
        self.levels = [level]
        self._wrote_elsewhere = False

    def note_level(self, level: Level) -> None:
        if level is not self.levels[-1] and level not in self.levels:
            self.levels.append(level)

    def note_elsewhere(self) -> None:
        self._wrote_elsewhere = True

    def leave_bucket(self) -> None:
        if self.keys:
            self._wrote_elsewhere = True
            self.keys.clear()

    def take_elsewhere(self) -> bool:
        """Returns whether another bucket was written since the last call."""
        wrote_elsewhere = self._wrote_elsewhere
        self._wrote_elsewhere = False
        return wrote_elsewhere

    def note_confirmed(self, last_key: bytes, level: Level) -> None:
        """Forgets the writes that WAIT has confirmed, except that of `last_key`. `level` is the level of the next writes."""
        self.keys.clear()
        self.keys.append(last_key)
        self.levels = [level]
