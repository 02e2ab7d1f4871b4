"""Catching up: an owner that lacks changes of a large collection gets only these from another owner (V3, V4).

    Read with this node's progress ─▶ a delta: merged               mostly, and after a few milliseconds
                                   └▶ a stub: too much has changed ─▶ Fetch, page by page ─▶ a supplement: merged by a worker

If either state is very large, the reader makes a mirror of the peer's instead (tree_transfer.py). fetcher.py asks the peer.
A record that has come whole takes a transfer, too, if its join with this node's collection may be long. So does a purge (S10).

Hints, repairs and strong reads send a stub in place of a large state, and the receiver asks for what it lacks. So a few different
members never cost a whole collection, and no step holds the event loop for long.

Each question is a job, so quiescence waits for it (V8). Those who ask the same question share its job.

Invariant: a merged state is in the log in the same turn as in the memtable.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from ringwise.core.data.collections import collection_sync, deltas, reconciliation
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import long_join, versions
from ringwise.core.data.merging.linearizable import as_ordinary
from ringwise.core.data.record import CHECKSUM_BYTES, is_intact, size_of
from ringwise.core.data.strings import patches
from ringwise.core.data.strings.large_string import LargeString, is_paged
from ringwise.core.errors import Failure
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.local.incoming import successor
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.transfer.fetch_responder import FetchResponder
from ringwise.core.transfer.fetcher import Fetcher
from ringwise.core.transfer.staged_copies import StagedCopies
from ringwise.core.transfer.transfer_queue import TransferQueue
from ringwise.core.transfer.tree_transfer import Transfer, Transferred

# While it copies a collection, a node takes only so many changes beyond the gap, because each makes the next one slower.
BACKLOG_DOTS_MAX = 512
BACKLOG_BYTES_MAX = 64 * 1024

Callback = Callable[[bytes | None], None]  # gets the merged state, or None if the peer could not be asked


@dataclass(eq=False)
class MissingChanges:
    """One question for the changes that this node's copy of a key lacks, with the callbacks that wait for the result."""

    slot: int
    row_key: bytes
    local: bytes  # the state that this node asked with
    is_stored: bool  # The merged state becomes this node's record.
    patient: list[Callback] = field(default_factory=list)
    impatient: list[Callback] = field(default_factory=list)  # A peer waits for these.
    is_slow: bool = False

    def add_waiter(self, then: Callback, peer_waits: bool) -> None:
        if peer_waits and self.is_slow:
            then(None)
        else:
            (self.impatient if peer_waits else self.patient).append(then)

    def note_slow(self) -> None:
        """Notes that the fetch will take long, and gives None at once to each callback for which a peer waits with a timeout."""
        self.is_slow = True
        self._answer_impatient(None)

    def answer_all(self, state: bytes | None) -> None:
        self._answer_impatient(state)
        for then in self.patient:
            then(state)

    def _answer_impatient(self, state: bytes | None) -> None:
        impatient = self.impatient
        self.impatient = []
        for then in impatient:
            then(state)


Work = Callable[[Job, MissingChanges], bytes | None]  # returns the merged state, or None if that has failed
RunTransfer = Callable[[Transfer, bytes], Transferred]  # also gets the result of an earlier transfer of the key, or b""


