"""Finds out where this node and a peer differ. Anti-entropy (R5) and bootstrap (T4) use it.

    compare_hashes ─▶ the groups, slots or leaves whose hashes differ
    compare_keys   ─▶ the keys whose records differ, page by page

One question at a time is under way. The peer answers it in core/repair/hash_responder.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple, Protocol, TypeAlias

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, key_of, position_of, slots_of_range
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, DigestsReply, GetDigests, GetHashes, HashesReply, NodeId
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.repair.hash_responder import HashResponder, pack_slots
from ringwise.core.repair.merkle_tree import GROUP_SLOTS, LEAVES
from ringwise.core.store.shared_state import NodeProtocol, SharedState

GAP_SLOTS = 64
GROUPS_AT_ONCE = 8  # of 128 slots: an answer of 9 KB takes some microseconds to make and to read

Page: TypeAlias = tuple[dict[bytes, bytes], int]  # digests by row key, and the position before which these are all

_CHILDREN = {messages.SLOTS: GROUP_SLOTS, messages.LEAVES: LEAVES}  # hashes for each number in a question


class DifferingKey(NamedTuple):
    """A key whose records differ. A digest is the checksum of a record, or b"" if there is none."""

    slot: int
    rkey: bytes
    local: bytes  # digest
    remote: bytes  # digest
    seen_ms: float
    tries: int = 0  # in which the peer's record could not be had


class Comparer(Protocol):
    """Gets the results of a comparison."""

    def hashes_compared(self, level: int, differing: list[int]) -> None:
        """The numbers of the groups, slots or leaves that differ. At level ROOT: [0] if anything differs."""

    def trees_lacking(self, slots: list[int]) -> None:
        """Comes before `hashes_compared`, if one of the nodes has no complete tree of some slots that both own."""

    def keys_compared(self, differing: list[DifferingKey], listed: int, rest: tuple[int, int] | None) -> None:
        """The differing keys of one incarnation stand together. `listed`: the keys that the peer has there. `rest`: the end of
        the range, which did not fit into the page."""

    def not_compared(self, reason: int) -> None:
        """One of the nodes could not answer. `reason` is that of a refusal (core/peers/messages.py)."""


class Comparison(NodeProtocol):
    """Compares this node's data with those of one peer."""

    def __init__(self, shared: SharedState, responder: HashResponder, peer: NodeId, comparer: Comparer) -> None:
        super().__init__(shared)
        self._responder = responder
        self._peer = peer
        self._comparer = comparer
        self.question: GetHashes | GetDigests | None = None  # the one under way
        self.asked_ms = 0.0
        self.unlisted_slots = range(0)  # those of the last page, if this node could not list its own keys
        self._local_page: Page | None = None
        self._remote_page: Page | None = None

    def compare_hashes(self, link: Link, level: int, numbers: list[int]) -> None:
        """Compares all groups, the slots of some groups, or the leaves of some slots."""
        self._ask(link, GetHashes(self._peers.next_id(), self._topology.epoch, level, numbers))

    def compare_keys(self, link: Link, start: int, end: int, wanted: bytes = b"", caches: bool = False) -> None:
        """Compares the next page of keys with start <= position < end. `wanted` has a byte for each slot, 1 or 0; empty: all."""
        page_keys = self._responder.page_keys
        slots = pack_slots(wanted, *slots_of_range(start, end)) if wanted else b""
        question = GetDigests(self._peers.next_id(), self._topology.epoch, start, end, page_keys, slots, caches)
        self._ask(link, question)
        list_rows = self._store.cached if caches else self._store.digests
        if not list_rows(start, end, page_keys, wanted, partial(self._list_local, question)):
            self._fail(messages.OVERLOADED)

    def _ask(self, link: Link, question: GetHashes | GetDigests) -> None:
        self.question, self.asked_ms = question, self._now.now_ms
        self._local_page = self._remote_page = None
        self._peers.ask_in_background(link, question.id, self, self._responder.encode(question))

    def cancel(self) -> None:
        """Ignores the answer to the question under way."""
        if self.question is not None:
            self._peers.end_in_background(self._peer, self.question.id)
            self.question = None

    def _fail(self, reason: int) -> None:
        self.cancel()
        self._comparer.not_compared(reason)

    def answer(self, link: Link, message: Answer) -> None:
        question = self.question
        if isinstance(message, HashesReply) and isinstance(question, GetHashes):
            local = self._responder.hashes_of(question, self._peer)
            if not message.refused and len(local) == len(message.hashes):
                shared = self._responder.shared_with(self._peer)
                if question.level <= messages.GROUPS and not self._store.tree.all_ready(shared):
                    self._fail(messages.NOT_READY)  # trees were dropped since the question
                    return
                self.cancel()
                if slots := [slot for slot in _without_hash(question, local, message.hashes) if shared[slot]]:
                    self._comparer.trees_lacking(slots)
                self._comparer.hashes_compared(question.level, _differing(question, local, message.hashes))
                return
        elif isinstance(message, DigestsReply) and isinstance(question, GetDigests):
            if not message.refused and message.whole:
                self._remote_page = message.by_row(), message.end
                self._compare_pages(question)
                return
        else:
            return
        sync_topology(self._peers, self._topology, link, {message.refused})
        self._fail(message.refused)

    def _list_local(self, question: GetDigests, page: list[tuple[bytes, bytes]] | None, end: int) -> None:
        if self.question is not question:
            return
        # What this node cannot list, it gets from the peer. Otherwise it would become an owner without these records (T4).
        self._local_page = ({}, question.end) if page is None else (dict(page), end)
        self.unlisted_slots = range(*slots_of_range(question.start, question.end)) if page is None else range(0)
        self._compare_pages(question)

    def _compare_pages(self, question: GetDigests) -> None:
        """Compares the two pages as far as both reach."""
        if self._local_page is None or self._remote_page is None:
            return
        (local, local_end), (remote, remote_end) = self._local_page, self._remote_page
        end = min(local_end, remote_end)
        differing: list[DifferingKey] = []
        listed = 0
        for rkey in sorted({*local, *remote}):  # by bucket: a frame has keys of one incarnation
            key = key_of(rkey)
            slot = slot_of_row(rkey)
            if question.start <= position_of(slot, key) < end and rkey[:BUCKET_BYTES] in self._live:
                listed += rkey in remote
                digests = local.get(rkey, b""), remote.get(rkey, b"")
                if digests[0] != digests[1]:
                    differing.append(DifferingKey(slot, rkey, *digests, self._now.now_ms))
        self.cancel()
        self._comparer.keys_compared(differing, listed, (end, question.end) if end < question.end else None)


