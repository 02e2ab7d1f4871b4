"""The journal of an import: a SQLite file with the fingerprint of each key that the import has written.

It tells a later run which keys are the import's own. A key is marked as `WRITING` before its write begins, so a run that is
killed leaves no key that the next run takes for somebody else's.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Mapping
from pathlib import Path

from ringwise.cli.transfer.entry import ABSENT, PAGE_KEYS, Fingerprint

WRITING = Fingerprint(b"writing", 0)

_SCHEMA = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS buckets (id INTEGER PRIMARY KEY, route, label, incarnation, UNIQUE (route, label, incarnation));
CREATE TABLE IF NOT EXISTS keys (bucket, key, digest, expiry_ms, PRIMARY KEY (bucket, key)) WITHOUT ROWID;
"""


class Journal:
    """`route` names the source and the cluster, so that imports can share a file. Without a path, the journal is temporary.

    All methods raise sqlite3.Error, also if another import has the file open.
    """

    def __init__(self, path: Path | None = None, route: str = "") -> None:
        if path is not None:
            path.touch(0o600)  # the names of keys may be secrets, such as those of sessions
        self._database = sqlite3.connect(path or "", timeout=0)
        self._database.executescript(_SCHEMA)
        self._route = route
        self._bucket = 0

    def close(self) -> None:
        self._database.close()

    def buckets(self) -> list[str]:
        """The buckets in which earlier runs have left keys."""
        query = "SELECT DISTINCT label FROM buckets WHERE route = ? AND EXISTS (SELECT 1 FROM keys WHERE bucket = id)"
        return [label for (label,) in self._database.execute(query, (self._route,))]

    def select(self, label: str, incarnation: str) -> None:
        """Chooses the bucket of the calls that follow. After a FLUSHDB it has another incarnation, and so no keys here."""
        name = (self._route, label, incarnation)
        self._database.execute("INSERT OR IGNORE INTO buckets VALUES (NULL, ?, ?, ?)", name)
        query = "SELECT id FROM buckets WHERE route = ? AND label = ? AND incarnation = ?"
        (self._bucket,) = self._database.execute(query, name).fetchone()

    def get(self, key: bytes) -> Fingerprint:
        query = "SELECT digest, expiry_ms FROM keys WHERE bucket = ? AND key = ?"
        return Fingerprint(*self._database.execute(query, (self._bucket, key)).fetchone() or ABSENT)

    def update(self, fingerprints: Mapping[bytes, Fingerprint]) -> None:
        with self._database as database:
            for key, fingerprint in fingerprints.items():
                if fingerprint == ABSENT:
                    database.execute("DELETE FROM keys WHERE bucket = ? AND key = ?", (self._bucket, key))
                else:
                    database.execute("REPLACE INTO keys VALUES (?, ?, ?, ?)", (self._bucket, key, *fingerprint))

    def pages(self) -> Iterator[list[bytes]]:
        """All keys. The caller may update the journal between two pages."""
        query = "SELECT key FROM keys WHERE bucket = ? AND key > ? ORDER BY key LIMIT ?"
        keys = [b""]
        while keys := [key for (key,) in self._database.execute(query, (self._bucket, keys[-1], PAGE_KEYS))]:
            yield keys
