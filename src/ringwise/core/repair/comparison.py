"""Compares the keys of a range and the checksums of their records with those of a peer, page by page.

What this node cannot list counts as absent. Otherwise it would become an owner without these records (T4).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, key_of, position_of
from ringwise.core.local.shared_state import NodeProtocol
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.ranges import Range
from ringwise.core.repair.report import Reason
from ringwise.core.repair.sync_peer import SyncPeer


class DifferingKey(NamedTuple):
    """A key whose records differ. A digest is the checksum of a record, or b"" if there is none."""

    slot: int
    rkey: bytes
    local: bytes  # digest
    remote: bytes  # digest
    seen_ms: float


class Finding(NamedTuple):
    """Tells what one question has found."""

    upto: int = 0  # the position that the sync has reached
    listed: int = 0  # keys that the peer has there
    differing: Sequence[DifferingKey] = ()  # those of one incarnation stand together
    copied: int = 0  # records that this node has lacked, and has now
    peer_lacks_much: bool = False
    left_out: tuple[Reason, list[int]] | None = None  # slots that could not be compared


class Comparison(NodeProtocol):
    """Compares the keys and digests of a range with those of a peer. All methods may raise RemoteFailed."""

    def __init__(self, remote: SyncPeer, responder: HashResponder) -> None:
        super().__init__(remote.shared)
        self.remote, self._job, self._responder = remote, remote.job, responder
        self.peer_requests = 0  # as in its last page

    def pages(self, keys: Range, caches: bool = False) -> Iterator[Finding]:
        """Yields a finding for each page. With `caches`, it compares only the rows of `memory` buckets (S7)."""
        while keys:
            yield (found := self.page(keys, caches))
            keys = keys.behind(found.upto)

    def page(self, keys: Range, caches: bool = False) -> Finding:
        (start, end, wanted), limit = keys, self._responder.page_keys
        self.remote.wait_for_link()
        list_own = self._store.cached if caches else self._store.digests
        rows, upto = self._job.list_rows(partial(list_own, start, end, limit, wanted))
        upto = end if rows is None else upto
        page = self.remote.page(start, upto, limit, wanted, caches=caches)
        own, theirs, upto, self.peer_requests = dict(rows or ()), page.by_row(), min(upto, page.end), page.requests
        differing = []
        for rkey in sorted({rkey for rkey, _ in own.items() ^ theirs.items()}):
            key = DifferingKey(slot_of_row(rkey), rkey, own.get(rkey, b""), theirs.get(rkey, b""), self._now.now_ms)
            is_listed = start <= position_of(key.slot, key_of(rkey)) < upto
            if is_listed and key.local != key.remote and rkey[:BUCKET_BYTES] in self._live:
                differing.append(key)
        return Finding(upto, len(theirs), differing, left_out=(Reason.UNREADABLE, keys.slots) if rows is None else None)
