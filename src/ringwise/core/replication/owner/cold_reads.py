"""Answers the reads whose records or pages are only on the disk, in late replies (B4)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.record import encoded
from ringwise.core.errors import Failure
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Read, ReadReply
from ringwise.core.replication.owner.replies import OwnerReplies, reason_of


class ColdReads:
    def __init__(self, shared: SharedState, replies: OwnerReplies) -> None:
        self._live = shared.buckets.live
        self._store = shared.store
        self._loader = shared.loader
        self._pending_rows = shared.pending_rows
        self._replies = replies

    def answer_in_parts(
        self, link: Link, message: Read, reply: ReadReply, records: Sequence[bytes | None], cold: list[int]
    ) -> None:
        """Sends what `reply` has so far, and begins to load the keys at the ordinals `cold`."""
        refused = dict(reply.refused)
        for ordinal in cold:
            if ordinal in refused:
                continue
            again = partial(self._compare, link, message, ordinal)
            if records[ordinal] is None:
                fail = partial(self._fail, link, message, ordinal)
                self._loader.load(message.slots[ordinal], message.row_keys[ordinal], again, fail)
            else:  # It lacks a page.
                again()
        unanswered = {*cold, *refused}
        reply.ordinals.extend(ordinal for ordinal in range(len(message.slots)) if ordinal not in unanswered)
        self._replies.answer_in_frames(link, reply, message.synced)

    def _compare(self, link: Link, message: Read, ordinal: int) -> None:
        """Compares a loaded record with the reader's digest, and adds the result to the late reply."""
        reply = self._replies.late_for_read(link, message)
        row_key = message.row_keys[ordinal]
        if row_key[:BUCKET_BYTES] not in self._live:  # It was flushed during the load.
            reply.refused.append((ordinal, refusals.STALE))
            return
        record = self._store.find(message.slots[ordinal], row_key)
        assert record is not None
        differences: list[bytes | None] = []
        pending = [ordinal] if self._pending_rows.groups and self._pending_rows.has(row_key) else []

        def compare() -> None:
            differences.append(_difference(record, message.digests[ordinal]))

        def answer(fault: PageUnreadable | None) -> None:
            if fault is None:
                late = self._replies.late_for_read(link, message)
                late.ordinals.append(ordinal)
                late.pending.extend(pending)
                late.differing.extend((ordinal, each) for each in differences if each is not None)
            else:  # B1: The record that takes its place may have later writes.
                self._fail(link, message, ordinal, fault.failure)

        try:
            without_waiting(compare)
        except PageUnreadable as fault:
            answer(fault)
        except PageCold:
            if self._loader.has_room_for_pages:
                self._loader.read_pages(compare, answer)
            else:
                reply.refused.append((ordinal, refusals.OVERLOADED))
        else:
            answer(None)

    def _fail(self, link: Link, message: Read, ordinal: int, error: Failure) -> None:
        self._replies.late_for_read(link, message).refused.append((ordinal, reason_of(error)))


def _difference(record: bytes, digest: bytes) -> bytes | None:
    """Returns what a reader with this digest lacks of the record, or None. The result is encoded, so it needs no more pages."""
    difference = collection_sync.answer(record, digest)
    return difference and encoded(difference)


def difference_in_memory(record: bytes, digest: bytes) -> bytes | None:
    """Returns what a reader with this digest lacks of the record, or None. Raises PageCold if that needs a page from the
    disk.
    """
    return without_waiting(_difference, record, digest)
