"""What an update does to a key (V5, V9): a `Write` replaces the value that was read, and a `Change` adds to it.

    record of R owners ─▶ merged with this node's own ─▶ Change.apply ─▶ a record with new versions, which replace few others

A change is applied when it is written, and not when the key was read. So of two changes at the same time on one coordinator, the
second one sees the first one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

import msgspec

from ringwise.core.data import record as records
from ringwise.core.data import versions
from ringwise.core.data.dots import DotSource
from ringwise.core.data.versions import Write
from ringwise.core.errors import CollectionTooLarge, WrongType


class Change(msgspec.Struct, frozen=True):
    """An update that does not replace the whole value."""

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        """The new record, or the same one if there is nothing to change. Raises a Failure if the change is refused."""
        raise NotImplementedError

    def then(self, later: Change) -> Change | None:
        """One change with the effect of this one and a later one (B5); None if there is none."""
        return None

    def reply_states(self, record: bytes, parts: Sequence[Change], wall_ms: int) -> list[bytes]:
        """For each of the changes that `then` has joined to this one, the state that its reply shows. No node stores these."""
        return [record] * len(parts)


Arguments: TypeAlias = Sequence[bytes | int]
Operation: TypeAlias = Callable[[bytes, Arguments, int], Write | Change | None]  # (record, arguments, wall_ms)

NX, XX, GT, LT = 1, 2, 4, 8  # conditions of EXPIRE and ZADD


def as_bytes(argument: bytes | int) -> bytes:
    assert isinstance(argument, bytes)
    return argument


def as_int(argument: bytes | int) -> int:
    assert isinstance(argument, int)
    return argument


def check_kind(record: bytes, entry: str, wall_ms: int) -> None:
    """Raises WrongType if the key has a value of another kind."""
    if not versions.allows_type(entry, record, wall_ms):
        raise WrongType


def check_size(record: bytes, bytes_max: int, noun: str = "set") -> bytes:
    """Returns the record; raises CollectionTooLarge."""
    size = records.size_of(record)
    if size > bytes_max:
        raise CollectionTooLarge(size, bytes_max, noun)
    return record
