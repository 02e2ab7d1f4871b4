"""Lists the fields of a large hash or sorted set without a look at those that have expired or were removed (S10).

The rows of absent fields stay until they are collected (V8), which waits for every owner. So they can be nearly all rows.

    fields that will expire   are the end of the expiry index
    *lasting* fields          are in no index, but the sizes of the trees give their number. The search tries likely names first,
                              and ends when it has so many

A read of many fields lists the living fields in this way if they take at most 32 MiB. The likely names are those that the last
search has found, and those of recent changes. If some lasting fields are still missing, as after a start, the search passes
over the encoded rows, in slices.

Invariant: each name is checked against its row. So a wrong guess costs time, and never changes the result.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Protocol

from xxhash import xxh3_64_digest

from ringwise.core import slices
from ringwise.core.data.collections.rows import Row, Rows, sorted_in_runs
from ringwise.core.data.record import pack
from ringwise.core.data.types.or_map import FIELD_EXPIRY, HASH, Field, FieldRows, Kind

REMEMBERED_SHARE = 32  # of the rows. To check more names takes about as long as to pass over all encoded rows
LOOKUPS_AT_ONCE, LEAVES_AT_ONCE = 400, 200  # a few milliseconds
RECENT_MAX = 128  # names of the last writes that the search tries
_TOPIC = "lasting fields"
_EXPIRY = pack(FIELD_EXPIRY)  # the content type of an expiry in an encoded row
_NEVER = bytes(8)  # the time that HPERSIST writes
_ONE_VERSION = b"\x91"  # with which msgpack begins such a row


class _State(FieldRows, Protocol):
    @property
    def rows(self) -> Rows: ...
    def recent_names(self) -> Iterator[bytes]: ...


def living_names(state: _State, wall_ms: int) -> list[bytes]:
    """Returns the names of the fields that exist at `wall_ms`, sorted by their hashes. Other work may run meanwhile (B6)."""
    index = state.expiries
    expiring = () if index is None else index.names_from(state.count_expired(wall_ms))
    lasting = _lasting_names(state, len(state.rows) - len(state.removed) - len(index or ()))
    in_order = sorted_in_runs((xxh3_64_digest(name), name) for name in slices.paced(chain(lasting, expiring)))
    return [name for _, name in slices.paced(in_order)]


def is_lasting(kind: Kind, row: Row) -> bool:
    """Returns whether the field with these versions exists, and has no expiry."""
    field = Field(kind, row, 0)
    return field.exists and not field.expiry_ms


def _lasting_names(state: _State, count: int) -> list[bytes]:
    if not count:
        return []
    rows = state.rows
    kind = state.kind or HASH
    remembered = rows.snapshot.found_names
    guesses = chain(remembered.get(_TOPIC, ()), islice(state.recent_names(), RECENT_MAX), _likely_names(kind, rows))
    found: dict[bytes, None] = {}
    for name, row in slices.paced(
        chain(((name, rows.get(name, ())) for name in guesses), rows.items()), LOOKUPS_AT_ONCE
    ):
        if name not in found and is_lasting(kind, row):
            found[name] = None
            if len(found) == count:
                break
    # The last ones were the hardest to find.
    remembered[_TOPIC] = list(islice(reversed(found), len(rows) // REMEMBERED_SHARE))
    return list(found)


def _likely_names(kind: Kind, rows: Rows) -> Iterator[bytes]:
    """Yields the names of the fields that are probably lasting. It only searches the encoded rows, so it may be wrong."""
    removal = pack(kind.removal)
    for keys, values in slices.paced(rows.runs(0, rows.size), LEAVES_AT_ONCE):
        for key, row in zip(keys, values, strict=True):
            has_expiry = row.rfind(_EXPIRY) >= 0
            if row.endswith(_NEVER) if has_expiry else not (row.startswith(_ONE_VERSION) and removal in row):
                yield key[rows.hash_bytes :]
