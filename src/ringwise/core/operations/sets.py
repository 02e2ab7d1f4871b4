"""Sets (V9): SADD, SREM, SPOP and SUNIONSTORE and its kin."""

from __future__ import annotations

from functools import partial
from random import Random

from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.selection import by_chance
from ringwise.core.data.merging import versions
from ringwise.core.data.types.or_set import MARK, MEMBER, Members, deleted_below, mark_value
from ringwise.core.errors import WrongType
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.long_change import AT_ONCE, in_parts
from ringwise.core.operations.row_writes import RowWrites, write_rows
from ringwise.core.operations.strings import delete


def _members(draft: Draft) -> Members:
    # hot path
    record = draft.record
    is_indexed_set = type(record) is IndexedCollection and record.content_type == MEMBER
    if is_indexed_set and (members := Members.of_rows(record, draft.wall_ms)) is not None:  # type: ignore[arg-type]
        return members
    if not versions.allows_type(MEMBER, draft.record, draft.wall_ms):
        raise WrongType
    return versions.members_in(draft.record, draft.wall_ms)


def set_add(draft: Draft, bytes_max: int, *members: bytes) -> int:
    """A version for each new member; those that have expired go. Returns how many are new."""
    if len(members) > AT_ONCE:
        return in_parts(draft, members, lambda part: set_add(draft, bytes_max, *part))
    if type(pending := draft.sum) is RowWrites and pending.goes_on(MEMBER, members):
        present = pending.members
    else:
        some = versions.versions_for(MEMBER, draft.record, draft.wall_ms, members)
        present = _members(draft) if some is None else Members(some, draft.wall_ms)
    added = {member: (MEMBER, member) for member in members if member not in present.by_name}
    if added:
        write_rows(draft, present, added, (), bytes_max)
    return len(added)


def set_remove(draft: Draft, *members: bytes) -> int:
    """Replaces the known versions of these members by a mark. Returns how many there were."""
    if len(members) > AT_ONCE:
        return in_parts(draft, members, lambda part: set_remove(draft, *part))
    present = _members(draft)
    removed = [member for member in dict.fromkeys(members) if member in present.by_name]
    if removed:
        replaced = [version for member in removed for version in present.by_name[member]]
        if len(removed) == len(present.by_name):  # a later set under this key begins without an expiry
            replaced += present.expiries()
        draft.write_each([(MARK, mark_value(present.marks))], [*replaced, *present.marks])
    return len(removed)


def set_pop(draft: Draft, count: int, seed: int) -> list[bytes]:
    """Removes members by chance, and returns them. With the same seed, a step that runs again chooses the same ones."""
    chosen = by_chance(_members(draft).by_name, count, Random(seed))
    set_remove(draft, *chosen)
    return chosen


def set_store(draft: Draft, bytes_max: int, *members: bytes) -> None:
    """Replaces everything that is known by this set, or deletes the key if the set is empty."""
    if len(members) > AT_ONCE:
        add, store = partial(set_add, draft, bytes_max), partial(set_store, draft, bytes_max)
        in_parts(draft, members, lambda part: add(*part), lambda part: store(*part))
    elif members:
        replaced = versions.living_versions(draft.record)
        mark = [(MARK, mark_value(replaced))] if deleted_below(replaced) else []
        draft.write_each(mark + [(MEMBER, member) for member in dict.fromkeys(members)], None, bytes_max)
    else:
        delete(draft)
