"""The write of a group's steps (R12): the changes of a run (group_run.py) for the accept, and then as ordinary records."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple, Protocol

from ringwise.core.consistency import SYNCED, without_fallbacks
from ringwise.core.coordinator.updates.group_run import GroupRun
from ringwise.core.coordinator.updates.held_keys import HeldKeys
from ringwise.core.coordinator.updates.hold import WRITING, Hold
from ringwise.core.coordinator.updates.step_records import to_store
from ringwise.core.coordinator.updates.used_key import Afters, Group, UsedKey
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.linearizable import has_mark, refuses
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.errors import Busy, Flushed
from ringwise.core.peers.chunks import OFFERED, encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.replica.proposals import Proposals
from ringwise.core.replica.shared_state import SharedState
from ringwise.core.slices import PACED_AT_ONCE, paced_if_many

NOT_STORED = "a key has changed its kind meanwhile; try again"


class Changes(NamedTuple):
    afters: Afters
    chunk: bytes  # for the accept; b"" if there is nothing to agree on
    proposed: Proposals  # empty if the changes are those of an earlier holder
    is_alike: bool  # the other owners can store it at once


def changes_of(run: GroupRun, keys: HeldKeys, used: list[UsedKey], is_agreed: bool) -> Changes:
    """Raises Later and PageUnreadable."""
    afters, rows, proposed, is_alike = [], [], {}, True
    proposes = is_agreed and not run.pending
    for held in paced_if_many(used):
        afters.append((held, after := keys.with_tombstone(run.drafts[held.key])))
        if proposes and after is not held.record:
            if type(after) is bytes:
                rows.append((held.slot, held.rkey, held.record[:CHECKSUM_BYTES], after))
            else:
                bridge(held.record, after)
                rows.append((held.slot, held.rkey, *collection_sync.as_sent(held.base_of(after), after)))
                is_alike = is_alike and rows[-1][2] != OFFERED  # an owner without the copy would store the rest
            proposed[held.rkey], is_alike = (held.record, after), is_alike and held.is_alike
    if rows and (part := run.part) is not None and not part.is_last:
        part.is_synced, is_alike = run.is_linearizable, False
        rows.insert(0, part.intent.as_row())
    changes = encode_chunk(*zip(*rows, strict=True)) if rows else run.pending
    return Changes(afters, changes, proposed, is_alike and len(used) <= PACED_AT_ONCE)


class Writer(Group, Protocol):
    """The hold whose changes are stored (group_hold.py)."""

    awaited: int  # calls of `ended` or `failed` that are still to come
    has_changes: bool  # some may take effect, so a failure leaves the outcome unknown


class GroupWrite:
    """It ends with one call of the group's `ended` or `failed`, beside those that it adds to `awaited`."""

    def __init__(
        self, group: Writer, run: GroupRun, held: HeldKeys, shared: SharedState, hold: Hold, afters: Afters
    ) -> None:
        self._group, self._run, self._held, self._shared, self._hold = group, run, held, shared, hold
        self._afters = afters

    def store_chosen(self, stored_at: NodeId) -> None:
        self._hold.state = WRITING
        level = without_fallbacks(self._hold.level)
        if self._run.pending and any(has_mark(after) for _, after in self._afters):
            level = SYNCED
        for held, _ in self._afters:  # the step is settled only when owners have it, and a fallback node may be faster
            held.level = level
        for rkey, state in self._run.late.items():
            self._shared.late_writes.keep(rkey, state)
        self.store(stored_at)

    def store(self, stored_at: NodeId, start: int = 0) -> None:
        """As ordinary records. A plain SET may have changed this node's own while the owners agreed. Chosen changes stay
        pending until all are stored, so very many can go in parts."""
        hold, keys, find, batch = self._hold, self._held, self._shared.store.find, None
        end = start + PACED_AT_ONCE if hold.state is WRITING else len(self._afters)
        afters, again = self._afters[start:end], partial(self.store, b"", start)
        if start and (hold.failure is not None or hold.rkey[:BUCKET_BYTES] not in self._shared.buckets.live):
            self._group.failed(hold.failure or Flushed())
            return
        present = {held: find(held.slot, held.rkey) for held, after in afters if after is not held.record}
        others = {held: record for held, record in present.items() if record is not held.local or record is None}
        if cold := [held for held, record in others.items() if record is None]:  # a pin does not keep "absent"
            self._shared.loader.load(hold.slot, cold[0].rkey, again, self._group.failed)
            return
        if others and any(refuses(others.get(held) or b"", after) for held, after in afters):
            self._group.failed(Busy(NOT_STORED))
            return
        states: dict[UsedKey, bytes] = {}
        try:  # before the first one is stored
            for held, after in afters:
                if (type(after) is not bytes or held in others) and after is not held.record:
                    states[held] = to_store(held.local or b"", present[held] or b"", after)
                if (held.others or held in others or self._run.pending) and after is not held.record:
                    self._shared.late_writes.keep_replaced(held.rkey, states.get(held, after), present[held] or b"")
        except PageUnreadable as fault:
            self._group.failed(fault.failure)
            return
        if present and (batch := keys.batch_for_all(present, again, is_chosen=hold.state is WRITING)) is None:
            return
        if batch is not None and stored_at and batch.local and batch.need > 1:
            batch = keys.writes.batches.open_apart(batch, stored_at)
        elif batch is not None and not batch.local and self._shared.topology.stores(hold.peer, hold.slot):
            # T4: it has begun to give up its place, and still has a vote.
            batch = keys.writes.batches.open_apart(batch, b"")
        hold.state, self._group.has_changes = WRITING, self._group.has_changes or batch is not None
        first, batches = len(batch.rows) if batch else 0, keys.writes.batches
        self._group.awaited += len(present)
        for held, after in afters:
            is_changed = after is not held.record
            if batch is not None and is_changed:
                if held.key == hold.key:
                    hold.written = after[:CHECKSUM_BYTES]
                batches.add(batch, held.slot, held.rkey, present[held] or b"", states.get(held, after), held, 0)
                if batch.local:
                    batches.proposed.pop(held.rkey, None)
            if (not is_changed or type(held.record) is not bytes) and held.record and keys.is_on_too_few(held):
                self._group.awaited += 1
                keys.writes.confirm(held.key, after, held.level, held, 0, held.bucket)
        if batch is not None:
            batch.joined = batch.joined.union(range(first + 1, len(batch.rows)))
        for held, after in afters if keys.acceptor.reservations.with_sets else ():
            if held in present and (
                overlapping := keys.acceptor.reservations.overlapping_set(held.rkey, hold.began_ms)
            ):
                keys.racing_sets.raise_set(held, overlapping, after)
        for held, after in afters if self._run.pending else ():
            if held.rkey in self._run.passed:
                keys.racing_sets.raise_passed_set(held, after)
        if end < len(self._afters):
            self._shared.long_steps.in_later_turn(hold.slot, partial(self.store, b"", end))
        else:
            self._group.ended()
