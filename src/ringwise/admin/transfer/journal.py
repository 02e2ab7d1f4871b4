"""The journal of an import: a SQLite file with the fingerprint of each key that the import has written.

These *notes* tell a later run which keys are the import's own. While a key is written, its note has both the old and the new
fingerprint. So after a run was killed, the next one still tells its own keys from those that a client has changed.

Several sources can fill one bucket. Each source has a *claim* on the keys that it had at its last import.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from msgspec import msgpack

from ringwise.admin.transfer.entry import PAGE_KEYS
from ringwise.admin.transfer.fingerprint import ABSENT, Fingerprint

WRITING = Fingerprint(b"writing", 0)  # releases up to 0.5.0 wrote a key in place, so it may hold anything
RELEASED = Fingerprint(b"released", 0)  # the source has lost the key, and another source has yet to confirm its claim
_EITHER = b"one of these:"

_SCHEMA = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS buckets (id INTEGER PRIMARY KEY, route, label, incarnation, UNIQUE (route, label, incarnation));
CREATE TABLE IF NOT EXISTS keys (bucket, key, digest, expiry_ms, PRIMARY KEY (bucket, key)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS runs (number INTEGER PRIMARY KEY AUTOINCREMENT, bucket UNIQUE);
CREATE TABLE IF NOT EXISTS aliases (alias PRIMARY KEY, route);
"""


def either(before: Fingerprint, after: Fingerprint) -> Fingerprint:
    """Returns the note for a key that is being written. That note stands for both the state `before` and the state `after`."""
    return Fingerprint(_EITHER + msgpack.encode(sorted({*states_in(before), after})), 0)


def states_in(noted: Fingerprint) -> list[Fingerprint]:
    """Returns the fingerprints that a note stands for: several if the key was being written, and otherwise the note itself."""
    if noted.digest.startswith(_EITHER):
        return msgpack.decode(noted.digest.removeprefix(_EITHER), type=list[Fingerprint])
    return [noted]


class Claim(NamedTuple):
    """Says that another source had a key at its last import into the same bucket, and with which value."""

    source: str
    fingerprint: Fingerprint
    is_newer: bool  # whether that source was imported after the last import of this one


