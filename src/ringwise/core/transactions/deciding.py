"""A participant writes the decision of its transaction in one round trip (R17), as a step on one key does (R12).

The key of the decision gets its promise with the intents. With three owners, the voter then knows that the commit is chosen.
So it stores the changes that come with it at once.
"""

from __future__ import annotations

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.chosen import Change, Writer
from ringwise.core.consensus.rounds import Round
from ringwise.core.consistency import EACH, EVERYWHERE
from ringwise.core.errors import WHOLE_OR_NOT, UnknownOutcome
from ringwise.core.fibers import Future
from ringwise.core.operations.decision import decide
from ringwise.core.operations.linearizable_flag import mark
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers.chunks import OFFERED, encode_chunk
from ringwise.core.peers.messages import AcceptSteps, BulkGroup, NodeId, SettledStep
from ringwise.core.transactions.changes import KEYS_AT_ONCE, Group
from ringwise.core.transactions.voting import MS_A_KEY, Frame, ParticipantVoting, Tools


def can_decide(tools: Tools, voting: ParticipantVoting, slot: int) -> bool:
    """Returns whether this node can write a decision in this slot in one round trip. For that, it must be a majority together
    with any one other owner, at a level that is not tied to data centres.
    """
    topology = tools.shared.topology
    replicas = topology.in_scope(topology.owner_set[slot], voting.level.read_scope)
    is_plain = len(replicas.owners) <= 3 and not (replicas.special or replicas.removed)
    return is_plain and tools.shared.peers.me in replicas.serving and voting.level.read_scope != EACH


class Decision:
    """A decision to commit, which this node proposes along with its own changes. `group` stands for the key of the decision, and
    has to be the first group that this node locks.
    """

    def __init__(self, tools: Tools, voting: ParticipantVoting, writer: Writer, bucket: Bucket, key: bytes) -> None:
        shared = tools.shared
        slot = bucket.slot_of(key)
        row_key = bucket.row_key(key)
        self._tools = tools
        self._voting = voting
        working_copy = WorkingCopy(b"", shared.now.wall_ms, shared.now.wall_ms, shared.dots, shared.clock, bucket)
        decide(working_copy, True)
        if bucket.rules.evicts:  # S7: a linearizable key is never evicted.
            mark(working_copy)
        row = slot, row_key, b"", working_copy.record
        self._change = Change(writer, slot, row_key, bucket, voting.level, b"", working_copy.record, 0, row)
        self.group = Group(BulkGroup(row_key, slot, [row_key], [b""], b""), [])
        self._others: list[NodeId] = []  # These owners were asked beside the voter.

    def commit(self) -> None:
        """Waits until the decision to commit is chosen. If it raises a Failure, the outcome is unknown."""
        acceptor = self._tools.keys.acceptor
        change = self._change
        frame = self._voting.frames[0]
        assert frame.groups[0] is self.group, "the key of the decision is locked first"
        self._voting.check_topology()
        if not acceptor.has_promised(change.row_key, frame.lease.ballot):
            raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
        acceptor.accept_row(change.row_key, frame.lease.ballot, frame.lease.epoch, change.row)
        self.group.changes.append(change)
        self._voting.wait_for_log(only_reads=False, may_give_up=False)
        self._voting.check_topology()
        along = self._along(frame)
        round_ = self._ask_to_accept(frame, along)
        if not round_.is_won:
            raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
        if round_.has_asked_others:
            self._others = sorted(round_.asked_beside(frame.voters))
        else:
            for each in along:
                each.stored_at = round_.stored_at

    def _ask_to_accept(self, frame: Frame, along: list[Change]) -> Round:
        """Asks the voter to accept the decision and to store the changes `along`, and returns the round when it has ended. If the
        voter is slow, the third owner is asked too. It gets only the decision, since it may not own the other keys.
        """
        shared = self._tools.shared
        keys = self._tools.keys
        decision = self._change
        epoch = shared.topology.epoch
        columns = [*zip(*[each.row for each in along], strict=True)]
        patience_ms = min(MS_A_KEY * len(keys.granter.names), shared.config.request_timeout_ms / 4)
        ended = Future()
        round_ = Round(
            keys.rounds, decision.row_key, columns[0], epoch, decision.level, ended.set, False, lambda: patience_ms
        )
        head = round_.id, epoch, shared.clock.last
        question = AcceptSteps(
            *head, [decision.row_key], [frame.lease.ballot], encode_chunk(*columns), frame.lease.is_synced
        )
        round_.send(question, frame.voters, rows_for_others=[decision.row])
        round_.note(shared.peers.me, True)
        ended.get()
        return round_

    def _along(self, frame: Frame) -> list[Change]:
        """Returns the changes to send with the accept of the decision. The decision itself comes first. The participant's own
        changes in `frame` follow if they are small, and go to a single other owner.
        """
        changes = [each for group in frame.groups for each in group.changes if each.row[2] != OFFERED]
        is_small = frame.size <= self._tools.shared.config.frame_bytes_max and len(frame.voters) == 1
        return changes[: KEYS_AT_ONCE if is_small else 1]

    def tell_others(self) -> None:
        """Tells the owners that were asked in addition to a slow voter, if any, that the decision is stored and settled."""
        if self._others:
            step = SettledStep(self._change.row_key, self._change.slot, EVERYWHERE, self._voting.frames[0].lease.ballot)
            self._tools.keys.leases.tell_settled(step, self._others)

    def hand_over(self) -> None:
        """Releases the key of the decision, so that an ordinary step can write the decision, or find the one proposed here."""
        self._voting.let_go(self._voting.frames[0], [self._change.row_key], is_settled=not self.group.changes)
        if self.group.changes:
            self._tools.shared.dots.retire(self.group.changes.pop().after)
