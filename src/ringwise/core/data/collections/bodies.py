"""Takes an indexed collection apart by the types of its members (S10).

A key mostly has one type. After concurrent writes it may have several, until the next write that adds a member ends the hidden
ones (V9, replaced_types.py). Each type has a *body*, which is a state with its own trees and totals, and without a context.

Invariant: the versions of members are always in a body, so a head stays small whatever the key holds.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence

from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.comparison import differing_keys
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.indexed_collection import IndexedCollection, encode, following, new_body, of_bodies
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.rows import Row, Rows


def bodies_of(state: IndexedCollection) -> Sequence[IndexedCollection]:
    """Returns one body for each type of the collection's members."""
    if state.bodies or not state.rows.size:
        return state.bodies
    totals = state.totals.after((), state.others)
    return [following(state, state.rows, (), totals, Progress({}), Revisions(), state.removed, state.derived)]


def with_types(state: IndexedCollection, roles: Container[str]) -> bytes:
    """Returns the collection with only the members of the types `roles`. The others count as removed. This reads no page."""
    if all(role in roles for role in state.by_type):
        return state
    if kept := [body for body in state.bodies if body.content_type in roles]:
        return of_bodies(kept, state.others, state.progress, state.world, state.partial)
    return encode(state.without_rows(), state.progress.missing)


def share_a_type(one: IndexedCollection, other: IndexedCollection) -> bool:
    return not one.by_type.keys().isdisjoint(other.by_type)


def rows_of(state: IndexedCollection, role: str) -> Rows:
    return (state.by_type.get(role) or new_body(role, (), Snapshot())).rows


def differing_rows(one: IndexedCollection, other: IndexedCollection) -> Iterator[tuple[Row, Row]]:
    """Yields, for each member in which two collections differ, its versions in `one` and in `other`. It reads no page that
    the two share.
    """
    for role in other.by_type | one.by_type:
        mine = rows_of(one, role)
        theirs = rows_of(other, role)
        for key in differing_keys(mine, theirs):
            name = key[mine.hash_bytes :]
            yield mine.get(name, ()), theirs.get(name, ())
