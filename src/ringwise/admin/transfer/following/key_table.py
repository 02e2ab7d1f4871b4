"""What a follower knows of keys: which ones wait, and how it has left the others. They are in a temporary SQLite file."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator

from ringwise.admin.transfer import streams
from ringwise.admin.transfer.entry import PAGE_KEYS, Entry
from ringwise.admin.transfer.importer import Outcome, Verdict

_SCHEMA = """
CREATE TABLE waiting (number INTEGER PRIMARY KEY, key UNIQUE);
CREATE TABLE verdicts (bucket, key, verdict, reason, stream_state, PRIMARY KEY (bucket, key)) WITHOUT ROWID;
CREATE INDEX streams ON verdicts (bucket, key, stream_state) WHERE stream_state IS NOT NULL;
CREATE INDEX findings ON verdicts (bucket, key, verdict, reason) WHERE verdict != 'equal';
"""


class KeyTable:
    """The queue of keys that wait to be copied, and the last verdict on each key, such as equal or different. All methods
    raise sqlite3.Error. Other threads may read the counts.
    """

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.executescript(_SCHEMA)
        self.waiting = 0
        self.counts = Counter[Verdict]()

    def close(self) -> None:
        self._database.close()

    def enqueue(self, keys: Iterable[bytes]) -> None:
        """Appends the keys to the queue. A key that is waiting already keeps its position."""
        self.waiting += self._database.executemany("INSERT OR IGNORE INTO waiting (key) VALUES (?)", zip(keys)).rowcount

    def dequeue(self, count: int) -> list[bytes]:
        """Removes up to `count` keys that have waited longest, and returns them. The queue must not be empty."""
        rows = self._database.execute("SELECT number, key FROM waiting ORDER BY number LIMIT ?", (count,)).fetchall()
        self._database.execute("DELETE FROM waiting WHERE number <= ?", (rows[-1][0],))
        self.waiting -= len(rows)
        return [key for _, key in rows]

    def record(self, bucket: str, outcome: Outcome) -> None:
        """Stores the outcome as the key's latest verdict. COPIED is stored as EQUAL, and OVERTAKEN (changed in the cluster
        during the copy) as DIFFERENT. A key that neither Redis nor the cluster has is forgotten.
        """
        entry, verdict, reason = outcome
        if earlier := self.verdict(bucket, entry.key):
            self._database.execute("DELETE FROM verdicts WHERE bucket = ? AND key = ?", (bucket, entry.key))
            self.counts[earlier] -= 1
        verdict = {Verdict.COPIED: Verdict.EQUAL, Verdict.OVERTAKEN: Verdict.DIFFERENT}.get(verdict, verdict)
        if entry.versions or verdict is not Verdict.EQUAL:
            row = bucket, entry.key, verdict.value, reason, _stream_state(entry)
            self._database.execute("INSERT INTO verdicts VALUES (?, ?, ?, ?, ?)", row)
            self.counts[verdict] += 1

    def verdict(self, bucket: str, key: bytes) -> Verdict | None:
        query = "SELECT verdict FROM verdicts WHERE bucket = ? AND key = ?"
        row = self._database.execute(query, (bucket, key)).fetchone()
        return Verdict(row[0]) if row else None

    def findings(self) -> Iterator[tuple[str, Outcome]]:
        """Yields the bucket and the outcome of each key that is not equal on both sides."""
        query = "SELECT bucket, key, verdict, reason FROM verdicts INDEXED BY findings WHERE verdict != 'equal'"
        for bucket, key, verdict, reason in self._database.execute(query):
            yield bucket, Outcome(Entry(key), Verdict(verdict), reason)

    def stream_states(self, bucket: str) -> Iterator[dict[bytes, bytes]]:
        """Yields the streams of a bucket in pages, each with the `streams.state_digest` that it had when it was copied."""
        query = (
            "SELECT key, stream_state FROM verdicts INDEXED BY streams WHERE bucket = ? AND stream_state IS NOT NULL"
        )
        rows = self._database.execute(query, (bucket,))
        while page := rows.fetchmany(PAGE_KEYS):
            yield dict(page)


def _stream_state(entry: Entry) -> bytes | None:
    if not entry.versions or entry.versions[0].type != "stream":
        return None
    rows = entry.versions[0].value
    assert not isinstance(rows, bytes)
    return streams.state_digest(rows)
