"""Hinted handoff: an owner that missed a write gets it when it is back (Dynamo, section 4.6; R4).

    a write ─▶ the owner is down, its link breaks, it is silent past the deadline, or it refuses ─▶ hint (owner, key), in the log
    owner up again ─▶ the key's present state, as one more replicated write ─▶ acknowledged ─▶ the hint is deleted

A hint has no value. It names the owner and the key, and the owner gets the state that this node has by then. So a thousand
writes to one key are one hint.

A coordinator is an owner itself. Its hints do not count towards W, because its own copy has counted already. A fallback node
(fallbacks.py) is no owner: its copy is there for the hint, counts, and is deleted with the hint.

A hint is a row in a bucket of its own, under owner and row key. So the commit log, the memtable and the engine keep it like a
record. The index in memory has all hints. After a start, it is built again in the background.

Invariants
* A hint is in the log in the same turn in which its owner is found missing. It is deleted only when the owner has acknowledged a
  state from after the last write that it missed.
* A handover is limited in bytes under way and in bytes a second, divided by the number of nodes that may send at once. It goes
  out by a timer, behind the requests of the turn. After a failure, the node pauses for a random time.
* The number of hints is limited. Past the limit, a fallback node refuses writes, and never drops a copy that has counted. A
  coordinator drops further hints and counts them, and repair brings those writes (R5). Of a `memory` bucket they may be evicted
  by then, so one hint for the whole slot makes the owner evict its copies (S7).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from math import inf

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.data import record
from ringwise.core.data.collections.collection_sync import SENT_WHOLE_MAX
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import (
    BUCKET_BYTES,
    HINTS,
    POSITION_BITS,
    WHOLE_SLOT,
    extra_room_of,
    is_memory_row,
    is_whole_slot,
)
from ringwise.core.data.merging import versions
from ringwise.core.errors import Failure, Overloaded
from ringwise.core.local.eviction_marks import MARKS
from ringwise.core.local.late_writes import LATE
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.local.step_rows import STEPS
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import Row, encode_offers
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, NodeId, WriteReply, encode
from ringwise.core.peers.tally import new_ordinals
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.timers import SOON

BUCKET = HINTS
# A row needs a record. This one has no meaning, and is the same for every hint.
_ACTOR = bytes(record.ACTOR_BYTES)
MARK = record.encode(
    record.Record([(_ACTOR, 1)], [], [record.Sibling(_ACTOR, 1, 0, 0, 0, "", False, b"")]),
)
_MARK_DIGEST = MARK[: record.CHECKSUM_BYTES]

FRAME_BYTES = 64 * 1024  # of states in one frame: a fraction of a millisecond for the receiver
FRAME_KEYS = 500
SLOT_BYTES = 8 * 1024  # A hint for a whole slot counts as so many bytes, because its receiver has to list the keys.
COLD_MAX = 256  # keys that are loaded at once, to be handed over
SLOTS_LOADED = 64  # in one step after a start: a millisecond if the memtable is full
NAMES_LOADED = 1000
LOAD_TRIES_MAX = 20  # for a range of the index that cannot be read


@dataclass(eq=False, slots=True)
class OwnerHints:
    """Holds the hints that this node keeps for one owner, and the progress of their delivery. Each hint names a key of which
    that owner has missed a write.
    """

    target: NodeId  # as the hints on the disk name it; another node may have taken its place since (T4)
    # By row key: the number of the last write that was missed.
    sequences: dict[bytes, int] = field(default_factory=dict)
    queue: deque[bytes] = field(default_factory=deque)  # keys that are neither under way nor being loaded
    whole_slots: dict[tuple[bytes, int], bytes] = field(
        default_factory=dict
    )  # hints for whole slots: row keys by bucket and slot
    in_flight: int = 0  # bytes
    allowance: float = 0.0  # bytes that may be sent now
    not_before_ms: float = 0.0


@dataclass(eq=False, slots=True)
class Handover(Request):
    """Tracks one message of hinted handoff, which brings an owner the current records of keys whose writes it has missed."""

    handoff: HintedHandoff
    hints: OwnerHints
    owner: NodeId
    row_keys: list[bytes] = field()  # without `field`, the property of Request would be its default
    states: list[bytes]
    sequences: list[int]
    size: int
    id: int
    started_ms: float
    missing: set[int]  # the ordinals that the owner has still to answer for

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, WriteReply):
            self.handoff.written(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.handoff.failed(self)

    forgotten = lost


class HintedHandoff:
    """Keeps a hint for each write that an owner has missed. When the owner is back, sends it the current record of each
    hinted key. Each such message is a *handover*.

    A hint names only the owner and the key. It is stored as a row on disk, and listed in an *index* in memory. A node that
    does not own the key also keeps a *fallback copy* of the key's record, until all its hints for the key are delivered.

    A *late write* is a write that was acknowledged without Paxos, although its key had become linearizable. It cannot be
    merged, so it is stored beside the hints until the key's owners have agreed on it.
    """

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._rng = shared.rng
        self._conditions = shared.conditions
        self._journal = shared.journal
        self._loader = shared.loader
        self._owners: dict[NodeId, OwnerHints] = {}  # by target
        self._late = shared.late_writes
        self._sequence = 0
        self._extra_room = 0  # Hints with long keys count as so many further hints.
        self._loading = 0  # the number of keys that are being loaded for a handover
        self._earned_ms = 0.0  # until when the allowances count
        # The index after a start.
        self._load_from = 0  # the first slot that is still to be listed
        self._load_step = SLOTS_LOADED
        self._load_tries = 0
        self._listing = False
        self._checking = 0  # hints whose rows are being loaded
        # A fallback node's copies that are to be deleted, with the targets of their last hints, whose rows go with them.
        self.unneeded: dict[bytes, set[NodeId]] = {}
        self._fetching: set[bytes] = set()  # the unneeded copies that are being loaded from the disk
        self._unreadable: set[bytes] = set()
        self._void: list[tuple[NodeId, list[bytes]]] = []  # hints of flushed buckets, whose rows are still there
        # For INFO and metrics.
        self.waiting = 0
        self.kept = 0
        self.handed_over = 0
        self.bytes = 0  # sent, of row keys and states
        self.sent_again = 0
        self.dropped = 0
        self.unreadable = 0  # slots whose hints the disk does not give back
        self._timer = shared.timers.add(self._go_on)
        self._turn.on(turn_end.UNNEEDED_COPIES, self.drop_copies)

    @property
    def ready(self) -> bool:
        """Returns whether the index in memory has all hints that were on the disk when the node started."""
        return self._load_from >= SLOTS and not (self._checking or self.unreadable)

    @property
    def is_quiescent(self) -> bool:
        """Returns whether this node has nothing left to hand over: no hints, no fallback copies, and no late writes.

        Any of these could bring a deleted key back, so tombstones are collected only when there are none (V8).
        """
        return self.ready and not (self.waiting or self.unneeded or self._late.keys)

    def is_quiescent_without(self, absent: Collection[NodeId]) -> bool:
        """Returns whether this node has nothing left to hand over, apart from hints for the `absent` members (V12)."""
        return self.ready and not (self.waiting_for().keys() - absent or self.unneeded or self._late.keys)

    # -- keeping

    def room(self, count: int = 1) -> bool:
        """Returns whether `count` more hints can be kept. They must fit within the configured `hints_max`, and the store must
        accept writes.
        """
        store = self._store
        taken = self.waiting + self._extra_room
        return taken + count <= self._config.hints_max and not (store.failed or store.overloaded)

    def room_for(self, owner: NodeId, row_keys: Sequence[bytes]) -> bool:
        """Returns whether there is room for hints with these keys for an owner. Hints that exist already need no room."""
        hints = self._owners.get(owner)
        present = hints.sequences if hints is not None else {}
        return self.room(sum(row_key not in present for row_key in row_keys))

    def keep(self, owner: NodeId, row_keys: Iterable[bytes], counted: bool = False) -> None:
        """Keeps a hint for each of these keys, because `owner` has missed a write of each.

        If there is no room, a new hint is dropped. For a key of a `memory` bucket, one hint for the key's whole slot is kept
        instead.

        With `counted`, the hints are kept even without room. A caller sets it if the hints must not be lost, as when this
        node's fallback copy has counted towards W. A fallback node checks `room_for` before it accepts such a write.
        """
        target = self._topology.current_member(owner)
        if target is None:
            return
        hints = self._owners.get(target)
        if hints is None:
            hints = self._owners[target] = OwnerHints(target)
        for row_key in row_keys:
            if row_key[:BUCKET_BYTES] not in self._live:
                continue  # T5: the bucket was flushed
            self._sequence += 1
            if row_key in hints.sequences:
                hints.sequences[row_key] = self._sequence
            elif target in self.unneeded.get(row_key, ()):  # the row of the last hint is still there
                self.unneeded[row_key].discard(target)
                self._add(hints, row_key)
                self.kept += 1
            elif counted or self.room():
                self._add(hints, row_key)
                self.kept += 1
                self._log(target, row_key, b"", MARK)
            else:
                self.dropped += 1
                if is_memory_row(row_key):
                    place = row_key[:BUCKET_BYTES], slot_of_row(row_key)
                    self.keep(owner, [hints.whole_slots.setdefault(place, row_key + WHOLE_SLOT)], True)

    def hints_of(self, row_key: bytes) -> list[NodeId]:
        """Returns the owners for which this node has a hint with this key."""
        present = self._topology.current_member
        return [present(target) or target for target, hints in self._owners.items() if row_key in hints.sequences]

    def row_keys(self) -> list[bytes]:
        """Returns the row keys that have hints, and those whose fallback copies are about to be deleted."""
        return [*self.unneeded, *(row_key for hints in self._owners.values() for row_key in hints.sequences)]

    def waiting_for(self) -> dict[NodeId, int]:
        """Returns the number of hints for each owner that has any."""
        waiting: dict[NodeId, int] = {}
        for target, hints in self._owners.items():
            if hints.sequences:
                owner = self._topology.current_member(target) or target
                waiting[owner] = waiting.get(owner, 0) + len(hints.sequences)
        return waiting

    def apply_topology(self, change: TopologyChange) -> None:
        """Removes from the index the hints for buckets that this change of the topology has dropped or emptied, as FLUSHDB
        does (T5).

        There may be a million such hints, so their stored rows are deleted later, little by little.
        """
        ended = change.ended
        if not ended:
            return
        rows: dict[NodeId, list[bytes]] = {}
        for row_key in [row_key for row_key in self.unneeded if row_key[:BUCKET_BYTES] in ended]:
            for target in self.unneeded.pop(row_key):
                rows.setdefault(target, []).append(row_key)
        self._void += rows.items()
        for target, hints in self._owners.items():
            void = [row_key for row_key in hints.sequences if row_key[:BUCKET_BYTES] in ended]
            if void:
                self._void.append((target, void))
                self.waiting -= len(void)
                self._extra_room -= sum(map(extra_room_of, void))
                hints.sequences = {
                    row_key: n for row_key, n in hints.sequences.items() if row_key[:BUCKET_BYTES] not in ended
                }
                hints.queue = deque(row_key for row_key in hints.queue if row_key in hints.sequences)

    def _delete_void(self) -> None:
        """Deletes up to FRAME_KEYS stored hints that are obsolete because their bucket was dropped or emptied, as by FLUSHDB."""
        target, row_keys = self._void[-1]
        for row_key in row_keys[-FRAME_KEYS:]:
            self._log(target, row_key, _MARK_DIGEST, b"")
        del row_keys[-FRAME_KEYS:]
        if not row_keys:
            self._void.pop()

    def _add(self, hints: OwnerHints, row_key: bytes) -> None:
        if not hints.sequences:
            self._timer.wake()
        hints.sequences[row_key] = self._sequence
        hints.queue.append(row_key)
        self.waiting += 1
        self._extra_room += extra_room_of(row_key)

    def _delete(self, hints: OwnerHints, row_key: bytes) -> None:
        """Removes a hint from the index, and deletes the hint's stored row.

        If this node holds the key only as a fallback copy, the row stays until `drop_copies` deletes it together with that
        copy.
        """
        del hints.sequences[row_key]
        if not hints.sequences:
            hints.whole_slots.clear()
        self.waiting -= 1
        self._extra_room -= extra_room_of(row_key)
        if self._topology.stores(self._peers.me, slot_of_row(row_key)) or row_key[:BUCKET_BYTES] not in self._live:
            self._log(hints.target, row_key, _MARK_DIGEST, b"")
        else:
            self.note_unneeded(row_key, hints.target)

    def note_unneeded(self, row_key: bytes, *targets: NodeId) -> None:
        """Schedules the deletion of this node's fallback copy of a key. The key's stored hints for the owners in `targets`
        are deleted with the copy.
        """
        self.unneeded.setdefault(row_key, set()).update(targets)
        self._turn.asked |= turn_end.UNNEEDED_COPIES

    def offer(self, row_key: bytes) -> None:
        """Keeps a hint for every other owner of the key, so that each gets this node's copy."""
        for owner in self._topology.sets[self._topology.owner_set[slot_of_row(row_key)]].writers:
            if owner != self._peers.me:
                self.keep(owner, [row_key], True)

    def _redirect(self, hints: OwnerHints, row_key: bytes) -> None:
        """Replaces a hint for a node that no longer owns the key by hints for all present owners (R4).

        All of them need this node's record, because it may have counted towards the W of an acknowledged write.
        """
        self.offer(row_key)
        self._delete(hints, row_key)

    def drop_copies(self) -> None:
        """Deletes the fallback copies whose hints are all delivered, together with the stored rows of those hints.

        The caller must first send all batches of writes that this node coordinates, because such a batch may have written one
        of the copies again. Nothing is deleted while the index is still being loaded, the commit log has failed, or a backup
        needs the records. The rows of the hints stay as long as the copies, because after a restart the node finds the copies
        only through those rows.
        """
        if self.unneeded:
            self._turn.next |= turn_end.UNNEEDED_COPIES
        if not self.ready or self._store.failed or self._shared.keeps_records:
            return
        unneeded = self.unneeded
        self.unneeded = {}
        for row_key, targets in unneeded.items():
            slot = slot_of_row(row_key)
            copy = self._store.find(slot, row_key)
            if copy is None and row_key not in self._unreadable:
                self.unneeded[row_key] = targets  # V2: the node has to know first which dots in it are its own
                self._fetch(slot, row_key)
                continue
            for target in targets:
                self._log(target, row_key, _MARK_DIGEST, b"")
            self._unreadable.discard(row_key)
            hinted = any(row_key in hints.sequences for hints in self._owners.values())
            if copy == b"" or hinted or self._topology.stores(self._peers.me, slot):
                continue
            base = None if copy is None else copy[: record.CHECKSUM_BYTES]
            self._dots.retire(copy or b"")
            self._journal.store(slot, row_key, base, b"", first=True)

    def _fetch(self, slot: int, row_key: bytes) -> None:
        """Starts to load a fallback copy from the disk, so that the copy can be deleted afterwards. Marks the copy as
        unreadable if the disk cannot deliver it.
        """
        if row_key in self._fetching:
            return
        self._fetching.add(row_key)

        def done(error: Failure | None = None) -> None:
            self._fetching.discard(row_key)
            # If the copy is lost, the node has a new incarnation (core/local/record_loader.py), so its dots do not matter.
            if error is not None and not isinstance(error, Overloaded):
                self._unreadable.add(row_key)

        self._loader.load(slot, row_key, done, done)

    def _log(self, target: NodeId, row_key: bytes, base: bytes, mark: bytes) -> None:
        """Stores the row of a hint if `mark` is MARK, and deletes it if `mark` is b"". It does nothing if the store has
        failed.
        """
        if self._store.failed:
            return
        key = target + row_key
        slot = slot_of(key)
        row = BUCKET.row_key(key)
        self._journal.store(slot, row, base, mark, first=True)

    # -- handing over

    def _go_on(self) -> float:
        """Does the next portion of background work, and returns the time at which to call it again.

        The work is to load the index after a start, to delete the hints for emptied buckets, and to send as many handovers as
        the rate limit allows.
        """
        now_ms = self._now.now_ms
        passed_ms = min(now_ms - self._earned_ms, 100.0)
        self._earned_ms = now_ms
        if self._load_from < SLOTS and not self._listing:
            end = min(self._load_from + self._load_step, SLOTS) << POSITION_BITS
            self._list(self._load_from << POSITION_BITS, end)
        if self._void:
            self._delete_void()
        due_ms = SOON if self._load_from < SLOTS or self._void else inf
        if not self.waiting or self._shared.keeps_records:  # S8: copies would pile up, to be deleted in one turn
            return due_ms
        senders = max(1, len(self._topology.members) - 1)
        earned = self._config.hint_bytes_per_s / senders * passed_ms / 1000
        return min([due_ms, *(self._send_some(hints, earned) for hints in list(self._owners.values()))])

    def _send_some(self, hints: OwnerHints, earned: float) -> float:
        """Sends handovers to one owner, within the limits on bytes per second and on unacknowledged bytes. Returns the time
        at which to call it again.

        `earned` is the number of bytes that the rate limit has granted since the last call. If the owner has left the cluster
        without a successor, its hints are redirected to the present owners of their keys.
        """
        owner = self._topology.current_member(hints.target)
        hints.allowance = min(hints.allowance + earned, FRAME_BYTES)
        if owner is None:
            for row_key in list(islice(hints.sequences, FRAME_KEYS)):
                self._redirect(hints, row_key)
            return SOON if hints.sequences else inf
        if self._now.now_ms >= hints.not_before_ms and self._peers.is_free(owner):
            while hints.allowance > 0 and hints.in_flight < self._config.hint_bytes_in_flight_max:
                if not self._hand_over(hints, owner):
                    break
        return hints.not_before_ms if hints.sequences and self._peers.is_up(owner) else inf

    def _hand_over(self, hints: OwnerHints, owner: NodeId) -> bool:
        """Sends an owner one handover with the current records of hinted keys. Returns False if nothing more can be sent just
        now.

        All keys of a handover have the same bucket prefix, which changes whenever the bucket is emptied (T5). Records that
        are only on disk are loaded for a later handover.
        """
        prefix = b""
        others: list[bytes] = []  # keys of other incarnations
        offers: list[Row] = []
        size = 0
        for _ in range(min(FRAME_KEYS, len(hints.queue))):
            if size >= FRAME_BYTES:
                break
            row_key = hints.queue.popleft()
            if row_key not in hints.sequences:
                continue
            prefix = prefix or row_key[:BUCKET_BYTES]
            if row_key[:BUCKET_BYTES] != prefix:
                others.append(row_key)
                continue
            slot = slot_of_row(row_key)
            if not self._topology.stores(owner, slot):
                self._redirect(hints, row_key)
                continue
            state = self._store.find(slot, row_key)
            if state is None:
                if self._loading >= COLD_MAX:
                    hints.queue.append(row_key)
                    break
                self._loading += 1
                again = partial(self._loaded, hints, row_key)
                self._loader.load(slot, row_key, again, partial(self._not_loaded, hints, row_key))
            elif not state and not self._makes_owner_evict(row_key):
                self._delete(hints, row_key)
            else:
                offers.append((slot, row_key, b"", state))
                size += _size_sent(state)
                size += len(row_key) + SLOT_BYTES * (not state and is_whole_slot(row_key))
        hints.queue.extend(others)
        return self._send(hints, owner, offers, size) if offers else bool(others)

    def _makes_owner_evict(self, row_key: bytes) -> bool:
        """Returns whether a hint without a record is handed over, so that the owner evicts what it has (S7)."""
        return is_memory_row(row_key) and (is_whole_slot(row_key) or self._shared.eviction_marks.upto(row_key) > 0)

    def _send(self, hints: OwnerHints, owner: NodeId, offers: list[Row], size: int) -> bool:
        """Sends `owner` one handover with the records in `offers`, and returns whether it was sent.

        Its `size` in bytes counts against the limits on the rate and on unacknowledged bytes. If sending fails, the keys are
        queued again, and the handovers to this owner pause.
        """
        row_keys = [row_key for _, row_key, _, _ in offers]
        states = [state for _, _, _, state in offers]
        sequences = [hints.sequences[row_key] for row_key in row_keys]
        id_ = self._peers.next_id()
        missing = set(range(len(row_keys)))
        handover = Handover(self, hints, owner, row_keys, states, sequences, size, id_, self._now.now_ms, missing)
        self._clock.follow(max(versions.max_stamp(state) for _, _, _, state in offers), self._now.wall_ms)
        try:
            chunk = encode_offers(offers)
            frame = encode(messages.Write(id_, self._topology.epoch, self._clock.last, chunk))
        except PageUnreadable:
            hints.queue.extend(row_keys)
            self._pause(hints)
            return False
        hints.in_flight += size
        hints.allowance -= size
        self.bytes += size
        if self._peers.ask(owner, handover, frame):
            return True
        self.failed(handover)
        return False

    def _loaded(self, hints: OwnerHints, row_key: bytes) -> None:
        self._loading -= 1
        hints.queue.appendleft(row_key)

    def _not_loaded(self, hints: OwnerHints, row_key: bytes, _error: Failure) -> None:
        self._loading -= 1
        hints.queue.append(row_key)
        self._pause(hints)

    def written(self, handover: Handover, link: Link, message: WriteReply) -> None:
        """Handles an owner's reply to some or all keys of a handover.

        Deletes the hints of the acknowledged keys, and queues the refused keys to be sent again after a pause. If a record
        was refused because its key has become linearizable, the record is kept as a late write instead (V10).
        """
        sync_topology(self._peers, self._topology, link, {reason for _, reason in message.refused})
        late = [ordinal for ordinal, reason in message.refused if reason == refusals.LINEARIZABLE]
        if message.ordinals or late or not message.refused:
            answered = [*message.ordinals, *late]
            for ordinal in new_ordinals(handover.missing, answered):
                if ordinal in late:  # V10
                    try:
                        self._late.keep(handover.row_keys[ordinal], handover.states[ordinal])
                    except PageUnreadable:
                        handover.hints.queue.append(handover.row_keys[ordinal])
                        continue
                self._acknowledged(handover, ordinal)
        if len(message.refused) > len(late):
            self._peers.answered(link.peer, handover.id)
            self.failed(handover)
        elif not handover.missing:
            self._peers.answered(link.peer, handover.id)
            handover.hints.in_flight -= handover.size

    def _acknowledged(self, handover: Handover, ordinal: int) -> None:
        """Deletes the hint for the key at the index `ordinal` of a handover, because the owner has acknowledged that key.

        If the owner has missed another write of the key meanwhile, the key is queued again instead.
        """
        hints = handover.hints
        row_key = handover.row_keys[ordinal]
        if hints.sequences.get(row_key) == handover.sequences[ordinal]:
            replicas = self._topology.sets[self._topology.owner_set[slot_of_row(row_key)]]
            if handover.owner == replicas.leaving:
                self._pass_on(replicas, row_key)
            self._delete(hints, row_key)
            self.handed_over += 1
        else:
            hints.queue.append(row_key)  # the owner has missed another write meanwhile

    def _pass_on(self, replicas: Replicas, row_key: bytes) -> None:
        """Keeps hints for the owners that take over a key's slot, after the key was handed over to an owner that is giving up
        the slot (T4).

        If the slot moves, its new owner gets a hint. If N becomes smaller and this node holds only a fallback copy, the
        remaining owners get hints. These nodes may lack the write, because they may have synchronized the key with the
        leaving owner before the handover.
        """
        if replicas.arriving is not None:
            others: Sequence[NodeId] = (replicas.arriving,)
        else:  # N becomes smaller
            others = () if self._peers.me in replicas.writers else replicas.owners
        for owner in others:
            if owner != self._peers.me:
                self.keep(owner, [row_key], True)

    def failed(self, handover: Handover) -> None:
        """Queues the unacknowledged keys of a handover again, and pauses the handovers to its owner."""
        hints = handover.hints
        ordinals = sorted(handover.missing)
        handover.missing = set()
        again = [handover.row_keys[ordinal] for ordinal in ordinals if handover.row_keys[ordinal] in hints.sequences]
        hints.queue.extend(again)
        self.sent_again += len(again)
        hints.in_flight -= handover.size
        self._pause(hints)

    def _pause(self, hints: OwnerHints) -> None:
        hints.not_before_ms = self._now.now_ms + self._config.hint_pause_ms * self._rng.uniform(0.5, 1.5)

    # -- the index after a start

    def _list(self, start: int, end: int) -> None:
        """Begins to list the stored hints from the scan position `start` to `end`. A scan position consists of a slot and a
        hash of the key.

        The store passes the result to `_listed`.
        """
        self._listing = True  # before the call, because the store may answer at once
        if not self._store.names(BUCKET.prefix, start, end, NAMES_LOADED, partial(self._listed, end)):
            self._listing = False

    def _listed(self, end: int, names: list[tuple[int, bytes]] | None, upto: int) -> None:
        """Adds the stored hints in `names` to the index. If the store's listing has stopped at `upto`, short of `end`, lists
        the rest of that range.

        `names` is None if the store could not read the range.
        """
        self._listing = False
        if names is None:
            self._skip_unreadable()
            return
        self._load_tries = 0
        for position, key in names:
            if not key.startswith(STEPS) and key != MARKS:
                self._check(position >> POSITION_BITS, key)
        if upto < end:
            self._list(upto, end)
            return
        self._load_from = end >> POSITION_BITS
        if self._load_from % SLOTS_LOADED == 0:
            self._load_step = SLOTS_LOADED

    def _skip_unreadable(self) -> None:
        """Counts a failure to list the stored hints of a range of slots.

        After LOAD_TRIES_MAX failures, the slots of the range are listed one by one. If a single slot then fails
        LOAD_TRIES_MAX times, it is skipped, and the node's status reports the fault.
        """
        self._load_tries += not self._store.losses.is_salvaging
        if self._load_tries >= LOAD_TRIES_MAX:
            self._load_tries = 0
            if self._load_step == 1:
                self._load_from += 1
                self.unreadable += 1
                self._conditions.set(
                    "hints_unreadable",
                    "this node cannot read which writes it keeps for others, so no deleted keys are removed from the disks",
                )
            self._load_step = 1

    def _check(self, slot: int, key: bytes) -> None:
        """Loads the row of a hint that a listing of the store has named, and adds the hint to the index unless the row was
        deleted.

        If too many rows are being loaded, the hint is added without this check, because a needless handover does no harm.
        """
        row = BUCKET.row_key(key)
        if self._store.find(slot, row) is None and self._store.load(slot, row, partial(self._checked, slot, row, key)):
            self._checking += 1
        else:
            self._restore(slot, row, key)

    def _checked(self, slot: int, row: bytes, key: bytes) -> None:
        self._checking -= 1
        self._restore(slot, row, key)

    def _restore(self, slot: int, row: bytes, key: bytes) -> None:
        """Puts a stored hint, or a stored late write, back into the index in memory, unless its row is deleted."""
        target = key[:NODE_ID_BYTES]
        row_key = key[NODE_ID_BYTES:]
        if self._store.find(slot, row) == b"" or target in self.unneeded.get(row_key, ()):  # deleted, or soon to be
            return
        if target == LATE:
            self._late.add(key)
            return
        hints = self._owners.setdefault(target, OwnerHints(target))
        if row_key not in hints.sequences:
            self._add(hints, row_key)
            if row_key[:BUCKET_BYTES] not in self._live:
                self._delete(hints, row_key)


def _size_sent(state: bytes) -> int:
    """Returns about how many bytes hinted handoff sends for the record `state`.

    A large collection counts as at most SENT_WHOLE_MAX. Above that size, only a placeholder is sent, and the receiver fetches
    the collection separately (V4).
    """
    size = record.size_of(state)
    return min(size, SENT_WHOLE_MAX) if isinstance(state, IndexedCollection) else size
