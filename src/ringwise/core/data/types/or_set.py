"""Observed-remove sets (V9): a removal deletes the additions that it has seen, and no others.

    SADD k m    a version of its own for each member: dot, stamp, member      two at the same time: both stay, one is shown
    SREM k m    covers the versions of m that it has seen                     an SADD at the same time survives

This is the set of Bieniusa et al. 2012, which needs no tombstones for members. The context of the record has the dots of all
additions, so one that is in the context and not alive was removed. Sets merge like any siblings (V1).

A removal leaves a *member tombstone*, which replaces earlier member tombstones, so that the greatest stamp of the record
does not fall. Hashes and sorted sets also keep a cut in it (or_map.py). A write that replaces the tombstone of a DEL keeps
its stamp in a member tombstone, behind the cut, so that earlier members which arrive later stay deleted. In a linearizable
hash, a third number follows: the time up to which its owners agree that fields have expired (R7).

A *register* is the version that `EXPIRE` or `PERSIST` writes (core/data/types/counter.py). When its time has passed, members
with earlier stamps have expired, and the next `SADD` covers them.
The flags of a register are its *origin*: the stamp of the last write before the first EXPIRE of its collection. A newer register
*overrules* one that ends after its origin. So a concurrent PERSIST keeps the members, but the expiry of a later collection with
the same name brings none back.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from typing import Protocol, Self

from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import EXPIRY, age_key, collection_expiry, deleted_stamp, has_expired
from ringwise.core.hybrid_clock import stamp_above, stamp_at

MEMBER = "\0s"
MEMBER_TOMBSTONE = "\0S"
_STAMP_BYTES = 8
# in the value of a member tombstone
_DELETED = slice(_STAMP_BYTES, 2 * _STAMP_BYTES)
_AGREED = slice(2 * _STAMP_BYTES, None)
_new = object.__new__


class Rows(Protocol):
    """A large collection, with its versions indexed by member or field (core/data/collections/indexed_collection.py)."""

    @property
    def rows(self) -> Mapping[bytes, Sequence[Sibling]]: ...
    @property
    def others(self) -> Sequence[Sibling]:
        """Returns the versions that belong to no member, such as the key's expiries and member tombstones."""
        ...

    @property
    def totals(self) -> Limits: ...
    @property
    def bodies(self) -> Sequence[object]:
        """Returns one collection for each type if concurrent writes have left several types under the key, and else none."""
        ...


class Limits(Protocol):
    """Totals and bounds for all members of a large collection, which are known without reading the members."""

    size: int  # in bytes
    oldest_stamp: int  # no row has a smaller one
    baseless: int  # contributions that name a cut (core/data/types/or_map.py)
    oldest_cut: int  # none of them names a smaller one
    last_expiry_ms: int  # of the fields of a hash; 0 if none has one


class Members:
    """A view of the members of a set at `wall_ms`, together with the key's versions that belong to no member."""

    __slots__ = ("by_name", "cut", "obsolete", "registers", "tombstones")

    def __init__(self, siblings: Sequence[Sibling], wall_ms: int) -> None:
        by_name: dict[bytes, list[Sibling]] = {}
        self.by_name: Mapping[bytes, Sequence[Sibling]] = by_name  # the versions of each member
        self.tombstones: list[Sibling] = []
        self.registers: list[Sibling] = []
        self.obsolete: list[Sibling] = []  # versions without any effect, which the next write covers
        self.cut = 0  # only hashes and sorted sets use it (core/data/types/or_map.py)
        expired_below = expired_stamp(siblings, wall_ms)
        for each in siblings:
            if each.content_type == MEMBER and each.stamp >= expired_below:
                by_name.setdefault(each.value, []).append(each)
            elif each.content_type == MEMBER_TOMBSTONE:
                self.tombstones.append(each)
            elif each.content_type == EXPIRY:
                self.registers.append(each)
            else:
                self.obsolete.append(each)
        if self.obsolete or self.tombstones:
            self._drop_deleted(by_name)
        if self.registers:
            self.obsolete += obsolete_registers(self.registers, bool(by_name), wall_ms)

    def _drop_deleted(self, by_name: dict[bytes, list[Sibling]]) -> None:
        """Removes the versions that are older than the key's last `DEL`, even if the node of that `DEL` had not seen them."""
        if stamp := deleted_below([*self.obsolete, *self.tombstones]):
            self._drop(by_name, lambda version: version.stamp < stamp)

    def _drop(self, by_name: dict[bytes, list[Sibling]], is_void: Callable[[Sibling], bool]) -> None:
        if not any(map(is_void, chain.from_iterable(by_name.values()))):
            return
        for name, versions in list(by_name.items()):
            void = list(filter(is_void, versions))
            if void:
                self.obsolete += void
                by_name[name] = [each for each in versions if each not in void]
                if not by_name[name]:
                    del by_name[name]

    @classmethod
    def of_rows(cls, rows: Rows, wall_ms: int) -> Self | None:
        """Returns a view of a large collection without reading its members. Returns None if a deletion or an expiry of the key
        may have removed some of them, or if the key also has another type.
        """
        # hot path
        members = _new(cls)
        members.by_name = rows.rows
        members.obsolete = []
        members.tombstones = tombstones = []
        members.registers = registers = []
        cut = ended = 0
        for each in rows.others:
            if each.content_type == MEMBER_TOMBSTONE:
                tombstones.append(each)
                if each.value:
                    cut = max(cut, cut_of_tombstone(each))
                    ended = max(ended, int.from_bytes(each.value[_DELETED], "big"))
            elif each.content_type == EXPIRY:
                registers.append(each)
                if 0 < each.expiry_ms <= wall_ms:
                    members.obsolete.append(each)
                    cut = max(cut, stamp := expired_stamp(rows.others, wall_ms))
                    ended = max(ended, stamp)
            else:
                return None
        members.cut = 0 if cls is Members else cut
        return members if ended <= rows.totals.oldest_stamp and not rows.bodies else None

    def new_tombstone(self, cut: int = 0, *, always: bool = False) -> tuple[list[tuple[str, bytes]], list[Sibling]]:
        """Returns two lists: the (content type, value) of the member tombstone that a write has to add, and the old member
        tombstones that it replaces.

        The new one stores the stamp of the last `DEL`, and `cut`, below which increments no longer count. If an old one has
        both already, the lists are empty, unless `always` is set.
        """
        tombstones = self.tombstones
        if not (cut or self.obsolete or always):
            return [], []
        # as in most collections
        if len(tombstones) == 1 and not self.obsolete and cut <= cut_of_tombstone(tombstones[0]):
            return ([(MEMBER_TOMBSTONE, tombstones[0].value)], tombstones) if always else ([], [])
        value = tombstone_value([*self.obsolete, *tombstones], cut)
        if not always and (not value or any(each.value == value for each in tombstones)):
            return [], []
        return [(MEMBER_TOMBSTONE, value)], tombstones

    def expiries(self) -> list[Sibling]:
        """Returns the key's expiries that are still in force. One that has passed is left out, because it may be removed only
        together with its expired members.
        """
        return [each for each in self.registers if each not in self.obsolete]

    def exists(self) -> bool:
        return bool(self.by_name)


