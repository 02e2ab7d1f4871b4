"""Catching up: an owner that lacks changes of a large collection gets only these from another owner (V3, V4).

    Read with this node's progress ─▶ a delta: merged               mostly, and after a few milliseconds
                                   └▶ a stub: too much has changed ─▶ Fetch, page by page ─▶ a supplement: merged by a worker

A reader with a very large state fetches the answers of a comparison of ranges instead, and makes the supplement itself
(core/data/collections/reconciliation.py).

Hints, repairs and strong reads send a stub in place of a large state, and the receiver asks for what it lacks. So a few different
members never cost a whole collection, and no step holds the event loop for long.

Invariants: a merged state is in the log in the same turn as in the memtable. All pages are of one supplement, which the peer
keeps while they are asked for.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from ringwise.core.cluster.formats import Format
from ringwise.core.data.collections import collection_sync, deltas, reconciliation
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.collections.collection_supplement import supplement
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.reconciliation import Reconciliation
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.register import NO_BALLOT, decode, is_register
from ringwise.core.data.record import CHECKSUM_BYTES, encoded, is_intact, size_of
from ringwise.core.data.strings import patches
from ringwise.core.data.strings.large_string import LargeString, is_paged
from ringwise.core.errors import RecordDamaged
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, Fetch, FetchReply, NodeId, ReadReply, encode
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

PAGE_BYTES = 128 * 1024  # a fraction of a millisecond for either node, and other frames pass between two pages
SUPPLEMENT_MS = 5_000.0  # after so long without a question, a supplement is dropped
SUPPLEMENTS_MAX = 8  # of 32 MiB at most each
COMPARED_MAX = 32  # each keeps the pages that were not flushed when its comparison began
# A peer that makes a supplement refuses at once, and is asked again. If it waited with its answer, it would count as late.
RETRY_MS_MIN, RETRY_MS = 5.0, 50.0
TRIES_MAX = 200

Callback = Callable[[bytes | None], None]  # gets the merged state, or None if the peer could not be asked


@dataclass(eq=False)
class MissingChanges(Request):
    """The question to one peer for the changes of one key."""

    catch_up: CatchUp
    peer: NodeId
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
    ranges: Reconciliation | None = None

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ReadReply):
            self.catch_up.receive_record(self, link, message)
        elif isinstance(message, FetchReply):
            self.catch_up.receive_page(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.catch_up.end(self, None)

    forgotten = lost


@dataclass(slots=True)
class _Supplement:
    record: bytes
    checksum: bytes  # of the state that it was made from
    used_ms: float
    is_sent: bool = False  # up to its last page


class CatchUp(NodeProtocol):
    """Asks for changes that this node lacks, and answers such questions of others."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self._questions: dict[tuple[NodeId, bytes, bool], MissingChanges] = {}  # by peer, row key and `stored`
        self._retries: list[tuple[float, MissingChanges]] = []  # when to ask for a page that was not ready
        self._supplements: dict[tuple[bytes, bytes], _Supplement] = {}  # by row key and question
        self._in_progress: set[tuple[bytes, bytes]] = set()  # supplements that a worker makes
        # The states whose ranges readers compare, by row key and checksum, and when they last asked.
        self._compared: dict[tuple[bytes, bytes], tuple[rows.IndexedCollection, float]] = {}

    @property
    def is_quiescent(self) -> bool:
        """This node waits for no changes (V8)."""
        return not self._questions

    # -- asking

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

    def _begin_pages(self, question: MissingChanges) -> None:
        question.in_pages = True
        impatient, question.impatient = question.impatient, []
        for then in impatient:
            then(None)
        local = question.local
        if (
            isinstance(local, rows.IndexedCollection)
            and local.encoded_size >= reconciliation.FROM_BYTES
            and self._topology.allows(Format.RANGE_RECONCILIATION)
        ):
            question.ranges = Reconciliation(local)
            self._compute(question, question.ranges.first_question, self._fetch_answer)
        else:
            self._fetch_answer(question, collection_sync.question(local))

    def _fetch_answer(self, question: MissingChanges, asked: bytes) -> None:
        """`asked` is empty if a comparison of ranges has ended."""
        if question.ranges is not None and not asked:
            self._compute(question, question.ranges.supplement, self._merge)
        else:
            question.asked, question.pages, question.tries = asked, [], 0
            self._ask_for_page(question)

    def _compute(
        self, question: MissingChanges, job: Callable[[], bytes], then: Callable[[MissingChanges, bytes], None]
    ) -> None:
        def done(result: bytes | BaseException) -> None:
            if isinstance(result, (RecordDamaged, PageUnreadable)):
                self.end(question, None)
            elif isinstance(result, BaseException):
                raise result  # a mistake in the program
            else:
                then(question, result)

        self._store.compute(job, done)

    def _ask_for_page(self, question: MissingChanges) -> None:
        start, asked = sum(map(len, question.pages)), question.asked
        epoch = self._topology.epoch
        self._send(question, lambda id_: Fetch(id_, epoch, question.slot, question.rkey, asked, start))

    def receive_page(self, question: MissingChanges, link: Link, message: FetchReply) -> None:
        self._peers.answered(link.peer, message.id)
        if message.refused == messages.NOT_READY or (question.pages and message.size != question.size):
            # The supplement is being made, for the first time or again.
            question.pages, question.tries = [], question.tries + 1
            if question.tries < TRIES_MAX:
                self._retries.append((self._now.now_ms + min(RETRY_MS, RETRY_MS_MIN * question.tries), question))
                return
        if message.refused or question.tries >= TRIES_MAX:
            self.end(question, None)
            return
        question.size = message.size
        question.pages.append(message.page)
        if sum(map(len, question.pages)) < message.size:
            self._ask_for_page(question)
        elif reconciliation.is_answer(record := b"".join(question.pages)) and question.ranges and is_intact(record):
            self._compute(question, partial(question.ranges.next_question, record), self._fetch_answer)
        else:
            question.ranges = None  # the peer has no such collection any more
            self._merge(question, record)

    def _merge(self, question: MissingChanges, record: bytes) -> None:
        """Merges a delta at once. A worker merges what takes a look at every member."""
        local = question.local
        if not record:
            self.end(question, local)
        elif not is_intact(record):
            self.end(question, None)
        elif is_register(record) and not question.callbacks and (register := decode(record)).accepted == NO_BALLOT:
            # R11: only an ordinary write needs this. With the peer's promise, this node would refuse the holder's write.
            self._merge(question, register.state)
        elif (
            deltas.is_delta(record)
            or isinstance(record, LargeString)
            or max(size_of(local), size_of(record)) <= collection_sync.SENT_WHOLE_MAX
        ):
            try:
                state = versions.merge(local, record)
            except PageUnreadable:
                self.end(question, None)
            else:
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
        """Merges the state with this node's present record, which may be newer than the question, and logs the changes."""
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
            logged = [record]
            if question.ranges is not None and local != question.local:
                if not isinstance(local, rows.IndexedCollection) or local.kind is not question.ranges.local.kind:
                    self.end(question, None)  # the comparison says nothing about this record
                    return
                logged.append(question.ranges.supplement(local.rows))
            merged = versions.merge(local, state)
            self._shared.late_writes.keep_replaced(rkey, merged, local)
            if merged != local and (is_paged(local) or is_paged(record)):
                self._journal.store(slot, rkey, local[:CHECKSUM_BYTES], merged)
            elif merged != local:
                base = local[:CHECKSUM_BYTES]
                # The longer base tells a replay to merge the record with the state that has this checksum.
                chunk = encode_chunk([slot] * len(logged), [rkey] * len(logged), [base + b"\1"] * len(logged), logged)
                self._journal.store(slot, rkey, base, merged, chunk=chunk)
        except PageUnreadable:
            self.end(question, None)
            return
        self.end(question, merged)

    def end(self, question: MissingChanges, state: bytes | None) -> None:
        """Answers all that wait for these changes."""
        key = question.peer, question.rkey, question.stored
        if self._questions.get(key) is question:
            del self._questions[key]
            for then in (*question.impatient, *question.callbacks):
                then(state)

    # -- answering

    def serve(self, link: Link, message: Fetch) -> None:
        """Sends a page of the changes that the peer lacks."""
        slot, rkey = message.slot, message.rkey
        refusal = messages.BEHIND if message.epoch > self._topology.epoch else 0
        if rkey[:BUCKET_BYTES] not in self._live:
            refusal = refusal or messages.STALE
        if refusal:
            self._reply(link, message, b"", refusal)
            return
        key = rkey, message.asked
        local, kept = self._store.find(slot, rkey), self._supplements.get(key)
        if kept is not None:
            # All nodes without a copy ask the same question. A later one must not get the state of an earlier time.
            if message.start or not kept.is_sent or (local and local[:CHECKSUM_BYTES] == kept.checksum):
                kept.used_ms = self._now.now_ms
                kept.is_sent |= message.start + PAGE_BYTES >= len(kept.record)
                self._reply(link, message, kept.record)
                return
            del self._supplements[key]
        if local is None:
            refuse = partial(self._reply, link, message, b"", messages.DAMAGED)
            self._loader.load(slot, rkey, partial(self.serve, link, message), lambda _error: refuse())
        elif local[:CHECKSUM_BYTES] == message.asked[:CHECKSUM_BYTES]:
            self._reply(link, message, b"")
        elif not isinstance(local, rows.IndexedCollection):
            try:
                self._reply(link, message, encoded(local))
            except PageUnreadable:
                self._reply(link, message, b"", messages.DAMAGED)
        elif key in self._in_progress:
            self._reply(link, message, b"", messages.NOT_READY)
        elif self._make_room() and (job := self._job_for(message, local)):
            self._in_progress.add(key)
            self._store.compute(job, partial(self._supplement_made, key, local[:CHECKSUM_BYTES]))
            self._reply(link, message, b"", messages.NOT_READY)
        else:
            self._reply(link, message, b"", messages.OVERLOADED)

    def _job_for(self, message: Fetch, local: rows.IndexedCollection) -> Callable[[], bytes] | None:
        """What makes the answer. None if the state that a comparison began with is gone, so the reader has to begin again."""
        about = reconciliation.ranges_in(message.asked)
        if about is None or about.content_type != local.content_type:
            return partial(supplement, local, collection_sync.progress_in(b"" if about else message.asked))
        key = message.rkey, about.state or local[:CHECKSUM_BYTES]
        state, _ = self._compared.pop(key, (local, 0.0))
        if state[:CHECKSUM_BYTES] != key[1]:
            return None
        if len(self._compared) >= COMPARED_MAX:
            del self._compared[next(iter(self._compared))]
        self._compared[key] = state, self._now.now_ms
        return partial(reconciliation.answer, state, about)

    def _make_room(self) -> bool:
        """Returns whether one more supplement fits. If necessary, drops the oldest one that was sent completely."""
        if len(self._in_progress) + len(self._supplements) < SUPPLEMENTS_MAX:
            return True
        sent = [(each.used_ms, key) for key, each in self._supplements.items() if each.is_sent]
        if sent:
            del self._supplements[min(sent)[1]]
        return bool(sent)

    def _supplement_made(self, key: tuple[bytes, bytes], checksum: bytes, record: bytes | BaseException) -> None:
        self._in_progress.discard(key)
        if isinstance(record, PageUnreadable):  # the peer asks again, and then waits for the record (S4)
            return
        if isinstance(record, BaseException):
            raise record  # a mistake in the program
        self._supplements[key] = _Supplement(record, checksum, self._now.now_ms)

    def _reply(self, link: Link, message: Fetch, record: bytes, refusal: int = 0) -> None:
        page = record[message.start : message.start + PAGE_BYTES]
        self._peers.post(link, encode(FetchReply(message.id, len(record), page, refusal)))

    def tick(self) -> None:
        """Asks again for pages that were not ready, and drops supplements that are no longer asked for."""
        now_ms = self._now.now_ms
        if self._retries:
            due = [question for at_ms, question in self._retries if at_ms <= now_ms]
            self._retries = [(at_ms, question) for at_ms, question in self._retries if at_ms > now_ms]
            for question in due:
                self._ask_for_page(question)
        for key in [key for key, each in self._supplements.items() if each.used_ms + SUPPLEMENT_MS < now_ms]:
            del self._supplements[key]
        for key in [key for key, (_, used_ms) in self._compared.items() if used_ms + SUPPLEMENT_MS < now_ms]:
            del self._compared[key]
