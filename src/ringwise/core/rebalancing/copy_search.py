"""Asks the owners of slots whether they have the same records as this node (T4).

    search a page of the slots ─▶ ask the owners, with checksums ─▶ the same, or not ─▶ the same page again, until nothing is left

surplus_copies.py deletes such copies, and given_up_slots.py keeps them.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import compress

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS, slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, NodeId, Read, ReadReply, encode
from ringwise.core.repair.comparison import are_near, position_ranges
from ringwise.core.repair.pauses import Pauses
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.timers import SOON

PAGE_KEYS = 200  # a fraction of a millisecond here and at the owners
RETRY_MS = 500.0
HINTS_MS = 100.0  # between two looks whether the hints are ready
TRIES_MAX = 20  # for a page that the disk does not give back; after that, its slots are searched one by one


class CopySearch(NodeProtocol):
    """One search after another. A subclass says when one begins, and what becomes of each copy."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self._epoch = -1  # the change of the owners that the search is for
        self._last_request = 0  # before it
        self._wanted = b""  # a byte for each slot: 1 if it is searched
        self._ranges: list[tuple[int, int]] = []  # of positions, still to be searched; the last one is next
        self._asked: dict[tuple[NodeId, int], list[bytes]] = {}  # row keys, by owner and request
        self._searching = False
        self._page_ms = 0.0  # when the search of the present page began
        self._pauses = Pauses()
        self._failed = 0  # tries to read a page, in this search
        self._by_slot = False  # only the next slot is searched now
        self._next_ms = 0.0

    # -- for subclasses

    def _is_left(self, rkey: bytes) -> bool:
        """Whether the owners have to be asked about this copy."""
        raise NotImplementedError

    def _owners(self, replicas: Replicas) -> Iterable[NodeId]:
        """The owners to ask; none if one that is needed is down."""
        raise NotImplementedError

    def _is_same(self, owner: NodeId, rkey: bytes) -> None:
        """An owner has the same record."""
        raise NotImplementedError

    def _differs(self, rkey: bytes, theirs: bytes) -> None:
        """An owner has another record, or none."""
        raise NotImplementedError

    def _unreadable(self) -> bool:
        """The disk does not give a slot back. Returns whether to go on without it."""
        raise NotImplementedError

    def _end_page(self) -> None:
        """No copy of the present page is left."""
        return

    def _begin(self, epoch: int, wanted: bytes) -> None:
        self._forget()
        self._epoch, self._wanted = epoch, wanted
        self._next_ms = 0.0
        self._failed, self._by_slot = 0, False
        self._last_request = self._peers.last_id
        self._ranges = position_ranges(compress(range(ALL_SLOTS), wanted), POSITION_BITS, are_near)[::-1]

    @property
    def _step_ms(self) -> float:
        """When the next step is due. An answer may bring it forward."""
        return SOON if self._asked else self._next_ms

    def _step(self) -> bool:
        """Takes the next step if it is time. Returns whether the search is over."""
        now_ms = self._now.now_ms
        if self._peers.has_pending(self._last_request):
            return False  # an owner that misses such a write gets it from the copy here (R4)
        if self._asked and now_ms >= self._next_ms:  # an owner is silent: the same page again
            self._forget()
        if self._searching or self._asked or now_ms < self._next_ms:
            return False
        if not self._ranges:
            return True
        start, end = self._next_range()
        self._searching = True
        self._page_ms = now_ms
        if not self._store.search(start, end, PAGE_KEYS, self._wanted, bool, partial(self._found, self._epoch)):
            self._searching = False
        return False

    # -- a page

    def _next_range(self) -> tuple[int, int]:
        start, end = self._ranges[-1]
        return start, min(end, (start >> POSITION_BITS) + 1 << POSITION_BITS) if self._by_slot else end

    def _forget(self) -> None:
        for peer, request_id in self._asked:
            self._peers.end_in_background(peer, request_id)
        self._asked.clear()

    def _found(self, epoch: int, page: list[tuple[bytes, bytes]] | None, end: int) -> None:
        self._searching = False
        if epoch != self._epoch:
            return
        if page is None and not self._by_slot:
            self._failed += 1
            self._by_slot = self._failed >= TRIES_MAX
            self._next_ms = 0.0 if self._by_slot else self._now.now_ms + RETRY_MS
            return
        if page is None:
            _, end = self._next_range()
            if self._store.losses.is_healing or not self._unreadable():
                self._next_ms = self._now.now_ms + RETRY_MS
                return
        self._by_slot = False
        copies = [(rkey, digest) for rkey, digest in page or () if self._is_left(rkey)]
        if not copies:
            self._end_page()
            start, last = self._ranges.pop()
            if end < last:
                self._ranges.append((max(start, end), last))
            return
        self._next_ms = self._now.now_ms + RETRY_MS
        by_owner: dict[tuple[NodeId, bytes], list[tuple[bytes, bytes]]] = {}  # and by bucket: a frame has rows of one
        for rkey, digest in copies:
            for owner in self._owners(self._topology.sets[self._topology.owner_set[slot_of_row(rkey)]]):
                by_owner.setdefault((owner, rkey[:BUCKET_BYTES]), []).append((rkey, digest))
        for (owner, _), some in by_owner.items():
            request_id, rkeys = self._peers.next_id(), [rkey for rkey, _ in some]
            self._asked[owner, request_id] = rkeys
            slots, digests = [slot_of_row(rkey) for rkey in rkeys], [digest for _, digest in some]
            question = Read(request_id, self._topology.epoch, False, slots, rkeys, digests, background=True)
            self._peers.ask_in_background(self._peers.links[owner], request_id, self, encode(question))

    def answer(self, link: Link, message: Answer) -> None:
        """An owner has compared its records."""
        if not isinstance(message, ReadReply) or (link.peer, message.id) not in self._asked:
            return
        rkeys = self._asked[link.peer, message.id]
        differing = dict(message.differing)
        refused = {position for position, _ in message.refused}
        # Without positions, an answer is for all keys, but a refusal is for none of the others: they come later.
        answered = message.positions or ([] if refused else range(len(rkeys)))
        for position in answered:
            rkey = rkeys[position]
            if position in refused or not rkey:
                continue
            if position in differing:
                self._differs(rkey, differing[position])
            else:
                self._is_same(link.peer, rkey)
            rkeys[position] = b""
        if not any(rkeys) or refused:
            del self._asked[link.peer, message.id]
            self._peers.end_in_background(link.peer, message.id)
            if not (self._asked or refused):
                now_ms = self._now.now_ms
                self._next_ms = now_ms + self._pauses.after(now_ms - self._page_ms)
