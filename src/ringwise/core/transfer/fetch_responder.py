"""Answers an owner that catches up (catch_up.py): with a supplement, or about ranges. A worker makes each answer.

Invariant: all pages of an answer are of one state, which this node keeps while it is asked for.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf

from ringwise.core.data.collections import collection_sync, reconciliation
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.collections.collection_supplement import supplement
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, may_have_pages
from ringwise.core.data.record import CHECKSUM_BYTES, encoded
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Fetch, FetchReply, encode

PAGE_BYTES = 128 * 1024  # a fraction of a millisecond for either node, and other frames pass between two pages
SUPPLEMENT_MS = 5_000.0  # after so long without a question, a supplement is dropped
SUPPLEMENTS_MAX = 8  # of 32 MiB at most each
COMPARED_MAX = 32  # each keeps the pages that were not flushed when its comparison began
COMPARED_MS = 15_000.0  # between two questions, the reader may wait for a flush


@dataclass(slots=True)
class _Supplement:
    record: bytes
    checksum: bytes  # of the state that it was made from
    used_ms: float
    is_sent: bool = False  # up to its last page


class FetchResponder:
    """Keeps the answers that peers fetch, in pages of PAGE_BYTES.

    A *supplement* has all versions that the peer has not seen. For a very large collection, the peer asks about the hashes of
    ranges instead. These questions all refer to one *compared state*, the record that this node had at the first of them.
    """

    def __init__(self, shared: SharedState) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._loader = shared.loader
        self._supplements: dict[tuple[bytes, bytes], _Supplement] = {}  # by row key and question
        self._in_progress: set[tuple[bytes, bytes]] = set()  # supplements that a worker makes
        # The states whose ranges readers compare, by row key and checksum, and when they last asked.
        self._compared: dict[tuple[bytes, bytes], tuple[bytes, float]] = {}
        self._timer = shared.timers.add(self._drop_old)

    def goes_by_ranges(self, row_key: bytes, record: bytes) -> bool:
        """Returns whether this record is so large that the nodes compare ranges. One such record at either node is enough."""
        return may_have_pages(row_key) and reconciliation.is_worth_ranges(record)

    def serve(self, link: Link, message: Fetch) -> None:
        """Sends a peer one page of the answer to its question about a key. If a worker first has to make the answer, the peer
        gets NOT_READY, and asks again.
        """
        slot = message.slot
        row_key = message.row_key
        refusal = refusals.BEHIND if message.epoch > self._topology.epoch else 0
        if row_key[:BUCKET_BYTES] not in self._live:
            refusal = refusal or refusals.STALE
        if refusal:
            self._reply(link, message, b"", refusal)
            return
        key = row_key, message.asked
        local = self._named_in(message) or self._store.find(slot, row_key)
        kept = self._supplements.get(key)
        if kept is not None:
            # All nodes without a copy ask the same question. A later one must not get the state of an earlier time.
            if message.start or not kept.is_sent or (local and local[:CHECKSUM_BYTES] == kept.checksum):
                kept.used_ms = self._now.now_ms
                kept.is_sent |= message.start + PAGE_BYTES >= len(kept.record)
                self._reply(link, message, kept.record)
                return
            del self._supplements[key]
        if local is None:
            refuse = partial(self._reply, link, message, b"", refusals.DAMAGED)
            self._loader.load(slot, row_key, partial(self.serve, link, message), lambda _error: refuse())
        elif local[:CHECKSUM_BYTES] == message.asked[:CHECKSUM_BYTES]:
            self._reply(link, message, b"")
        elif not (isinstance(local, rows.IndexedCollection) or self.goes_by_ranges(row_key, local)):
            try:
                self._reply(link, message, encoded(local))
            except PageUnreadable:
                self._reply(link, message, b"", refusals.DAMAGED)
        elif key in self._in_progress:
            self._reply(link, message, b"", refusals.NOT_READY)
        elif self._make_room():
            self._in_progress.add(key)
            job = self._job_for(message, local)
            self._store.compute(job, partial(self._supplement_made, key, local[:CHECKSUM_BYTES]))
            self._reply(link, message, b"", refusals.NOT_READY)
        else:
            self._reply(link, message, b"", refusals.OVERLOADED)

    def _named_in(self, message: Fetch) -> bytes:
        """Returns the compared state to which a question refers, or b"" if it is not about ranges, or that state is gone."""
        if (about := reconciliation.ranges_in(message.asked)) is None:
            return b""
        key = message.row_key, about.state
        return self._compared[key][0] if key in self._compared else b""

    def _job_for(self, message: Fetch, local: bytes) -> Callable[[], bytes]:
        """Returns the function with which a worker makes the answer. For ranges, it also keeps the compared state."""
        about = reconciliation.ranges_in(message.asked)
        if about is None and not self.goes_by_ranges(message.row_key, local):
            assert isinstance(local, rows.IndexedCollection)
            return partial(supplement, local, collection_sync.progress_in(message.asked))
        about = about or reconciliation.AboutRanges()
        state, _ = self._compared.pop((message.row_key, about.state), (local, 0.0))
        key = message.row_key, state[:CHECKSUM_BYTES]
        if len(self._compared) >= COMPARED_MAX:
            del self._compared[next(iter(self._compared))]
        self._compared[key] = state, self._now.now_ms
        self._timer.after(COMPARED_MS)
        return partial(reconciliation.answer, state, about)

    def _make_room(self) -> bool:
        """Returns whether one more answer can be kept. If necessary, it drops the oldest of those that were sent completely."""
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
        self._timer.after(SUPPLEMENT_MS)

    def _reply(self, link: Link, message: Fetch, record: bytes, refusal: int = 0) -> None:
        page = record[message.start : message.start + PAGE_BYTES]
        self._peers.post(link, encode(FetchReply(message.id, len(record), page, refusal)))

    def _drop_old(self) -> float:
        """Drops the answers and states that nobody has asked for lately, and returns when the next one expires."""
        now_ms = self._now.now_ms
        for key in [key for key, each in self._supplements.items() if each.used_ms + SUPPLEMENT_MS < now_ms]:
            del self._supplements[key]
        for key in [key for key, (_, used_ms) in self._compared.items() if used_ms + COMPARED_MS < now_ms]:
            del self._compared[key]
        ends_ms = [each.used_ms + SUPPLEMENT_MS for each in self._supplements.values()]
        return min([inf, *ends_ms, *(used_ms + COMPARED_MS for _, used_ms in self._compared.values())])
