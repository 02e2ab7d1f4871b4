"""Copies the rows of some slots from one donor, as their new owner (T4). bootstrap.py chooses the donors and the slots.

    leave out slots with equal Merkle roots ─▶ ask for a batch (row_sender.py) ─▶ the store ingests it (storage/bulk/)
        rows whose keys this node has ─▶ merged (intake.py)
        large collections ─▶ stored when their pages are on the disk
        rows that are only a checksum, and merges that fail ─▶ fetched by their keys

Invariant: each row before `_start` is stored, is a staged collection of the ingestion, or waits to be fetched by its key.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import compress, islice
from typing import NamedTuple

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, split_storage_key
from ringwise.core.data.record import CHECKSUM, UNKNOWN
from ringwise.core.data.row_batch import RowBatch, is_only_checksum
from ringwise.core.errors import RecordDamaged
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.local.interface import Ingested, LogFailed
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.messages import GetRows, NodeId, RowsReply
from ringwise.core.repair.comparison import DifferingKey
from ringwise.core.repair.doubtful_copies import DoubtfulCopies
from ringwise.core.repair.hash_responder import BULK_FRAMES, HashResponder
from ringwise.core.repair.intake import Intake
from ringwise.core.repair.pauses import Pace
from ringwise.core.repair.record_fetch import RecordFetch
from ringwise.core.repair.row_sender import BATCH_ROWS_MAX
from ringwise.core.repair.sync_peer import SyncPeer, cannot_copy
from ringwise.core.transfer.catch_up import CatchUp

FAILED_MAX = 4_000  # So many keys may wait for another try.
RETRY_MS = 500.0
TRIES_MAX = 20  # After so many, a record that the donor cannot read is left to the other donors, and reported.
SKIP_DOUBLINGS_MAX = 14  # 2^14 slots are all there are.
MERGED_AT_ONCE = 64  # So many records take the event loop one or two milliseconds.
BATCHES_IN_MEMTABLE = 8  # A batch takes at most one of so many parts of the memtable's limit.


class CopyContext(NamedTuple):
    """The job, helpers and callbacks that all `Donor` objects of one new owner share."""

    job: Job
    responder: HashResponder
    catch_up: CatchUp
    pace: Pace
    doubtful: DoubtfulCopies
    count_received: Callable[[int, int], None]  # It gets the number and the size of records that this node has lacked.
    report_unreadable: Callable[[], None]


class Donor:
    """The copy from one donor, and its progress. It runs on the job of the bootstrap."""

    def __init__(self, shared: SharedState, context: CopyContext, peer: NodeId) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._live = shared.buckets.live
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self.peer = peer
        self.gives: list[Replicas] = []  # It is to give the slots of these sets of nodes.
        self.slots = 0
        self.keys = 0  # It has sent so many rows.
        self.received = 0  # This node has lacked so many of them.
        self.sent_bytes = 0
        self.unreadable = 0
        self.ingestion = self._store.begin_ingestion()
        self._context = context
        self._job = context.job
        self._intake = Intake(shared, self._job, context.catch_up, peer, self._count, is_new_owner=True)
        self._wanted = bytearray(ALL_SLOTS)  # It has a 1 for each slot that the donor is to give.
        self._start = b""  # The next batch begins at this storage key.
        self._read_tries = 0  # The donor has failed so often to read the next batch.
        self._skips = 0  # So many unreadable places in a row were left out.
        self._differing: deque[DifferingKey] = deque()  # These are still to be fetched.
        self._failed: list[DifferingKey] = []  # These are fetched again after a pause.
        self._tries: dict[bytes, int] = {}  # It counts their tries, by row key.

    def add(self, replicas: Replicas, slots: Sequence[int]) -> None:
        """Adds these slots, whose owners are `replicas`, to those to copy, and starts again at the lowest slot to copy."""
        self.gives.append(replicas)
        self.slots += len(slots)
        for slot in slots:
            self._wanted[slot] = 1
        self._start = b""

    @property
    def next_slot(self) -> int:
        """Returns the first slot that is still to be copied, or ALL_SLOTS."""
        slot = self._wanted.find(1, int.from_bytes(self._start[:2]))
        return ALL_SLOTS if slot < 0 else slot

    @property
    def copied_until(self) -> int:
        """Returns the slot below which all rows have arrived, or 0 while single records are still to be fetched."""
        return 0 if self._differing or self._failed else self.next_slot

    @property
    def left(self) -> int:
        return self._wanted.count(1, self.next_slot)

    @property
    def done(self) -> bool:
        return not (self.has_work(ALL_SLOTS) or self.ingestion.has_collections)

    def has_work(self, end_slot: int) -> bool:
        """Returns whether a slot below `end_slot` is still to be copied, or a single record to be fetched."""
        return bool(self.next_slot < end_slot or self._differing or self._failed)

    @property
    def share(self) -> float:
        """Returns the progress of the copy from this donor, from 0 to 1."""
        return 1.0 if self.done else 0.95 * (1 - min(self.left, self.slots) / max(1, self.slots))

    def copy_slots(self, end_slot: int, staged_roots: Mapping[int, int], between_batches: Callable[[], object]) -> None:
        """Copies the slots below `end_slot`. After a failure it pauses and returns, and the next call continues.

        `staged_roots` has, by slot, what the received large collections will add to this node's Merkle root.
        """
        context = self._context
        try:
            obstacle = partial(cannot_copy, self._shared, self.peer)
            remote = SyncPeer(self._shared, self._job, self.peer, obstacle, context.responder.tally)
            fetch = RecordFetch(remote, self._intake, context.pace)
            if self.next_slot < end_slot:
                self._copy_batches(fetch, self._differing_slots(remote, end_slot, staged_roots), between_batches)
                self._start = end_slot.to_bytes(2)
            self._fetch_queued(fetch, 0)
        except RemoteFailed as failure:
            if failure.refusal == refusals.DAMAGED:
                self._read_tries += 1
                if self._read_tries >= (1 if self._skips else TRIES_MAX):
                    self._skip()
            if self._peers.is_up(self.peer):
                self._job.sleep(RETRY_MS)

    def _differing_slots(self, remote: SyncPeer, end_slot: int, staged_roots: Mapping[int, int]) -> list[int]:
        """Returns the slots below `end_slot` that are still to be copied, without those whose Merkle roots equal the donor's."""
        first = self.next_slot
        slots = list(compress(range(first, end_slot), self._wanted[first:end_slot]))
        remote.wait_for_own_tree()
        roots = self._context.responder.roots(first, end_slot)
        comparable = [slot for slot in slots if self._store.tree.ready[slot]] if roots else []
        own = {slot: roots[slot - first] ^ staged_roots.get(slot, 0) for slot in comparable}
        if not any(own.values()):
            return slots
        theirs = remote.page(first << POSITION_BITS, end_slot << POSITION_BITS, 1, b"", roots=True).roots
        equal = {slot for slot, root in enumerate(theirs, first) if root and root == own.get(slot)}
        return [slot for slot in slots if slot not in equal]

    def _copy_batches(self, fetch: RecordFetch, slots: list[int], between_batches: Callable[[], object]) -> None:
        """Copies the rows of these slots from `_start` on. Raises RemoteFailed if the donor or this node's store fails."""
        pace = self._context.pace
        ticket = 0
        while slots:
            asked_ms = fetch.wait_for_room()
            batch, following, ticket = self._ask(fetch.remote, slots, ticket)
            self._store_batch(fetch.remote, batch)
            if following and self._has_record(unfinished := batch.unfinished_key):
                self.fetch_later(split_storage_key(unfinished)[1], UNKNOWN)  # The other pages would come in vain.
                following = unfinished + b"\0"
                ticket = 0
            size_bytes = batch.size_bytes
            pace.pay(len(batch.keys), asked_ms, size_bytes)
            self.keys += len(batch.keys)
            self.sent_bytes += size_bytes
            self._read_tries = self._skips = 0
            self._start = following or (slots[-1] + 1).to_bytes(2)
            self._fetch_queued(fetch, FAILED_MAX)
            between_batches()
            if not following:
                return

    def _ask(self, remote: SyncPeer, slots: list[int], ticket: int) -> tuple[RowBatch, bytes, int]:
        """Asks the donor for the next batch of rows, and returns three things.

        These are the batch, the storage key at which the following batch starts (b"" after the last), and the *ticket*, with
        which the next question continues the donor's open read (row_sender.py).
        """
        pace = self._context.pace
        rows_max = min(BATCH_ROWS_MAX, pace.keys_at_once)
        bytes_max = self._config.frame_bytes_max * BULK_FRAMES
        if pace.has_clients:
            rows_max = min(rows_max, BATCH_ROWS_MAX // BULK_FRAMES)
            bytes_max = bytes_max // BULK_FRAMES
        bytes_max = min(bytes_max, self._config.memtable_bytes // BATCHES_IN_MEMTABLE)
        start = max(self._start, slots[0].to_bytes(2))
        reply = remote.ask(GetRows, RowsReply, slots, start, ticket, rows_max, bytes_max)()
        if reply.refused:
            raise RemoteFailed(reply.refused)
        pace.note_requests(self.peer, reply.requests)
        batch = reply.batch
        following = batch.unfinished_key or (batch.keys[-1] + b"\0" if batch.keys else start)
        return batch, following if reply.ticket else b"", reply.ticket

    def _has_record(self, key: bytes) -> bool:
        """Returns whether this node is known, without a read from disk, to have a record under this storage key."""
        return bool(key and self._store.find(*split_storage_key(key)))

    # -- storing

    def _store_batch(self, remote: SyncPeer, batch: RowBatch) -> None:
        """Ingests a batch, and merges the rows that the store does not take in bulk. Raises RemoteFailed."""
        if not (batch.keys or batch.pages):
            return
        others = iter(self._ingest(remote, batch).others.items())
        while records := dict(islice(others, MERGED_AT_ONCE)):
            self._context.doubtful.note(self.peer, records)
            for row_key in [row_key for row_key, record in records.items() if is_only_checksum(record)]:
                self.fetch_later(row_key, records.pop(row_key))
            for row_key, record, state in self._intake.merge(records):
                if state is None:
                    self.fetch_later(row_key, record[CHECKSUM])
            self.let_requests_pass()

    def _ingest(self, remote: SyncPeer, batch: RowBatch) -> Ingested:
        ingested = None
        while ingested is None:
            while self._store.ingested_share >= 1:
                remote.pause()
            try:
                prepared = self._job.wait(partial(self._store.compute, self.ingestion.prepare(batch, self._clock.last)))
                ingested = self.ingestion.commit(prepared, in_haste=not self._context.pace.has_clients)
            except LogFailed as error:
                raise RemoteFailed(refusals.NOT_WRITING) from error
            except RecordDamaged as error:
                raise RemoteFailed(refusals.DAMAGED) from error
        for stamp in ingested.stamps:
            self._clock.follow(stamp, self._now.wall_ms)
        self._count(ingested.rows, ingested.size_bytes)
        return ingested

    def store_collections(self, staged: dict[bytes, bytes]) -> dict[bytes, bytes]:
        """Stores large collections whose pages are on the disk, by row key, and returns those that have failed."""
        return {row_key: record for row_key, record, state in self._intake.merge(staged) if state is None}

    def let_requests_pass(self) -> None:
        """Lets clients' requests run, by waiting for an empty task of a worker. `job.pause` would wait longer, for the
        timers.
        """
        self._job.wait(partial(self._store.compute, bool))

    # -- single records

    def fetch_later(self, row_key: bytes, checksum: bytes) -> None:
        """Queues a record to be fetched by its key, unless this node does not need it from this donor."""
        slot = slot_of_row(row_key)
        if self._wanted[slot] and row_key[:BUCKET_BYTES] in self._live:
            local = (self._store.find(slot, row_key) or b"")[CHECKSUM]
            if local != checksum:
                self._differing.append(DifferingKey(slot, row_key, local, checksum, self._now.now_ms))

    def _fetch_queued(self, fetch: RecordFetch, failed_max: int) -> None:
        """Fetches the queued records, and tries the failed ones again until at most `failed_max` are left."""
        while self._differing or len(self._failed) > failed_max:
            if not self._differing:  # The donor repairs a damaged record by itself if it can (S4).
                fetch.remote.wait_for_link(self._now.now_ms + RETRY_MS)
                self._differing = deque(self._failed)
                self._failed = []
            asked_ms = fetch.wait_for_room()
            batch = fetch.next_batch(self._differing)
            failed = {each.row_key for each in fetch.fetch(batch) if each.state is None}
            fetch.remote.check()  # A full disk may get room again (S3), so this try does not count.
            self._context.pace.pay(len(batch), asked_ms)
            for key in batch:
                self._differing.popleft()
                tries = self._tries.pop(key.row_key, 0)
                if key.row_key in failed and tries < TRIES_MAX:
                    self._tries[key.row_key] = tries + 1
                    self._failed.append(key)
                elif key.row_key in failed:
                    self._report_unreadable()

    def _skip(self) -> None:
        """Skips and reports slots that the donor cannot read. Each call skips twice as many, until a batch succeeds."""
        self._start = min(ALL_SLOTS, self.next_slot + (1 << self._skips)).to_bytes(2)
        self._read_tries = 0
        self._skips = min(self._skips + 1, SKIP_DOUBLINGS_MAX)
        self._report_unreadable()

    def _report_unreadable(self) -> None:
        self.unreadable += 1
        self._context.report_unreadable()

    def _count(self, keys: int, size_bytes: int) -> None:
        self.received += keys
        self._context.count_received(keys, size_bytes)
