"""Carries out an order of `ringwise undo`: this node writes back what a flushed bucket had in some slots (S13).

    the tables of contents of all snapshots ─▶ for a few slots at a time:
        fetch the sections that differ from this node's own ─▶ merge all copies, as for a backup ─▶ writer.py

The old copies are merged before anything is written, because an owner that has missed a deletion still has the value.

The node keeps nothing on its disk about an order. If it crashes, a later order has the unfinished slots.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

from ringwise.core.cluster.document import NodeId
from ringwise.core.data.row_batch import RowBatch
from ringwise.core.jobs.job import Job, never
from ringwise.core.local.shared_state import SharedState
from ringwise.core.undo.kept_rows import DonorFailed, fetch_contents, fetch_rows
from ringwise.core.undo.order import Order, Progress, Tally
from ringwise.core.undo.writer import KeyWriter, Means, Stopped


class NotFetched(Exception):
    """The merge needs sections of a member's snapshot that this node does not have."""

    def __init__(self, donor: NodeId, sections: list[bytes]) -> None:
        self.donor = donor
        self.sections = sections


class OldCopies(Protocol):
    """Merges the members' snapshots of a flushed bucket (storage/backups/old_copies.py). The caller fetches the sections that
    this node lacks, and adds their rows. Call all methods in a worker.
    """

    def open(self, contents: Mapping[NodeId, bytes]) -> None:
        """Prepares the merge. `contents` has the table of contents of each other member's snapshot."""

    def lacking(self, slots: Sequence[int]) -> dict[NodeId, list[bytes]]:
        """Returns, by member, the sections to fetch before `records` can read these slots. That may still need more."""

    def add(self, donor: NodeId, batch: RowBatch) -> None:
        """Stores a batch of rows that were fetched from the snapshot of the member `donor`."""

    def complete(self, donor: NodeId, sections: Sequence[bytes]) -> None:
        """Notes that all rows of these sections were added."""

    def records(self, slots: Sequence[int]) -> Iterator[tuple[bytes, bytes]]:
        """Yields each key of these slots, with the merge of its records from all snapshots. Raises NotFetched if a needed section
        was not added, and DonorFailed if a member's snapshot is damaged.
        """

    def forget(self) -> None:
        """Removes all added rows."""

    def close(self) -> None: ...


class Restorer:
    """Starts a job for each order. Tombstone collection need not wait for it (V8), because it stores no old record."""

    def __init__(self, shared: SharedState, means: Means) -> None:
        self._shared = shared
        self._means = means

    def start(self, order: Order, copies: OldCopies, why_stop: Callable[[], str]) -> Progress:
        """Starts a job that updates the returned `Progress`, and closes `copies` at its end. The job ends early if `why_stop`
        returns a reason.
        """
        progress = Progress()

        def check() -> None:
            if reason := why_stop():
                raise Stopped(reason)

        def run(job: Job) -> None:
            work = _Work(self._shared, job, order, copies, check)
            try:
                work.run(KeyWriter(self._shared, self._means, job, order, check), progress)
            except DonorFailed as error:
                progress.failed_keeper = error.donor
                progress.error = str(error)
            except Exception as error:  # The engines raise bare Exception. Each step was whole, so the node goes on.
                progress.error = str(error) or repr(error)
            work.compute(copies.close)
            progress.has_ended = True

        self._shared.jobs.start(run, holds_records=never)
        return progress


class _Work:
    """Carries out one order, on the fiber of its job."""

    def __init__(
        self, shared: SharedState, job: Job, order: Order, copies: OldCopies, check: Callable[[], None]
    ) -> None:
        self._peers = shared.peers
        self._store = shared.store
        self._job = job
        self._order = order
        self._copies = copies
        self._check = check

    def run(self, writer: KeyWriter, progress: Progress) -> None:
        order = self._order
        donors = [each for each in order.keepers if each != self._peers.me]
        self.compute(self._copies.open, {each: fetch_contents(self._job, each, order.flush) for each in donors})
        for at in range(0, len(order.slots), order.slots_at_once):
            slots = order.slots[at : at + order.slots_at_once]
            progress.tally.add(self._restore(writer, slots))
            progress.slots += len(slots)
            self.compute(self._copies.forget)

    def _restore(self, writer: KeyWriter, slots: Sequence[int]) -> Tally:
        self._check()
        for donor, sections in self.compute(self._copies.lacking, slots).items():
            self._fetch(donor, sections)
        while True:
            try:
                return writer.write(self._copies.records(slots))
            except NotFetched as lack:  # The decision on a pending transaction may be in any slot (R17).
                self._fetch(lack.donor, lack.sections)

    def _fetch(self, donor: NodeId, sections: list[bytes]) -> None:
        for batch in fetch_rows(self._job, donor, self._order.flush, sections):
            self._check()
            self.compute(self._copies.add, donor, batch)
        self.compute(self._copies.complete, donor, sections)

    def compute[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Has a worker call a function, and returns its result."""
        result: T = self._job.wait(partial(self._store.compute, partial(work, *arguments)))
        return result
