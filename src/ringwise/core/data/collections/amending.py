"""Amends the body of a copy whose source has changed since (V11). It costs only what differs.

    two states of the source ─▶ the keys that differ ─▶ their new rows ─▶ each owner puts them into the earlier body

The result is another body, with an actor of its own for the new rows. So no dot is issued twice (V2), and an owner that has
missed an amendment cannot take the earlier body for it. All versions keep the stamp of the first body. Workers run all of this.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from itertools import chain, filterfalse

from msgspec import Struct, structs

from ringwise.core.data.collections.building import (
    Batch,
    Growing,
    Source,
    entry_bytes,
    in_portions,
    new_rows,
)
from ringwise.core.data.collections.comparison import differing_keys
from ringwise.core.data.collections.derived import DERIVATIONS
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.rows import Row
from ringwise.core.data.merging.versions import max_stamp


class Amendment(Struct, array_like=True, frozen=True):
    """One portion of the rows that have to change in a staged copy."""

    rows: dict[bytes, Row]  # by their keys. An empty one is removed
    last_counter: int = 0  # of the new actor, in the last amendment of a body

    @property
    def is_last(self) -> bool:
        return self.last_counter > 0


def can_amend(earlier: Source, source: Source) -> bool:
    """Returns whether a staged copy of the state `earlier` can be updated to the state `source` by sending only the members
    that differ.

    It cannot if the collection was replaced meanwhile, has another type, or has another time before which increments no
    longer count (`Source.cut`).
    """
    state = as_indexed(source.record)
    is_continued = state is not None and state.totals.oldest_stamp <= max_stamp(earlier.record)
    return is_continued and earlier.role == source.role and earlier.cut == source.cut


def amend(
    earlier: Source, vector: Mapping[bytes, int], source: Source, actor: bytes, stamp: int
) -> Generator[Amendment, object]:
    """Yields the amendments that turn a copy of `earlier`, whose version vector is `vector`, into a copy of `source`. The new
    versions get `actor` and `stamp`. Raises PageUnreadable.
    """
    tree = source.rows
    summaries = source.summary_keys()
    seen = sorted({**vector, actor: tree.size}.items())
    changed = chain(filterfalse(summaries.__contains__, differing_keys(earlier.rows, tree)), summaries)
    rows: dict[bytes, Row] = {}
    counter = 0

    def numbered(batch: Batch) -> dict[bytes, Row]:
        nonlocal counter
        counter += len(batch)
        return new_rows(batch, actor, counter - len(batch) + 1, stamp, source.flags)

    for entries in in_portions(((key, tree.find(key) or b"") for key in changed), entry_bytes):
        if rows:
            yield Amendment(rows)
        present = {key: value for key, value in entries if value}
        rows = {key: () for key, _ in entries}
        rows |= numbered(source.rewritten(list(present), list(present.values()), seen))
    rows |= numbered(source.ending())
    yield Amendment(rows, max(counter, tree.size))


def amended(body: Growing, actor: bytes, amendment: Amendment) -> Growing:
    """Applies an amendment to a staged body, and returns the new body. `actor` is the actor of the amendment's versions.
    Raises PageUnreadable.
    """
    rows, removed, derived = body.trees
    new = {key[rows.hash_bytes :]: row for key, row in amendment.rows.items()}
    rows, old = rows.with_rows(new)
    if derivation := DERIVATIONS.get(body.role):
        derived = derived.with_entries(derivation.changes((name, old.get(name, ()), new[name]) for name in new))
    totals = body.totals.after([*chain.from_iterable(new.values())], [*chain.from_iterable(old.values())])
    totals = structs.replace(totals, first_expiry_ms=0, last_expiry_ms=0)
    totals.note_ends(derived or None)
    return Growing(body.role, [rows, removed, derived], totals, {**body.vector, actor: amendment.last_counter})
