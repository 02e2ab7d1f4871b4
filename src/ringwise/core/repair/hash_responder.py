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
    """Returns a bitmap for a message, with one bit for each slot with first <= slot < last. The bit is the slot's byte in
    `wanted`, which is 1 for a selected slot and 0 for any other.
    """
    bits = wanted[first:last].translate(b"01" + bytes(254)).decode()
    return int(bits or "0", 2).to_bytes((last - first + 7) // 8, "big")


def unpack_slots(packed: bytes, first: int, last: int) -> bytes:
    """Expands a bitmap of the slots with first <= slot < last, as `pack_slots` makes it, into one byte for each slot of the
    cluster.

    The byte is 1 for a selected slot, and 0 for any other. An empty bitmap means that all slots are selected, and gives an
    empty result.
    """
    if not packed:
        return b""
    bits = f"{int.from_bytes(packed, 'big'):0{last - first}b}"[: last - first]
    return (bytes(first) + bits.encode().translate(_FROM_DIGITS)).ljust(ALL_SLOTS, b"\0")


def _to_send(record: bytes) -> bytes:
    """Returns what to send a peer for `record` in a reply that lists a range of keys with their records.

    That is the record itself if it is complete. It is b"" if `record` is only a checksum, or only a set of changes to a
    value. The peer then has to read that key separately.
    """
    return record if len(record) > DIGEST_BYTES and not is_delta(record) else b""


def _are_parts(numbers: list[int], shared: bytes) -> bool:
    """Returns whether `numbers` is a valid request of a peer for the hashes of the equal parts of a range of keys.

    `numbers` must be [start, end, bits], where each part has the length 2^bits. The range from start to end must consist of 1
    to `PARTS_MAX` whole parts. It must also lie within one slot that both nodes own, which is a slot with a 1 in `shared`.
    """
    if len(numbers) != 3 or not 0 <= numbers[2] <= POSITION_BITS:
        return False
    start, end, part_bits = numbers
    count, rest = divmod(end - start, 1 << part_bits)
    slot, last = slots_of_range(start, end)
    return not rest and 0 < count <= PARTS_MAX and slot + 1 == last and 0 <= slot < len(shared) and bool(shared[slot])


class HashResponder:
    """Provides this node's Merkle hashes and lists of keys, both for the requests (*questions*) of peers and for its own
    comparisons.

    The levels of the Merkle tree are the root, groups of slots, slots and leaves. A large leaf can be divided further into
    equal *parts*. A *position* is a number that orders the keys by slot, and then by hash. A slot is *shared* with a peer if
    both nodes own it. The tree takes in writes with a delay, so it may lack the latest ones.
    """

    def __init__(self, shared: SharedState, tally: RepairTally, holds_up: Callable[[NodeId], bool]) -> None:
        """Sets up the responder.

        `holds_up(peer)` tells whether this node must not list its keys for that peer yet, for example because transactions
        from before a change of owners are unfinished.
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
        """Tries again to answer the questions that wait for the Merkle tree to take in recent writes. Returns when this timer
        has to run next.
        """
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
        """Answers a peer's question about Merkle hashes, or refuses it.

        If the tree lacks recent writes, a timer tries to answer again shortly. `tries` is the number of earlier tries. After
        `FOLDS_MAX` tries, the question is answered from the tree as it is.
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
        """Has the store hash the parts of a large leaf that a peer asks about, and sends the hashes when they are ready. A
        question that names no valid parts of a shared slot gets an empty list.
        """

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
        """Waits for this node's hashes of the parts of a range, each of 2^`part_bits` positions, and returns them. The list
        may cover only the first parts. It is empty if the store is too busy, or cannot read the rows.
        """

        def request(then: HashesCallback) -> None:
            if not self._store.part_hashes(start, end, part_bits, HASHED_KEYS_MAX, then):
                then([])

        hashes: list[int] = job.wait(request)
        return hashes

    def send_digests(self, link: Link, question: GetDigests) -> None:
        """Answers a peer's question about a range of positions with the first keys in that range and their checksums. The
        answer is sent later, once the store has listed the keys.

        The question may also ask for the records, or only for the slots' Merkle roots. The question is refused if the two
        nodes' topology epochs differ, or if this node cannot list the keys at present.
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
        """Returns the Merkle root of each slot with first <= slot < last. A root is 0 if the slot has no records, or if its
        tree is incomplete.

        The list is empty if the roots would not cover all records. That is so while the tree lacks many recent writes. It is
        also so if a `memory` bucket (a cache) exists, because its keys are in no tree (S7).
        """
        tree = self._store.tree
        if any(map(is_memory_row, self._live)) or not self._store.fold(2 * FOLDED_AT_ONCE):
            return []
        return list(map(mul, tree.roots[first:last], tree.ready[first:last]))

    def _encode(self, message: HashesReply | DigestsReply) -> bytes:
        """Returns the encoded reply, and adds its size to the statistics of the bytes that anti-entropy sends for comparisons."""
        frame = encode(message)
        self.tally.hash_bytes += len(frame)
        return frame

    def hashes_of(self, level: int, numbers: list[int], peer: NodeId) -> list[int | None]:
        """Returns this node's Merkle hashes at one level, over the slots that it shares with the peer: the root, all groups,
        the slots of the groups in `numbers`, or the leaves of the slots in `numbers`.

        The hashes of a slot that is not shared, or has no complete tree, are None.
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
