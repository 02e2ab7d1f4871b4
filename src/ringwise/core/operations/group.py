"""The keys of a group while steps change them (R12).

A *group* is the keys with one hash tag, or all keys of a grouped bucket. They have the same owners and one lease, so a step
may use any of them, and need not name them first.
"""

from __future__ import annotations

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.errors import Failure, Interrupted, Refused
from ringwise.core.operations.row_writes import ROWS_MAX
from ringwise.core.operations.table import Arguments, Step
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import paced_if_many

Outcome = bytes | tuple[bytes, bytes]  # a reply, or the records before and after an operation


class Aborted(Interrupted):
    def __init__(self, failure: Failure) -> None:
        self.failure = failure


class OutOfReach(Aborted):
    """Raised when a step uses a key that its lease does not cover. `key` is empty if the step needs another bucket, or all
    keys.
    """

    def __init__(self, bucket: Bucket, key: bytes = b"") -> None:
        super().__init__(no_step(bucket, "the keys of a script or of a watched transaction need the same {hashtag}"))
        self.key = key


class NeedsSync(Interrupted):
    """Raised when a step meets or would make a linearizable key. It has to run again at a level whose votes are synced (R7)."""

    def __init__(self, makes_linearizable: bool = False) -> None:
        self.makes_linearizable = makes_linearizable


class NoStep(Refused):
    """The error CROSSSLOT, for commands that cannot run as one step. `OutOfReach` reaches the client's node as this error."""

    code = "CROSSSLOT"


def no_step(bucket: Bucket, reason: str) -> NoStep:
    if bucket.grouped:
        return NoStep(reason)
    label = bucket.label if bucket.number else "1"
    url = f"with /{label} at the end of the client's URL" if label.isdigit() else f"after SELECT {label}"
    remedy = f"any keys work together in a grouped bucket, {url}: ringwise bucket set {label} --grouped"
    return NoStep(f"{reason}; {remedy}")


class WorkingCopies:
    """The working copies of all keys that a step uses, with savepoints for undo. They all see the same time."""

    is_sloppy = False  # a fallback node has counted for a read (R2)
    is_leased = True  # False at a level that reads less than a majority, or without one (R11)
    is_linearizable = False  # the step is linearizable (R7)

    def __init__(self, bucket: Bucket, wall_ms: int, now_ms: int) -> None:
        self.bucket = bucket
        self.wall_ms = wall_ms
        self.now_ms = now_ms
        # For each savepoint: the keys that were used since, with their records then. Those in between are not kept alive.
        self._uses: list[dict[bytes, tuple[WorkingCopy, bytes]]] = [{}]

    def open(self, key: bytes, changes: bool) -> WorkingCopy:
        """Returns the working copy of a key, without saving its record for `undo`. `changes` says that the caller may change it.
        Raises Interrupted if the step cannot use the key now.
        """
        raise OutOfReach(self.bucket, key)

    def keys(self) -> list[bytes]:
        """Returns all keys that exist in the bucket. Raises a Failure if they cannot be listed."""
        raise no_step(self.bucket, "a script cannot list keys that are spread over the cluster")

    def working_copy(self, key: bytes, changes: bool = False) -> WorkingCopy:
        """Returns the working copy of a key, and saves its record for `undo` at the key's first use since the last savepoint.
        Successive changes of a collection become one write, as long as they are few (B5).
        """
        # hot path
        working_copy = self.open(key, changes)
        working_copy.is_unbounded = True
        working_copy.uses += 1
        if key not in (uses := self._uses[-1]):
            uses[key] = working_copy, working_copy.whole()
        elif working_copy.sum is not None and not (
            changes and getattr(working_copy.sum, "versions", ROWS_MAX) < ROWS_MAX
        ):
            working_copy.whole()
        return working_copy

    def savepoint(self) -> int:
        if self._uses[-1]:
            self._uses.append({})
        return len(self._uses) - 1

    def undo(self, savepoint: int) -> None:
        """Reverts all changes since the savepoint. The reverted keys still count as used, so `used` lists them."""
        for uses in reversed(self._uses[savepoint:]):
            for working_copy, record in uses.values():
                working_copy.record = record

    def used(self, savepoint: int) -> dict[bytes, tuple[bytes, bytes]]:
        """Returns the keys that were used since the savepoint, with their records then and now. Other work may run meanwhile."""
        since = reversed(self._uses[savepoint:])
        return {
            key: (record, working_copy.whole())
            for uses in since
            for key, (working_copy, record) in paced_if_many(uses.items())
        }


class _OneWorkingCopy(WorkingCopies):
    """Gives a step one key and no other."""

    def __init__(self, key: bytes, working_copy: WorkingCopy) -> None:
        self.bucket = working_copy.bucket
        self.wall_ms = working_copy.wall_ms
        self.now_ms = working_copy.now_ms
        self._uses = [{}]
        self._key = key
        self._working_copy = working_copy
        self.is_linearizable = working_copy.is_linearizable

    def open(self, key: bytes, changes: bool) -> WorkingCopy:
        if key != self._key:
            raise OutOfReach(self.bucket, key)
        return self._working_copy


class _Attempt(_OneWorkingCopy):
    """The working copies of a step that is first tried on its leased key alone, which is nearly always enough.

    The step may add to the key's pending increments or pushes (B5). Those cannot be undone, so an undo raises OutOfReach, and
    all steps of the attempt run again on the whole group.
    """

    _has_added = False

    def working_copy(self, key: bytes, changes: bool = False) -> WorkingCopy:
        working_copy = self.open(key, changes)
        working_copy.uses += 1
        if changes and working_copy.sum is not None:
            self._has_added = True
        else:
            self._uses[-1].setdefault(key, (working_copy, working_copy.record))
        return working_copy

    def undo(self, savepoint: int) -> None:
        if self._has_added:
            raise OutOfReach(self.bucket, self._key)
        super().undo(savepoint)

    def used(self, savepoint: int) -> dict[bytes, tuple[bytes, bytes]]:
        if self._has_added:
            raise OutOfReach(self.bucket, self._key)
        return super().used(savepoint)


class WideStep(Step):
    """A step that may use any key of its group. Its result is the reply to the client."""

    _arguments: Arguments
    key: bytes  # any key of the group
    is_several: bool  # type: ignore[misc]

    def names(self) -> None:
        """Returns None, because the step may use any member."""

    def run_in(self, working_copies: WorkingCopies) -> bytes:
        """Runs the step on its group, and returns the reply. After an exception, the caller has to undo the changes."""
        raise NotImplementedError

    def run(self, working_copy: WorkingCopy) -> bytes:
        """Runs the step on `self.key` alone, and returns the reply. If it needs another key, it is undone, and raises
        OutOfReach.
        """
        working_copy.is_unbounded = True
        working_copies = _Attempt(self.key, working_copy)
        try:
            return self.run_in(working_copies)
        except BaseException:
            working_copies.undo(0)
            raise
