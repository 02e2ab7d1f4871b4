"""Reads of large strings and collections, of which the owners send only what this node lacks (V3, V4).

The digest of such a value says which changes this node has. An owner answers with the missing ones, with an excerpt that has the
members which the readers have named, or with a stub. Then this node may have to fetch the rest before the answer counts.
"""

from __future__ import annotations

from functools import partial

from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.collection_excerpts import is_excerpt, lacks_only_sums
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.merging import versions
from ringwise.core.data.record import EXCERPT, FORM_AT, PATCH, STUB
from ringwise.core.data.strings import patches
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import ReadReply
from ringwise.core.peers.requests import Peers
from ringwise.core.replication.reads.at_owner import ReadsAtOwner
from ringwise.core.replication.reads.batch import ReadBatch, ReadRequest
from ringwise.core.sink import MEMBERS
from ringwise.core.transfer.catch_up import CatchUp

FETCHES_MAX = 3  # of a large collection from one owner for one read
_PARTS = bytes([STUB]), bytes([EXCERPT]), bytes([PATCH])  # the forms of records that have only a part of a value


class LargeReads:
    def __init__(self, peers: Peers, catch_up: CatchUp, at_owner: ReadsAtOwner, sent: dict[int, ReadBatch]) -> None:
        self._peers = peers
        self._catch_up = catch_up
        self._at_owner = at_owner
        self._sent = sent

    def takes_over(self, request: ReadRequest, link: Link, message: ReadReply) -> bool:
        """Takes over a peer's reply if any of its answers needs a fetch of a large value, and returns whether it has.

        It then starts the fetches, and has the other answers counted. After False, the caller counts the reply itself.
        """
        batch = request.batch
        parts = [each for each in message.differing if each[1][FORM_AT : FORM_AT + 1] in _PARTS]
        if parts:
            message.differing[:] = [(at, patches.expanded(batch.records[at], each)) for at, each in message.differing]
        to_fetch = {ordinal for ordinal, record in parts and message.differing if _is_to_fetch(batch, ordinal, record)}
        if not (to_fetch or request.to_fetch):
            return False
        self._fetch_collections(request, link, message, to_fetch)
        return True

    def _fetch_collections(self, request: ReadRequest, link: Link, message: ReadReply, ordinals: set[int]) -> None:
        request.to_fetch |= ordinals
        answered = message.ordinals or (() if message.refused else request.ordinals)
        others = [ordinal for ordinal in answered if ordinal not in ordinals]
        if others or message.refused:
            differing = [pair for pair in message.differing if pair[0] not in ordinals]
            request.batch.counter.receive_records(
                request, link, ReadReply(message.id, others, differing, message.refused)
            )
        if request.to_fetch.issuperset(request.unanswered):  # else the peer still loads some keys (B4)
            self._peers.answered(link.peer, request.id)  # the pages may take long, and the peer is not late
        batch = request.batch
        for ordinal, reply in message.differing:
            if ordinal in ordinals and self._waits_for(batch, ordinal, reply):
                batch.fetching = batch.fetching or {}
                batch.fetching[ordinal, link.peer] = reply
                self._fetch(request, link, ordinal, reply, batch.records[ordinal])

    def _waits_for(self, batch: ReadBatch, ordinal: int, reply: bytes) -> bool:
        """Returns whether any reader still waits for the collection of which a peer has sent the stub or excerpt `reply`.

        If this node is no owner, it first sends the readers to an owner where it can (at_owner.py). An owner does so only
        while it is copying the collection from a peer with more changes. Otherwise two owners could send readers back and
        forth.
        """
        if not batch.tally.is_open(ordinal):
            return False
        goes_away = not batch.owned or (
            self._catch_up.is_copying(batch.row_keys[ordinal])
            and _changes_in(reply) > _changes_in(batch.records[ordinal])
        )
        if not (goes_away and self._at_owner.take_over(batch, ordinal)):
            return True
        if not batch.tally.open:
            self._sent.pop(batch.id, None)
        return False

    def long_fetches(self, batch: ReadBatch) -> set[int]:
        """Returns the reads that need all members of a collection that is being fetched, and so have no deadline.

        It tells their readers that they take long, so that later operations on the key need not wait.
        """
        ordinals = set()
        for (ordinal, _), reply in list((batch.fetching or {}).items()):
            if self._waits_for(batch, ordinal, reply) and batch.level and batch.sinks[ordinal].need() == MEMBERS:
                batch.sinks[ordinal].reads_at_length(batch.indexes[ordinal])
                ordinals.add(ordinal)
        return ordinals

    def is_restored(self, batch: ReadBatch) -> bool:
        """Returns whether the batch is the fetch of a damaged collection, whose copy is still arriving from a peer (S4)."""
        return batch.level is None and self._catch_up.is_copying(batch.row_keys[0])

    def _fetch(
        self, request: ReadRequest, link: Link, ordinal: int, reply: bytes, known: bytes, tries: int = FETCHES_MAX
    ) -> None:
        """Fetches the changes of a large value that the peer's stub or excerpt `reply` shows, and this node's state `known`
        lacks.
        """
        then = partial(self._fetched, request, link, ordinal, reply, tries - 1)
        batch = request.batch
        slot = batch.slots[ordinal]
        row_key = batch.row_keys[ordinal]
        if batch.owned and ordinal not in batch.raw and collection_sync.lacks_only_drops(known, reply):
            then(known)
        elif batch.owned:  # if this takes many pages, an excerpt has to do
            self._catch_up.bring(link.peer, slot, row_key, then, peer_waits=is_excerpt(reply))
        else:
            known = known if collection_sync.continues(reply, known) else b""
            self._catch_up.fetch(link.peer, slot, row_key, known, then)

    def _fetched(
        self, request: ReadRequest, link: Link, ordinal: int, reply: bytes, tries: int, record: bytes | None
    ) -> None:
        """Counts a fetched `record` as the peer's answer, or None as its refusal.

        The record may lack changes that the stub shows, because the read may have shared an earlier fetch. It is then fetched
        again.
        """
        if request not in request.batch.pending or request.batch.id not in self._sent:
            return
        if is_excerpt(reply):
            try:
                record = reply if record is None else versions.merge(record, reply)
            except PageUnreadable:
                record = None
        elif record is not None and tries and not collection_sync.has_all(record, reply):
            self._fetch(request, link, ordinal, reply, record, tries)
            return
        (request.batch.fetching or {}).pop((ordinal, link.peer), None)
        if record is None:
            request.batch.counter.receive_records(
                request, link, ReadReply(request.id, [], [], [(ordinal, refusals.DAMAGED)])
            )
        else:
            request.batch.counter.receive_records(
                request, link, ReadReply(request.id, [ordinal], [(ordinal, record)], [])
            )


