"""Acknowledges the writes of a turn when the log has them: to this node's own coordinator, and to its peers.

In sync mode `batch`, the acknowledgements wait until the log is synced (S3). Those of linearizable keys always do (R7).
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from ringwise.core import turn_end
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.messages import ReadReply, WriteReply, encode
from ringwise.core.replication.owner.replies import Replies
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.replica import Replica
from ringwise.core.replication.writes.batch import WriteBatch
from ringwise.core.replication.writes.write import WriteCoordinator


class _Unsynced(NamedTuple):
    """The acknowledgements that rely on the log up to `log_offset`."""

    log_offset: int
    writes: list[WriteBatch]  # of this node as a coordinator
    replies: Replies


class Acknowledgements:
    """Holds acknowledgements back until the commit log has their writes."""

    def __init__(self, shared: SharedState, writes: WriteCoordinator, reads: ReadCoordinator, replica: Replica) -> None:
        self._peers = shared.peers
        self._store = shared.store
        self._turn = shared.turn
        self._journal = shared.journal
        self._write_quorum = writes.quorum
        self._read_quorum = reads.quorum
        self._replies = replica.replies
        self._synced_log = shared.synced_log
        self._unsynced: deque[_Unsynced] = deque()
        self._turn.on(turn_end.EARLIER_ACKNOWLEDGEMENTS, self._release_synced)
        self._turn.on(turn_end.ACKNOWLEDGEMENTS, self._release_logged)

    def _release_logged(self) -> None:
        """Acknowledges what this turn has logged, or queues that until a sync. If the log has failed, it refuses the writes."""
        # hot path
        assert not self._journal.entries, "stored before sent"
        quorum = self._write_quorum
        owner = self._replies
        store = self._store
        if quorum.unsynced or self._read_quorum.unsynced or owner.after_sync:
            self._wait_for_disk()
        writes = quorum.unlogged
        replies = owner.after_log
        quorum.unlogged = []
        owner.after_log = []
        if store.failed or store.synced < store.awaited:
            self._unsynced.append(_Unsynced(store.awaited, writes, replies))
            self._turn.next |= turn_end.EARLIER_ACKNOWLEDGEMENTS
            if store.failed:
                self._refuse_all()
        else:
            self._acknowledge(writes, replies)

    def _wait_for_disk(self) -> None:
        """Holds back the answers that need a sync in every sync mode, such as those about linearizable keys."""
        writes = self._write_quorum.unsynced
        reads = self._read_quorum.unsynced
        replies = self._replies.after_sync
        self._write_quorum.unsynced = []
        self._read_quorum.unsynced = []
        self._replies.after_sync = []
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
        while self._unsynced and self._unsynced[0].log_offset <= self._store.synced:
            self._acknowledge(*self._unsynced.popleft()[1:])
        if self._store.failed:
            self._refuse_all()
        elif self._unsynced:
            self._turn.next |= turn_end.EARLIER_ACKNOWLEDGEMENTS

    def _refuse_all(self) -> None:
        while self._unsynced:
            self._refuse(*self._unsynced.popleft()[1:])

    def _refuse(self, writes: list[WriteBatch], replies: Replies) -> None:
        """Refuses what has waited for a failed log (S3). This node's copy of `writes` does not count towards W, and each peer
        gets a refusal in place of its reply.
        """
        self._write_quorum.give_up_log(writes)
        for link, reply in replies:
            if isinstance(reply, ReadReply):
                self._peers.post(link, encode(ReadReply(reply.id, [], [], [(0, refusals.NOT_WRITING)])))
                continue
            refused = [(ordinal, refusals.NOT_WRITING) for ordinal in reply.ordinals] or reply.refused
            if refused:  # else the sender notices it by its deadline
                self._peers.post(link, encode(WriteReply(reply.id, [], [], refused)))
