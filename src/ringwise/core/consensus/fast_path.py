"""The short cut of the agreement (R12) for steps on one key, while nothing is in doubt. It takes two round trips.

    the grant brings a promise and a checksum ─▶ the steps run ─▶ this node accepts the change ─▶ so does the other owner,
        which stores it at once ─▶ this node stores it, and sends it to the third one ─▶ settled, with the release

The ballots, votes and rows are those of agreement.py. So whatever is unusual goes to proposer.py before anything is proposed,
and the next holder finishes or drops a step that was cut short. The accepts of a turn share their frames.

The receipt of a lone step (R19) is a second row of its change. The promise tells that the other owner has no such receipt yet.

Invariant: no step is open at the other owner when it promises, nor at this node when it accepts, and none has ended here in
between. So two equal checksums are a read. tests/core/leases/test_late_holder_model.py checks these rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.agreement import Voting
from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import HELD, HeldKey, Hold, Holds, Undecided
from ringwise.core.consensus.short_cut import ShortCut, needs_fiber
from ringwise.core.consensus.step_records import CHANGE_BYTES_MAX, small_row
from ringwise.core.consistency import EVERYWHERE, MAJORITY, Level, without_fallbacks
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import key_of
from ringwise.core.data.record import CHECKSUM, size_of
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import WHOLE_OR_NOT, Failure, UnknownOutcome
from ringwise.core.fibers import Fiber, current
from ringwise.core.leases.holder import Prepare
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.marking import mark
from ringwise.core.operations.receipt import StepWithReceipt
from ringwise.core.peers.chunks import Row, encode_chunk
from ringwise.core.peers.messages import AcceptSteps, NodeId, SettledStep, encode

FRAME_STEPS_MAX = 250


class KeyAgreements(NodeProtocol):
    """Of the holds on this node."""

    def __init__(self, shared: SharedState, holds: Holds, keys: HeldKeys, short_cut: ShortCut) -> None:
        super().__init__(shared)
        self.holds, self.keys, self.dots, self.topology = holds, keys, self._dots, self._topology
        self._short_cut, self._acceptor = short_cut, keys.acceptor
        # Those that this node has accepted in this turn: by granting owner, set of owners, bucket, epoch and sync.
        self._unsent: defaultdict[tuple[NodeId, int, int, int, bool], list[_Proposal]] = defaultdict(list)

    def run(self, hold: Hold, prepare: Prepare) -> bool:
        """Returns False if the steps need a proposer from the beginning. Then nothing has happened. HOT"""
        for each in hold.running:
            if each.key != prepare.key or each.step.is_several:
                return False
        record = self._store.find(hold.slot, prepare.rkey)
        if (
            record is None
            or self.keys.pause.is_on
            or type(record) is LargeString
            or (not record and hold.bucket.evicts)
        ):
            return False
        if not self.keys.is_promised(hold, prepare, record):
            return False
        if needs_fiber(hold, record):
            self._shared.fibers.start(self._run_and_accept, hold, prepare, record, True)
        else:
            self._run_and_accept(hold, prepare, record, False)
        return True

    def _run_and_accept(self, hold: Hold, prepare: Prepare, record: bytes, is_on_fiber: bool) -> None:
        """HOT"""
        level = without_fallbacks(hold.level) if hold.level.sloppy else hold.level
        proposal = _Proposal(self, hold, prepare.ballot, prepare.key, hold.slot, prepare.rkey, hold.bucket, level)
        draft, fiber = self.keys.draft_of(proposal, record, False, hold), current() if is_on_fiber else None
        if prepare.receipt and self._is_first_run(hold, prepare.receipt):
            draft.receipt = Draft(b"", draft.now_ms, draft.now_ms, self._dots, self._clock, hold.bucket)
        try:
            if fiber is None:
                after, row = self._run_steps(proposal, draft, None)
            else:
                after, row = self._long_steps.run(hold.slot, self._run_steps, proposal, draft, fiber)
        except PageUnreadable:  # the proposer meets it again, and has the record repaired
            after = row = None
        if (
            after is None
            or (fiber is not None and (fiber.waits or fiber.is_long))
            or (row is None and after is not record)
        ):
            self._short_cut.give_way(hold, prepare.key, record, None if after is None else draft, is_read=False)
        elif row is None:
            hold.take_ballot()
            if level.synced:  # the replies rest on this node's record, too
                self._acceptor.after_log(proposal.settle, is_synced=True)
            else:
                proposal.settle()
        elif self.keys.writes.batch_for(hold.slot, prepare.rkey, level, False, hold.read, hold, 0, hold.bucket):
            if draft.receipt is not None and (receipt := draft.receipt.whole()):
                proposal.receipt = hold.slot, prepare.receipt, b"", receipt
            self._accept(proposal, after, row, prepare.peer)  # afterwards it is too late to refuse

    def _is_first_run(self, hold: Hold, receipt: bytes) -> bool:
        """Returns whether the hold has only the step with this receipt, which this node lacks as the other owner does. HOT"""
        step = hold.running[0].step
        if len(hold.running) > 1 or type(step) is not StepWithReceipt:
            return False
        return step.receipt_key == key_of(receipt) and self._store.find(hold.slot, receipt) == b""

    def _run_steps(self, proposal: _Proposal, draft: Draft, fiber: Fiber | None) -> tuple[bytes | None, Row | None]:
        """Returns the record after them, and its change, if they have made a small one. HOT"""
        before = proposal.record
        if proposal.level.synced:
            self.keys.make_linearizable(draft, proposal.rkey)
            before, draft.marks = draft.written, proposal.hold.marks()
        if (after := self._short_cut.run_steps(proposal.hold, draft, fiber)) is None or after is proposal.record:
            return after, None
        if draft.marks and after is not before:
            mark(draft)
            after = draft.written
        if draft.receipt is not None and size_of(draft.receipt.whole()) > CHANGE_BYTES_MAX:
            return after, None
        return after, small_row(proposal, after)

    def _accept(self, proposal: _Proposal, after: bytes, row: Row, granter: NodeId) -> None:
        """HOT"""
        hold, topology = proposal.hold, self._topology
        assert hold.state is HELD and not hold.has_lapsed, "it has not waited since its grant"
        assert not self._acceptor.is_open(hold.rkey), "no step is open at this node when it accepts"
        hold.take_ballot()
        hold.begin_writing()
        proposal.after, proposal.row = after, row
        self.keys.pause.enter(proposal)
        self.keys.writes.batches.proposed[proposal.rkey] = proposal.record, after
        is_synced = hold.level.synced
        self._acceptor.accept_row(hold.rkey, proposal.ballot, topology.epoch, row, is_synced, proposal.receipt)
        if not self._unsent:
            self._acceptor.after_log(self._send)
        self._unsent[granter, topology.owner_set[hold.slot], hold.bucket.code, topology.epoch, is_synced].append(
            proposal
        )

    def _send(self) -> None:
        """When the log has this node's votes."""
        if self._journal.entries and not self._store.failed:
            self._acceptor.after_log(self._send)
            return
        unsent, self._unsent = self._unsent, defaultdict(list)
        for (_, _, _, epoch, is_synced), proposals in unsent.items():
            if is_synced:
                self._shared.synced_log.after(partial(self._send_frames, proposals, epoch))
            else:
                self._send_frames(proposals, epoch)

    def _send_frames(self, proposals: list[_Proposal], epoch: int) -> None:
        for part in _in_frames(proposals, self._config.frame_bytes_max):
            _Accept(self.keys, part).send(epoch, self._clock.last, is_logged=not self._store.failed)


