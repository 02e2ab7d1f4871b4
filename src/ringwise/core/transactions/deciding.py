"""A part writes the decision of its transaction in one round trip (R17), as a step on one key does (R12).

The key of the decision gets its promise with the intents. With three owners, the voter then knows that the commit is chosen.
So it stores the changes that come with it at once.
"""

from __future__ import annotations

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.agreement import Voting
from ringwise.core.consistency import EVERYWHERE
from ringwise.core.errors import WHOLE_OR_NOT, UnknownOutcome
from ringwise.core.fibers import Future
from ringwise.core.operations.decision import decide
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.marking import mark
from ringwise.core.peers.chunks import OFFERED, encode_chunk, encode_rows
from ringwise.core.peers.messages import AcceptSteps, BulkGroup, NodeId, SettledStep, encode
from ringwise.core.transactions.changes import KEYS_AT_ONCE, Change, Group, Writer
from ringwise.core.transactions.voting import MS_A_KEY, Frame, PartVoting, Tools


class _Accept(Voting):
    """If the voter is slow, the third owner is asked. It gets no changes, since it may not own their keys."""

    has_asked_third = False

    def is_won(self, voters: tuple[NodeId, ...], message: AcceptSteps, decision: Change, patience_ms: float) -> bool:
        self._patience_ms = patience_ms
        self.frame, self._message, self._decision, self._outcome = encode(message), message, decision, Future()
        self.ask(voters)
        self.note(self._peers.me, True)
        return bool(self._outcome.get())

    def _ask_all(self) -> None:
        self.frame = encode(structs.replace(self._message, chunk=encode_rows([self._decision.row])))
        self.has_asked_third = True
        super()._ask_all()

    def check(self, is_slow: bool, is_late: bool) -> None:
        """T4: an owner that has a newer topology does not answer."""
        is_slow &= self._peers.now.now_ms >= self.started_ms + self._patience_ms
        super().check(is_slow, is_late or self._topology.epoch != self._message.epoch)

    def end(self, is_won: bool) -> None:
        self._outcome.set(is_won)


def can_decide(tools: Tools, voting: PartVoting, slot: int) -> bool:
    """Returns whether this node is a majority with any other owner of the slot."""
    topology = tools.shared.topology
    replicas = topology.in_scope(topology.owner_set[slot], voting.level.read_scope)
    is_plain = len(replicas.owners) <= 3 and not (replicas.special or replicas.removed)
    return is_plain and tools.shared.peers.me in replicas.serving and voting.level.read_scope == EVERYWHERE


class Decision:
    """Its `group` has to be the first one of the part."""

    def __init__(self, tools: Tools, voting: PartVoting, writer: Writer, bucket: Bucket, key: bytes) -> None:
        shared, slot, rkey = tools.shared, bucket.slot_of(key), bucket.row_key(key)
        self._tools, self._voting = tools, voting
        decide(draft := Draft(b"", shared.now.wall_ms, shared.now.wall_ms, shared.dots, shared.clock, bucket), True)
        if bucket.rules.evicts:  # S7: a linearizable key is never evicted.
            mark(draft)
        row = slot, rkey, b"", draft.record
        self._change = Change(writer, slot, rkey, bucket, voting.level, b"", draft.record, 0, row)
        self.group = Group(BulkGroup(rkey, slot, [rkey], [b""], b""), [])
        self._others: list[NodeId] = []  # These owners were asked beside the voter.

    def commit(self) -> None:
        """Waits until the commit is chosen. After a Failure, its outcome is unknown."""
        acceptor, change, frame = self._tools.keys.acceptor, self._change, self._voting.frames[0]
        self._voting.check_topology()
        if not acceptor.has_promised(change.rkey, frame.grip.ballot):
            raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
        acceptor.accept_row(change.rkey, frame.grip.ballot, frame.grip.epoch, change.row)
        self.group.changes.append(change)
        self._voting.wait_for_log(only_reads=False)
        self._voting.check_topology()
        along, grip, shared = self._along(frame), frame.grip, self._tools.shared
        poll = _Accept(self._tools.keys.polls, change.slot, self._voting.level, acceptor)
        chunk = encode_chunk(*zip(*[each.row for each in along], strict=True))
        head = poll.id, shared.topology.epoch, shared.clock.last
        message = AcceptSteps(*head, [change.rkey], [grip.ballot], chunk, grip.is_synced)
        patience_ms = min(MS_A_KEY * len(acceptor.reservations.names), shared.config.request_timeout_ms / 4)
        if not poll.is_won(frame.voters, message, change, patience_ms):
            raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
        if poll.has_asked_third:
            self._others = sorted(poll.awaited.union(poll.answers) - {grip.peer, *frame.voters})
        else:
            for each in along:
                each.stored_at = poll.stored_at

    def _along(self, frame: Frame) -> list[Change]:
        """Returns the decision, and the changes that may go with it."""
        changes = [each for group in frame.groups for each in group.changes if each.row[2] != OFFERED]
        is_small = frame.size <= self._tools.shared.config.frame_bytes_max and len(frame.voters) == 1
        return changes[: KEYS_AT_ONCE if is_small else 1]

    def tell_others(self) -> None:
        """The decision is stored."""
        if self._others:
            step = SettledStep(self._change.rkey, self._change.slot, EVERYWHERE, self._voting.frames[0].grip.ballot)
            self._tools.updates.reserving.tell_settled(step, self._others)

    def hand_over(self) -> None:
        """Lets go of the key, so that an ordinary step can write the decision or find it."""
        self._voting.let_go(self._voting.frames[0], [self._change.rkey], is_settled=not self.group.changes)
        if self.group.changes:
            self._tools.shared.dots.retire(self.group.changes.pop().after)
