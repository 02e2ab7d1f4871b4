"""The keys of a group while steps change them (R12).

A *group* is the keys with one hash tag, or all keys of a grouped bucket. They have the same owners and one reservation, so a step
may use any of them, and need not name them first.
"""

from __future__ import annotations

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.errors import Failure, Interrupted, Refused
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.row_writes import ROWS_MAX
from ringwise.core.operations.table import Arguments, Step
from ringwise.core.slices import paced_if_many

Outcome = bytes | tuple[bytes, bytes]  # a reply, or the records before and after an operation


class Aborted(Interrupted):
    def __init__(self, failure: Failure) -> None:
        self.failure = failure


class OutOfReach(Aborted):
    """The step uses a key that its reservation does not cover. Without a key: another bucket, or all keys."""

    def __init__(self, bucket: Bucket, key: bytes = b"") -> None:
        super().__init__(no_step(bucket, "the keys of a script or of a watched transaction need the same {hashtag}"))
        self.key = key


class NeedsSync(Interrupted):
    """R7: the step has met a linearizable key, or `marks` one as such. So it needs a promise that is on the disks."""

    def __init__(self, marks: bool = False) -> None:
        self.marks = marks


class NoStep(Refused):
    """These commands cannot be one step. It is also how an owner tells `OutOfReach` to the node of the client."""

    code = "CROSSSLOT"


def no_step(bucket: Bucket, reason: str) -> NoStep:
    if bucket.grouped:
        return NoStep(reason)
    label = bucket.label if bucket.number else "1"
    url = f"with /{label} at the end of the client's URL" if label.isdigit() else f"after SELECT {label}"
    remedy = f"any keys work together in a grouped bucket, {url}: ringwise bucket set {label} --grouped"
    return NoStep(f"{reason}; {remedy}")


class Drafts:
    """A subclass implements `open`. All drafts have one time."""

    is_sloppy = False  # a fallback node has counted for a read (R2)
    is_reserved = True  # False at a level that reads less than a majority, or without one (R11)
    is_linearizable = False  # the step is (R7)

    def __init__(self, bucket: Bucket, wall_ms: int, now_ms: int) -> None:
        self.bucket = bucket
        self.wall_ms = wall_ms
        self.now_ms = now_ms
        # For each mark: the keys that were used since, with their records then. Those in between are not kept alive.
        self._uses: list[dict[bytes, tuple[Draft, bytes]]] = [{}]

    def open(self, key: bytes, changes: bool) -> Draft:
        """Raises Interrupted."""
        raise OutOfReach(self.bucket, key)

    def keys(self) -> list[bytes]:
        """All that exist in the bucket. Raises a Failure."""
        raise no_step(self.bucket, "a script cannot list keys that are spread over the cluster")

    def draft(self, key: bytes, changes: bool = False) -> Draft:
        """Successive changes of a collection become one, as long as that is quick to write (B5)."""
        # hot path
        draft = self.open(key, changes)
        draft.is_unbounded = True
        if key not in (uses := self._uses[-1]):
            uses[key] = draft, draft.whole()
        elif draft.sum is not None and not (changes and getattr(draft.sum, "versions", ROWS_MAX) < ROWS_MAX):
            draft.whole()
        return draft

    def mark(self) -> int:
        if self._uses[-1]:
            self._uses.append({})
        return len(self._uses) - 1

    def undo(self, mark: int) -> None:
        """Drops the changes since the mark. The keys still count as used."""
        for uses in reversed(self._uses[mark:]):
            for draft, record in uses.values():
                draft.record = record

    def used(self, mark: int) -> dict[bytes, tuple[bytes, bytes]]:
        """The keys that were used since the mark, with their records then and now. It may pause."""
        since = reversed(self._uses[mark:])
        return {key: (record, draft.whole()) for uses in since for key, (draft, record) in paced_if_many(uses.items())}


class _OneDraft(Drafts):
    """Gives a step one key and no other."""

    def __init__(self, key: bytes, draft: Draft) -> None:
        self.bucket = draft.bucket
        self.wall_ms = draft.wall_ms
        self.now_ms = draft.now_ms
        self._uses = [{}]
        self._key = key
        self._draft = draft
        self.is_linearizable = draft.is_linearizable

    def open(self, key: bytes, changes: bool) -> Draft:
        if key != self._key:
            raise OutOfReach(self.bucket, key)
        return self._draft


class _Attempt(_OneDraft):
    """Gives a step only its reserved key, which is nearly always enough. It may add to earlier increments or pushes (B5).
    If that has to be undone, all steps of the hold run again, on the group."""

    _has_added = False

    def draft(self, key: bytes, changes: bool = False) -> Draft:
        draft = self.open(key, changes)
        if changes and draft.sum is not None:
            self._has_added = True
        else:
            self._uses[-1].setdefault(key, (draft, draft.record))
        return draft

    def undo(self, mark: int) -> None:
        if self._has_added:
            raise OutOfReach(self.bucket, self._key)
        super().undo(mark)

    def used(self, mark: int) -> dict[bytes, tuple[bytes, bytes]]:
        if self._has_added:
            raise OutOfReach(self.bucket, self._key)
        return super().used(mark)


class WideStep(Step):
    """A step that may use any key of its group. Its outcome is a reply."""

    _arguments: Arguments
    key: bytes  # one of the group
    is_several: bool  # type: ignore[misc]

    def names(self) -> None:
        """It may be about any member."""

    def run_in(self, drafts: Drafts) -> bytes:
        """If it raises anything, the caller drops its changes."""
        raise NotImplementedError

    def run(self, draft: Draft) -> bytes:
        """On `key` alone. If that is not enough, it raises OutOfReach."""
        draft.is_unbounded = True
        drafts = _Attempt(self.key, draft)
        try:
            return self.run_in(drafts)
        except BaseException:
            drafts.undo(0)
            raise
