"""A key that the steps on a group have used (R12), and the sink of its read and its write."""

from __future__ import annotations

from typing import Protocol, TypeAlias

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.leased_key import SECOND_READ, LeasedKey
from ringwise.core.consistency import Level
from ringwise.core.data.record import CHECKSUM, UNKNOWN
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import Failure
from ringwise.core.sink import NullSink


class Group(Protocol):
    """The receiver of the results of a `UsedKey`'s reads and writes. `ReadSet` (read_set.py) implements it."""

    def note_fallback(self) -> None: ...
    def found(self, used_key: UsedKey, record: bytes, is_second: bool) -> None: ...
    def raise_set(self, leased_key: LeasedKey, record: bytes, written: bytes) -> None: ...
    def acknowledged(self, used_key: UsedKey, owner: bytes, batch_id: int, term: int) -> None: ...
    def failed(self, error: Failure) -> None: ...
    def ended(self) -> None: ...


class UsedKey(Struct, LeasedKey, eq=False):
    """A key that a step has used, with what is known of its record here and at the other owners."""

    _group: Group
    key: bytes
    slot: int
    row_key: bytes
    bucket: Bucket
    level: Level
    is_read: bool
    differs: bool = False
    all_answered: bool | None = None
    compared: bytes | None = None  # the checksum that the owners were last asked about
    has_votes: bool = False
    is_remnant: bool = False  # other owners may have evicted a later write (S7)
    is_alike: bool = True  # no read was needed
    shared: bytes | None = None  # the checksum of a record that was brought to W owners; b"" if that has failed
    is_target: bool = False  # an operation has opened the key to change it
    others: bytes = b""  # what other owners have added
    local: bytes = b""  # as the last run has found it
    record: bytes = b""
    floor: int = 0

    @property
    def may_be_evicted(self) -> bool:
        return self.is_target and not self.record and self.bucket.evicts and self.all_answered is None

    @property
    def is_sure(self) -> bool:
        return self.is_read and not self.may_be_evicted

    def base_of(self, after: bytes) -> bytes:
        """Returns the checksum of the record from which `after` was made. For a large string whose old record a majority may
        lack, it returns UNKNOWN, so that the whole string is sent instead of a patch.
        """
        checksum = self.record[CHECKSUM]
        is_lone = not (self.is_alike or (checksum and self.shared == checksum))
        return UNKNOWN if is_lone and type(after) is LargeString else checksum

    def fallback_counted(self, index: int) -> None:
        self._group.note_fallback()

    def found_linearizable(self, index: int) -> None:
        self.has_votes = True

    def few_owners_have(self, index: int) -> None:
        self.is_remnant = True

    def found(self, index: int, record: bytes) -> None:
        self._group.found(self, record, index == SECOND_READ)

    def acknowledged(self, owner: bytes, batch_id: int, term: int) -> None:
        self._group.acknowledged(self, owner, batch_id, term)

    def hides(self, record: bytes, written: bytes) -> None:
        self._group.raise_set(self, record, written)

    def stored(self, index: int, record: bytes) -> None:
        self._group.ended()

    def failed(self, index: int, error: Failure) -> None:
        if index != SECOND_READ:
            self._group.failed(error)
            return
        self.all_answered = False  # one owner beyond the quorum must not fail the steps
        if self.is_read:
            self.found(index, b"")
        else:  # the next round reads at the level of the steps
            self._group.ended()


Afters: TypeAlias = list[tuple[UsedKey, bytes]]  # the used keys, with the records that the steps have left


class Sharing(NullSink):
    """The sink of a write that brings a large string's record to W owners. If that fails, the whole string is proposed."""

    def __init__(self, group: Group, used_key: UsedKey) -> None:
        self._group = group
        self._used_key = used_key
        self._checksum = used_key.record[CHECKSUM]
        used_key.shared = b""

    def stored(self, index: int, record: bytes) -> None:
        self._used_key.shared = self._checksum
        self._group.ended()

    def failed(self, index: int, error: Failure) -> None:
        self._group.ended()
