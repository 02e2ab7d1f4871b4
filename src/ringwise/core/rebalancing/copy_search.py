"""Asks the owners of slots whether they have the same records as this node (T4).

    search a page of the slots ─▶ ask the owners, with checksums ─▶ the same, or not ─▶ the same page again, until nothing is left

It runs on a job, and asks as the range sync does (core/repair/). But it lists only this node's keys, because what the owners have
beyond these does not matter. surplus_copies.py deletes such copies, and given_up_slots.py keeps them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import chain, compress, count

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS
from ringwise.core.jobs.job import never
from ringwise.core.jobs.remote import PeerDown, Remote, RemoteFailed
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.pauses import Pauses
from ringwise.core.repair.ranges import Range, ranges_of_slots

PAGE_KEYS = 200  # a fraction of a millisecond here and at the owners
RETRY_MS = 500.0
HINTS_MS = 100.0  # The search checks so often whether the hints are ready.
TRIES_MAX = 20  # for a page that the disk does not give back; after that, its slots are searched one by one


class CopySearch:
    """Goes through this node's copies in some slots. A subclass says when a search begins, and what becomes of each copy."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._now = shared.now
        self._config = shared.config
        self._rng = shared.rng
        self._conditions = shared.conditions
        self._loader = shared.loader
        self._job = shared.jobs.plan(self._plan, holds_records=never)  # It compares copies, and hints send them.

    # -- for subclasses

    def _plan(self) -> float:
        """Begins or cancels a search, and returns when to be called again."""
        raise NotImplementedError

    def _wait_for_turn(self) -> None:
        """Waits until the next page may be searched."""
        raise NotImplementedError

    def _is_left(self, row_key: bytes) -> bool:
        """Returns whether the owners still have to be asked about this node's copy of the row."""
        raise NotImplementedError

    def _owners(self, replicas: Replicas) -> Iterable[NodeId]:
        """Returns the owners to ask, or none if an owner whose answer is needed is down."""
        raise NotImplementedError

    def _is_same(self, owner: NodeId, row_key: bytes) -> None:
        """Handles the answer that this owner has the same record of the row as this node."""
        raise NotImplementedError

    def _differs(self, row_key: bytes, theirs: bytes) -> None:
        """Handles the answer that an owner has another record, `theirs`, which is b"" if it has none."""
        raise NotImplementedError

    def _unreadable(self) -> bool:
        """Handles a slot that this node cannot read from its disk. Returns whether the search should skip that slot."""
        raise NotImplementedError

    def _end_page(self) -> None:
        """Lets a subclass discard its state for the present page. It is called when no row of that page needs more work."""
        return

    # -- the search

    def _search(self, wanted: bytes) -> None:
        """Searches the slots for which `wanted` has a 1. It repeats each page until none of its rows is left."""
        self._wait_for_turn()
        self._wait_for_writes()
        pauses = Pauses()
        failures = count(1)
        for keys in ranges_of_slots(list(compress(range(ALL_SLOTS), wanted))):
            while keys:
                began_ms = self._now.now_ms
                rows, upto = self._next_page(keys, failures)
                if not (copies := {row_key: digest for row_key, digest in rows if self._is_left(row_key)}):
                    self._end_page()
                    keys = keys.behind(upto)
                    self._job.pause()
                elif self._ask_owners(copies):
                    self._job.sleep(max(1.0, pauses.after(self._now.now_ms - began_ms)))
                else:
                    self._job.sleep(RETRY_MS)
                self._wait_for_turn()

    def _wait_for_writes(self) -> None:
        """Waits until all earlier requests have ended, because a write that fails needs this node's copy for its hint (R4)."""
        last_request = self._peers.last_id
        while self._peers.has_pending(last_request):
            self._job.pause()

    def _next_page(self, keys: Range, failures: Iterator[int]) -> tuple[list[tuple[bytes, bytes]], int]:
        """Returns the (row key, checksum) pairs of the range's first page, and the position of the next page.

        It retries a page that cannot be read. After TRIES_MAX `failures` in the whole search, it narrows the page to one
        slot.
        """
        (start, end, wanted) = keys
        is_one_slot = False
        while True:
            rows, upto = self._job.list_rows(partial(self._store.search, start, end, PAGE_KEYS, wanted, bool))
            if rows is not None:
                return rows, upto
            if is_one_slot and not self._store.losses.is_healing and self._unreadable():
                return [], end
            if not is_one_slot and next(failures) >= TRIES_MAX:
                end = min(end, (start >> POSITION_BITS) + 1 << POSITION_BITS)
                is_one_slot = True
            else:
                self._job.sleep(RETRY_MS)

    def _ask_owners(self, digests: dict[bytes, bytes]) -> bool:
        """Sends the owners this node's checksums, by row key. Returns whether any owner was asked, and all have answered in
        full.
        """
        by_owner: dict[tuple[NodeId, bytes], list[bytes]] = {}  # and by bucket: a frame has rows of one
        for row_key in digests:
            for owner in self._owners(self._topology.sets[self._topology.owner_set[slot_of_row(row_key)]]):
                by_owner.setdefault((owner, row_key[:BUCKET_BYTES]), []).append(row_key)
        is_complete = bool(by_owner)
        try:
            with ExitStack() as questions:
                answers = []
                for (owner, _), row_keys in by_owner.items():
                    remote = Remote(self._job, owner, self._config.request_timeout_ms, partial(self._check_up, owner))
                    questions.enter_context(closing(remote))
                    answers.append((owner, row_keys, remote.read(row_keys, [digests[row_key] for row_key in row_keys])))
                for owner, row_keys, parts in answers:
                    is_complete &= self._take_answer(owner, row_keys, parts)
        except RemoteFailed:
            return False
        return is_complete

    def _check_up(self, owner: NodeId) -> None:
        if not self._peers.is_up(owner):
            raise PeerDown

    def _take_answer(self, owner: NodeId, row_keys: list[bytes], parts: Iterator[dict[int, bytes | None]]) -> bool:
        """Passes an owner's answers to `_is_same` or `_differs`. Returns False if it has refused any row."""
        same = dict(enumerate(row_keys))
        is_complete = True
        for at, theirs in chain.from_iterable(part.items() for part in parts):
            same.pop(at, None)
            is_complete &= theirs is not None
            if theirs is not None:
                self._differs(row_keys[at], theirs)
        for row_key in same.values():
            self._is_same(owner, row_key)
        return is_complete
