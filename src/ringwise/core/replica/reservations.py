"""An owner's part in reservations (R11): one coordinator at a time holds a key, and the others wait in their order.

    Reserve ─▶ is the key free? ─ yes ─▶ Granted, with the checksum of the record
                                └ no ─▶ queued, until the holder releases it, its link breaks, or a request timeout has passed

Reservations are in memory only, and no data depend on them. If one ends early, two updates may run at once, and merge.
Releases and grants carry the sender's stamp, so the clock of each holder is past that of the one before.

Invariant: a queue has at most one entry for each node, because a node takes one turn at a time on a key.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import takewhile
from typing import Protocol

from ringwise.core.cluster.ring import group_row
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, REGISTER, UNKNOWN
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Granted, NodeId, Reserve, encode
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

IN_REGISTER = b"R"  # in the place of a checksum: this owner would refuse an ordinary write (V10)


class Asker(Protocol):
    """A request of a coordinator."""

    peer: NodeId
    id: int
    epoch: int

    def granted(self, slot: int, rkey: bytes) -> None:
        """It has waited for the key, and holds it now."""


@dataclass(eq=False, slots=True)
class _Remote:
    reservations: Reservations
    link: Link
    peer: NodeId
    id: int
    epoch: int

    def granted(self, slot: int, rkey: bytes) -> None:
        self.reservations.tell(self, slot, rkey)


class Reservations(NodeProtocol):
    """The keys that are reserved at this owner."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self._holders: dict[bytes, tuple[Asker, int, float]] = {}  # by row key: with slot and time, the oldest first
        self._queues: dict[bytes, dict[NodeId, Asker]] = {}
        # Keys whose last holder has written another record than this node has, and since when. Its write may be on the way.
        self._doubted: dict[bytes, float] = {}
        self._between: dict[bytes, list[Callable[[], None]]] = {}
        self.ended_early = 0

    def is_held(self, rkey: bytes) -> bool:
        """Whether the key, or its group, is reserved."""
        return bool(self._holders) and group_row(rkey) in self._holders

    def after_holder(self, rkey: bytes, then: Callable[[], None]) -> None:
        """Calls `then` between the present holder of the key and the next one."""
        self._between.setdefault(group_row(rkey), []).append(then)

    def has_older(self) -> bool:
        """Whether a key is held under an older topology, so that a new owner must not copy it yet (T4)."""
        changed = self._topology.changed
        return any(asker.epoch < changed[slot] for asker, slot, _ in self._holders.values())

    def checksum(self, slot: int, rkey: bytes) -> bytes | None:
        """That of the record; UNKNOWN if it may lack the last update; None if it is not in memory."""
        record = self._store.find(slot, rkey)
        if record and record[FORM_AT] == REGISTER:
            return IN_REGISTER
        return None if record is None else UNKNOWN if rkey in self._doubted else record[:CHECKSUM_BYTES]

    def reserve(self, asker: Asker, slot: int, rkey: bytes) -> bool:
        """Returns whether the asker holds the key at once. HOT"""
        if rkey in self._holders:
            holder = self._holders[rkey]
            if holder[0].peer != asker.peer:
                self._queues.setdefault(rkey, {})[asker.peer] = asker
                return False
            if holder[0].id > asker.id:  # a frame that came late
                return False
            del self._holders[rkey]
        self._holders[rkey] = asker, slot, self._now.now_ms
        return True

    def release(self, peer: NodeId, upto: int, rkey: bytes, written: bytes) -> None:
        """Ends a node's reservation, or its wait, if its id is at most `upto`. `written`: the checksum of its write, or b"".
        HOT"""
        holder = self._holders.get(rkey)
        if holder is not None and holder[0].peer == peer and holder[0].id <= upto:
            if written:
                if rkey in self._doubted:
                    del self._doubted[rkey]
                if peer != self._peers.me and self.checksum(holder[1], rkey) != written:
                    self._doubted[rkey] = self._now.now_ms
            if rkey in self._queues or rkey in self._between:
                self._end(rkey)
            else:
                del self._holders[rkey]
        elif (waiting := self._queues.get(rkey, {}).get(peer)) is not None and waiting.id <= upto:
            del self._queues[rkey][peer]

    def _end(self, rkey: bytes) -> None:
        _, slot, _ = self._holders.pop(rkey)
        for then in self._between.pop(rkey, ()):
            then()
        if queue := self._queues.pop(rkey, None):
            asker = queue.pop(next(iter(queue)))
            self._queues[rkey] = queue
            self._holders[rkey] = asker, slot, self._now.now_ms
            asker.granted(slot, rkey)

    def receive(self, link: Link, message: Reserve) -> None:
        """The answer comes at once, so that contention never looks like a late peer. HOT"""
        if message.stamp > self._clock.last:
            self._clock.follow(message.stamp, self._now.wall_ms)
        for rkey, written in message.released.items():
            self.release(link.peer, message.id - 1, rkey, written)
        if not message.slots:
            return
        asker, topology = _Remote(self, link, link.peer, message.id, message.epoch), self._topology
        checksums: dict[bytes, bytes] = {}
        refused = messages.BEHIND if message.epoch > topology.epoch else 0
        is_older = message.epoch < topology.epoch
        for rkey, slot in () if refused else message.slots.items():
            if is_older and (topology.changed[slot] > message.epoch or rkey[:BUCKET_BYTES] not in self._live):
                refused = messages.STALE
            elif self.reserve(asker, slot, rkey):
                if (checksum := self.checksum(slot, rkey)) is None:
                    self.tell(asker, slot, rkey)
                else:
                    checksums[rkey] = checksum
        self._peers.post(link, encode(Granted(message.id, checksums, refused, self._clock.last)))

    def tell(self, asker: _Remote, slot: int, rkey: bytes) -> None:
        """Tells another node that it holds the key, as soon as the record is in memory (B4)."""

        def post(checksum: bytes) -> None:
            self._peers.post(asker.link, encode(Granted(asker.id, {rkey: checksum}, 0, self._clock.last)))

        if (checksum := self.checksum(slot, rkey)) is None:
            self._loader.load(slot, rkey, lambda: self.tell(asker, slot, rkey), lambda _error: post(UNKNOWN))
        else:
            post(checksum)

    def link_down(self, peer: NodeId) -> None:
        for queue in self._queues.values():
            queue.pop(peer, None)
        self._end_early([item for item in self._holders.items() if item[1][0].peer == peer])

    def tick(self) -> None:
        late_ms = self._now.now_ms - self._timeout_ms
        if self._holders:
            old = takewhile(lambda item: item[1][2] <= late_ms, self._holders.items())
            self._end_early([item for item in old if self._long_steps.since_ms(*item[1][1:]) <= late_ms])
        for rkey, _ in list(takewhile(lambda item: item[1] <= late_ms, self._doubted.items())):
            del self._doubted[rkey]

    def _end_early(self, held: list[tuple[bytes, tuple[Asker, int, float]]]) -> None:
        for rkey, holder in held:
            if self._holders.get(rkey) is holder:
                self.ended_early += 1
                self._doubted.setdefault(rkey, self._now.now_ms)
                self._end(rkey)
