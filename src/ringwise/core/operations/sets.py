"""Sets (V9): SADD, SREM, SPOP and SUNIONSTORE and its kin."""

from __future__ import annotations

import random
from collections.abc import Collection

from ringwise.core.data import or_set as sets
from ringwise.core.data import versions
from ringwise.core.data.dots import DotSource
from ringwise.core.data.indexed_collection import covering, with_confirmation
from ringwise.core.data.versions import Write
from ringwise.core.errors import WrongType
from ringwise.core.operations.change import Arguments, Change, as_bytes, as_int, check_kind, check_size
from ringwise.core.operations.strings import delete


class AddMembers(Change, frozen=True):
    """A version for each new member. Versions that have expired go."""

    members: tuple[bytes, ...]
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        present = _members_in(record, wall_ms)
        added = [(sets.MEMBER, member) for member in dict.fromkeys(self.members) if member not in present.by_name]
        if not added:
            return with_confirmation(record, self.members)
        mark, marks = present.mark()
        changed = check_size(
            dots.write_each(record, mark + added, covering(present.obsolete + marks), stamp), self.bytes_max
        )
        return with_confirmation(changed, [member for member in self.members if member in present.by_name])

    def then(self, later: Change) -> Change | None:
        if isinstance(later, AddMembers) and later.bytes_max == self.bytes_max:
            return AddMembers(self.members + later.members, self.bytes_max)
        return None


class RemoveMembers(Change, frozen=True):
    """Replaces the known versions of these members by a mark."""

    members: tuple[bytes, ...]

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        present = _members_in(record, wall_ms)
        removed = [member for member in dict.fromkeys(self.members) if member in present.by_name]
        if not removed:
            return with_confirmation(record, self.members)
        replaced = [version for member in removed for version in present.by_name[member]]
        if len(removed) == len(present.by_name):  # a later set under this key begins without an expiry
            replaced += present.registers
        cut = sets.mark_value(present.marks)
        return dots.write_each(record, [(sets.MARK, cut)], covering([*replaced, *present.marks]), stamp)


class StoreMembers(Change, frozen=True):
    """Replaces everything that is known by this set, or deletes the key if the set is empty."""

    members: tuple[bytes, ...]
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        if not self.members:
            return (
                dots.write(record, Write(b"", tombstone=True), stamp)
                if versions.visible_version(record, wall_ms)
                else record
            )
        added = [(sets.MEMBER, member) for member in dict.fromkeys(self.members)]
        if sets.deleted_below(replaced := versions.living_versions(record)):
            added.insert(0, (sets.MARK, sets.mark_value(replaced)))
        return check_size(dots.write_each(record, added, versions.context_of(record), stamp), self.bytes_max)


def _members_in(record: bytes, wall_ms: int) -> sets.Members:
    check_kind(record, sets.MEMBER, wall_ms)
    return versions.members_in(record, wall_ms)


def _members(record: bytes, wall_ms: int) -> Collection[bytes]:
    members = versions.members(record, wall_ms)
    if members is None:
        raise WrongType
    return members


def set_add(_record: bytes, arguments: Arguments, _wall_ms: int) -> Change:
    """SADD: (most bytes of a set, members)."""
    bytes_max, *members = arguments
    return AddMembers(tuple(map(as_bytes, members)), as_int(bytes_max))


def set_remove(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """SREM: (members)."""
    members, removed = _members(record, wall_ms), tuple(map(as_bytes, arguments))
    return RemoveMembers(removed) if any(member in members for member in removed) else None


def set_pop(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """SPOP: (how many, seed of the random choice)."""
    members = members_to_pop(_members(record, wall_ms), *arguments)
    return RemoveMembers(tuple(members)) if members else None


def members_to_pop(members: Collection[bytes], count: bytes | int, seed: bytes | int) -> list[bytes]:
    """The members that SPOP removes. With the same arguments, every node chooses the same ones."""
    chance = random.Random(as_int(seed))
    return chance.sample(sorted(members), min(as_int(count), len(members)))


def set_store(record: bytes, arguments: Arguments, wall_ms: int) -> Write | Change:
    """SUNIONSTORE and its kin: (most bytes of a set, members)."""
    bytes_max, *members = arguments
    return StoreMembers(tuple(map(as_bytes, members)), as_int(bytes_max)) if members else delete(record, (), wall_ms)
