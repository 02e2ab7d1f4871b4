"""The write of a group's steps (R12): the changes of a run (read_set.py) for the accept, and then as ordinary records."""

from __future__ import annotations

from ringwise.core.consensus.key_queue import KeyQueue, Undecided
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.read_set import ReadSet
from ringwise.core.consensus.step_records import encode_if_whole
from ringwise.core.consensus.used_key import Afters, UsedKey
from ringwise.core.consistency import SYNCED, without_fallbacks
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.linearizable import has_linearizable_flag
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.errors import Flushed
from ringwise.core.local.proposals import Proposals
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import OFFERED, Row, encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.slices import PACED_AT_ONCE, paced_if_many


class WriteSet:
    """The changes that steps have made to their working copies. The methods may wait, and may raise a Failure."""

    may_take_effect = False  # So a failure leaves the outcome unknown.
    is_writing = False  # The changes are chosen, or their write has begun.
    written = b""  # This becomes `Ending.written`.

    def __init__(self, reads: ReadSet, keys: LeasedKeys, shared: SharedState, queue: KeyQueue) -> None:
        self._reads = reads
        self._keys = keys
        self._shared = shared
        self._queue = queue
        self._afters: Afters = []
        self._changed: Afters = []
        self.chunk = reads.pending  # The owners are asked to accept this. It is empty if there is nothing to agree on.
        self.proposed: Proposals = {}  # It is empty if the changes are those of an earlier leaseholder.
        self.is_alike = True  # The other owners can store the chunk at once.

    def gather(self, used: list[UsedKey], is_agreed: bool) -> None:
        """Collects the new records of these keys. If `is_agreed`, it also encodes the changes for the accept, into `chunk`."""
        reads = self._reads
        rows = []
        for key in paced_if_many(used):
            after = self._keys.with_tombstone(working_copy := reads.working_copies[key.key])
            if len(used) > 1:  # R11: a SET that arrives meanwhile may follow a write that has come after this step.
                key.floor = max(key.floor, working_copy.blind_stamp)
            self._afters.append((key, after))
            if after is key.record:
                continue
            self._changed.append((key, after))
            encode_if_whole(key.record, after)
            if is_agreed and not reads.pending:
                rows.append(self._row(key, after))
                self.proposed[key.row_key] = key.record, after
        if rows:
            self.chunk = encode_chunk(*zip(*rows, strict=True))
        self.is_alike &= len(used) <= PACED_AT_ONCE

    def _row(self, key: UsedKey, after: bytes) -> Row:
        self.is_alike &= key.is_alike
        if type(after) is bytes:
            return key.slot, key.row_key, key.record[:CHECKSUM_BYTES], after
        bridge(key.record, after)
        base, sent = collection_sync.as_sent(key.base_of(after), after)
        self.is_alike &= base != OFFERED  # An owner without the copy would store the rest.
        return key.slot, key.row_key, base, sent

    def is_admitted(self) -> bool:
        """Returns True if this node could write the changes now. If it is too busy, the call waits and returns False. Raises a
        Failure if the write would be refused, which is no longer possible after the accept.
        """
        if not self._changed:
            return True
        key = self._changed[0][0]
        reads = self._reads
        reads.expect(1)
        if is_admitted := self._keys.admits(key, reads.ended, key):
            reads.ended()
        reads.wait_for_all()
        return is_admitted

    def undecided(self) -> Undecided | None:
        """Returns the first proposed change, or None if there is none. If the outcome is unknown, an `Inquiry` looks for that
        change.
        """
        if not self.proposed:
            return None
        key, after = self._changed[0]
        is_traceable = self.is_writing or key.row_key in self._shared.proposals
        return Undecided(key.key, key.row_key, key.record, after, is_traceable)

    def note_unknown_accept(self) -> None:
        self.may_take_effect = True

    def store_chosen(self, stored_at: NodeId) -> None:
        """Stores changes that a majority has accepted, as `store` does, but without fallback nodes."""
        reads = self._reads
        self.is_writing = True
        self.may_take_effect = bool(self.proposed or reads.pending)
        level = without_fallbacks(self._queue.lease.level)
        if reads.pending and any(has_linearizable_flag(after) for _, after in self._afters):
            level = SYNCED
        for key, _ in self._afters:  # The step is settled only when owners have it, and a fallback node may be faster.
            key.level = level
        for row_key, state in reads.late.items():
            self._shared.late_writes.keep(row_key, state)
        self.store(stored_at)

    def store(self, stored_at: NodeId) -> None:
        """Writes the changes to W owners, and waits for that. `stored_at` is an owner that has them already, or b"". Very many
        chosen changes are written in portions, which is safe because they stay pending until all are stored.
        """
        queue = self._queue
        left = self._afters
        at_once = PACED_AT_ONCE if self.is_writing else len(left)
        while True:
            if self._begin_writes(left[:at_once], stored_at):
                self._reads.wait_for_all()
                if not (left := left[at_once:]):
                    return
                self._shared.long_steps.pause(queue.slot)
            if queue.row_key[:BUCKET_BYTES] not in self._shared.buckets.live:
                raise Flushed
            stored_at = b""

    def _begin_writes(self, afters: Afters, stored_at: NodeId) -> bool:
        """Begins the writes of these keys. Returns False if it has had to wait instead, and has written nothing."""
        keys = self._keys
        reads = self._reads
        queue = self._queue
        changes = [(key, key.local, after) for key, after in afters if after is not key.record]
        if changes:
            reads.expect(len(changes))
            if not keys.chosen.store(changes, stored_at, queue.lease.began_ms, reads.ended, self.is_writing):
                reads.expect(1 - len(changes))  # Only one outcome comes then.
                reads.wait_for_all()
                return False
            self.may_take_effect = True
        self.is_writing = True
        for key, after in afters:
            is_changed = after is not key.record
            # R2: W owners need all that the replies rest on. A write has only the changes of a large record.
            is_large = type(key.record) is not bytes
            # A read of a large record shows only what this node lacks. So it does not tell who has the pending changes.
            is_in_doubt = is_large and bool(reads.pending)
            if (not is_changed or is_large) and key.record and (is_in_doubt or keys.is_on_too_few(key)):
                reads.expect(1)
                keys.writes.repairs.confirm(key.key, after, key.level, key, 0, key.bucket)
            if is_changed and key.key == queue.key:
                self.written = after[:CHECKSUM_BYTES]
            if reads.pending and key.row_key in reads.passed:
                keys.racing_sets.raise_passed_set(key, after)
        return True