def _in_frames(proposals: list[_Proposal], bytes_max: int) -> Iterator[list[_Proposal]]:
    start = size = 0
    for at, proposal in enumerate(proposals):
        size += (own := len(proposal.row[3]) + (len(proposal.receipt[3]) if proposal.receipt else 0))
        if at > start and (size > bytes_max or at - start == FRAME_STEPS_MAX):
            yield proposals[start:at]
            start, size = at, own
    yield proposals[start:]


class _Proposal(Struct, HeldKey, eq=False):
    """The change of one hold, and the sink of its write."""

    _agreements: KeyAgreements
    hold: Hold
    ballot: bytes
    key: bytes
    slot: int
    rkey: bytes
    bucket: Bucket
    level: Level
    record: bytes = b""
    after: bytes = b""
    row: Row = (0, b"", b"", b"")
    receipt: Row | None = None
    awaits_both: bool = False  # The writes of the key and of the receipt are both under way.
    has_failed: bool = False  # One of these has.
    is_chosen: bool = False
    has_third_vote: bool = False  # or it was asked for one
    floor: int = 0
    differs: bool = False
    all_answered: bool | None = None

    def chosen(self, stored_at: NodeId) -> None:
        """HOT"""
        keys, hold, self.is_chosen = self._agreements.keys, self.hold, True
        if keys.is_stale(hold):
            self.give_up()
            return
        if self.receipt is not None:
            self.awaits_both, (slot, rkey, _, record) = True, self.receipt
            keys.store_chosen(_Receipt(self, slot, rkey, self.bucket, self.level), record, stored_at, hold.began_ms)
        if keys.store_chosen(self, self.after, stored_at, hold.began_ms) and not stored_at and self.rkey == hold.rkey:
            hold.begin_writing(self.after[CHECKSUM])

    def hides(self, record: bytes, written: bytes) -> None:
        self._agreements.keys.racing_sets.raise_set(self, record, written)

    def stored(self, index: int, record: bytes) -> None:
        if self.awaits_both:
            self.awaits_both = False
        elif self.has_failed:
            self.give_up()
        else:
            self._agreements.keys.pause.leave(self)
            self.settle()

    def failed(self, index: int, error: Failure) -> None:
        self.has_failed = True
        self.stored(index, b"")

    def settle(self) -> None:
        """HOT"""
        agreements, hold = self._agreements, self.hold
        assert self.is_chosen or not self.after, "a change is settled only when it is chosen"
        step = SettledStep(hold.rkey, self.slot, EVERYWHERE, self.ballot)
        agreements.keys.acceptor.settle(*step)
        # The third owner needs it only if it has voted, or for a look at the other keys of the group.
        is_for_all = self.has_third_vote or self.key != hold.key
        hold.reserving.tell_settled(step, agreements.topology.serving[self.slot] if is_for_all else hold.owners)
        agreements.holds.end(hold)

    def give_up(self, needed: int = 2, acknowledged: int = 1) -> None:
        """The change stays pending. Whether it takes effect is asked afterwards (inquiry.py)."""
        agreements, hold = self._agreements, self.hold
        proposed = agreements.keys.writes.batches.proposed.pop(self.rkey, None)
        agreements.dots.retire(self.after)  # V2: another holder may still store these dots
        if self.receipt is not None:
            agreements.dots.retire(self.receipt[3])
        agreements.keys.pause.leave(self)
        undecided = Undecided(self.key, self.rkey, self.record, self.after, self.is_chosen or proposed is not None)
        hold.note_outcome(UnknownOutcome(needed, acknowledged, WHOLE_OR_NOT), undecided)
        agreements.holds.end(hold)


