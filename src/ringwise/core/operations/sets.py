"""Sets (V9): SADD, SREM, SPOP and SUNIONSTORE and its kin."""

from __future__ import annotations

from functools import partial
from random import Random

from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.selection import by_chance
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.types.or_set import MEMBER, MEMBER_TOMBSTONE, Members, deleted_below, tombstone_value
from ringwise.core.errors import WrongType
from ringwise.core.operations.long_change import AT_ONCE, in_parts
from ringwise.core.operations.row_writes import RowWrites, write_rows
from ringwise.core.operations.strings import delete
from ringwise.core.operations.working_copy import WorkingCopy


def _members(working_copy: WorkingCopy) -> Members:
    # hot path
    record = working_copy.record
    is_indexed_set = type(record) is IndexedCollection and record.content_type == MEMBER
    if is_indexed_set and (members := Members.of_rows(record, working_copy.wall_ms)) is not None:  # type: ignore[arg-type]
        return members
    if not reading.allows_type(MEMBER, working_copy.record, working_copy.wall_ms):
        raise WrongType
    return reading.members_in(working_copy.record, working_copy.wall_ms)


def set_add(working_copy: WorkingCopy, bytes_max: int, *members: bytes) -> int:
    """Adds members to a set, and returns how many are new. If any is new, the remains of expired members are removed, too."""
    if len(members) > AT_ONCE:
        return in_parts(working_copy, members, lambda part: set_add(working_copy, bytes_max, *part))
    if type(pending := working_copy.sum) is RowWrites and pending.goes_on(MEMBER, members):
        present = pending.members
    else:
        some = reading.versions_for(MEMBER, working_copy.record, working_copy.wall_ms, members)
        present = _members(working_copy) if some is None else Members(some, working_copy.wall_ms)
    added = {member: (MEMBER, member) for member in members if member not in present.by_name}
    if added:
        write_rows(working_copy, present, added, (), bytes_max)
    return len(added)


def set_remove(working_copy: WorkingCopy, *members: bytes) -> int:
    """Removes members, and returns how many existed. A concurrent addition survives."""
    if len(members) > AT_ONCE:
        return in_parts(working_copy, members, lambda part: set_remove(working_copy, *part))
    present = _members(working_copy)
    removed = [member for member in dict.fromkeys(members) if member in present.by_name]
    if removed:
        replaced = [version for member in removed for version in present.by_name[member]]
        if len(removed) == len(present.by_name):  # a later set under this key begins without an expiry
            replaced += present.expiries()
        working_copy.write_each(
            [(MEMBER_TOMBSTONE, tombstone_value(present.tombstones))], [*replaced, *present.tombstones]
        )
    return len(removed)


def set_pop(working_copy: WorkingCopy, count: int, seed: int) -> list[bytes]:
    """Removes up to `count` random members, and returns them. The same seed picks the same members of the same set."""
    chosen = by_chance(_members(working_copy).by_name, count, Random(seed))
    set_remove(working_copy, *chosen)
    return chosen


def set_store(working_copy: WorkingCopy, bytes_max: int, *members: bytes) -> None:
    """Replaces whatever the key holds by a set of these members, or deletes the key if there are none."""
    if len(members) > AT_ONCE:
        add = partial(set_add, working_copy, bytes_max)
        store = partial(set_store, working_copy, bytes_max)
        in_parts(working_copy, members, lambda part: add(*part), lambda part: store(*part))
    elif members:
        replaced = versions.living_versions(working_copy.record)
        tombstone = [(MEMBER_TOMBSTONE, tombstone_value(replaced))] if deleted_below(replaced) else []
        working_copy.write_each(tombstone + [(MEMBER, member) for member in dict.fromkeys(members)], None, bytes_max)
    else:
        delete(working_copy)
