"""Decides when the acknowledgements count that report a greater stamp than that of a SET (V5). These are *objections*.

The SET is then *hidden*, and is written again with a newer stamp (shadowed.py). It is *contested* if an update may have read its
value meanwhile, because a second write would then apply it twice. So objections count last, once no other owner is worth waiting
for. If the other owners are enough for W, the SET is not written again: that would undo an update which has read it there.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence

from ringwise.core.data.merging import shadowing
from ringwise.core.leases.granter import Granter
from ringwise.core.local.proposals import has_found
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId, WriteReply
from ringwise.core.replication.writes.batch import WriteBatch, WriteBatches, WriteRequest


class Objections:
    def __init__(self, shared: SharedState, batches: WriteBatches, granter: Granter) -> None:
        self._peers = shared.peers
        self._store = shared.store
        self._now = shared.now
        self._batches = batches
        self._granter = granter
        self._objected: dict[int, WriteBatch] = {}  # by id: batches whose objections wait for a slow owner
        self._deadlines = shared.timers.watch(self._objected, 0, self._check)

    def count(self, request: WriteRequest, reply: WriteReply, fresh: Sequence[int]) -> None:
        """Counts an owner's acknowledgement of the writes at the ordinals `fresh`, and saves its objections for later."""
        batch = request.batch
        shadowed = {request.ordinals[at] for at, _ in reply.higher}
        if shadowed:
            batch.objections += ((request, reply, [i for i in fresh if i in shadowed]),)
            self._objected[batch.id] = batch
            self._deadlines.note_new()
        batch.counter.count(batch, request.owner, [i for i in fresh if i not in shadowed])
        self.count_unless_waiting(batch)

    def count_unless_waiting(self, batch: WriteBatch) -> Container[int]:
        """Counts a batch's objections, except for the SETs that still wait for other owners. Returns the ordinals of those
        SETs.
        """
        waiting = self._waiting_sets(batch)
        self._count_objections(batch, waiting)
        return waiting

    def _waiting_sets(self, batch: WriteBatch) -> Container[int]:
        if not (batch.objections and batch.blind):
            return ()
        if batch.lacks_owner:
            return self._contested(batch)
        if all(each.peer in batch.replicas.distant for each in batch.pending):
            return ()
        return {ordinal for _, _, ordinals in batch.objections for ordinal in ordinals}

    def _count_objections(self, batch: WriteBatch, spared: Container[int]) -> None:
        """Counts the objections to all writes but the `spared` ones, and notes their greater stamps."""
        objections = batch.objections
        batch.objections = ()
        stamps = batch.greater_stamps
        objectors = defaultdict[int, set[NodeId]](set)
        for request, _, ordinals in objections:
            for ordinal in ordinals:
                objectors[ordinal].add(request.owner)
        for request, reply, ordinals in objections:
            for at, stamp in reply.higher:
                if (ordinal := request.ordinals[at]) not in spared:
                    stamps[ordinal] = max(stamp, stamps.get(ordinal, 0))
                    if batch.blind:
                        self._note_contest(batch, ordinal, reply, at, objectors[ordinal])
            if left := [i for i in ordinals if i in spared]:
                batch.objections += ((request, reply, left),)
        for request, _, ordinals in objections:
            batch.counter.count(batch, request.owner, [i for i in ordinals if i not in spared])

    def _note_contest(
        self, batch: WriteBatch, ordinal: int, reply: WriteReply, at: int, objectors: set[NodeId]
    ) -> None:
        """Adds a hidden SET to `batch.contested` if an update may have read it. `at` is the SET's ordinal in `reply`."""
        row_key = batch.row_keys[ordinal]
        replicas = batch.sets[ordinal]
        if batch.need > 2 and len(objectors) < len(replicas.writers) - 1:
            named = {each for other, each in zip(reply.contested, reply.leaseholders, strict=False) if other == at}
            if own := self._granter.leaseholder_of(row_key):
                named.add(own)
            # If the other owners are no majority, an objector has granted the lease of each update that can read the SET.
            are_others_few = 2 * (len(replicas.writers) - len(objectors)) <= len(replicas.owners)
            can_tell = are_others_few and named <= {self._peers.me, *objectors}
            if named and not (can_tell and self._is_unread_here(batch, ordinal)):
                batch.contested += ((ordinal, batch.may_follow_greater_stamp(ordinal)),)
        elif not batch.below_majority:
            # The leaseholder is this node or an owner that objects, so it can tell.
            is_told = (at, b"") in zip(reply.contested, reply.leaseholders, strict=False)
            if is_told or has_found(
                self._batches.proposed, row_key, batch.records[ordinal], batch.greater_stamps[ordinal]
            ):
                batch.contested += ((ordinal, False),)

    def _is_unread_here(self, batch: WriteBatch, ordinal: int) -> bool:
        """Returns whether this node still has the hidden SET, and no update of its own has read it."""
        row_key = batch.row_keys[ordinal]
        record = batch.records[ordinal]
        local = self._store.find(batch.slots[ordinal], row_key)
        if not local or shadowing.is_replaced(record, local):
            return False
        return not has_found(self._batches.proposed, row_key, record, batch.greater_stamps[ordinal])

    def _contested(self, batch: WriteBatch) -> set[int]:
        """Returns the ordinals of the hidden SETs that have to wait, because an update may have read them at a silent owner.

        Such a SET waits until that owner answers, or until a later write replaces the SET here. With W above two, even a
        replaced SET waits until the answers show that no majority had the greater stamp before it began. If the silent owner
        seems to be down, a SET waits only if that owner has the key's lease, or an update has replaced the SET on another
        node.
        """
        found = set()
        objectors = {self._peers.me, *(request.peer for request, _, _ in batch.objections)}
        for request, reply, _ in batch.objections if batch.blind else ():
            for at, _ in reply.higher:
                i = request.ordinals[at]
                leaseholders = {
                    each for ordinal, each in zip(reply.contested, reply.leaseholders, strict=False) if ordinal == at
                }
                if (own := self._granter.leaseholder_of(batch.row_keys[i])) and own not in leaseholders:
                    reply.contested.append(at)  # the write of that update may come later than its release
                    reply.leaseholders.append(own)
                    leaseholders.add(own)
                is_doubtful = leaseholders - objectors - batch.tally.answered(i) if batch.lacks_owner else leaseholders
                local = self._store.find(batch.slots[i], batch.row_keys[i]) if is_doubtful else None
                needs_answers = batch.need > 2 and not batch.lacks_owner and batch.may_follow_greater_stamp(i)
                if local and (needs_answers or not shadowing.is_replaced(batch.records[i], local)):
                    found.add(i)
        return found

    def _check(self, batch: WriteBatch) -> float:
        """Counts a batch's objections to uncontested SETs once the other owners' answers are overdue. Returns that deadline."""
        slow_ms = batch.started_ms + self._peers.hedge_ms(())
        if not (batch.objections and batch.id in self._batches.sent):
            del self._objected[batch.id]
        elif slow_ms <= self._now.now_ms:
            self._count_objections(batch, self._contested(batch))
        return slow_ms
