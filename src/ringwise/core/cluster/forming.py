"""Forming (T3): the first write waits until the members have agreed on the owners. Before all have joined, it is refused.

Operations also wait while a node that starts tries its links. Until then, it would take healthy owners for down (R2),
and it may run on a copy of its directory (T9).
And they wait while it knows that members have gone on without a vote: it may be no member any more (T8).
Writes also wait until the stored document of an old release has got a newer format (T6).
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused, form
from ringwise.core.cluster.paxos import IMPOSED_EPOCHS, Paxos, ProposalFailed
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.errors import NotReady, Overloaded
from ringwise.core.sink import Sink
from ringwise.core.turn_clock import TurnClock


class Forming:
    """Holds back this node's operations, in order, until the cluster is formed and the node knows that it may serve."""

    def __init__(self, paxos: Paxos, topology: Topology, config: NodeConfig, now: TurnClock) -> None:
        self._topology = topology
        self._is_dialing = self._is_proposing = False
        self._imposed_epoch = 0
        self.holds_reads = self.holds_writes = False  # whether new reads, and new writes, have to call `wait`
        self._paxos = paxos
        self._config = config
        self._now = now
        # While an operation waits, later ones have to wait behind it (B1).
        self.waiting: list[tuple[Callable[[], None], Sink, int]] = []
        self.resume()

    def set_dialing(self, is_dialing: bool) -> None:
        """Records whether this node has yet to try its link to some member."""
        self._is_dialing = is_dialing
        self.resume()

    def observe_epoch(self, epoch: int) -> None:
        """Notes the epoch of another member, and holds operations back if it is far ahead of this node's. Such a jump means
        that an operator has forced a change without a vote, which may have removed this node (T8).
        """
        if self._topology.epoch and epoch >= self._topology.epoch + IMPOSED_EPOCHS // 2:
            self._imposed_epoch = epoch
            self.resume()

    def wait(self, operation: Callable[[], None], sink: Sink, index: int) -> None:
        """Queues an operation until this node may serve it, and proposes to form the cluster if needed. `sink` gets a failure
        if the queue is full, or if the proposal fails.
        """
        if len(self.waiting) >= self._config.forming_queue_max:
            sink.failed(index, Overloaded("forming", self._config.forming_queue_max))
            return
        self.waiting.append((operation, sink, index))
        self.holds_reads = True
        if not (self._takes_writes or self._is_proposing or self.is_unsure):
            self._is_proposing = True
            now_ms = self._now.now_ms
            self._paxos.propose(self._form, self._decided, now_ms, now_ms + self._config.request_timeout_ms)

    def resume(self) -> None:
        """Decides anew whether reads and writes must wait. If reads need not, it runs the queued operations at once, in
        order.
        """
        is_unformed = bool(self._topology.epoch) and not self._takes_writes
        self.holds_reads = self.is_unsure or (is_unformed and self._is_proposing)
        self.holds_writes = self.is_unsure or is_unformed
        if self.holds_reads:
            return
        waiting = self.waiting
        self.waiting = []
        for operation, _, _ in waiting:
            operation()  # A write waits again if the document is not formed.

    def fail_waiting(self, error: NotReady) -> None:
        waiting = self.waiting
        self.waiting = []
        self.resume()
        for _, sink, index in waiting:
            sink.failed(index, error)

    @property
    def is_unsure(self) -> bool:
        """Returns whether this node cannot be sure yet that it is still a member. That is so while it first tries its links,
        and while it lacks the document of a change that was forced without a vote.
        """
        epoch = self._topology.epoch
        return bool(epoch) and (self._is_dialing or epoch + IMPOSED_EPOCHS // 2 <= self._imposed_epoch)

    @property
    def _takes_writes(self) -> bool:
        return self._topology.document is not None and self._topology.document.takes_writes

    def _form(self, document: Document) -> Document | None:
        members = len(document.members)
        expected = self._config.members_expected
        if not document.formed and members < expected:
            raise ChangeRefused(f"{members} of {expected} expected members are there")
        return form(document)

    def _decided(self, result: Document | ProposalFailed) -> None:
        self._is_proposing = False
        if isinstance(result, ProposalFailed):
            aim = "upgraded from the format of an old release" if self._topology.formed else "decided as formed"
            self.fail_waiting(NotReady(f"the topology could not be {aim}: {result.reason}"))
