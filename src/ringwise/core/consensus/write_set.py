"""The write of a group's steps (R12): the changes of a run (read_set.py) for the accept, and then as ordinary records."""

from __future__ import annotations

from collections.abc import Collection

from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import WRITING, Hold, Undecided
from ringwise.core.consensus.read_set import ReadSet
from ringwise.core.consensus.step_records import encode_if_whole, to_store
from ringwise.core.consensus.used_key import Afters, UsedKey
from ringwise.core.consistency import SYNCED, without_fallbacks
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.linearizable import has_mark, refuses
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.errors import Busy, Flushed
from ringwise.core.local.proposals import Proposals
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import OFFERED, Row, encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.replication.writes.batch import WriteBatch
from ringwise.core.slices import PACED_AT_ONCE, paced_if_many

NOT_STORED = "a key has changed its kind meanwhile; try again"


class WriteSet:
    """Of the last run. A failure is raised."""

    may_take_effect = False  # so a failure leaves the outcome unknown

    def __init__(self, reads: ReadSet, keys: HeldKeys, shared: SharedState, hold: Hold) -> None:
        self._reads, self._keys, self._shared, self._hold = reads, keys, shared, hold
        self._afters: Afters = []
        self._changed: Afters = []
        self.chunk = reads.pending  # for the accept; b"" if there is nothing to agree on
        self.proposed: Proposals = {}  # empty if the changes are those of an earlier holder
        self.is_alike = True  # the other owners can store the chunk at once

    def gather(self, used: list[UsedKey], is_agreed: bool) -> None:
        """It may pause."""
        reads, rows = self._reads, []
        for held in paced_if_many(used):
            self._afters.append((held, after := self._keys.with_tombstone(reads.drafts[held.key])))
            if after is held.record:
                continue
            self._changed.append((held, after))
            encode_if_whole(held.record, after)
            if is_agreed and not reads.pending:
                rows.append(self._row(held, after))
                self.proposed[held.rkey] = held.record, after
        if rows:
            self.chunk = encode_chunk(*zip(*rows, strict=True))
        self.is_alike &= len(used) <= PACED_AT_ONCE

    def _row(self, held: UsedKey, after: bytes) -> Row:
        self.is_alike &= held.is_alike
        if type(after) is bytes:
            return held.slot, held.rkey, held.record[:CHECKSUM_BYTES], after
        bridge(held.record, after)
        base, sent = collection_sync.as_sent(held.base_of(after), after)
        self.is_alike &= base != OFFERED  # an owner without the copy would store the rest
        return held.slot, held.rkey, base, sent

    def is_admitted(self) -> bool:
        """After the accept, it is too late to refuse the write. False if it has had to wait."""
        return not self._changed or self._batch_for([self._changed[0][0]]) is not None

    def _batch_for(self, changed: Collection[UsedKey]) -> WriteBatch | None:
        """None if it has had to wait."""
        reads = self._reads
        reads.awaited += 1
        if (batch := self._keys.batch_for_all(changed, reads.ended, is_chosen=self._hold.state is WRITING)) is None:
            reads.wait_for_all()
        else:
            reads.awaited -= 1
        return batch

    def undecided(self) -> Undecided | None:
        """What an inquiry can ask for, if the accept or the write has failed."""
        if not self.proposed:
            return None
        held, after = self._changed[0]
        is_traceable = self._hold.state is WRITING or held.rkey in self._keys.writes.batches.proposed
        return Undecided(held.key, held.rkey, held.record, after, is_traceable)

    def store_chosen(self, stored_at: NodeId) -> None:
        self._hold.begin_writing()
        self.may_take_effect = bool(self.proposed or self._reads.pending)
        level = without_fallbacks(self._hold.level)
        if self._reads.pending and any(has_mark(after) for _, after in self._afters):
            level = SYNCED
        for held, _ in self._afters:  # the step is settled only when owners have it, and a fallback node may be faster
            held.level = level
        for rkey, state in self._reads.late.items():
            self._shared.late_writes.keep(rkey, state)
        self.store(stored_at)

    def store(self, stored_at: NodeId) -> None:
        """As ordinary records, at W owners. Chosen changes stay pending until all are stored, so very many can go in parts."""
        hold, left = self._hold, self._afters
        at_once = PACED_AT_ONCE if hold.state is WRITING else len(left)
        while True:
            if self._store(left[:at_once], stored_at):
                self._reads.wait_for_all()
                if not (left := left[at_once:]):
                    return
                self._shared.long_steps.pause(hold.slot)
            if hold.rkey[:BUCKET_BYTES] not in self._shared.buckets.live:
                raise Flushed
            stored_at = b""

    def _store(self, afters: Afters, stored_at: NodeId) -> bool:
        """Returns False if it has had to wait, and has stored nothing."""
        hold, keys, reads, present = self._hold, self._keys, self._reads, dict[UsedKey, bytes]()
        for held, after in afters:
            if after is not held.record:
                if (record := self._shared.store.find(held.slot, held.rkey)) is None:  # a pin does not keep "absent"
                    self._shared.loader.wait_for(held.slot, held.rkey)
                    return False
                present[held] = record
        try:
            states = {held: self._merged(held, present[held], after) for held, after in afters if held in present}
        except PageUnreadable as fault:
            raise fault.failure from None
        if present:
            if (batch := self._batch_for(present)) is None:
                return False
            self._write(batch, stored_at, present, states)
        hold.begin_writing()
        for held, after in afters:
            if (held not in present or type(held.record) is not bytes) and held.record and keys.is_on_too_few(held):
                reads.awaited += 1
                keys.writes.confirm(held.key, after, held.level, held, 0, held.bucket)
            if held in present and held.key == hold.key:
                hold.begin_writing(after[:CHECKSUM_BYTES])
        if keys.acceptor.reservations.with_sets or reads.pending:
            self._raise_sets(afters)
        return True

    def _merged(self, held: UsedKey, present: bytes, after: bytes) -> bytes:
        """A plain SET may have changed this node's own record while the owners agreed."""
        has_changed = present is not held.local
        if has_changed and refuses(present, after):
            raise Busy(NOT_STORED)
        state = to_store(held.local, present, after) if has_changed or type(after) is not bytes else after
        if has_changed or held.others or self._reads.pending:
            self._shared.late_writes.keep_replaced(held.rkey, state, present)
        return state

    def _write(
        self, batch: WriteBatch, stored_at: NodeId, present: dict[UsedKey, bytes], states: dict[UsedKey, bytes]
    ) -> None:
        hold, batches = self._hold, self._keys.writes.batches
        if stored_at and batch.local and batch.need > 1:
            batch = batches.open_apart(batch, stored_at)
        elif not batch.local and self._shared.topology.stores(hold.peer, hold.slot):
            batch = batches.open_apart(batch, b"")  # T4: it has begun to give up its place, and still has a vote
        hold.begin_writing()
        self.may_take_effect, first = True, len(batch.rows)
        self._reads.awaited += len(states)
        for held, state in states.items():
            batches.add(batch, held.slot, held.rkey, present[held], state, held, 0)
            if batch.local:
                batches.proposed.pop(held.rkey, None)
        if len(states) > 1:
            batch.joined = batch.joined.union(range(first + 1, len(batch.rows)))

    def _raise_sets(self, afters: Afters) -> None:
        """R11: the plain SETs that the changes would hide are written again."""
        reservations, racing_sets = self._keys.acceptor.reservations, self._keys.racing_sets
        for held, after in afters:
            if after is not held.record and (
                overlapping := reservations.overlapping_set(held.rkey, self._hold.began_ms)
            ):
                racing_sets.raise_set(held, overlapping, after)
            if self._reads.pending and held.rkey in self._reads.passed:
                racing_sets.raise_passed_set(held, after)
