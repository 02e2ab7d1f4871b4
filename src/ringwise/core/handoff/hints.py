"""Hinted handoff: an owner that missed a write gets it when it is back (Dynamo, section 4.6; R4).

    a write ─▶ the owner is down, its link breaks, it is silent past the deadline, or it refuses ─▶ hint (owner, key), in the log
    owner up again ─▶ a *handover*: the keys' present states, as one more write ─▶ acknowledged ─▶ the hints are deleted

A hint has no value. It names the owner and the key, and the owner gets the state that this node has by then. So a thousand
writes to one key are one hint. All hints are in memory, and on the disk (hint_rows.py).

A coordinator is an owner itself. Its hints do not count towards W, because its own copy has counted already. A fallback node
(fallbacks.py) is no owner: its copy is there for the hint, counts, and is deleted with the hint.

Invariants
* A hint is in the log in the same turn in which its owner is found missing. It is deleted only when the owner has acknowledged a
  state from after the last write that it missed.
* A handover is limited in bytes under way and in bytes a second, divided by the number of nodes that may send at once. It goes
  out by a timer, behind the requests of the turn. After a failure, the node pauses for a random time.
* The number of hints is limited. Past the limit, a fallback node refuses writes, and never drops a copy that has counted. A
  coordinator drops further hints and counts them, and repair brings those writes (R5).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from math import inf

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, extra_room_of
from ringwise.core.data.merging import versions
from ringwise.core.errors import Failure
from ringwise.core.handoff.fallback_copies import FallbackCopies
from ringwise.core.handoff.hint_loader import HintLoader
from ringwise.core.handoff.hint_rows import HintRows
from ringwise.core.handoff.offers import makes_owner_evict, offer_bytes
from ringwise.core.handoff.owner_hints import OwnerHints
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import Row, encode_offers
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, NodeId, WriteReply, encode
from ringwise.core.peers.tally import new_ordinals
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.timers import SOON

FRAME_BYTES = 64 * 1024  # of states in one frame: a fraction of a millisecond for the receiver
FRAME_KEYS = 500
COLD_MAX = 256  # keys that are loaded at once, to be handed over


class HintedHandoff:
    """Keeps the hints of this node, and hands their writes over."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._owners: dict[NodeId, OwnerHints] = {}  # by target
        self._sequence = 0
        self._extra_room = 0  # Hints with long keys count as so many further hints.
        self._loading = 0  # the number of keys that are being loaded for a handover
        self._earned_ms = 0.0  # until when the allowances count
        # For INFO and metrics.
        self.waiting = 0
        self.kept = 0
        self.handed_over = 0
        self.bytes = 0  # sent, of row keys and states
        self.sent_again = 0
        self.dropped = 0
        self._rows = HintRows(shared)
        self.loader = HintLoader(shared, self._restore)
        self.copies = FallbackCopies(shared, self._rows, self.loader, self.hints_of)
        self._timer = shared.timers.add(self._go_on)

    # -- an owner misses a write

    def keep(self, owner: NodeId, row_keys: Iterable[bytes], counted: bool = False) -> None:
        """Keeps a hint for each of these keys, of which `owner` has missed a write.

        Without room, a new hint is dropped, unless it is `counted`, as when this node's copy has counted towards W. So a
        fallback node checks `room_for` before it accepts a write.
        """
        target = self._topology.current_member(owner)
        if target is None:
            return
        hints = self._hints_for(target)
        for row_key in row_keys:
            if row_key[:BUCKET_BYTES] not in self._live:
                continue  # T5: the bucket was flushed
            self._sequence += 1
            if row_key in hints.sequences:
                hints.sequences[row_key] = self._sequence
            elif self.copies.has_row(target, row_key):
                self.copies.reuse_row(target, row_key)
                self._add(hints, row_key)
                self.kept += 1
            elif counted or self.room():
                self._rows.add(target, row_key)
                self._add(hints, row_key)
                self.kept += 1
            else:
                self.dropped += 1
                self.keep(owner, hints.in_place_of_dropped(row_key), True)

    def room(self, count: int = 1) -> bool:
        """Returns whether `count` more hints fit within `hints_max`, and the store accepts writes."""
        store = self._store
        taken = self.waiting + self._extra_room
        return taken + count <= self._config.hints_max and not (store.failed or store.overloaded)

    def room_for(self, owner: NodeId, row_keys: Sequence[bytes]) -> bool:
        """Returns whether there is room for hints with these keys for an owner. Hints that exist already need no room."""
        hints = self._owners.get(owner)
        present = hints.sequences if hints is not None else {}
        return self.room(sum(row_key not in present for row_key in row_keys))

    def _hints_for(self, target: NodeId) -> OwnerHints:
        if target not in self._owners:
            self._owners[target] = OwnerHints(target)
        return self._owners[target]

    def _add(self, hints: OwnerHints, row_key: bytes) -> None:
        assert row_key not in hints.sequences, "an owner has one hint for a key"
        if not hints.sequences:
            self._timer.wake()
        hints.sequences[row_key] = self._sequence
        hints.queue.append(row_key)
        self.waiting += 1
        self._extra_room += extra_room_of(row_key)

    # -- the owner is back

    def _go_on(self) -> float:
        """Sends as many handovers as the limits allow, and returns when to run again."""
        now_ms = self._now.now_ms
        passed_ms = min(now_ms - self._earned_ms, 100.0)
        self._earned_ms = now_ms
        due_ms = self._work_on_rows()
        if not self.waiting or self._shared.keeps_records:  # S8: copies would pile up, to be deleted in one turn
            return due_ms
        senders = max(1, len(self._topology.members) - 1)
        earned = self._config.hint_bytes_per_s / senders * passed_ms / 1000
        return min([due_ms, *(self._send_some(hints, earned) for hints in list(self._owners.values()))])

    def _send_some(self, hints: OwnerHints, earned: float) -> float:
        """Sends one owner as many handovers as the limits allow, and returns when to run again.

        The rate limit has granted `earned` bytes since the last call.
        """
        owner = self._topology.current_member(hints.target)
        hints.allowance = min(hints.allowance + earned, FRAME_BYTES)
        if owner is None:
            return self._redirect_some(hints)
        if self._now.now_ms >= hints.not_before_ms and self._peers.is_free(owner):
            while hints.allowance > 0 and hints.in_flight < self._config.hint_bytes_in_flight_max:
                if not self._hand_over(hints, owner):
                    break
        return hints.not_before_ms if hints.sequences and self._peers.is_up(owner) else inf

    def _hand_over(self, hints: OwnerHints, owner: NodeId) -> bool:
        """Sends one handover with the next keys of one bucket. Returns False if nothing more can be sent just now."""
        prefix = b""
        others: list[bytes] = []  # keys of other buckets
        offers: list[Row] = []
        size = 0
        for _ in range(min(FRAME_KEYS, len(hints.queue))):
            if size >= FRAME_BYTES:
                break
            row_key = hints.queue.popleft()
            if row_key not in hints.sequences:
                continue
            prefix = prefix or row_key[:BUCKET_BYTES]
            slot = slot_of_row(row_key)
            if row_key[:BUCKET_BYTES] != prefix:
                others.append(row_key)
            elif not self._topology.stores(owner, slot):
                self._redirect(hints, row_key)
            elif (state := self._store.find(slot, row_key)) is None:
                if not self._load_for_later(hints, slot, row_key):
                    break
            elif state or makes_owner_evict(self._shared.eviction_marks, row_key):
                offers.append((slot, row_key, b"", state))
                size += offer_bytes(row_key, state)
            else:
                self._delete(hints, row_key)
        hints.queue.extend(others)
        return self._send(hints, owner, offers, size) if offers else bool(others)

    def _send(self, hints: OwnerHints, owner: NodeId, offers: list[Row], size: int) -> bool:
        """Sends `owner` a handover of `offers`, and returns whether it could. If not, it queues the keys again after a pause."""
        row_keys = [row_key for _, row_key, _, _ in offers]
        states = [state for _, _, _, state in offers]
        sequences = [hints.sequences[row_key] for row_key in row_keys]
        id_ = self._peers.next_id()
        missing = set(range(len(row_keys)))
        handover = Handover(self, hints, owner, row_keys, states, sequences, size, id_, self._now.now_ms, missing)
        clock = self._shared.clock
        clock.follow(max(map(versions.max_stamp, states)), self._now.wall_ms)
        try:
            frame = encode(messages.Write(id_, self._topology.epoch, clock.last, encode_offers(offers)))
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

    # -- the owner answers

    def written(self, handover: Handover, link: Link, message: WriteReply) -> None:
        """Takes an owner's reply to some or all keys of a handover."""
        sync_topology(self._peers, self._topology, link, {reason for _, reason in message.refused})
        late = [ordinal for ordinal, reason in message.refused if reason == refusals.LINEARIZABLE]
        if message.ordinals or late or not message.refused:
            for ordinal in new_ordinals(handover.missing, [*message.ordinals, *late]):
                if ordinal in late:
                    self._keep_as_late_write(handover, ordinal)
                else:
                    self._acknowledged(handover, ordinal)
        if len(message.refused) > len(late):
            self._peers.answered(link.peer, handover.id)
            self.failed(handover)
        elif not handover.missing:
            self._peers.answered(link.peer, handover.id)
            handover.hints.in_flight -= handover.size

    def _acknowledged(self, handover: Handover, ordinal: int) -> None:
        hints = handover.hints
        row_key = handover.row_keys[ordinal]
        if hints.sequences.get(row_key) == handover.sequences[ordinal]:
            self._pass_on_if_leaving(handover.owner, row_key)
            self._delete(hints, row_key)
            self.handed_over += 1
        else:
            hints.queue.append(row_key)  # the owner has missed another write meanwhile

    def _delete(self, hints: OwnerHints, row_key: bytes) -> None:
        """Deletes a hint. A fallback node deletes its copy of the key, too."""
        del hints.sequences[row_key]
        if not hints.sequences:
            hints.whole_slots.clear()
        self.waiting -= 1
        self._extra_room -= extra_room_of(row_key)
        if self._topology.stores(self._peers.me, slot_of_row(row_key)) or row_key[:BUCKET_BYTES] not in self._live:
            self._rows.delete(hints.target, row_key)
        else:
            self.copies.note_unneeded(row_key, hints.target)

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
        hints.not_before_ms = self._now.now_ms + self._config.hint_pause_ms * self._shared.rng.uniform(0.5, 1.5)

    # -- what other protocols ask

    @property
    def ready(self) -> bool:
        """Returns whether all hints that were on the disk at the start are in memory."""
        return self.loader.is_done

    @property
    def is_quiescent(self) -> bool:
        """Returns whether this node has no hints, fallback copies or late writes, which could bring a deleted key back (V8)."""
        return self.is_quiescent_without(())

    def is_quiescent_without(self, absent: Collection[NodeId]) -> bool:
        """Returns whether this node has no hints, fallback copies or late writes, apart from hints for `absent` members
        (V12).
        """
        has_hints = self.waiting_for().keys() - absent
        return self.ready and not (has_hints or self.copies.unneeded or self._shared.late_writes.keys)

    def hints_of(self, row_key: bytes) -> list[NodeId]:
        """Returns the owners for which this node has a hint with this key."""
        present = self._topology.current_member
        return [present(target) or target for target, hints in self._owners.items() if row_key in hints.sequences]

    def row_keys(self) -> list[bytes]:
        """Returns the row keys that have hints, and those whose fallback copies are about to be deleted."""
        return [*self.copies.unneeded, *(row_key for hints in self._owners.values() for row_key in hints.sequences)]

    def waiting_for(self) -> dict[NodeId, int]:
        """Returns the number of hints for each owner that has any."""
        waiting: dict[NodeId, int] = {}
        for target, hints in self._owners.items():
            if hints.sequences:
                owner = self._topology.current_member(target) or target
                waiting[owner] = waiting.get(owner, 0) + len(hints.sequences)
        return waiting

    # -- beyond the paper: slots that move (T4)

    def offer(self, row_key: bytes) -> None:
        """Keeps a hint for every other owner of the key, so that each gets this node's copy."""
        self._keep_for(self._topology.sets[self._topology.owner_set[slot_of_row(row_key)]].writers, row_key)

    def _keep_for(self, owners: Iterable[NodeId], row_key: bytes) -> None:
        for owner in owners:
            if owner != self._peers.me:
                self.keep(owner, [row_key], True)

    def _redirect(self, hints: OwnerHints, row_key: bytes) -> None:
        """Replaces a hint for a former owner by hints for all present ones, because this copy may have counted towards W."""
        self.offer(row_key)
        self._delete(hints, row_key)

    def _redirect_some(self, hints: OwnerHints) -> float:
        """Redirects the next hints for a member that has left the cluster, and returns when to go on."""
        for row_key in list(islice(hints.sequences, FRAME_KEYS)):
            self._redirect(hints, row_key)
        return SOON if hints.sequences else inf

    def _pass_on_if_leaving(self, owner: NodeId, row_key: bytes) -> None:
        """If `owner` is giving up the key's slot, keeps hints for the nodes that take it over. They may have copied the key
        from that owner before it got the handover.
        """
        replicas = self._topology.sets[self._topology.owner_set[slot_of_row(row_key)]]
        if owner != replicas.leaving:
            return
        if replicas.arriving is not None:
            self._keep_for([replicas.arriving], row_key)
        elif self._peers.me not in replicas.writers:  # N becomes smaller
            self._keep_for(replicas.owners, row_key)

    # -- beyond the paper: the disk, flushes and linearizable keys

    def _load_for_later(self, hints: OwnerHints, slot: int, row_key: bytes) -> bool:
        """Loads a record from the disk, and then queues its key again. Returns False if too many are being loaded."""
        if self._loading >= COLD_MAX:
            hints.queue.append(row_key)
            return False

        def loaded() -> None:
            self._loading -= 1
            hints.queue.appendleft(row_key)

        def not_loaded(_error: Failure) -> None:
            self._loading -= 1
            hints.queue.append(row_key)
            self._pause(hints)

        self._loading += 1
        self._shared.loader.load(slot, row_key, loaded, not_loaded)
        return True

    def _work_on_rows(self) -> float:
        """Loads the next hints after a start, and deletes the next rows after a flush. Returns when to go on."""
        self.loader.go_on()
        self._rows.delete_some_void()
        return SOON if self.loader.has_slots_left or self._rows.void else inf

    def _restore(self, target: NodeId, row_key: bytes) -> None:
        if self.copies.has_row(target, row_key):  # The hint is delivered.
            return
        hints = self._hints_for(target)
        if row_key not in hints.sequences:
            self._add(hints, row_key)
            if row_key[:BUCKET_BYTES] not in self._live:
                self._delete(hints, row_key)

    def apply_topology(self, change: TopologyChange) -> None:
        """Forgets the hints of the buckets that the change has flushed or dropped (T5)."""
        if not change.ended:
            return
        self.copies.forget_buckets(change.ended)
        for target, hints in self._owners.items():
            if void := hints.forget_buckets(change.ended):
                self._rows.void.append((target, void))
                self.waiting -= len(void)
                self._extra_room -= sum(map(extra_room_of, void))

    def _keep_as_late_write(self, handover: Handover, ordinal: int) -> None:
        """Replaces a hint by a late write, because the key has become linearizable (V10)."""
        try:
            self._shared.late_writes.keep(handover.row_keys[ordinal], handover.states[ordinal])
        except PageUnreadable:
            handover.hints.queue.append(handover.row_keys[ordinal])
        else:
            self._acknowledged(handover, ordinal)


@dataclass(eq=False, slots=True)
class Handover(Request):
    """A handover that waits for the owner's answer."""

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
