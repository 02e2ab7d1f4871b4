"""An owner's replies to writes and reads, from when they are made until the end of the turn (core/acknowledgements.py)."""

from __future__ import annotations

from typing import TypeAlias

from ringwise.core import turn_end
from ringwise.core.data.record import size_of
from ringwise.core.errors import Failure, Overloaded
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Read, ReadReply, SpareWrite, SyncedWrite, Write, WriteReply, encode
from ringwise.core.replication.owner.arrived_write import ArrivedWrite

Replies: TypeAlias = list[tuple[Link, WriteReply | ReadReply]]


class OwnerReplies:
    def __init__(self, shared: SharedState) -> None:
        self._peers = shared.peers
        self._turn = shared.turn
        self._config = shared.config
        self._synced_log = shared.synced_log
        self.after_log: Replies = []  # These go out when the turn's writes are logged, and in sync mode `batch` synced.
        self.after_sync: Replies = []  # These wait for a sync in every mode.
        # The late replies of this turn: one for each message.
        self.late_writes: dict[tuple[int, int], tuple[Link, Write, WriteReply]] = {}
        self.late_reads: dict[tuple[int, int, bool], tuple[Link, ReadReply, bool]] = {}
        self._turn.on(turn_end.LOADED_KEYS, self._queue_late)

    def queue(self, link: Link, message: Write, reply: WriteReply) -> None:
        """Queues the reply to a write message, until the log has the writes."""
        # hot path
        self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
        if type(message) is SpareWrite:  # R7: A read must not show it before the disk has it.
            self._synced_log.note()
        (self.after_sync if type(message) is SyncedWrite else self.after_log).append((link, reply))

    def refuse_all(self, link: Link, message: Write, count: int, reason: int) -> None:
        self.after_log.append((link, WriteReply(message.id, [], [], [(ordinal, reason) for ordinal in range(count)])))
        self._turn.asked |= turn_end.ACKNOWLEDGEMENTS

    def answer(self, link: Link, reply: ReadReply, synced: bool) -> None:
        """Sends the reply to a read in this turn, or, if `synced`, once the commit log is synced."""
        # hot path
        if synced:
            self.after_sync.append((link, reply))
            self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
        else:
            self._peers.post(link, encode(reply))

    def answer_in_frames(self, link: Link, reply: ReadReply, synced: bool) -> None:
        """Sends the reply to a read, in several frames if its records exceed `frame_bytes_max` (B3)."""
        records = dict(reply.differing)
        part = ReadReply(reply.id, [], [], reply.refused, [], reply.pending)
        size = 0
        for ordinal in reply.ordinals:
            part.ordinals.append(ordinal)
            if ordinal in records:
                part.differing.append((ordinal, records[ordinal]))
                size += size_of(records[ordinal])
                if size > self._config.frame_bytes_max:
                    self.answer(link, part, synced)
                    part = ReadReply(reply.id, [], [], [], [], reply.pending)
                    size = 0
        if part.ordinals or part.refused:
            self.answer(link, part, synced)

    def late_for(self, write: ArrivedWrite) -> WriteReply:
        """Returns this turn's late reply to the message of a write."""
        new = write.link, write.message, WriteReply(write.message.id, [], [], [])
        self._turn.asked |= turn_end.LOADED_KEYS
        return self.late_writes.setdefault((id(write.link), write.message.id), new)[2]

    def acknowledge_late(self, write: ArrivedWrite) -> None:
        self.late_for(write).ordinals.append(write.ordinal)

    def refuse_late(self, write: ArrivedWrite, reason: int) -> None:
        self.late_for(write).refused.append((write.ordinal, reason))

    def fail(self, write: ArrivedWrite, error: Failure) -> None:
        """Refuses a write whose record could not be loaded."""
        self.refuse_late(write, reason_of(error))

    def late_for_read(self, link: Link, message: Read) -> ReadReply:
        """Returns this turn's late reply to a read message."""
        new = link, ReadReply(message.id, [], [], []), message.synced
        self._turn.asked |= turn_end.LOADED_KEYS
        return self.late_reads.setdefault((id(link), message.id, message.synced), new)[1]

    def _queue_late(self) -> None:
        for link, message, reply in self.late_writes.values():
            if reply.ordinals or reply.refused:  # A reply without ordinals would acknowledge the whole message.
                self.queue(link, message, reply)
        self.late_writes = {}
        for late_read in self.late_reads.values():
            self.answer_in_frames(*late_read)
        self.late_reads = {}


def reason_of(error: Failure) -> int:
    """Returns the refusal for a record that could not be loaded."""
    return refusals.OVERLOADED if isinstance(error, Overloaded) else refusals.DAMAGED
