"""A key while a step changes it (R11).

An operation is a function of a working copy and its arguments. It changes the working copy, and returns what its command has
to reply. The executor stores the record when the step has ended, so all operations of a step have one time, and take effect
together.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Concatenate, ParamSpec, Protocol, TypeVar

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data import record as records
from ringwise.core.data.collections.replaced_types import hidden_bytes
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import FORM_AT, PLAIN, Sibling
from ringwise.core.data.types.counter import CONTRIBUTION, DELETES_EARLIER, EXPIRY, has_expired
from ringwise.core.data.types.or_set import is_overruled
from ringwise.core.errors import CollectionTooLarge, WrongType
from ringwise.core.hybrid_clock import HybridClock, stamp_above

P = ParamSpec("P")
T = TypeVar("T")

NX, XX, GT, LT = 1, 2, 4, 8  # conditions of SET, EXPIRE and ZADD


class Sum(Protocol):
    """Successive increments, or pushes and pops, which become one change (counters.py, lists.py, B5). One of a
    collection also tells how many `versions` it adds and removes."""

    def write(self, working_copy: WorkingCopy) -> None: ...


class WorkingCopy(Struct, eq=False):
    """The record of a key, with the changes so far."""

    _record: bytes
    wall_ms: int  # values have expired up to this time
    now_ms: int  # a time to live counts from here. Of a linearizable key, `wall_ms` is that of the slowest clock (R7)
    dots: DotSource
    clock: HybridClock
    bucket: Bucket
    evicted_stamp: int | None = None  # of an absent key, if an owner that was not asked may have a copy up to it (S7)
    # Of its writes, unless the record has a greater one. A SET that it has not seen is later (R11). 0: that of the clock.
    stamp: int = 0
    is_unbounded: bool = False  # a script or transaction has run on it, so the size of the change has to be checked
    sum: Sum | None = None  # that is not in the record yet
    is_linearizable: bool = False  # its step is (R7)
    makes_linearizable: bool = False  # a change of the present step makes the key linearizable (linearizable_flag.py)
    # Its only step writes its receipt here, if a majority is known to have none (R19).
    receipt: WorkingCopy | None = None

    def whole(self) -> bytes:
        """`record`, for hot code: Python enters a method much faster than a property."""
        if self.sum is not None:
            pending = self.sum
            self.sum = None
            pending.write(self)
        return self._record

    @property
    def record(self) -> bytes:
        return self.whole()

    @record.setter
    def record(self, record: bytes) -> None:
        self._record = record
        self.sum = None

    @property
    def written(self) -> bytes:
        """The record without `sum`."""
        return self._record

    @property
    def default_expiry_ms(self) -> int:
        """Of a new value, by the rules of its bucket; 0: never."""
        ttl_s = self.bucket.rules.ttl_s
        return ttl_s and self.now_ms + 1000 * ttl_s

    def apply(self, operation: Callable[Concatenate[WorkingCopy, P], T], /, *arguments: P.args, **named: P.kwargs) -> T:
        """Runs an operation of a client. If it creates the key, this gets the time to live of its bucket."""
        if not self.bucket.rules.ttl_s or self.sum is not None or self.exists():
            return operation(self, *arguments, **named)
        result = operation(self, *arguments, **named)
        if (created := self.visible()) is not None and not created.expiry_ms:
            self.expire(self.default_expiry_ms)
        return result

    def visible(self) -> Sibling | None:
        """What the key shows, of any type; None if it is absent."""
        return versions.visible_version(self.record, self.wall_ms)

    def exists(self) -> bool:
        if (record := self.whole()) and record[FORM_AT] == PLAIN:
            return True
        return versions.shows_anything(records.head_of(record), self.wall_ms)

    def string(self) -> Sibling | None:
        """The same, but raises WrongType for a collection."""
        version = self.visible()
        if version is not None and not versions.is_plain(version):
            raise WrongType
        return version

    def write(self, write: Write) -> None:
        """One new version. Without a context, it replaces all others."""
        self._record = self.dots.write(self.record, write, self.stamp or self.clock.issue())

    def delete(self, stamp: int) -> None:
        """The tombstone of a DEL that has found the key. `stamp` 0: that of the clock."""
        # hot path
        stamp = stamp or self.clock.issue()
        self._record = self.dots.replace_one(self.whole(), "", DELETES_EARLIER, None, stamp, 0, 0, True)

    def write_each(
        self,
        new: Sequence[tuple[str, bytes]],
        replaced: Collection[Sibling] | None,
        bytes_max: int = 0,
        noun: str = "set",
        origin: int = 0,
    ) -> None:
        """New versions (content type, value) in the place of some, or of all. Raises CollectionTooLarge."""
        record = self.dots.replace(self.whole(), new, replaced, self.stamp or self.clock.issue(), origin)
        if bytes_max and (size := records.size_of(record)) > bytes_max:
            size -= hidden_bytes(record, new[-1][0] if new else "")
            if size > bytes_max:
                raise CollectionTooLarge(size, bytes_max, noun)
        self._record = record

    def contribute(self, amount: bytes, replaced: Collection[Sibling], origin: int) -> None:
        """A contribution to a counter, in the place of some versions (V9)."""
        self._record = self.dots.replace_one(
            self._record, CONTRIBUTION, amount, replaced, self.stamp or self.clock.issue(), origin
        )

    def origin(self, actor: bytes, base: Sibling | None, counted: Sequence[Sibling]) -> int:
        """Of an actor's next contribution to a counter (V9): that of its last one, or the latest of the others."""
        if base is not None and not base.tombstone:
            return 0
        for each in counted:
            if each.actor == actor:
                return each.flags
        if counted:
            return max([each.flags for each in counted])
        if self.stamp and self._record:
            return stamp_above(versions.max_stamp(self._record), self.stamp)
        return self.stamp or self.clock.issue()

    def expire(self, expiry_ms: int) -> None:
        """A new expiry in the place of the others (V7). 0: never."""
        record = self.whole()
        if replaced := versions.registers(record):
            ahead = [
                each
                for each in replaced
                if not has_expired(each.expiry_ms, self.wall_ms) or is_overruled(each, replaced)
            ]
            if len(ahead) < len(replaced) and (shown := self.visible()) is not None and not versions.is_plain(shown):
                replaced = ahead  # without a register that has passed, its members would be back
        origin = 0 if not record or record[FORM_AT] == PLAIN else versions.collection_origin(record, self.wall_ms)
        self._record = self.dots.replace_one(
            record, EXPIRY, b"", replaced, self.stamp or self.clock.issue(), origin, expiry_ms
        )