class Journal:
    """The open journal of one import. It is temporary if it has no path. `route` names the import as "SOURCE to CLUSTER", so
    that several imports can share a file. All methods raise sqlite3.Error, also if another import has the file open.
    """

    def __init__(self, path: Path | None = None, route: str = "") -> None:
        if path is not None:
            path.touch(0o600)  # the names of keys may be secrets, such as those of sessions
        self._database = sqlite3.connect(path or "", timeout=0)
        try:
            self._database.executescript(_SCHEMA)
        except sqlite3.Error:
            self.close()
            raise
        self._route = route
        self._to_cluster = " to " + route.rpartition(" to ")[2]
        self._bucket = 0
        self._others: list[tuple[int, str, bool]] = []  # sources of this bucket: id, name, and `Claim.is_newer`

    def close(self) -> None:
        self._database.close()

    def recognize(self, ids: Iterable[str], members: Iterable[str]) -> None:
        """Takes over the notes of earlier imports that read this source under another name, as before a failover. Such an
        import has seen one of the source's `ids`, or had one of the source's servers, `members`, as its whole source.
        """
        with self._database as database:
            known = dict(database.execute("SELECT alias, route FROM aliases"))
            aliases = [each + self._to_cluster for each in ids]
            routes = {member + self._to_cluster for member in members} - set(known.values())
            routes |= {known[alias] for alias in aliases if alias in known}
            for route in sorted(routes - {self._route}):
                database.execute("UPDATE aliases SET route = ? WHERE route = ?", (self._route, route))
                database.execute("UPDATE OR IGNORE buckets SET route = ? WHERE route = ?", (self._route, route))
                query = "SELECT id, label, incarnation FROM buckets WHERE route = ?"
                for bucket, label, incarnation in database.execute(query, (route,)).fetchall():  # both routes have it
                    self.select(label, incarnation)
                    database.execute("UPDATE OR REPLACE keys SET bucket = ? WHERE bucket = ?", (self._bucket, bucket))
            database.executemany("REPLACE INTO aliases VALUES (?, ?)", [(alias, self._route) for alias in aliases])

    def all_keys(self, label: str) -> Iterator[bytes]:
        """Yields the keys that earlier runs of this import have left in a bucket, including those from before a flush."""
        query = "SELECT key FROM keys WHERE bucket IN (SELECT +id FROM buckets WHERE route = ? AND label = ?)"
        return (key for (key,) in self._database.execute(query, (self._route, label)))

    def buckets(self) -> list[str]:
        """Returns the buckets in which earlier runs of this import have left keys."""
        query = "SELECT DISTINCT label FROM buckets WHERE route = ? AND EXISTS (SELECT 1 FROM keys WHERE bucket = id)"
        return [label for (label,) in self._database.execute(query, (self._route,))]

    def select(self, label: str, incarnation: str) -> None:
        """Chooses the bucket for the following calls. After a flush, the journal has no keys yet for its new `incarnation`."""
        name = (self._route, label, incarnation)
        self._database.execute("INSERT OR IGNORE INTO buckets VALUES (NULL, ?, ?, ?)", name)
        query = "SELECT id FROM buckets WHERE route = ? AND label = ? AND incarnation = ?"
        (self._bucket,) = self._database.execute(query, name).fetchone()
        runs = dict(self._database.execute("SELECT bucket, number FROM runs"))
        query = "SELECT id, route FROM buckets WHERE route != ? AND label = ? AND incarnation = ?"
        self._others = [
            (bucket, route.removesuffix(self._to_cluster), runs.get(bucket, 0) > runs.get(self._bucket, 0))
            for bucket, route in self._database.execute(query, name)
            if route.endswith(self._to_cluster)
        ]

    def finish(self) -> None:
        """Records that the import into the selected bucket is complete, so its notes count as newer than other sources'."""
        with self._database as database:
            database.execute("REPLACE INTO runs VALUES (NULL, ?)", (self._bucket,))

    def get(self, key: bytes) -> Fingerprint:
        return self._get(self._bucket, key)

    def claims(self, key: bytes) -> list[Claim]:
        claims = (Claim(source, self._get(bucket, key), is_newer) for bucket, source, is_newer in self._others)
        return [claim for claim in claims if claim.fingerprint not in (ABSENT, RELEASED)]

    def hand_over(self, key: bytes, fingerprint: Fingerprint) -> None:
        """Replaces the other sources' notes on a key with `fingerprint`, the state in which this import leaves the key. The
        next `update` commits the change.
        """
        for bucket, _, _ in self._others:
            if self._get(bucket, key) not in (ABSENT, RELEASED):
                self._put(bucket, key, fingerprint)

    def update(self, fingerprints: Mapping[bytes, Fingerprint]) -> None:
        with self._database:
            for key, fingerprint in fingerprints.items():
                self._put(self._bucket, key, fingerprint)

    def pages(self) -> Iterator[list[bytes]]:
        """Yields the keys of the selected bucket in pages. The caller may update the journal between two pages."""
        query = "SELECT key FROM keys WHERE bucket = ? AND key > ? ORDER BY key LIMIT ?"
        keys = [b""]
        while keys := [key for (key,) in self._database.execute(query, (self._bucket, keys[-1], PAGE_KEYS))]:
            yield keys

    def _get(self, bucket: int, key: bytes) -> Fingerprint:
        query = "SELECT digest, expiry_ms FROM keys WHERE bucket = ? AND key = ?"
        return Fingerprint(*self._database.execute(query, (bucket, key)).fetchone() or ABSENT)

    def _put(self, bucket: int, key: bytes, fingerprint: Fingerprint) -> None:
        if fingerprint == ABSENT:
            self._database.execute("DELETE FROM keys WHERE bucket = ? AND key = ?", (bucket, key))
        else:
            self._database.execute("REPLACE INTO keys VALUES (?, ?, ?, ?)", (bucket, key, *fingerprint))
