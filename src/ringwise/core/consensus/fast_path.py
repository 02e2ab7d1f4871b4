"""The fast path of the agreement (R12), for steps on one key while nothing is in doubt. It takes two round trips.

    the grant brings a promise and a checksum ─▶ the steps run ─▶ this node accepts the change ─▶ so does the other owner,
        which stores it at once ─▶ this node stores it, and sends it to the third one ─▶ settled, with the release

The ballots, votes and rows are those of agreement.py. So whatever is unusual goes to proposer.py before anything is proposed,
and the next leaseholder finishes or drops a step that was cut short. The accepts of a turn share their rounds (rounds.py).

The receipt of a lone step (R19) is a second row of its change. The promise tells that the other owner has no such receipt yet.

Invariant: no step is open at the other owner when it promises, nor at this node when it accepts, and none has ended here in
between. So two equal checksums are a read. tests/core/leases/test_late_leaseholder_model.py checks these rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial

from msgspec import Struct

from ringwise.core.consensus.chosen import Change, Writer
from ringwise.core.consensus.key_queue import AGAIN, DONE, End, Ending, KeyQueue, Undecided
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.rounds import Round
from ringwise.core.consensus.short_cut import ShortCut
from ringwise.core.consensus.step_records import CHANGE_BYTES_MAX, small_row
from ringwise.core.consistency import EVERYWHERE, MAJORITY, without_fallbacks
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import key_of
from ringwise.core.data.record import CHECKSUM, size_of
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import WHOLE_OR_NOT, Failure, UnknownOutcome
from ringwise.core.fibers import Fiber, current
from ringwise.core.leases.acquirer import Prepare
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.linearizable_flag import mark
from ringwise.core.operations.receipt import StepWithReceipt
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers.chunks import Row, encode_chunk
from ringwise.core.peers.messages import AcceptSteps, NodeId, SettledStep
from ringwise.core.sink import Sink

FRAME_STEPS_MAX = 250


class _Proposal(Struct, Sink, eq=False):
    """The change that the running steps of a queue have made, while this node proposes it. It is also the sink that gets the
    failure if this node refuses to write the change.
    """

    queue: KeyQueue
    prepare: Prepare
    then: End
    writer: Writer
    change: Change
    receipt: Change | None = None
    written: bytes = b""  # This becomes `Ending.written`.
    is_chosen: bool = False
    has_third_vote: bool = False  # The third owner was asked for a vote, and may have given it.

    def begin_again(self) -> None:
        self.then(AGAIN)

    def failed(self, index: int, error: Failure) -> None:
        self.then(Ending(error))


# Proposals by granting owner, set of owners, bucket, epoch and sync.
type _Proposals = defaultdict[tuple[NodeId, int, int, int, bool], list[_Proposal]]


class FastPath:
    """Runs steps on one key, and has the owners accept their change under the ballot that was promised with the grant."""

    def __init__(self, shared: SharedState, keys: LeasedKeys, short_cut: ShortCut) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._config = shared.config
        self._long_steps = shared.long_steps
        self._keys = keys
        self._short_cut = short_cut
        self._acceptor = keys.acceptor
        self._unlogged: _Proposals = defaultdict(list)  # This node's votes on them go into one append to the log.
        self._log_offset = -1  # That append begins here.

    def promised_record(self, queue: KeyQueue, prepare: Prepare) -> bytes | None:
        """Returns this node's record of the key in `prepare` if the running steps can take the fast path, or else None."""
        # hot path
        for each in queue.running:
            if each.key != prepare.key or each.step.is_several:
                return None
        record = self._store.find(queue.slot, prepare.row_key)
        if record is None or type(record) is LargeString or self._keys.pause.is_on:
            return None
        may_be_evicted = not record and queue.bucket.evicts
        return record if not may_be_evicted and self._keys.is_promised(queue.lease, prepare, record) else None

    def run(self, queue: KeyQueue, prepare: Prepare, record: bytes, then: End) -> None:
        """Runs the queue's steps on `record`, and proposes their change. `then` is told how the attempt has ended."""
        # hot path
        lease = queue.lease
        level = without_fallbacks(lease.level) if lease.level.sloppy else lease.level
        writer = Writer(self._keys.chosen, lease.began_ms)
        proposal = _Proposal(
            queue, prepare, then, writer, Change(writer, queue.slot, prepare.row_key, queue.bucket, level)
        )
        self._shared.fibers.start(self._run_and_accept, proposal, record)

    # -- run

    def _run_and_accept(self, proposal: _Proposal, record: bytes) -> None:
        """Runs the steps, and accepts their change at this node. If they have had to wait, need other keys or have made a large
        change, a proposer takes over instead.
        """
        # hot path
        queue = proposal.queue
        prepare = proposal.prepare
        change = proposal.change
        working_copy = self._keys.working_copy_of(change, record, False, queue.lease)
        fiber = current()
        if prepare.receipt and self._is_first_run(queue, prepare.receipt):
            working_copy.receipt = WorkingCopy(
                b"", working_copy.now_ms, working_copy.now_ms, self._dots, self._clock, queue.bucket
            )
        try:
            after, row = self._long_steps.run(queue.slot, self._run_steps, proposal, working_copy, fiber)
        except PageUnreadable:  # The proposer meets it again, and has the record repaired.
            after = row = None
        has_waited = fiber.waits or fiber.is_long
        if after is None or has_waited or (row is None and after is not record):
            self._short_cut.give_way(
                queue, prepare.key, record, None if after is None else working_copy, False, proposal.then
            )
        elif row is None:
            self._settle_unchanged(proposal)
        elif self._keys.admits(change, proposal.begin_again, proposal):  # After the accept, it is too late to refuse.
            change.after = after
            change.row = row
            if working_copy.receipt is not None and (receipt := working_copy.receipt.whole()):
                proposal.receipt = self._receipt_of(proposal, receipt)
            self._accept_here(proposal)

    def _is_first_run(self, queue: KeyQueue, receipt: bytes) -> bool:
        """Returns whether the queue runs only one step, which was forwarded, and has certainly not run before (R19). The other
        owner has already told that it lacks the row `receipt`, so only this node's store is checked.
        """
        # hot path
        step = queue.running[0].step
        if len(queue.running) > 1 or type(step) is not StepWithReceipt:
            return False
        return step.receipt_key == key_of(receipt) and self._store.find(queue.slot, receipt) == b""

    def _run_steps(
        self, proposal: _Proposal, working_copy: WorkingCopy, fiber: Fiber
    ) -> tuple[bytes | None, Row | None]:
        """Runs the steps, and returns the resulting record and the row for the other owners. The record is None if the steps need
        a proposer. The row is None if nothing has changed, or if the change is too large.
        """
        # hot path
        change = proposal.change
        before = change.record
        if change.level.synced:
            self._keys.make_linearizable(working_copy, change.row_key)
            before = working_copy.written
            working_copy.makes_linearizable = proposal.queue.makes_linearizable()
        after = self._short_cut.run_steps(proposal.queue, working_copy, fiber)
        if after is None or after is change.record:
            return after, None
        if working_copy.makes_linearizable and after is not before:
            mark(working_copy)
            after = working_copy.written
        if working_copy.receipt is not None and size_of(working_copy.receipt.whole()) > CHANGE_BYTES_MAX:
            return after, None
        return after, small_row(change, after)

    def _receipt_of(self, proposal: _Proposal, record: bytes) -> Change:
        slot = proposal.queue.slot
        row_key = proposal.prepare.receipt
        row = slot, row_key, b"", record
        return Change(proposal.writer, slot, row_key, proposal.queue.bucket, proposal.change.level, b"", record, 0, row)

    # -- accept

    def _accept_here(self, proposal: _Proposal) -> None:
        """Accepts the change at this node. The other owner is asked once the log has that vote."""
        # hot path
        queue = proposal.queue
        change = proposal.change
        topology = self._topology
        assert not queue.lease.has_lapsed, "it has not waited since its grant"
        assert not self._acceptor.is_open(queue.row_key), "no step is open at this node when it accepts"
        ballot = queue.lease.take_ballot()
        is_synced = change.level.synced
        self._keys.pause.enter(proposal)
        self._shared.proposals[change.row_key] = change.record, change.after
        receipt_row = None if proposal.receipt is None else proposal.receipt.row
        self._acceptor.accept_row(queue.row_key, ballot, topology.epoch, change.row, is_synced, receipt_row)
        if self._log_offset != (offset := self._store.log_offset):
            self._log_offset = offset
            self._unlogged = defaultdict(list)
            self._acceptor.after_log(partial(self._send, self._unlogged))
        kind = proposal.prepare.peer, topology.owner_set[queue.slot], queue.bucket.code, topology.epoch, is_synced
        self._unlogged[kind].append(proposal)

    def _send(self, logged: _Proposals) -> None:
        """Asks the other owners to accept the proposals in `logged`, now that the log has this node's own votes on them."""
        if logged is self._unlogged:  # A log that has failed keeps its offset.
            self._log_offset = -1
        for (_, _, _, epoch, is_synced), proposals in logged.items():
            if is_synced:
                self._shared.synced_log.after(partial(self._begin_rounds, proposals, epoch))
            else:
                self._begin_rounds(proposals, epoch)

    def _begin_rounds(self, proposals: list[_Proposal], epoch: int) -> None:
        for some in _in_frames(proposals, self._config.frame_bytes_max):
            if self._store.failed:
                for each in some:
                    self._give_up(each, acknowledged=0)
            else:
                self._begin_round(some, epoch)

    def _begin_round(self, proposals: list[_Proposal], epoch: int) -> None:
        names = []
        ballots = []
        rows = []
        receipts = {}
        for at, each in enumerate(proposals):
            names.append(each.queue.row_key)
            ballots.append(each.prepare.ballot)
            rows.append(each.change.row)
            if each.receipt is not None:
                receipts[at] = each.receipt.row
        columns = [*zip(*rows, *receipts.values(), strict=True)]
        level = proposals[0].change.level
        voters = proposals[0].queue.lease.owners
        then = partial(self._end_round, proposals, voters)
        round_ = Round(self._keys.rounds, names[0], columns[0], epoch, level, then)
        head = round_.id, epoch, self._clock.last
        round_.send(AcceptSteps(*head, names, ballots, encode_chunk(*columns), level.synced, (*receipts,)), voters)
        round_.note(self._peers.me, True)

    def _end_round(self, proposals: list[_Proposal], voters: Sequence[NodeId], round_: Round) -> None:
        stored_at = round_.stored_at if round_.stored_at in voters else b""  # The third owner has compared nothing.
        has_third_vote = bool(round_.asked_beside(voters))
        for each in proposals:
            each.has_third_vote = has_third_vote
            if round_.is_won:
                self._store_chosen(each, stored_at)
            else:
                self._give_up(each, round_.replicas.needed(MAJORITY), len(round_.agreed))

    # -- store and settle

    def _store_chosen(self, proposal: _Proposal, stored_at: NodeId) -> None:
        # hot path
        change = proposal.change
        receipt = proposal.receipt
        writer = proposal.writer
        proposal.is_chosen = True
        lease = proposal.queue.lease
        if self._topology.epoch != lease.epoch and self._keys.is_stale(lease):
            self._give_up(proposal)
            return
        writer.expect(1 if receipt is None else 2, partial(self._end_writes, proposal))
        if receipt is not None:
            receipt.stored_at = stored_at
            writer.store(receipt)
        change.stored_at = stored_at
        if writer.store(change) and not stored_at and change.row_key == proposal.queue.row_key:
            proposal.written = change.after[CHECKSUM]

    def _end_writes(self, proposal: _Proposal) -> None:
        # hot path
        if proposal.change.is_stored and (proposal.receipt is None or proposal.receipt.is_stored):
            self._keys.pause.leave(proposal)
            self._settle(proposal)
        else:
            self._give_up(proposal)

    def _settle_unchanged(self, proposal: _Proposal) -> None:
        """Settles steps that have changed nothing. Their replies rely on a record that may not be on the disk yet, so they first
        wait for the log as a vote does.
        """
        proposal.queue.lease.take_ballot()
        self._acceptor.after_log(partial(self._settle, proposal), proposal.change.level.synced)

    def _settle(self, proposal: _Proposal) -> None:
        # hot path
        queue = proposal.queue
        # The third owner needs to know only if it has voted, or for a read-only check of the other keys of the group.
        is_for_all = proposal.has_third_vote or proposal.prepare.key != queue.key
        owners = self._topology.serving[queue.slot] if is_for_all else queue.lease.owners
        self._keys.rounds.settle(SettledStep(queue.row_key, queue.slot, EVERYWHERE, proposal.prepare.ballot), owners)
        proposal.then(Ending(None, proposal.written) if proposal.written else DONE)

    def _give_up(self, proposal: _Proposal, needed: int = 2, acknowledged: int = 1) -> None:
        """Reports that the outcome of the steps is unknown. An `Inquiry` then finds out whether their change takes effect."""
        change = proposal.change
        is_proposed = self._shared.proposals.pop(change.row_key, None) is not None
        self._dots.retire(change.after)  # V2: another leaseholder may still store these dots.
        if proposal.receipt is not None:
            self._dots.retire(proposal.receipt.after)
        self._keys.pause.leave(proposal)
        is_traceable = proposal.is_chosen or is_proposed
        undecided = Undecided(proposal.prepare.key, change.row_key, change.record, change.after, is_traceable)
        proposal.then(Ending(UnknownOutcome(needed, acknowledged, WHOLE_OR_NOT), proposal.written, undecided))


def _in_frames(proposals: list[_Proposal], bytes_max: int) -> Iterator[list[_Proposal]]:
    """Yields the proposals in lists that each fit into one message of about `bytes_max` bytes."""
    start = size = 0
    for at, proposal in enumerate(proposals):
        own_size = len(proposal.change.row[3]) + (len(proposal.receipt.after) if proposal.receipt else 0)
        size += own_size
        if at > start and (size > bytes_max or at - start == FRAME_STEPS_MAX):
            yield proposals[start:at]
            start = at
            size = own_size
    yield proposals[start:]