def _differing(question: GetHashes, local: list[int | None], remote: list[int | None]) -> list[int]:
    """The numbers of hashes that differ. None is the hash of a slot that is not compared."""
    differing = [i for i, (a, b) in enumerate(zip(local, remote, strict=True)) if a != b and None not in (a, b)]
    children = _CHILDREN.get(question.level)
    return [question.numbers[i // children] * children + i % children for i in differing] if children else differing


def _without_hash(question: GetHashes, local: list[int | None], remote: list[int | None]) -> list[int]:
    """The slots of which one of the nodes gives no hash."""
    if question.level == messages.LEAVES:
        return [slot for i, slot in enumerate(question.numbers) if None in (local[i * LEAVES], remote[i * LEAVES])]
    lacking = [i for i, pair in enumerate(zip(local, remote, strict=True)) if None in pair]
    return [question.numbers[i // GROUP_SLOTS] * GROUP_SLOTS + i % GROUP_SLOTS for i in lacking]


def are_near(last: int, slot: int) -> bool:
    """For `position_ranges`: one question is faster than two, although it passes the keys of slots in between."""
    return slot - last <= GAP_SLOTS


def position_ranges(
    numbers: Iterable[int], bits: int, joined: Callable[[int, int], bool] = lambda last, number: last + 1 == number
) -> list[tuple[int, int]]:
    """The ranges of positions of some slots or leaves, in ascending order. A position has `bits` bits below such a number.

    Neighbours are `joined` in one range, so that an empty node gets whole pages of keys.
    """
    ranges: list[tuple[int, int]] = []
    last = -1
    for number in numbers:
        start, end = number << bits, (number + 1) << bits
        if ranges and joined(last, number):
            ranges[-1] = ranges[-1][0], end
        else:
            ranges.append((start, end))
        last = number
    return ranges