class _Receipt(Struct, HeldKey, eq=False):
    """The sink of the write of a proposal's receipt."""

    _proposal: _Proposal
    slot: int
    rkey: bytes
    bucket: Bucket
    level: Level
    record: bytes = b""

    def stored(self, index: int, record: bytes) -> None:
        self._proposal.stored(index, record)

    def failed(self, index: int, error: Failure) -> None:
        self._proposal.failed(index, error)


class _Accept(Voting):
    """Asks the granting owner to accept some changes. If it is slow or refuses, the third one is asked."""

    def __init__(self, keys: HeldKeys, proposals: list[_Proposal]) -> None:
        super().__init__(keys.polls, proposals[0].slot, proposals[0].level, keys.acceptor)
        self._keys, self._proposals, self._granters = keys, proposals, proposals[0].hold.owners

    def send(self, epoch: int, stamp: int, is_logged: bool) -> None:
        if not is_logged:
            self.close()
            self.end(is_won=False)
            return
        names, ballots, rows, receipts = [], [], [], {}
        for at, each in enumerate(self._proposals):
            names.append(each.hold.rkey)
            ballots.append(each.ballot)
            rows.append(each.row)
            if each.receipt is not None:
                receipts[at] = each.receipt
        chunk, is_synced = encode_chunk(*zip(*rows, *receipts.values(), strict=True)), self._proposals[0].level.synced
        self.frame = encode(AcceptSteps(self.id, epoch, stamp, names, ballots, chunk, is_synced, (*receipts,)))
        self.ask(self._granters)
        self.note(self._peers.me, True)

    def check(self, is_slow: bool, is_late: bool) -> None:
        """T4: an owner that has a newer topology does not answer."""
        super().check(
            is_slow, is_late or (self.is_open and any(self._keys.is_stale(each.hold) for each in self._proposals))
        )

    def end(self, is_won: bool) -> None:
        stored_at = self.stored_at if self.stored_at in self._granters else b""  # the other one has compared nothing
        has_third_vote = not self.awaited.union(self.answers).issubset(self._granters)
        for each in self._proposals:
            each.has_third_vote = has_third_vote
            if is_won:
                each.chosen(stored_at)
            else:
                each.give_up(self.replicas.needed(MAJORITY), len(self.agreed))
