"""The *derived tree* of a large collection has some of its members in a second order (S10).

    sorted set   all members, by score                    score_index.py
    hash         the fields that expire, by their expiry  expiry_index.py
    stream       the pending entries, by consumer         core/data/types/stream_rows.py

Invariant: a row has at most one entry, which follows from that row alone. So the tree is in no checksum and in no delta, and
owners with the same rows have the same entries. A hash or a stream without such rows has no derived tree.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, TypeAlias

from ringwise.core.data.collections.expiry_index import ExpiryIndex
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.rows import Row, columns_of
from ringwise.core.data.collections.score_index import ScoreIndex, scored_entry
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.types import stream_rows
from ringwise.core.data.types.counter import age_key
from ringwise.core.data.types.or_map import FIELD_EXPIRY, HASH, SORTED, STREAM, Field, score_in_row

Entry: TypeAlias = tuple[bytes, bytes]  # a key and its value


class Derivation(NamedTuple):
    """How the entries of a derived tree follow from the rows."""

    tree: type[Tree]
    entry_of: Callable[[bytes, Row], Entry | None]  # for a name and its versions, of which it has some

    def tree_of(self, rows: Iterable[tuple[bytes, Row]], snapshot: Snapshot) -> Tree:
        entries = (self.entry_of(name, row) for name, row in rows)
        return self.tree.of_sorted(*columns_of(filter(None, entries)), snapshot)

    def changes(self, changed: Iterable[tuple[bytes, Row, Row]]) -> dict[bytes, bytes | None]:
        """Returns the updates that the derived tree needs, as a map from key to new value, in which None removes the key.

        `changed` has the name, the old row and the new row of each changed member.
        """
        # hot path
        entries: dict[bytes, bytes | None] = {}
        entry_of = self.entry_of
        for name, before, after in changed:
            old = entry_of(name, before) if before else None
            new = entry_of(name, after) if after else None
            if old != new:
                if old is not None:
                    entries[old[0]] = None
                if new is not None:
                    entries[new[0]] = new[1]
        return entries


def _by_score(name: bytes, row: Row) -> Entry | None:
    return None if (score := score_in_row(row)) is None else scored_entry(score, name)


def _by_expiry(name: bytes, row: Row) -> Entry | None:
    for each in row:
        if each.content_type == FIELD_EXPIRY:
            expiry_ms = Field(HASH, row, 0).expiry_ms
            return (ExpiryIndex.key_of(expiry_ms, name), b"") if expiry_ms else None
    return None


def _by_consumer(name: bytes, row: Row) -> Entry | None:
    if name[0] != stream_rows.PENDING_SECTION:
        return None
    return stream_rows.key_by_consumer((row[0] if len(row) == 1 else max(row, key=age_key)).value), b""


DERIVATIONS = {  # by the content type of the collection
    SORTED.entry: Derivation(ScoreIndex, _by_score),
    HASH.entry: Derivation(ExpiryIndex, _by_expiry),
    STREAM.entry: Derivation(Tree, _by_consumer),
}
