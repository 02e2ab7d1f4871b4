"""A key while a step changes it (R11).

An operation is a function of a working copy and its arguments. It changes the working copy, and returns what its command has
to reply. The executor stores the record when the step has ended, so all operations of a step have one time, and take effect
together.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Concatenate, Protocol

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data import record as records
from ringwise.core.data.collections.replaced_types import hidden_bytes
from ringwise.core.data.merging import expiries, reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import FORM_AT, GENERAL, PLAIN, Sibling
from ringwise.core.data.types.counter import CONTRIBUTION, DELETES_EARLIER, EXPIRY, has_expired
from ringwise.core.data.types.or_set import is_overruled
from ringwise.core.errors import CollectionTooLarge, WrongType
from ringwise.core.hybrid_clock import HybridClock, stamp_above

NX, XX, GT, LT = 1, 2, 4, 8  # conditions of SET, EXPIRE and ZADD


class Sum(Protocol):
    """Successive changes of one kind, such as increments or pushes, that are pending in a working copy and become one write
    (B5). The sum of a collection also has `versions`, the number of versions that it adds and removes.
    """

    def write(self, working_copy: WorkingCopy) -> None: ...


class WorkingCopy(Struct, eq=False):
    """The uncommitted record of a key. Successive increments, pushes and the like collect in `sum`, and become one write."""

    _record: bytes
    wall_ms: int  # values have expired up to this time
    now_ms: int  # a time to live counts from here. Of a linearizable key, `wall_ms` is that of the slowest clock (R7)
    dots: DotSource
    clock: HybridClock
    bucket: Bucket
    # For an absent key: an owner that was not asked may still have a copy with a stamp up to this one (S7).
    evicted_stamp: int | None = None
    # The stamp of its writes, unless the record has a greater one, or 0 for the clock's. A SET that the step has not seen
    # counts as later (R11).
    stamp: int = 0
    uses: int = 0  # how often the commands of a transaction or a script have read or changed it
    blind_stamp: int = 0  # the stamp of a write that has not depended on the record
    is_unbounded: bool = False  # a script or transaction has run on it, so the size of the change has to be checked
    sum: Sum | None = None  # the pending changes that are not in the record yet
    is_linearizable: bool = False  # its step is linearizable (R7)
    makes_linearizable: bool = False  # a change of the present step makes the key linearizable (linearizable_flag.py)
    # Its only step writes its receipt here, if a majority is known to have none (R19).
    receipt: WorkingCopy | None = None

    def whole(self) -> bytes:
        """Returns the record with any pending `sum` written into it. Hot paths call this, because the property `record` is
        slower.
        """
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
        """Returns the record without the changes that are still pending in `sum`."""
        return self._record

    @property
    def default_expiry_ms(self) -> int:
        """Returns the expiry that a new value gets from its bucket's time to live, or 0 if the bucket has none."""
        ttl_s = self.bucket.rules.ttl_s
        return ttl_s and self.now_ms + 1000 * ttl_s

    def apply[**P, T](
        self, operation: Callable[Concatenate[WorkingCopy, P], T], /, *arguments: P.args, **named: P.kwargs
    ) -> T:
        """Runs a client's operation. If that creates the key without an expiry, the key gets its bucket's time to live."""
        if not self.bucket.rules.ttl_s or self.sum is not None or self.exists():
            return operation(self, *arguments, **named)
        result = operation(self, *arguments, **named)
        if (created := self.visible()) is not None and not created.expiry_ms:
            self.expire(self.default_expiry_ms)
        return result

    def visible(self) -> Sibling | None:
        """Returns the version that a client sees of the key, of any type, or None if the key is absent."""
        return reading.visible_version(self.record, self.wall_ms)

    def exists(self) -> bool:
        if (record := self.whole()) and record[FORM_AT] == PLAIN:
            return True
        return reading.shows_anything(records.head_of(record), self.wall_ms)

    def string(self) -> Sibling | None:
        """Returns the visible version, or None if the key is absent. Raises WrongType if the key holds a collection."""
        version = self.visible()
        if version is not None and not reading.is_plain(version):
            raise WrongType
        return version

    def write(self, write: Write) -> None:
        self._record = self.dots.write(self.record, write, self.stamp or self.clock.issue())

    def stamp_to_overwrite(self) -> int:
        """Returns the stamp for a write that replaces whatever value the key has.

        If the step has not used the key before, this is the present time, because the write depends on no earlier value.
        Otherwise it is the step's usual stamp, which may lag behind the clock so that a concurrent SET wins (R11).
        """
        # hot path
        if self.uses > 1:
            return self.stamp or self.clock.issue()
        self.blind_stamp = stamp = self.clock.issue()
        return stamp

    def delete(self) -> None:
        """Replaces all versions by a tombstone, for a DEL of a key that exists."""
        # hot path
        stamp = self.stamp_to_overwrite()
        self._record = self.dots.replace_one(self.whole(), "", DELETES_EARLIER, None, stamp, 0, 0, True)

    def write_each(
        self,
        new: Sequence[tuple[str, bytes]],
        replaced: Collection[Sibling] | None,
        bytes_max: int = 0,
        noun: str = "set",
        origin: int = 0,
    ) -> None:
        """Writes new versions, each a content type and a value, in place of `replaced`, or of all versions if that is None.
        Raises CollectionTooLarge, and changes nothing, if the record would exceed a nonzero `bytes_max`.
        """
        record = self.dots.replace(self.whole(), new, replaced, self.stamp or self.clock.issue(), origin)
        if bytes_max and (size := records.size_of(record)) > bytes_max:
            size -= hidden_bytes(record, new[-1][0] if new else "")
            if size > bytes_max:
                raise CollectionTooLarge(size, bytes_max, noun)
        self._record = record

    def contribute(self, amount: bytes, replaced: Collection[Sibling], origin: int) -> None:
        """Writes `amount`, the encoded total that this node has added to a counter (V9), in place of the versions `replaced`."""
        self._record = self.dots.replace_one(
            self._record, CONTRIBUTION, amount, replaced, self.stamp or self.clock.issue(), origin
        )

    def origin(self, actor: bytes, base: Sibling | None, counted: Sequence[Sibling]) -> int:
        """Returns the *origin* that the next increment of `actor` has to carry: the stamp at which the counter began at zero
        (V9). That is 0 if the counter began from the value `base`. `counted` has the present totals of the actors.
        """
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
        """Sets the time at which the key expires, replacing any earlier setting (V7). With 0, the key never expires."""
        record = self.whole()
        if replaced := expiries.expiry_versions(record):
            ahead = [
                each
                for each in replaced
                if not has_expired(each.expiry_ms, self.wall_ms) or is_overruled(each, replaced)
            ]
            if len(ahead) < len(replaced) and (shown := self.visible()) is not None and not reading.is_plain(shown):
                replaced = ahead  # without an expiry that has passed, its members would be back
        origin = 0
        if record and record[FORM_AT] != PLAIN:
            origin = expiries.collection_origin(record, self.wall_ms)
            if record[FORM_AT] == GENERAL:
                replaced = [*replaced, *expiries.expired_siblings(record, self.wall_ms)]  # or they would live again
        self._record = self.dots.replace_one(
            record, EXPIRY, b"", replaced, self.stamp or self.clock.issue(), origin, expiry_ms
        )
