"""Sends the rows of slots to their new owner, one batch for each question (T4).

The node answers only under its own epoch (T5), so from then on it acknowledges no write that the new owner does not get, too.
Each record that it sends is at least as new as it was at the first question.

Between two questions, the node keeps its reader, which pins the pages of a collection that takes several batches. The answer has
a ticket for that reader. Without a valid ticket, a new reader begins at the key that the question names. So either node may crash
at any time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.row_batch import BatchMaker, RowBatch
from ringwise.core.local.interface import RowsUnreadable
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import GetRows, NodeId, RowsReply, encode
from ringwise.core.repair.hash_responder import BULK_FRAMES

BATCH_ROWS_MAX = 4_000  # They take a worker some milliseconds.
KEPT_MS = 120_000.0  # The new owner may have to wait for a flush of a slow disk before it asks again.


class _Reader(NamedTuple):
    maker: BatchMaker
    ticket: int
    until_ms: float


class RowSender:
    """Answers `GetRows`, and keeps at most one reader open for each peer."""

    def __init__(self, shared: SharedState, holds_up: Callable[[NodeId], bool]) -> None:
        """Takes `holds_up`, which tells whether a peer must not get rows yet, because steps from before a change of owners
        are open.
        """
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._holds_up = holds_up
        self._readers: dict[NodeId, _Reader] = {}
        self._bytes_max = BULK_FRAMES * shared.config.frame_bytes_max
        self._timer = shared.timers.add(self._forget_idle_readers)

    def receive(self, link: Link, question: GetRows) -> None:
        """Has a worker make the next batch, and sends it. It refuses if the epochs differ, or the rows cannot be read now."""
        refusal = refusals.refuse_epoch(question.epoch, self._topology.epoch)
        if not refusal and self._holds_up(link.peer):  # R11, R12
            refusal = refusals.OVERLOADED
        maker = None if refusal else self._maker_for(link.peer, question)
        if maker is None:
            self._refuse(link, question, refusal or refusals.OVERLOADED)
            return
        rows_max = max(1, min(question.rows_max, BATCH_ROWS_MAX))
        bytes_max = max(1, min(question.bytes_max, self._bytes_max))
        self._store.compute(partial(maker.next_batch, rows_max, bytes_max), partial(self._send, link, question, maker))

    def _maker_for(self, peer: NodeId, question: GetRows) -> BatchMaker | None:
        """Returns the peer's open reader if the question has its ticket, and otherwise a new reader.

        Returns None if the store cannot begin a read now.
        """
        reader = self._readers.pop(peer, None)
        if reader is not None and reader.ticket == question.ticket:
            return reader.maker
        slots = sorted({slot for slot in question.slots if 0 <= slot < ALL_SLOTS})
        runs = self._store.read_rows(slots, question.start)
        return None if runs is None else BatchMaker(runs, large_bytes=self._bytes_max)

    def _send(self, link: Link, question: GetRows, maker: BatchMaker, batch: RowBatch | BaseException) -> None:
        if isinstance(batch, RowsUnreadable):
            self._refuse(link, question, refusals.DAMAGED)
            return
        if isinstance(batch, BaseException):
            raise batch  # a bug
        ticket = 0 if maker.is_done else self._peers.next_id()
        if ticket:
            self._readers[link.peer] = _Reader(maker, ticket, self._now.now_ms + KEPT_MS)
            self._timer.at(self._now.now_ms + KEPT_MS)
        self._shared.eviction_marks.tell(link)
        self._peers.post(link, encode(RowsReply(question.id, 0, batch, ticket, self._shared.requests)))

    def _refuse(self, link: Link, question: GetRows, refusal: int) -> None:
        self._peers.post(link, encode(RowsReply(question.id, refusal, RowBatch(), 0, self._shared.requests)))

    def _forget_idle_readers(self) -> float:
        self._readers = {peer: each for peer, each in self._readers.items() if each.until_ms > self._now.now_ms}
        return min((each.until_ms for each in self._readers.values()), default=inf)
