"""A write that adds a member replaces the hidden types of its key (V9). If that takes too long, it leaves it to a purge (S10).

If both the shown and a hidden collection are large, neither a delta nor the new state is small. The write then keeps the hidden
members, and adds an empty member tombstone whose flags name their type. The collector finds the member tombstone (V8).

Invariant: the member tombstone is a part of the write, so a refused write causes no purge. To all other code, it is a member
tombstone like any other.
"""

from __future__ import annotations

from collections.abc import Set

from ringwise.core.data.collections.bodies import with_types
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.reconciliation import is_worth_ranges
from ringwise.core.data.collections.sifting import needs_purge
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE


def are_left_to_purge(state: IndexedCollection, hidden: Set[str]) -> bool:
    """Returns whether a write should leave the members of the `hidden` types to a purge, because both they and the shown
    collection are large.
    """
    is_large = any(needs_purge(body.totals) for body in state.bodies if body.content_type in hidden)
    return is_large and is_worth_ranges(with_types(state, state.by_type.keys() - hidden))


def flags_for(content_type: str) -> int:
    """Encodes a content type as the flags of the member tombstone that asks for its purge. Other member tombstones have 0, 1
    or a stamp as their flags.
    """
    return int.from_bytes(content_type.encode())


def replaced_types(record: bytes) -> dict[str, Sibling]:
    """Returns the types that wait for a purge, each with its member tombstone. A later write of such a type cancels its purge."""
    if type(record) is not IndexedCollection:
        return {}
    return {
        body.content_type: each
        for body in record.bodies
        for each in record.others
        if each.content_type == MEMBER_TOMBSTONE
        and each.flags == flags_for(body.content_type)
        and each.stamp > body.totals.stamp
    }


def hidden_bytes(record: bytes, shown: str) -> int:
    """Returns the size of the members whose type is not `shown`. They do not count towards the size limit of a collection."""
    bodies = record.bodies if type(record) is IndexedCollection else ()
    return sum(body.totals.size for body in bodies if not shown.startswith(body.content_type))