def obsolete_registers(registers: Sequence[Sibling], exists: bool, wall_ms: int) -> list[Sibling]:
    """Returns the expiries that the next write should remove: those that have passed, or all if no collection `exists`."""
    return [each for each in registers if not exists or has_expired(each.expiry_ms, wall_ms)]


def expired_stamp(siblings: Sequence[Sibling], wall_ms: int) -> int:
    """Returns the stamp below which members have expired with their key by `wall_ms`, or 0 if no expiry has passed."""
    stamp = 0
    for each in siblings:
        if each.content_type == EXPIRY and has_expired(each.expiry_ms, wall_ms) and not is_overruled(each, siblings):
            stamp = max(stamp, _end_of(each))
    return stamp


def is_overruled(register: Sibling, siblings: Sequence[Sibling]) -> bool:
    """Returns whether the expiry `register` no longer counts, because a later `EXPIRE` or `PERSIST` of the same collection is
    among the siblings. An expiry that release 0.6.0 or an earlier one has written has no origin, and so cancels no other.
    """
    for each in siblings:
        if (
            each.content_type == EXPIRY
            and each is not register
            and 0 < each.flags < _end_of(register)
            and age_key(each) > age_key(register)
        ):
            return True
    return False


def _end_of(register: Sibling) -> int:
    return stamp_above(register.stamp, stamp_at(register.expiry_ms))


def cut_of_tombstone(tombstone: Sibling) -> int:
    """Returns the cut (or_map.py) in a member tombstone, or 0."""
    return int.from_bytes(tombstone.value[:_STAMP_BYTES], "big")


def deleted_below(siblings: Sequence[Sibling]) -> int:
    """Returns the stamp of the key's last `DEL`, from its tombstone or a member tombstone, or 0. Older members are deleted."""
    kept = [int.from_bytes(each.value[_DELETED], "big") for each in siblings if each.content_type == MEMBER_TOMBSTONE]
    return max([deleted_stamp(siblings), *kept])


def agreed_time(siblings: Sequence[Sibling]) -> int:
    """Returns the wall milliseconds up to which the owners of a linearizable hash agree that fields have expired, or 0."""
    return max(
        [int.from_bytes(each.value[_AGREED]) for each in siblings if each.content_type == MEMBER_TOMBSTONE], default=0
    )


def tombstone_value(replaced: Sequence[Sibling], cut: int = 0, agreed_ms: int = 0) -> bytes:
    """Returns the value of a member tombstone that preserves the cut, the last `DEL` and the agreed time of the versions
    `replaced`. The cut is at least `cut`, and the agreed time at least `agreed_ms`.
    """
    cut = max([cut, *(cut_of_tombstone(each) for each in replaced if each.content_type == MEMBER_TOMBSTONE)])
    for each in replaced:
        if each.content_type == MEMBER_TOMBSTONE and each.value[_AGREED]:
            agreed_ms = max(agreed_ms, int.from_bytes(each.value[_AGREED]))
    if agreed_ms:
        return b"".join(each.to_bytes(_STAMP_BYTES) for each in (cut, deleted_below(replaced), agreed_ms))
    return tombstone_of(cut, deleted_below(replaced))


def tombstone_of(cut: int, deleted: int) -> bytes:
    """Encodes the value of a member tombstone from a cut and the stamp of the last `DEL`. Either may be 0."""
    if deleted:
        return cut.to_bytes(_STAMP_BYTES, "big") + deleted.to_bytes(_STAMP_BYTES, "big")
    return cut.to_bytes(_STAMP_BYTES, "big") if cut else b""


def as_version(siblings: Sequence[Sibling], wall_ms: int) -> Sibling | None:
    """Returns a version with an empty value that stands for the whole set, or None if the set has no members. It has the dot and
    the stamp of the newest member.
    """
    members = Members(siblings, wall_ms).by_name
    if not members:
        return None
    newest = max((each for versions in members.values() for each in versions), key=age_key)
    expiry_ms = collection_expiry(siblings, wall_ms)
    return Sibling(newest.actor, newest.counter, newest.stamp, expiry_ms, 0, MEMBER, False, b"")