class CatchUp:
    """Gets the changes of a large collection that this node lacks from a peer, and answers such questions of other nodes."""

    def __init__(self, shared: SharedState, staged: StagedCopies) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._timers = shared.timers
        self._journal = shared.journal
        self._loader = shared.loader
        self.staged = staged
        self._under_way: dict[tuple[bytes, bytes, bool], MissingChanges] = {}  # by source, row key and `is_stored`
        self._transfers = TransferQueue(shared)
        self._responder = FetchResponder(shared)
        self.serve = self._responder.serve

    def is_copying(self, row_key: bytes) -> bool:
        """Returns whether a transfer of this collection has been running or waiting for a quarter of a request timeout. This
        node then lacks so much that a request should not wait for it.
        """
        return self._transfers.has_since(row_key, self._now.now_ms - self._peers.timeout_ms / 4)

    def is_backlogged(self, row_key: bytes, local: bytes) -> bool:
        """Returns whether this node should refuse further deltas of a collection that it is copying, so that they become
        hints.
        """
        if not (self._transfers.running and self.is_copying(row_key)):
            return False
        if isinstance(local, rows.IndexedCollection):
            return len(local.cloud) + len(local.progress.missing) > BACKLOG_DOTS_MAX
        return deltas.is_delta(local) and len(local) > BACKLOG_BYTES_MAX

    def is_long_join(self, row_key: bytes, local: bytes, record: bytes) -> bool:
        """Returns whether `record` has to be merged by `join`, because a plain merge might keep very many members in memory."""
        return long_join.may_be_long(local, record) and self._responder.goes_by_ranges(row_key, local)

    def bring(
        self,
        peer: NodeId,
        slot: int,
        row_key: bytes,
        then: Callback,
        *,
        peer_waits: bool = False,
        is_string: bool = False,
    ) -> None:
        """Fetches the changes of a key that this node lacks, and merges them into its record.

        With `peer_waits`, `then` gets None early if the changes do not fit into one message, and the fetch goes on.
        `is_string` says that the peer's value is a string, which always comes in one message.
        """
        local = self._store.find(slot, row_key)
        if local is None:
            again = partial(self.bring, peer, slot, row_key, then, peer_waits=peer_waits, is_string=is_string)
            self._loader.load(slot, row_key, again, lambda _error: then(None))
        else:
            missing = MissingChanges(slot, row_key, local, is_stored=True)
            self._share(peer, missing, partial(self._catch_up, peer, is_string), then, peer_waits)

    def fetch(self, peer: NodeId, slot: int, row_key: bytes, local: bytes, then: Callback) -> None:
        """Fetches the changes that the state `local` lacks, for a read. This node's own record stays as it is."""
        missing = MissingChanges(slot, row_key, local, is_stored=False)
        self._share(peer, missing, partial(self._catch_up, peer, False), then)

    def join(self, slot: int, row_key: bytes, record: bytes, then: Callback) -> None:
        """Merges a peer's whole record into this node's large collection, in the background and in bounded memory."""
        self._rewrite(record[:CHECKSUM_BYTES], slot, row_key, lambda transfer, _: transfer.join_whole(record), then)

    def purge(self, slot: int, row_key: bytes, wall_ms: int, then: Callback) -> None:
        """Rewrites a large collection without the members that have ended by `wall_ms`, and without replaced types
        (purges.py).
        """
        self._rewrite(b"", slot, row_key, lambda transfer, _: transfer.purge(wall_ms), then)

    def _rewrite(self, source: bytes, slot: int, row_key: bytes, run: RunTransfer, then: Callback) -> None:
        missing = MissingChanges(slot, row_key, self._store.find(slot, row_key) or b"", is_stored=True)
        self._share(source, missing, partial(self._transfer, run), then)

    def _share(self, source: bytes, new: MissingChanges, work: Work, then: Callback, peer_waits: bool = False) -> None:
        """Starts `work` as a job, or lets `then` wait for the job that already does it for this key. `source` is the peer's
        id, or other bytes that identify the work.
        """
        name = source, new.row_key, new.is_stored
        missing = self._under_way.setdefault(name, new)
        missing.add_waiter(then, peer_waits)

        def run(job: Job) -> None:
            try:
                state = work(job, missing)
            except RemoteFailed, PageUnreadable:  # The store reports a damaged page, and hints or repair try again.
                state = None
            del self._under_way[name]
            missing.answer_all(state)

        if missing is new:
            self._shared.jobs.start(run)

    # -- the work of a job

    def _catch_up(self, peer: NodeId, is_string: bool, job: Job, missing: MissingChanges) -> bytes | None:
        """Gets the missing changes from the peer, and returns the merged state, or None after a failure.

        It asks for a delta first, then for a supplement, and last compares ranges to make a mirror.
        """
        local = missing.local
        fetcher = Fetcher(job, peer, missing.slot, missing.row_key)
        if is_string or isinstance(local, rows.IndexedCollection) or is_paged(local):
            record = fetcher.read(collection_sync.question(local))
            if record is None:
                return local
            if not collection_sync.is_stub(record):
                return self._merge(job, missing, patches.expanded(local, record))
        if replaced_types(local):  # The peer has probably just purged them, and then few pages differ (S10).
            self._timers.after(self._peers.timeout_ms / 4, missing.note_slow)
        else:
            missing.note_slow()
        if not self._responder.goes_by_ranges(missing.row_key, local):
            record = fetcher.fetch(collection_sync.question(local))
            if not reconciliation.is_answer(record):
                return self._merge(job, missing, record)
        return self._transfer(partial(self._mirror, fetcher, missing), job, missing)

    def _mirror(self, fetcher: Fetcher, missing: MissingChanges, transfer: Transfer, earlier: bytes) -> Transferred:
        """Mirrors the peer's collection, and joins it with this node's. It starts from the local state that is most like the
        peer's, which may be `earlier`, the result of the key's last transfer.
        """
        like = (self._store.find(missing.slot, missing.row_key) if missing.is_stored else earlier) or missing.local
        like = self.staged.next_body(missing.row_key, like) or like

        def ask(question: bytes) -> bytes:
            # A transfer that has come far is worth some patience.
            return fetcher.fetch(question, waits_for_room=True, survives_loss=transfer.has_staged)

        return transfer.join_mirror(ask, like, None if missing.is_stored else missing.local)

    def _transfer(self, run: RunTransfer, job: Job, missing: MissingChanges) -> bytes | None:
        with self._transfers.permit(job, missing.row_key, is_stored=missing.is_stored) as permit:
            transfer = Transfer(self._shared, job, missing.slot, missing.row_key, self._transfers.bytes_for_each)
            try:
                theirs, joined = run(transfer, permit.earlier_result)
            except Failure:  # A disk has failed.
                return None
            permit.result = joined or b""
        if joined is None:
            return self._merge(job, missing, theirs)
        return self._keep(missing, b"", joined) if missing.is_stored else joined

    def _merge(self, job: Job, missing: MissingChanges, record: bytes) -> bytes | None:
        """Merges the peer's `record` with `missing.local`. Returns None if the record is damaged, or the result cannot be
        stored.
        """
        local = missing.local
        if not record:
            return local
        if not is_intact(record):
            return None
        if not missing.patient and (ordinary := as_ordinary(record)) is not record:
            # R11: only an ordinary write needs this. With the peer's record, this node would refuse the leaseholder's write.
            return self._merge(job, missing, ordinary)
        if missing.is_stored and self.is_long_join(missing.row_key, local, record):
            missing.note_slow()
            joined: bytes | None = job.wait(partial(self.join, missing.slot, missing.row_key, record))
            return joined
        if (state := _merged_at_once(local, record)) is None:
            state = job.wait(partial(self._store.compute, partial(versions.merge, local, record)))
        return self._keep(missing, record, state) if missing.is_stored else state

    def _keep(self, missing: MissingChanges, record: bytes, state: bytes) -> bytes | None:
        """Merges `state` into this node's present record, which may have changed meanwhile. Returns the stored record, or
        None. `record` is what the peer has sent, or b"" if a transfer has just made `state` from the present record.
        """
        slot = missing.slot
        row_key = missing.row_key
        try:
            local = self._loader.record_of(slot, row_key)
        except Failure:
            return None
        if not local and (missing.local or not self._topology.stores(self._peers.me, slot)):
            return None  # Meanwhile, the record was evicted, or a fallback node has handed it over.
        self._clock.follow(versions.max_stamp(state), self._now.wall_ms)
        if self._store.failed or row_key[:BUCKET_BYTES] not in self._live:
            return None
        merge = versions.merge if record else successor
        is_logged_as_sent = record and not (is_paged(local) or is_paged(record))
        put = partial(self._log_as_sent, record) if is_logged_as_sent else None
        return self._shared.incoming.store(slot, row_key, local, state, merge, put)

    def _log_as_sent(self, sent: bytes, slot: int, row_key: bytes, local: bytes, merged: bytes) -> None:
        """Stores `merged`, but logs only the record that the peer has `sent`. A replay merges that with `local` again."""
        if merged != local:
            base = local[:CHECKSUM_BYTES]
            # The longer base tells a replay to merge the record with the state that has this checksum.
            self._journal.store(
                slot, row_key, base, merged, chunk=encode_chunk([slot], [row_key], [base + b"\1"], [sent])
            )


def _merged_at_once(local: bytes, record: bytes) -> bytes | None:
    """Returns the merge of two records, or None if it needs a worker, because it reads every member or waits for the disk
    (B4).
    """
    is_small = max(size_of(local), size_of(record)) <= collection_sync.SENT_WHOLE_MAX
    if not (is_small or deltas.is_delta(record) or isinstance(record, LargeString)):
        return None
    try:
        return without_waiting(versions.merge, local, record)
    except PageCold:
        return None
