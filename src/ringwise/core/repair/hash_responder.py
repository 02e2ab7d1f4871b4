"""Answers the questions of other nodes about hashes and digests (R5, T4).

The node remembers nothing between two questions. It answers only under its own epoch (T5), so that both nodes mean the same slots
and buckets. While the Merkle tree lacks recent writes, an answer waits for a moment: otherwise the asker would see differences
that do not exist.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from operator import itemgetter, mul

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.deltas import is_delta
from ringwise.core.data.keys import POSITION_BITS, USUAL_KEY_BYTES, is_memory_row, slots_of_range
from ringwise.core.data.plain_records import are_plain
from ringwise.core.jobs.job import Job
from ringwise.core.local.interface import HashesCallback
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DIGEST_BYTES, DigestsReply, GetDigests, GetHashes, HashesReply, NodeId, encode
from ringwise.core.repair.bucket_tree import LEAVES
from ringwise.core.repair.merkle_tree import GROUP_SLOTS
from ringwise.core.repair.tally import RepairTally
from ringwise.core.timers import SOON

PAGE_KEYS = 200  # 6 KB of usual keys, and a millisecond or two of the event loop, during which requests wait
BULK_KEYS = 1000  # A page with records has at most so many, which take two or three milliseconds.
BULK_FRAMES = 4  # A page with records is at most as large as so many usual frames.
PARTS_MAX = 128  # One question is about at most so many parts of a leaf.
HASHED_KEYS_MAX = 2500  # for one answer about parts: a millisecond of the event loop, and some more of a worker
FOLDED_AT_ONCE = 1000  # To add so many writes to the tree takes a millisecond or two.
# A comparison waits so many times for the tree. Then it goes on, and may find differences that do not exist.
FOLDS_MAX = 20
WAITING_MAX = 100  # So many questions may wait for the tree. Each peer asks one at a time.

_FROM_DIGITS = bytes.maketrans(b"01", b"\0\1")


def pack_slots(wanted: bytes, first: int, last: int) -> bytes:
    """Returns a bitmap of the slots with first <= slot < last. `wanted` has a byte for each slot, 1 or 0."""
    bits = wanted[first:last].translate(b"01" + bytes(254)).decode()
    return int(bits or "0", 2).to_bytes((last - first + 7) // 8, "big")


def unpack_slots(packed: bytes, first: int, last: int) -> bytes:
    """Decodes a bitmap of `pack_slots` into one byte for every slot. An empty bitmap means all slots, and gives b""."""
    if not packed:
        return b""
    bits = f"{int.from_bytes(packed, 'big'):0{last - first}b}"[: last - first]
    return (bytes(first) + bits.encode().translate(_FROM_DIGITS)).ljust(ALL_SLOTS, b"\0")


def _to_send(record: bytes) -> bytes:
    """Returns the record, or b"" if it is only a checksum or a delta. The peer then reads that key separately."""
    return record if len(record) > DIGEST_BYTES and not is_delta(record) else b""


def _are_parts(numbers: list[int], shared: bytes) -> bool:
    """Returns whether `numbers` is a valid [start, end, bits]: 1 to PARTS_MAX parts of 2^bits positions, in one shared slot."""
    if len(numbers) != 3 or not 0 <= numbers[2] <= POSITION_BITS:
        return False
    start, end, part_bits = numbers
    count, rest = divmod(end - start, 1 << part_bits)
    slot, last = slots_of_range(start, end)
    return not rest and 0 < count <= PARTS_MAX and slot + 1 == last and 0 <= slot < len(shared) and bool(shared[slot])


class HashResponder:
    """Provides this node's Merkle hashes and lists of keys, for its peers and for its own comparisons."""

    def __init__(self, shared: SharedState, tally: RepairTally, holds_up: Callable[[NodeId], bool]) -> None:
        """Takes `holds_up`, which tells whether a peer must not get keys yet, because steps from before a change of owners
        are open.
        """
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._config = shared.config
        self._holds_up = holds_up
        self.tally = tally
        self._shared_slots: dict[NodeId, bytes] = {}  # This caches `shared_with` for `_shared_slots_epoch`.
        self._shared_slots_epoch = 0
        self._waiting: list[tuple[Link, GetHashes, int]] = []  # questions that wait for the tree, with their tries
        config = self._config
        self.bulk_keys = max(1, min(BULK_KEYS, config.frame_bytes_max // (USUAL_KEY_BYTES + 2 * DIGEST_BYTES)))
        self.page_keys = min(PAGE_KEYS, self.bulk_keys)
        self._timer = shared.timers.add(self._answer_waiting)

    def _answer_waiting(self) -> float:
        waiting = self._waiting
        self._waiting = []
        for link, question, tries in waiting:
            self.send_hashes(link, question, tries + 1)
        return SOON if self._waiting else inf

    def shared_with(self, peer: NodeId) -> bytes:
        """Returns a byte for each slot, which is 1 if both this node and the peer own the slot, and else 0."""
        topology = self._topology
        me = self._peers.me
        if self._shared_slots_epoch != topology.epoch:
            self._shared_slots_epoch = topology.epoch
            self._shared_slots.clear()
        shared = self._shared_slots.get(peer)
        if shared is None:
            owned = topology.slots_where(lambda replicas: me in replicas.owners and peer in replicas.owners)
            shared = owned[: topology.slots]
            self._shared_slots[peer] = shared
        return shared

    def send_hashes(self, link: Link, question: GetHashes, tries: int = 0) -> None:
        """Answers a question about hashes, or refuses it. While the tree lacks recent writes, it tries up to FOLDS_MAX times
        more.
        """
        refusal = refusals.refuse_epoch(question.epoch, self._topology.epoch)
        if not refusal and question.level == messages.PARTS:
            self._hash_parts(link, question)
            return
        if not refusal and not self._store.fold(FOLDED_AT_ONCE) and tries < FOLDS_MAX:
            if len(self._waiting) < WAITING_MAX:
                self._waiting.append((link, question, tries))
                self._timer.wake()
            return
        if not refusal and question.level <= messages.GROUPS:
            ready = self._store.tree.all_ready(self.shared_with(link.peer))
            refusal = 0 if ready else refusals.NOT_READY
        hashes = [] if refusal else self.hashes_of(question.level, question.numbers, link.peer)
        self._peers.post(link, self._encode(HashesReply(question.id, hashes, refusal)))

    def _hash_parts(self, link: Link, question: GetHashes) -> None:
        """Sends the hashes of the parts of a large leaf. A question that names no valid parts gets an empty list."""

        def send(hashes: list[int], refusal: int = 0) -> None:
            refusal = refusals.refuse_epoch(question.epoch, self._topology.epoch) or refusal
            self._peers.post(link, self._encode(HashesReply(question.id, [] if refusal else [*hashes], refusal)))

        if not _are_parts(question.numbers, self.shared_with(link.peer)):
            send([])
            return
        start, end, part_bits = question.numbers
        if not self._store.part_hashes(start, end, part_bits, HASHED_KEYS_MAX, send):
            send([], refusals.OVERLOADED)

    def own_parts(self, job: Job, start: int, end: int, part_bits: int) -> list[int]:
        """Returns this node's hashes of a range, one for each part of 2^`part_bits` positions. The job waits for them.

        The list may cover only the first parts, and is empty if the store is busy or cannot read.
        """

        def request(then: HashesCallback) -> None:
            if not self._store.part_hashes(start, end, part_bits, HASHED_KEYS_MAX, then):
                then([])

        hashes: list[int] = job.wait(request)
        return hashes

    def send_digests(self, link: Link, question: GetDigests) -> None:
        """Sends the first keys of a range with their checksums. The question may also ask for the records, or only for the
        roots.
        """
        refusal = refusals.refuse_epoch(question.epoch, self._topology.epoch)
        if not refusal and self._holds_up(link.peer):  # R11, R12
            refusal = refusals.OVERLOADED
        if not refusal and question.roots:
            roots = self.roots(*slots_of_range(question.start, question.end))
            self._peers.post(link, encode(DigestsReply(question.id, 0, [], b"", 0, roots=roots)))
            return
        if not refusal:
            limit = max(1, min(question.limit, self.bulk_keys if question.records else self.page_keys))
            start = question.start
            end = question.end
            send = partial(self._send_page, link, question)
            wanted = unpack_slots(question.slots, *slots_of_range(start, end))
            if question.records:
                frame_bytes = self._config.frame_bytes_max
                bytes_max = max(frame_bytes, min(question.bytes_max, BULK_FRAMES * frame_bytes))
                if self._store.read_range(start, end, limit, wanted, bytes_max, send):
                    return
            elif (self._store.cached if question.caches else self._store.digests)(start, end, limit, wanted, send):
                return
            refusal = refusals.OVERLOADED
        self._peers.post(link, self._encode(DigestsReply(question.id, 0, [], b"", refusal)))

    def _send_page(self, link: Link, question: GetDigests, page: list[tuple[bytes, bytes]] | None, end: int) -> None:
        refusal = refusals.refuse_epoch(question.epoch, self._topology.epoch)
        if page is None or refusal:
            reply = DigestsReply(question.id, 0, [], b"", refusal or refusals.DAMAGED)
        else:
            row_keys = list(map(itemgetter(0), page))
            records = list(map(itemgetter(1), page))
            digests = b"".join(map(itemgetter(slice(DIGEST_BYTES)), records))
            if not (question.records and are_plain(records)):
                records = list(map(_to_send, records)) if question.records else []
            reply = DigestsReply(question.id, end, row_keys, digests, 0, records, self._shared.requests)
        self._shared.eviction_marks.tell(link)
        self._peers.post(link, encode(reply) if question.records else self._encode(reply))

    def roots(self, first: int, last: int) -> list[int]:
        """Returns the Merkle root of each slot with first <= slot < last, or 0 if its tree is empty or incomplete.

        The list is empty if the roots would not cover all records, because many writes are not folded in, or a `memory`
        bucket exists (S7).
        """
        tree = self._store.tree
        if any(map(is_memory_row, self._live)) or not self._store.fold(2 * FOLDED_AT_ONCE):
            return []
        return list(map(mul, tree.roots[first:last], tree.ready[first:last]))

    def _encode(self, message: HashesReply | DigestsReply) -> bytes:
        frame = encode(message)
        self.tally.hash_bytes += len(frame)
        return frame

    def hashes_of(self, level: int, numbers: list[int], peer: NodeId) -> list[int | None]:
        """Returns the hashes at one level, below the groups or slots in `numbers`. A slot that is not shared or not ready has
        None.
        """
        tree = self._store.tree
        shared = self.shared_with(peer)
        match level:
            case messages.ROOT:
                return [tree.root(shared)]
            case messages.GROUPS:
                return list(tree.groups(shared))
            case messages.SLOTS:
                groups = [group for group in numbers if 0 <= group < len(shared) // GROUP_SLOTS]
                return [root for group in groups for root in tree.slots(group, shared)]
            case _:
                return [leaf for slot in numbers if 0 <= slot < len(shared) for leaf in self._leaves(slot, shared)]

    def _leaves(self, slot: int, shared: bytes) -> list[int | None]:
        if not shared[slot] or not self._store.tree.ready[slot]:
            return [None] * LEAVES
        return list(self._store.tree.leaves_of(slot))