def digest_of(batch: ReadBatch, ordinal: int) -> bytes:
    """Returns the digest of this node's record for a read: its checksum, or for a large value which changes this node
    has.

    A read of a whole collection that waits for its repair still uses the checksum, because the copies must then be equal
    (R3).
    """
    record = batch.records[ordinal]
    names = batch.names(ordinal)
    is_checksum = (batch.repair and names is None) or (type(record) is bytes and not batch.about)
    try:
        return (
            record[:8]
            if is_checksum and type(record) is not LargeString
            else without_waiting(collection_sync.question, record, names)
        )
    except PageCold, PageUnreadable:  # an owner that differs then answers with a stub
        return record[:8]


def _is_to_fetch(batch: ReadBatch, ordinal: int, record: bytes) -> bool:
    """Returns whether this node has to fetch more of a large value before an owner's answer `record` counts.

    A stub always needs a fetch. An excerpt does only if this node is an owner that is about to change those members. It then
    has to know which versions they have replaced, or a removed member could come back (V3).
    """
    if is_excerpt(record):
        try:
            return batch.owned and ordinal in batch.raw and not lacks_only_sums(batch.records[ordinal], record)
        except PageUnreadable:
            return True
    return is_stub(record)


def _changes_in(record: bytes) -> int:
    """Returns how many writes a record or stub includes: the sum of its version vector."""
    seen = collection_sync.progress_of(record) if is_stub(record) else versions.seen_dots(record)
    return sum(seen.vector.values())
