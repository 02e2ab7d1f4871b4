"""Catching up: an owner that lacks changes of a large collection gets only these from another owner (V3, V4).

    Read with this node's progress ─▶ a delta: merged               mostly, and after a few milliseconds
                                   └▶ a stub: too much has changed ─▶ Fetch, page by page ─▶ a supplement: merged by a worker

If either state is very large, the reader makes a mirror of the peer's instead (tree_transfer.py). fetch_responder.py answers.
A record that has come whole takes a transfer, too, if its join with this node's collection may be long. So does a purge (S10).

Hints, repairs and strong reads send a stub in place of a large state, and the receiver asks for what it lacks. So a few different
members never cost a whole collection, and no step holds the event loop for long.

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
from ringwise.core.data.merging import conversion, long_join, versions
from ringwise.core.data.record import CHECKSUM_BYTES, is_intact, size_of
from ringwise.core.data.strings import patches
from ringwise.core.data.strings.large_string import LargeString, is_paged
from ringwise.core.local.incoming import successor
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, Fetch, FetchReply, NodeId, ReadReply, encode
from ringwise.core.transfer.fetch_responder import FetchResponder
from ringwise.core.transfer.staged_copies import StagedCopies
from ringwise.core.transfer.tree_transfer import Transfer, Transferred, Work

TRANSFERS_MAX = 4  # for records, and as many for readers: a damaged record must not wait for a transfer that needs it
# While it copies a collection, a node takes only so many changes beyond the gap, because each makes the next one slower.
BACKLOG_DOTS_MAX, BACKLOG_BYTES_MAX = 512, 64 * 1024
# A peer that makes a supplement refuses at once, and is asked again. If it waited with its answer, it would count as late.
RETRY_MS_MIN, RETRY_MS = 5.0, 50.0
TRIES_MAX = 200

Callback = Callable[[bytes | None], None]  # gets the merged state, or None if the peer could not be asked


@dataclass(eq=False)
class MissingChanges(Request):
    """The question to one peer for the changes of one key."""

    catch_up: CatchUp
    peer: NodeId  # if nobody is asked, a name for the work
    slot: int
    rkey: bytes
    local: bytes  # the state that this node asked with
    stored: bool  # the merged state becomes this node's record
    is_string: bool = False  # the peer has one, which it sends in one frame
    callbacks: list[Callback] = field(default_factory=list)
    impatient: list[Callback] = field(default_factory=list)  # those for which a peer waits
    id: int = 0
    started_ms: float = 0.0
    size: int = 0  # of all pages together
    in_pages: bool = False
    pages: list[bytes] = field(default_factory=list)
    tries: int = 0
    asked: bytes = b""  # what the pages answer
    queued_ms: float = 0.0  # for its transfer
    transfer: Transfer | None = None
    work: Callable[[Transfer], Work[Transferred]] | None = None  # of a transfer that asks nobody
    like: bytes = b""  # the result of the transfer of this key that it has waited for

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ReadReply):
            self.catch_up.receive_record(self, link, message)
        elif isinstance(message, FetchReply):
            self.catch_up.receive_page(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.catch_up.not_answered(self)

    forgotten = lost


class CatchUp(NodeProtocol):
    """Asks for changes that this node lacks, and answers such questions of others."""

    def __init__(self, shared: SharedState, staged: StagedCopies) -> None:
        super().__init__(shared)
        self.staged = staged
        self._questions: dict[tuple[NodeId, bytes, bool], MissingChanges] = {}  # by peer, row key and `stored`
        self._transfers: list[MissingChanges] = []
        self._queued: list[MissingChanges] = []  # for room among these
        self._responder = FetchResponder(shared)
        self.serve = self._responder.serve

    @property
    def is_quiescent(self) -> bool:
        """This node waits for no changes (V8)."""
        return not self._questions

    def is_copying(self, rkey: bytes) -> bool:
        """Whether this node lacks so much of a collection that a request should not wait for it."""
        since_ms = self._now.now_ms - self._timeout_ms / 4
        return any(each.rkey == rkey and each.queued_ms <= since_ms for each in (*self._transfers, *self._queued))

    def is_backlogged(self, rkey: bytes, local: bytes) -> bool:
        """Whether it should leave further deltas of a collection to hints."""
        if not (self._transfers and self.is_copying(rkey)):
            return False
        if isinstance(local, rows.IndexedCollection):
            return len(local.cloud) + len(local.progress.missing) > BACKLOG_DOTS_MAX
        return deltas.is_delta(local) and len(local) > BACKLOG_BYTES_MAX

    def bring(
        self, peer: NodeId, slot: int, rkey: bytes, then: Callback, *, peer_waits: bool = False, is_string: bool = False
    ) -> None:
        """Merges the peer's changes into this node's own record. `then` gets the merged state, or None if that has failed.

        `peer_waits` for an answer: `then` gets None as soon as pages are needed. Else this node would count as late.
        """
        local = self._store.find(slot, rkey)
        if local is None:
            again = partial(self.bring, peer, slot, rkey, then, peer_waits=peer_waits, is_string=is_string)
            self._loader.load(slot, rkey, again, lambda _error: then(None))
        else:
            self._ask(MissingChanges(self, peer, slot, rkey, local, stored=True, is_string=is_string), then, peer_waits)

    def fetch(self, peer: NodeId, slot: int, rkey: bytes, local: bytes, then: Callback) -> None:
        """As `bring`, but for a reader: `local` is merged with the peer's changes, and is not stored."""
        self._ask(MissingChanges(self, peer, slot, rkey, local, stored=False), then)

    def is_long_join(self, rkey: bytes, local: bytes, record: bytes) -> bool:
        """Whether a peer's record has to go to `join`, because a plain merge might keep very many members in memory."""
        return long_join.may_be_long(local, record) and self._responder.goes_by_ranges(rkey, local)

    def join(self, slot: int, rkey: bytes, record: bytes, then: Callback) -> None:
        """As `bring`, for a record that has come whole. Hints, repairs and reads that bring the same one share the work."""
        self._rewrite(record[:CHECKSUM_BYTES], slot, rkey, lambda transfer: transfer.join_whole(record), then)

    def purge(self, slot: int, rkey: bytes, wall_ms: int, then: Callback) -> None:
        """Drops the members that have ended by that time, or those of replaced types (purges.py)."""
        self._rewrite(b"", slot, rkey, lambda transfer: transfer.purge(wall_ms), then)

    def _rewrite(
        self, name: bytes, slot: int, rkey: bytes, work: Callable[[Transfer], Work[Transferred]], then: Callback
    ) -> None:
        new = MissingChanges(self, name, slot, rkey, self._store.find(slot, rkey) or b"", stored=True, work=work)
        question = self._questions.setdefault((new.peer, rkey, True), new)
        question.callbacks.append(then)
        if question is new:
            self._queue(new)

    def _ask(self, new: MissingChanges, then: Callback, peer_waits: bool = False) -> None:
        """Joins the same question if it is under way."""
        question = self._questions.setdefault((new.peer, new.rkey, new.stored), new)
        if question.in_pages and peer_waits:
            then(None)
            return
        (question.impatient if peer_waits else question.callbacks).append(then)
        if question is new and (new.is_string or isinstance(new.local, rows.IndexedCollection) or is_paged(new.local)):
            epoch, digest = self._topology.epoch, collection_sync.question(new.local)
            self._send(new, lambda id_: messages.Read(id_, epoch, False, [new.slot], [new.rkey], [digest]))
        elif question is new:
            self._begin_pages(new)

    def _send(self, question: MissingChanges, message: Callable[[int], messages.Message]) -> None:
        question.id, question.started_ms = self._peers.next_id(), self._now.now_ms
        if not self._peers.ask(question.peer, question, encode(message(question.id))):
            self.not_answered(question)

    def not_answered(self, question: MissingChanges) -> None:
        """A transfer that has come far is worth some patience."""
        if question.transfer is not None and question.transfer.has_staged:
            self._ask_again(question)
        else:
            self.end(question, None)

    def _ask_again(self, question: MissingChanges) -> None:
        question.pages, question.tries = [], question.tries + 1
        if question.tries < TRIES_MAX:
            self._timers.after(min(RETRY_MS, RETRY_MS_MIN * question.tries), partial(self._ask_for_page, question))
        else:
            self.end(question, None)

    def receive_record(self, question: MissingChanges, link: Link, message: ReadReply) -> None:
        """The peer's changes, or a stub if there are too many."""
        self._peers.answered(link.peer, message.id)
        if message.refused:
            self.end(question, None)
        elif not message.differing:
            self.end(question, question.local)
        elif collection_sync.is_stub(record := message.differing[0][1]):
            self._begin_pages(question)
        else:
            self._merge(question, patches.expanded(question.local, record))

    def _stop_waiting(self, question: MissingChanges) -> None:
        """From now on, it takes too long for a peer that waits."""
        question.in_pages = True
        impatient, question.impatient = question.impatient, []
        for then in impatient:
            then(None)

    def _begin_pages(self, question: MissingChanges) -> None:
        if replaced_types(question.local):  # the peer has probably just purged them, and then few pages differ (S10)
            self._timers.after(self._timeout_ms / 4, partial(self._stop_waiting, question))
        else:
            self._stop_waiting(question)
        if self._responder.goes_by_ranges(question.rkey, question.local):
            self._queue(question)
        else:
            self._fetch_answer(question, collection_sync.question(question.local))

    def _fetch_answer(self, question: MissingChanges, asked: bytes) -> None:
        question.asked, question.pages, question.tries = asked, [], 0
        self._ask_for_page(question)

    def _queue(self, question: MissingChanges) -> None:
        question.queued_ms = self._now.now_ms
        self._queued.append(question)
        self._begin_transfers()

    def _begin_transfers(self) -> None:
        while (question := next(filter(self._has_room, self._queued), None)) is not None:
            self._queued.remove(question)
            self._transfers.append(question)
            slot, rkey, ask = question.slot, question.rkey, partial(self._fetch_answer, question)
            question.transfer = Transfer(self._shared, slot, rkey, ask, self._bytes_for_each)
            work = question.work or partial(self._mirror, question)
            question.transfer.begin(work(question.transfer), partial(self._transferred, question))

    def _mirror(self, question: MissingChanges, transfer: Transfer) -> Work[Transferred]:
        like = (self._store.find(question.slot, question.rkey) if question.stored else question.like) or question.local
        like = self.staged.next_body(question.rkey, like) or like
        return transfer.join_mirror(like, None if question.stored else question.local)

    def _has_room(self, question: MissingChanges) -> bool:
        """Those of one key run one after another, so that each can go on from the one before."""
        rkeys = [each.rkey for each in self._transfers if each.stored == question.stored]
        return len(rkeys) < TRANSFERS_MAX and question.rkey not in rkeys

    def _bytes_for_each(self) -> int:
        return self._config.memtable_bytes // len(self._transfers)

    def _transferred(self, question: MissingChanges, result: Transferred | None) -> None:
        if result is None:
            self.end(question, None)
        elif result.joined is None:
            self._merge(question, result.theirs)
        elif question.stored:
            self._keep(question, b"", result.joined)
        else:
            self.end(question, result.joined)

    def _ask_for_page(self, question: MissingChanges) -> None:
        start, asked = sum(map(len, question.pages)), question.asked
        epoch = self._topology.epoch
        self._send(question, lambda id_: Fetch(id_, epoch, question.slot, question.rkey, asked, start))

    def receive_page(self, question: MissingChanges, link: Link, message: FetchReply) -> None:
        self._peers.answered(link.peer, message.id)
        is_busy = message.refused in (messages.OVERLOADED, messages.BEHIND) and question.transfer is not None
        if is_busy or message.refused == messages.NOT_READY or (question.pages and message.size != question.size):
            self._ask_again(question)  # the answer is being made, for the first time or again
            return
        if message.refused:
            self.end(question, None)
            return
        question.size = message.size
        question.pages.append(message.page)
        if sum(map(len, question.pages)) < message.size:
            self._ask_for_page(question)
        elif not is_intact(record := b"".join(question.pages)):
            self.end(question, None)
        elif question.transfer is not None:
            question.pages = []
            question.transfer.resume(record)
        elif reconciliation.is_answer(record):
            self._queue(question)
        else:
            self._merge(question, record)

    def _merge(self, question: MissingChanges, record: bytes) -> None:
        local = question.local
        if not record:
            self.end(question, local)
        elif not is_intact(record):
            self.end(question, None)
        elif not question.callbacks and (ordinary := conversion.without_promise(record)) is not record:
            # R11: only an ordinary write needs this. With the peer's promise, this node would refuse the holder's write.
            self._merge(question, ordinary)
        elif question.stored and self.is_long_join(question.rkey, local, record):
            self._stop_waiting(question)
            if question.transfer is not None:  # the join needs its room
                self._end_transfer(question, question.transfer, None)
            self.join(question.slot, question.rkey, record, partial(self.end, question))
        elif (state := _merged_at_once(local, record)) is not None:
            self._merged(question, record, state)
        else:
            self._store.compute(partial(versions.merge, local, record), partial(self._merged, question, record))

    def _merged(self, question: MissingChanges, record: bytes, state: bytes | BaseException) -> None:
        if isinstance(state, PageUnreadable):
            self.end(question, None)
        elif isinstance(state, BaseException):
            raise state  # the record was intact: a mistake in the program
        elif question.stored:
            self._keep(question, record, state)
        else:
            self.end(question, state)

    def _keep(self, question: MissingChanges, record: bytes, state: bytes) -> None:
        """Merges the state with this node's present record, which may be newer than the question, and logs the changes.

        `record`: what the peer has sent. It is empty if a transfer has just made the state from the present record.
        """
        slot, rkey = question.slot, question.rkey
        local = self._store.find(slot, rkey)
        if local is None:
            again = partial(self._keep, question, record, state)
            self._loader.load(slot, rkey, again, lambda _error: self.end(question, None))
            return
        if not local and (question.local or not self._topology.stores(self._peers.me, slot)):
            self.end(question, None)  # meanwhile, the record was evicted, or a fallback node has handed it over
            return
        self._clock.follow(versions.max_stamp(state), self._now.wall_ms)
        if self._store.failed or rkey[:BUCKET_BYTES] not in self._live:
            self.end(question, None)
            return
        try:
            merge = versions.merge if record else successor
            is_logged_as_sent = record and not (is_paged(local) or is_paged(record))
            put = partial(self._log_as_sent, record) if is_logged_as_sent else None
            merged = self._shared.incoming.store(slot, rkey, local, state, merge, put)
        except PageUnreadable:
            self.end(question, None)
            return
        self.end(question, merged)

    def _log_as_sent(self, sent: bytes, slot: int, rkey: bytes, local: bytes, merged: bytes) -> None:
        """Stores a merged state, and logs only what the peer has sent."""
        if merged != local:
            base = local[:CHECKSUM_BYTES]
            # The longer base tells a replay to merge the record with the state that has this checksum.
            self._journal.store(slot, rkey, base, merged, chunk=encode_chunk([slot], [rkey], [base + b"\1"], [sent]))

    def end(self, question: MissingChanges, state: bytes | None) -> None:
        """Answers all that wait for these changes."""
        key = question.peer, question.rkey, question.stored
        if self._questions.get(key) is question:
            del self._questions[key]
            if question.transfer is not None:
                self._end_transfer(question, question.transfer, state)
            impatient, question.impatient = question.impatient, []
            for then in (*impatient, *question.callbacks):
                then(state)

    def _end_transfer(self, question: MissingChanges, transfer: Transfer, state: bytes | None) -> None:
        transfer.cancel()
        question.transfer = None
        self._transfers.remove(question)
        for each in self._queued:
            if each.rkey == question.rkey:
                each.like = state or b""
        if self._queued:
            self._timers.after(0, self._begin_transfers)


def _merged_at_once(local: bytes, record: bytes) -> bytes | PageUnreadable | None:
    """None if a worker has to merge them, because that takes a look at every member, or waits for the disk (B4)."""
    is_small = max(size_of(local), size_of(record)) <= collection_sync.SENT_WHOLE_MAX
    if not (is_small or deltas.is_delta(record) or isinstance(record, LargeString)):
        return None
    try:
        return without_waiting(versions.merge, local, record)
    except PageCold:
        return None
    except PageUnreadable as fault:
        return fault
