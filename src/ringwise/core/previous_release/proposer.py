"""The proposer of a part. It waits for its coordinator twice: before its changes are proposed, and when they are chosen."""

from __future__ import annotations

from ringwise.core.consensus.agreement import Agreement
from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import Hold, Holds
from ringwise.core.consensus.proposer import TOO_SLOW, Proposer
from ringwise.core.consensus.read_set import ReadSet, Survey
from ringwise.core.consensus.used_key import UsedKey
from ringwise.core.consensus.write_set import WriteSet
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.errors import Busy, Failure, Flushed
from ringwise.core.operations.group import Outcome, WideStep
from ringwise.core.peers.chunks import decode_chunk, encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.previous_release.part import CONFIRMED, PREPARING, Part, PartStep
from ringwise.core.store.shared_state import SharedState
from ringwise.core.transactions.orders import ABORTED, PAUSED


class _PartReads(ReadSet):
    part: Part

    def _begin_run(self, wall_ms: int) -> None:
        super()._begin_run(wall_ms)
        self.part.is_anew = True

    def _run_wide(self, step: WideStep) -> Outcome:
        """The limits apply when its commands are complete."""
        return super()._run_wide(step) if self.part.stage is PREPARING else step.run_in(self)


class PartProposer(Proposer):
    def __init__(self, holds: Holds, keys: HeldKeys, shared: SharedState, hold: Hold, is_read: bool) -> None:
        super().__init__(holds, keys, shared, hold, is_read)
        step = hold.running[0].step
        assert isinstance(step, PartStep)
        self.reads = reads = _PartReads(holds, keys, shared, hold, is_read, self._promise_before_scan)
        self._part = reads.part = step.part

    @property
    def _is_replaced(self) -> bool:
        """Says whether something else runs in the place of the part."""
        return bool(self.reads.pending) or self.reads.ends_other_lane

    @property
    def _may_write_later(self) -> bool:
        return not self._is_replaced and self._part.stage is not PREPARING

    def _needs_promise(self, survey: Survey) -> bool:
        if self._agreement is None and survey.used:
            return self._hold.is_exact
        if self._agreement is not None and self._may_write_later:
            return bool(survey.uncompared)
        return super()._needs_promise(survey)

    def _prepare(self, compared: list[UsedKey], writes: bool, may_look: bool = True) -> bool:
        return super()._prepare(compared, writes or self._may_write_later, may_look=False)

    def _may_go_on(self, survey: Survey) -> bool:
        return (self._is_replaced or self._is_part_complete(self._part, survey.writes)) and super()._may_go_on(survey)

    def _accept(self, agreement: Agreement, writes: WriteSet) -> NodeId:
        part = self._part
        if self._is_replaced or part.is_last or not writes.proposed:
            return super()._accept(agreement, writes)
        part.is_synced, writes.is_alike, chunk = self.reads.is_linearizable, False, decode_chunk(writes.chunk)
        rows = zip(chunk.slots, chunk.rkeys, chunk.bases, chunk.records, strict=True)
        writes.chunk = encode_chunk(*zip(part.intent.as_row(), *rows, strict=True))
        stored_at = super()._accept(agreement, writes)
        self._wait_for_commit(part, agreement)
        return stored_at

    def _let_go(self) -> None:
        """An intent has its decision, so it needs no inquiry."""
        self._part.is_waiting = True
        if not self._part.is_last:
            self._hold.note_outcome(self._hold.failure)
        super()._let_go()

    def _is_part_complete(self, part: Part, writes: bool) -> bool:
        """Tells its replies, and runs further commands. Returns False if the owners have to compare these first."""
        reads = self.reads
        if isinstance(outcome := reads.outcomes[0] if reads.outcomes else Busy(TOO_SLOW), Failure):
            raise outcome
        if part.stage is PREPARING:
            part.check_replies(self)
            if writes and self._keys.pause.is_on:  # S8: the backup may wait for the other parts
                raise Busy(PAUSED)
            return True
        while True:
            part.wait_for_request(self)
            self._rounds = self._long_runs = 0
            self._run(reads.run_on_drafts)
            if not (part.defers and reads.outcomes == [CONFIRMED]):
                reads.note_expiries()
                return False

    def _wait_for_commit(self, part: Part, agreement: Agreement) -> None:
        if not part.wait_for_decision():
            agreement.end(is_stored=True)  # so the owners forget its intent
            self._agreement = None
            raise Busy(ABORTED)
        if self._hold.rkey[:BUCKET_BYTES] not in self._shared.buckets.live:
            raise Flushed
