"""The keys of a group while steps change them (R12).

A *group* is the keys with one hash tag, or all keys of a grouped bucket. They have the same owners and one reservation, so a step
may use any of them, and need not name them first.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.errors import Busy, Refused
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.table import COMMANDS, Step

Outcome = bytes | tuple[bytes, bytes]  # a reply, or the records before and after an operation

NOT_NOW = "other scripts have used up the time of this turn, nothing was done; try again"


class Interrupted(BaseException):
    """Ends a step at once. No command and no script catches it, and the changes of the step are dropped."""


class OutsideGroup(Interrupted):
    def __init__(self, key: bytes) -> None:
        self.key = key


class InRegister(Interrupted):
    """The key is linearizable, or the step would make it so."""

    def __init__(self, key: bytes) -> None:
        self.key = key


class Later(Interrupted):
    """The step has to wait until other clients have been served."""


class NoStep(Refused):
    """These commands cannot be one step. Those that can do without run one after another."""

    code = "CROSSSLOT"


def no_step(bucket: Bucket, reason: str) -> NoStep:
    if bucket.grouped:
        return NoStep(reason)
    label = bucket.label if bucket.number else "1"
    url = f"with /{label} at the end of the client's URL" if label.isdigit() else f"after SELECT {label}"
    remedy = f"any keys work together in a grouped bucket, {url}: ringwise bucket set {label} --grouped"
    return NoStep(f"{reason}; {remedy}")


def refusal_of(bucket: Bucket, interruption: Interrupted) -> Refused:
    if isinstance(interruption, InRegister):
        return no_step(bucket, "a linearizable key, such as one made by SET NX, cannot share a step with other keys")
    return no_step(bucket, "the keys of a script or of a watched transaction need the same {hashtag}")


class Drafts:
    """A subclass implements `open`. All drafts have one time."""

    is_sloppy = False  # a fallback node has counted for a read (R2)
    is_reserved = True  # False at a level that reads less than a majority, or without one (R11)
    in_register = False

    def __init__(self, bucket: Bucket, wall_ms: int, now_ms: int) -> None:
        self.bucket, self.wall_ms, self.now_ms = bucket, wall_ms, now_ms
        # For each mark: the keys that were used since, with their records then. Those in between are not kept alive.
        self._uses: list[dict[bytes, tuple[Draft, bytes]]] = [{}]

    def open(self, key: bytes, changes: bool) -> Draft:
        """Raises OutsideGroup or InRegister."""
        raise OutsideGroup(key)

    def keys(self) -> list[bytes]:
        """All that exist in the bucket. Raises a Failure."""
        raise no_step(self.bucket, "a script cannot list keys that are spread over the cluster")

    def draft(self, key: bytes, changes: bool = False) -> Draft:
        draft = self.open(key, changes)
        self._uses[-1].setdefault(key, (draft, draft.record))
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
        """The keys that were used since the mark, with their records then and now."""
        since = reversed(self._uses[mark:])
        return {key: (record, draft.record) for uses in since for key, (draft, record) in uses.items()}


class _OneDraft(Drafts):
    """Gives a step one key and no other, as a register does."""

    in_register = True

    def __init__(self, key: bytes, draft: Draft) -> None:
        self.bucket, self.wall_ms, self.now_ms, self._uses = draft.bucket, draft.wall_ms, draft.now_ms, [{}]
        self._key, self._draft = key, draft

    def open(self, key: bytes, changes: bool) -> Draft:
        if key != self._key:
            raise OutsideGroup(key)
        return self._draft


class _Attempt(_OneDraft):
    """Gives a step only its reserved key, which is nearly always enough. It may add to earlier increments or pushes (B5).
    If that has to be undone, all steps of the turn run again, on the group."""

    in_register = _has_added = False

    def draft(self, key: bytes, changes: bool = False) -> Draft:
        draft = self.open(key, changes)
        if changes and draft.sum is not None:
            self._has_added = True
        else:
            self._uses[-1].setdefault(key, (draft, draft.record))
        return draft

    def undo(self, mark: int) -> None:
        if self._has_added:
            raise Interrupted
        super().undo(mark)

    def used(self, mark: int) -> dict[bytes, tuple[bytes, bytes]]:
        if self._has_added:
            raise Interrupted
        return super().used(mark)


class WideStep(Step):
    """A step that may use any key of its group."""

    __slots__ = ("is_several", "key")

    key: bytes  # one of the group

    def names(self) -> None:
        """It may be about any member."""

    def run_in(self, drafts: Drafts) -> Outcome:
        """If it raises anything, the caller drops its changes."""
        raise NotImplementedError

    def run(self, draft: Draft) -> bytes:
        """On `key` alone. If it needs more, it raises Interrupted where the key is reserved, and is refused in a register."""
        draft.is_unbounded = True
        drafts = (_Attempt if draft.in_turn else _OneDraft)(self.key, draft)
        try:
            return cast("bytes", self.run_in(drafts))
        except BaseException as error:
            drafts.undo(0)
            if draft.in_turn or not isinstance(error, Interrupted):
                raise
            refusal = Busy(NOT_NOW) if isinstance(error, Later) else refusal_of(draft.bucket, InRegister(self.key))
            raise refusal from None

    def sent(self) -> Step:
        """As it came."""
        return self


class OnOneKey(WideStep):
    """A step on one key that is in a group."""

    __slots__ = ("_step",)

    def __init__(self, key: bytes, step: Step) -> None:
        self.name, self.key, self.is_several, self._step = step.name, key, False, step

    def parts(self) -> Sequence[bytes]:
        return self._step.parts()

    def run_in(self, drafts: Drafts) -> Outcome:
        """It needs no undo, so successive increments or pushes still become one change (B5)."""
        draft = drafts.open(self.key, changes=True)
        before = b"" if self.name == COMMANDS else draft.record
        reply = self._step.run(draft)
        return (before, draft.record) if reply is None else reply

    def sent(self) -> Step:
        return self._step
