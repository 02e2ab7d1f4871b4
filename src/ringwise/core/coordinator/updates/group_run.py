"""Runs the steps of a group's hold (group_hold.py) on this node's copies, and notes which keys they use (R12).

A run has no effect. It is a guess until the owners have compared its keys, and begins again whenever one of them differs.
Changes of an earlier holder that are still pending take the place of the steps.
"""

from __future__ import annotations

from ringwise.core.coordinator.transactions.part import Part, PartStep
from ringwise.core.coordinator.updates.agreement import merge_pending
from ringwise.core.coordinator.updates.held_keys import HeldKeys
from ringwise.core.coordinator.updates.hold import HELD, Hold, Holds, Waiting
from ringwise.core.coordinator.updates.step_records import exists, is_same_record, size_of_change
from ringwise.core.coordinator.updates.used_key import Group, UsedKey
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.field_times import revives_field
from ringwise.core.data.merging.linearizable import has_mark, is_linearizable
from ringwise.core.data.merging.register import is_register
from ringwise.core.data.record import size_of
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import Failure, Refused
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Drafts, NeedsMore, Outcome, WideStep
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.marking import mark
from ringwise.core.operations.table import COMMANDS, MISTAKES, Step, failure_of
from ringwise.core.replica.large_writes import LARGE_BYTES
from ringwise.core.replica.shared_state import SharedState
from ringwise.core.slices import PACED_AT_ONCE, paced_if_many

# Of one step, as many as a full MULTI can make, and of the steps before it in its hold. Together they fit into a frame.
CHANGES_BYTES_MAX, SHARED_BYTES_MAX = 48 * 1024 * 1024, 4 * 1024 * 1024


