"""Moves the rows of kept snapshots from one node to another, as they are stored (S13).

A *section* is the rows of one bucket in one slot, with the pages of its large collections. A snapshot's *table of contents* has
a hash of each section. The receiver checks the rows against that hash when it reads them.

A snapshot never changes, so the donor remembers nothing between two questions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Protocol

from ringwise.core.cluster.document import NodeId
from ringwise.core.data.row_batch import RowBatch
from ringwise.core.errors import Failure
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.remote import Remote, RemoteFailed
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import GetKeptContents, GetKeptRows, KeptContents, KeptRows, encode

SECTIONS_AT_ONCE = 512
PATIENCE_MS = 20_000.0  # A donor may have to wait for a slow disk.
LINK_PATIENCE_MS = 2_000.0  # A node that has just started may not have dialled the donor yet.


class KeptSnapshot(Protocol):
    """A verified snapshot of the buckets that one flush has emptied (storage/backups/old_copies.py)."""

    @property
    def contents(self) -> bytes:
        """Returns the encoded table of contents, for the sections of the emptied buckets and of the hints."""

    def read(self, sections: Sequence[bytes], start: bytes, bytes_max: int) -> tuple[RowBatch, bytes]:
        """Returns about `bytes_max` of the rows of the ascending `sections`, from the storage key `start` on, and the next
        `start`. That is b"" after the last row. Call it in a worker. It raises an exception if the snapshot is unreadable.
        """


class DonorFailed(Failure):
    """The snapshot of a member cannot be had."""

    def __init__(self, donor: NodeId, reason: str) -> None:
        super().__init__(reason)
        self.donor = donor


class KeptRowSender:
    """Sends other nodes the rows of a snapshot that this node has opened for `ringwise undo`."""

    def __init__(self, shared: SharedState, snapshot_of: Callable[[int], KeptSnapshot | None]) -> None:
        """Takes `snapshot_of`, which returns the snapshot for the number of a flush, or None if that snapshot is not open."""
        self._peers = shared.peers
        self._store = shared.store
        self._config = shared.config
        self._snapshot_of = snapshot_of

    def send_contents(self, link: Link, question: GetKeptContents) -> None:
        snapshot = self._snapshot_of(question.flush)
        piece = snapshot.contents[question.offset : question.offset + self._config.frame_bytes_max] if snapshot else b""
        self._peers.post(link, encode(KeptContents(question.id, 0 if snapshot else refusals.NOT_READY, piece)))

    def send_rows(self, link: Link, question: GetKeptRows) -> None:
        def send(outcome: tuple[RowBatch, bytes] | BaseException) -> None:
            if isinstance(outcome, BaseException):
                self._peers.post(link, encode(KeptRows(question.id, refusals.DAMAGED, RowBatch(), b"")))
            else:
                self._peers.post(link, encode(KeptRows(question.id, 0, *outcome)))

        if (snapshot := self._snapshot_of(question.flush)) is None:
            self._peers.post(link, encode(KeptRows(question.id, refusals.NOT_READY, RowBatch(), b"")))
            return
        sections = question.sections[:SECTIONS_AT_ONCE]
        self._store.compute(partial(snapshot.read, sections, question.start, self._config.frame_bytes_max), send)


def fetch_contents(job: Job, donor: NodeId, flush: int) -> bytes:
    """Fetches the table of contents of the donor's snapshot of the flush with this number. Raises DonorFailed."""
    pieces: list[bytes] = []
    offset = 0
    while piece := _ask(job, donor, GetKeptContents, KeptContents, flush, offset).piece:
        pieces.append(piece)
        offset += len(piece)
    return b"".join(pieces)


def fetch_rows(job: Job, donor: NodeId, flush: int, sections: Sequence[bytes]) -> Iterator[RowBatch]:
    """Yields the rows of the ascending `sections` from the donor's snapshot of a flush. Raises DonorFailed."""
    for at in range(0, len(sections), SECTIONS_AT_ONCE):
        asked = [*sections[at : at + SECTIONS_AT_ONCE]]
        start = asked[0]
        while start:
            reply = _ask(job, donor, GetKeptRows, KeptRows, flush, asked, start)
            yield reply.batch
            start = reply.next_start


def _ask[A: (KeptContents, KeptRows)](
    job: Job, donor: NodeId, question: Callable[..., messages.Message], answer: type[A], *fields: object
) -> A:
    job.wait_until(lambda: donor in job.peers.links, job.peers.now.now_ms + LINK_PATIENCE_MS)
    try:
        reply = Remote(job, donor, PATIENCE_MS).ask(question, answer, *fields)()
    except RemoteFailed as error:
        raise DonorFailed(donor, "it does not answer the other members") from error
    if reply.refused:
        is_damaged = reply.refused == refusals.DAMAGED
        raise DonorFailed(donor, "it cannot read its snapshot" if is_damaged else "it has restarted during the undo")
    return reply
