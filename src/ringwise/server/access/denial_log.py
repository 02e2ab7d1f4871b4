"""The last commands and logins that a node has denied, for ACL LOG and INFO."""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field
from itertools import islice

AUTH = "auth"  # a reason, beside those of rights.py
# As in Redis, a denial joins an equal entry that is so recent, and is among so many of the newest.
SAME_WITHIN_MS = 60_000
SAME_AMONG = 10
NAME_BYTES_MAX = 256


@dataclass(slots=True)
class Entry:
    """One entry of ACL LOG. Equal denials that follow each other closely share an entry."""

    id: int
    what: tuple[str, str, bytes, bytes]  # reason, context, subject and user
    client: str  # the client that was denied last, as CLIENT LIST shows it
    first_ms: int
    last_ms: int
    count: int = 1


@dataclass(slots=True)
class DenialLog:
    entries: deque[Entry] = field(default_factory=lambda: deque(maxlen=128))  # the newest first
    by_reason: Counter[str] = field(default_factory=Counter)
    _next_id: int = 0

    def add(self, reason: str, context: str, subject: bytes, user: bytes, client: str, wall_ms: int) -> None:
        """Records a denial as the newest entry, or counts up an equal recent entry and moves that to the front."""
        self.by_reason[reason] += 1
        what = reason, context, subject[:NAME_BYTES_MAX], user[:NAME_BYTES_MAX]
        recent = (each for each in islice(self.entries, SAME_AMONG) if wall_ms - each.last_ms < SAME_WITHIN_MS)
        if (entry := next((each for each in recent if each.what == what), None)) is None:
            entry = Entry(self._next_id, what, client, wall_ms, wall_ms)
            self._next_id += 1
        else:
            self.entries.remove(entry)
            entry.client = client
            entry.last_ms = wall_ms
            entry.count += 1
        self.entries.appendleft(entry)