class GroupRun(Drafts):
    """The drafts and the outcomes of the last run, and the keys that any run has used."""

    # Python finds only 30 attributes quickly without slots.
    __slots__ = (
        "_group", "_held", "_hold", "_holds", "_is_guess", "_marks", "_shared", "_size", "drafts", "ends_other_lane", "guesses",
        "is_confirmed", "is_name_read", "is_outdated", "is_pinned", "lacking", "late", "listed", "outcomes", "own_part", "passed",
        "pending", "unstaged", "used_keys", "wants_list",
    )  # fmt: skip

    def __init__(
        self, group: Group, holds: Holds, held: HeldKeys, shared: SharedState, hold: Hold, is_read: bool
    ) -> None:
        self._group: Group | None = group
        self._holds, self._held, self._shared, self._hold = holds, held, shared, hold
        self.is_name_read = is_read  # the key with the name of the group, by the grants
        self.used_keys: dict[bytes, UsedKey] = {}
        self.listed: list[bytes] | Failure | None = None
        self.is_reserved, self.is_linearizable, self._marks = bool(hold.owners), hold.level.synced, False
        self.pending = b""  # changes of an earlier holder, which run in the place of the steps
        self.late: dict[bytes, bytes] = {}  # those of them whose keys have become linearizable (V10)
        self.own_part = step.part if isinstance(step := hold.running[0].step, PartStep) else None
        self.ends_other_lane = False  # it runs no steps, and they begin again afterwards
        self.is_pinned = False

    @property
    def part(self) -> Part | None:
        """Of a step across groups (R17), unless something else runs in its place."""
        return None if self.pending or self.ends_other_lane else self.own_part

    # -- what the steps see

    def open(self, key: bytes, changes: bool) -> Draft:
        """HOT"""
        hold, bucket = self._hold, self.bucket
        if (held := self.used_keys.get(key)) is None:
            if not bucket.grouped and bucket.group_of(key) != hold.key:
                raise NeedsMore(key)
            rkey, is_read = bucket.heads[len(key)] + key, self.is_name_read and key == hold.key
            assert self._group is not None, "no step runs after its hold has ended"
            held = self.used_keys[key] = UsedKey(self._group, hold, key, hold.slot, rkey, bucket, hold.level, is_read)
        if (draft := self.drafts.get(key)) is None:
            if self.is_pinned:
                self._shared.store.pin(held.rkey)
            local = held.local = self._shared.store.find(held.slot, held.rkey)
            if held.others and self.is_linearizable and is_register(held.others) and not has_mark(local or b""):
                record = held.others  # what a majority has, this node included
            else:
                record = versions.merge(local or b"", held.others) if held.others else local or b""
            if (held.has_votes or is_linearizable(record)) and not self._may_use_linearizable:
                raise NeedsMore(key, is_linearizable=True)
            draft = self._held.draft_of(held, record, held.others != b"", hold)
            if self.own_part is not None:  # its commands come in several turns
                draft.wall_ms = draft.now_ms = self.now_ms
            if (
                held.is_remnant
                and not is_linearizable(record)
                and (not self.pending if self.is_linearizable else record)
            ):
                draft.record = self._held.without_remnant(record)
            if self.is_linearizable and not self.pending:
                self._held.make_linearizable(draft, held.rkey)
            self.drafts[key] = draft
        if self._marks:
            draft.marks = True
        if changes:
            held.is_target = True
        if not held.is_read or held.may_be_evicted:
            self._is_guess = True
        return draft

    @property
    def _may_use_linearizable(self) -> bool:
        """Pending changes need no level: they were chosen, or are now."""
        return self.is_linearizable or bool(self.pending)

    def keys(self) -> list[bytes]:
        if not self.bucket.grouped:
            return super().keys()
        if isinstance(self.listed, Failure):
            raise self.listed
        self.wants_list = self.listed is None
        self._is_guess |= self.wants_list
        listed = [key for key in self.listed or () if key not in self.drafts]
        return listed + [key for key, draft in self.drafts.items() if draft.visible() is not None]

    # -- running

    def run_steps(self) -> None:
        hold, wall_ms = self._hold, self._shared.now.wall_ms
        assert hold.state is HELD
        Drafts.__init__(self, hold.bucket, self._shared.now.slowest_ms if self.is_linearizable else wall_ms, wall_ms)
        self.drafts: dict[bytes, Draft] = {}
        self.is_outdated = self.wants_list = False
        if self.own_part is not None:
            self.own_part.is_anew = True
        self.run_on_drafts()

    def run_on_drafts(self) -> None:
        hold = self._hold
        self.outcomes: list[Outcome | Failure | None] = []  # None: the step runs again later
        self.guesses: list[Waiting] = []  # steps that have used what is not read yet
        self._size = 0
        self.unstaged: Unstaged | None = None  # has ended the last step, whose outcome is None
        # A majority has kept its promise since this run, so no later step has come before it.
        self.is_confirmed = False
        if self.pending:
            self._is_guess = False
            staged, evicted_upto = self._held.copying.local, self._held.evicted_upto(hold)
            self.late, self.lacking, self.passed = merge_pending(self, self.pending, staged, evicted_upto)
        if self.pending or self.ends_other_lane:
            return
        for waiting in hold.running:
            self._is_guess, self._marks = False, waiting.asked.linearizable
            outcome = self._outcome(waiting, waiting.step) if waiting.level.code == hold.level.code else None
            if waiting.level.code != hold.level.code:  # it needs a linearizable reservation
                break
            self.outcomes.append(outcome)
            if self._is_guess:
                self.guesses.append(waiting)
            if self._size > SHARED_BYTES_MAX or self.unstaged:
                break
        self.keep(len(self.outcomes))

    def run_long(self) -> None:
        """A collection that travels as a whole keeps its bytes for the write, which could not pause while it makes them."""
        self.run_steps()
        for key, draft in paced_if_many(self.drafts.items()):
            before, after = self.used_keys[key].record, draft.record
            if isinstance(after, IndexedCollection) and size_of_change(before, after) == size_of(after) >= LARGE_BYTES:
                after.encoded(may_pause=True)

    def keep(self, count: int) -> None:
        """The other steps wait for the next reservation."""
        hold = self._hold
        hold.running, hold.waiting[:0] = hold.running[:count], hold.running[count:]

    def _outcome(self, waiting: Waiting, step: Step) -> Outcome | Failure | None:
        """A step on one key needs no undo, so successive increments or pushes still become one change (B5). HOT"""
        try:
            if isinstance(step, WideStep):
                return self._run_wide(step)
            draft = self.open(waiting.key, not step.only_reads)
            before = draft.whole() if self._marks or step.name != COMMANDS else b""
            outcome = step.run(draft) or (before, draft.whole())
            if self._marks and draft.whole() is not before:
                mark(draft)
        except NeedsMore as needs:
            if not needs.is_linearizable:
                return needs.refusal(self.bucket)
            self._holds.make_linearizable(waiting, self.bucket, needs.marks)
            return None
        except Unstaged as unstaged:
            self.unstaged = unstaged.with_traceback(None)
            return None
        except Failure as failure:
            return failure
        except MISTAKES as mistake:
            return failure_of(mistake, self._shared.conditions)
        if (
            draft.sum is None
            and type(after := draft.whole()) is bytes
            and after is not self.used_keys[waiting.key].record
        ):
            self._size += len(after)
        return outcome

    def _run_wide(self, step: WideStep) -> Outcome:
        begin = 0 if step.is_part else self.mark()
        try:
            reply = step.run_in(self)
            used = self.used(begin)
            if (size := sum([size_of_change(*each) for each in paced_if_many(used.values())])) > CHANGES_BYTES_MAX:
                raise Refused(f"a transaction may change {CHANGES_BYTES_MAX} bytes, and this one would change {size}")
        except (Failure, NeedsMore, *MISTAKES):
            self.undo(begin)
            raise
        for key, (before, after) in paced_if_many(used.items()) if self._marks else ():
            if after is not before:
                mark(self.drafts[key])
        self._size += size
        return reply

    # -- after a run

    def note_expiries(self) -> None:
        """A GET does not wait for the steps. So it may have seen a key or a field expire, which they must not bring back."""
        then_ms, now_ms = self.wall_ms, self._shared.now.wall_ms
        for key, draft in () if self.bucket.grouped or self.pending else paced_if_many(self.drafts.items()):
            if is_linearizable(self.used_keys[key].record):  # a GET leaves its expiry to a step
                continue
            if (before := self.used_keys[key].record) and draft.record is not before and not exists(before, now_ms):
                self.is_outdated |= exists(before, then_ms) and exists(draft.record, now_ms)
            elif draft.record is not before:
                self.is_outdated |= revives_field(before, draft.record, then_ms, now_ms)

    def still_counts(self, held: UsedKey, record: bytes | None) -> bool:
        """Whether the run stands, although this node has this record now. A SET that it has not seen is later (R11). So a step
        on very many keys, which would never find all of them unchanged, begins again only for those that it changes."""
        draft = self.drafts[held.key]
        is_only_read = draft.record is held.record and draft.evicted_stamp is None
        if is_only_read and len(self.drafts) > PACED_AT_ONCE and record is not None and held.local is not None:
            return True
        return is_same_record(record, held.local or b"")

    def is_to_share(self, held: UsedKey) -> bool:
        """V3: owners that lack some patches of a large string get these first, so that the step needs only its own."""
        if held.shared is not None or type(held.record) is not LargeString:
            return False
        after = self.drafts[held.key].record
        return after is not held.record and type(after) is LargeString

    def pin(self) -> None:
        """Before a wait. If the cache evicted a record meanwhile, the steps would have to run again."""
        self.is_pinned = True
        for key in self.drafts:
            self._shared.store.pin(self.used_keys[key].rkey)

    def let_go(self) -> None:
        """The hold and the keys refer to each other, so only the garbage collector could free them otherwise."""
        self._group, self.used_keys = None, {}
