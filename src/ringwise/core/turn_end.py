"""The end of a turn: its writes are logged, and only then acknowledged and sent ("stored before sent").

    batches of operations are closed ─▶ one append to the commit log
                                        └─▶ this node's own acknowledgements, and its answers to peers
                                             └─▶ one write for each link, then one for each client with replies (node.py)

In sync mode `batch`, the acknowledgements wait until this append is synced (S3). Those of linearizable keys always do (R7).
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple, TypeAlias

from ringwise.core.coordinator.forward_receiver import ForwardReceiver
from ringwise.core.coordinator.forwarding import Forwarding
from ringwise.core.coordinator.reads.read import ReadCoordinator
from ringwise.core.coordinator.updates.reserving import Reserving
from ringwise.core.coordinator.updates.roll_call import RollCalls
from ringwise.core.coordinator.writes.batch import WriteBatch
from ringwise.core.coordinator.writes.write import WriteCoordinator
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import ReadReply, WriteReply, encode
from ringwise.core.replica.replica import Replica
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.replica.step_acceptor import StepAcceptor

Replies: TypeAlias = list[tuple[Link, WriteReply | ReadReply]]  # to other coordinators


class _Acknowledgements(NamedTuple):
    """The acknowledgements that rely on the log up to `position`."""

    position: int
    writes: list[WriteBatch]  # of this node as a coordinator
    replies: Replies


class TurnEnd(NodeProtocol):
    """Logs the writes of a turn, and then acknowledges them."""

    def __init__(
        self,
        shared: SharedState,
        writes: WriteCoordinator,
        reads: ReadCoordinator,
        replica: Replica,
        forwarding: Forwarding,
        forward_receiver: ForwardReceiver,
        hints: HintedHandoff,
        step_acceptor: StepAcceptor,
        reserving: Reserving,
        roll_calls: RollCalls,
    ) -> None:
        super().__init__(shared)
        self._writes, self._write_quorum = writes, writes.quorum
        self._reads, self._read_quorum = reads, reads.quorum
        self._read_repair = reads.quorum.repair
        self._replica = replica
        self._forwarding = forwarding
        self._forward_receiver = forward_receiver
        self._hints = hints
        self._synced_log = shared.synced_log
        self._step_acceptor = step_acceptor
        self._reserving = reserving
        self._roll_calls = roll_calls
        self._unsynced: deque[_Acknowledgements] = deque()

    def run(self) -> None:
        """Runs until nothing is left. An answer may start new operations, which belong to this turn, too: the second phase of an
        update, a shadowed write (V5), or a command that has waited."""
        while self._step():
            pass

    def _step(self) -> bool:
        """Returns whether there may be more to do."""
        writes, reads, replica, store = self._writes, self._reads, self._replica, self._store
        if self._unsynced:
            self._release_synced()
        roll_calls, synced_log = self._roll_calls, self._synced_log
        if roll_calls.open:
            roll_calls.send(roll_calls.open)
        if self._loader.to_fetch:
            reads.fetch_lost()
        if replica.late_writes or replica.late_reads:
            replica.gather_late()
        if self._forwarding.open:
            self._forwarding.seal()
        repair = self._read_repair
        if repair.merged:
            merged, repair.merged = repair.merged, []
            for record in merged:
                writes.repair(*record)
        if writes.open or reads.open:
            writes.seal()
        if roll_calls.questions:
            roll_calls.answer()
        if self._reserving.open:  # behind the writes, so that the checksums of the owners include them
            self._reserving.seal()
        if self._hints.unneeded and not writes.open:
            self._hints.drop_copies()
        if self._journal.entries or self._journal.first:
            self._journal.commit()
        own_writes = self._write_quorum.unlogged
        is_answered = False  # an operation may have ended, which may start anything
        if own_writes or replica.replies:
            replies, replica.replies, self._write_quorum.unlogged = replica.replies, [], []
            if store.failed or (store.waits_for_sync and store.synced < store.position):
                self._unsynced.append(_Acknowledgements(store.position, own_writes, replies))
                if store.failed:
                    self._refuse_all()
            else:
                self._acknowledge(own_writes, replies)
            is_answered = bool(own_writes)
        if self._write_quorum.unsynced or self._read_quorum.unsynced or replica.synced_replies:
            self._wait_for_disk()
        if self._step_acceptor.waiting:  # behind the acknowledgements of the writes that came with the votes
            is_answered = self._go_on_with_steps() or is_answered
        if synced_log.has_work:
            is_answered = bool(self._journal.entries or writes.open) or synced_log.go_on() or is_answered
        if self._forward_receiver.replies:
            self._forward_receiver.send_replies()
        return bool(
            is_answered
            or writes.open
            or reads.open
            or roll_calls.open
            or repair.merged
            or self._forwarding.open
            or self._loader.to_fetch
        )

    def _go_on_with_steps(self) -> bool:
        """An acknowledgement may just have led to another vote, which the log lacks."""
        return bool(self._journal.entries) or self._step_acceptor.note_logged()

    def _wait_for_disk(self) -> None:
        writes, reads, replies = self._write_quorum.unsynced, self._read_quorum.unsynced, self._replica.synced_replies
        self._write_quorum.unsynced, self._read_quorum.unsynced, self._replica.synced_replies = [], [], []
        if writes or any(isinstance(reply, WriteReply) for _, reply in replies):
            self._synced_log.note()

        def synced() -> None:
            if self._store.failed:
                self._refuse(writes, replies)
                self._read_quorum.give_up_sync(reads)
            else:
                self._acknowledge(writes, replies)
                self._read_quorum.count_synced(reads)

        self._synced_log.after(synced)

    def _acknowledge(self, writes: list[WriteBatch], replies: Replies) -> None:
        for link, reply in replies:
            self._peers.post(link, encode(reply))
        if writes:
            self._write_quorum.count_logged(writes)

    def _release_synced(self) -> None:
        while self._unsynced and self._unsynced[0].position <= self._store.synced:
            self._acknowledge(*self._unsynced.popleft()[1:])
        if self._store.failed:
            self._refuse_all()

    def _refuse_all(self) -> None:
        while self._unsynced:
            self._refuse(*self._unsynced.popleft()[1:])

    def _refuse(self, writes: list[WriteBatch], replies: Replies) -> None:
        """S3: the log has failed. This node acknowledges nothing that relies on it, and shows no value that should be synced."""
        self._write_quorum.give_up_log(writes)
        for link, reply in replies:
            if isinstance(reply, ReadReply):
                self._peers.post(link, encode(ReadReply(reply.id, [], [], [(0, messages.NOT_WRITING)])))
                continue
            refused = [(position, messages.NOT_WRITING) for position in reply.positions] or reply.refused
            if refused:  # else the sender notices it by its deadline
                self._peers.post(link, encode(WriteReply(reply.id, [], [], refused)))
