"""Remembers the slots for which a client in cluster mode may take this node as the primary, so that SCAN lists them (R9).

    a member gives a client its map ─ NameSlots ─▶ each primary of that map keeps its slots ─▶ a file, for the next start

Each member draws the map from its own view of who is up, and a client keeps a map for as long as it likes. So the present map of
this node does not say which keys a client expects from it. A named slot *lapses* when all members are up and another one is its
primary. The node still lists it on every connection that was open then, or is opened within `LISTED_MS`.

Where nobody can say what was named, a node names all slots for itself. A scan then shows keys twice, but misses none.

* The oldest member of a data centre does so when it loses a link, because ioredis silently stops scanning a node whose connection
  breaks.
* A new member of a cluster with former members does so, because old maps may have its address.
* A node whose file is damaged does so.

A set of slots is an integer with one bit for each slot.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from math import inf

import msgspec
from xxhash import xxh3_64_digest

from ringwise.core.cluster.document import NodeId, PreferenceList
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NameSlots, encode
from ringwise.core.peers.requests import Peers
from ringwise.wire.frame import MALFORMED

LISTED_MS = 24 * 3_600_000
MERGED_MS = 3_600_000  # Slots that lapse within this time share the later date, so that the file stays small.
SAVE_AGAIN_MS = 10_000.0  # after a save has failed
EVERY_SLOT = (1 << SLOTS) - 1
_CHECKSUM_BYTES = 8
_DIGITS = bytes.maketrans(b"\0\1", b"01")

Lapsed = list[tuple[int, int]]  # the wall-clock time at which some slots have lapsed, and these slots; the oldest first


def slots_between(first: int, last: int) -> int:
    """Returns the set of the slots from `first` to `last`, both included."""
    return (1 << last + 1) - (1 << first)


def encode_file(named: int, lapsed: Lapsed) -> bytes:
    body = msgspec.msgpack.encode((_packed(named), [(wall_ms, _packed(slots)) for wall_ms, slots in lapsed]))
    return xxh3_64_digest(body) + body


def decode_file(data: bytes) -> tuple[int, Lapsed]:
    """Returns the named and the lapsed slots of a file. Raises ValueError if it is damaged."""
    body = data[_CHECKSUM_BYTES:]
    if xxh3_64_digest(body) != data[:_CHECKSUM_BYTES]:
        raise ValueError("its checksum is wrong")
    try:
        named, lapsed = msgspec.msgpack.decode(body, type=tuple[bytes, list[tuple[int, bytes]]])
    except MALFORMED as error:
        raise ValueError(f"it cannot be read: {error}") from error
    return _unpacked(named), [(wall_ms, _unpacked(slots)) for wall_ms, slots in lapsed]


def _packed(slots: int) -> bytes:
    return slots.to_bytes((slots.bit_length() + 7) // 8, "little")


def _unpacked(data: bytes) -> int:
    return int.from_bytes(data, "little") & EVERY_SLOT


class NamedSlots:
    """The slots that were *named* for this node: a client has got a map with this node as their primary."""

    def __init__(self, peers: Peers, topology: Topology, compute: Callable[..., None]) -> None:
        """Begins with no named slots, until `start` loads the saved ones. `compute` runs a function in a worker, and then
        calls back with the function's exception or None.
        """
        self._peers = peers
        self._topology = topology
        self._compute = compute
        self._named = 0
        self._lapsed: Lapsed = []  # No slot is in two entries, or also in `_named`.
        self._untold: dict[NodeId, int] = {}
        self._is_new = not topology.epoch
        self._own = 0, 0  # an epoch, and the slots of which this node is the primary in it while all members are up
        self._save: Callable[[bytes], None] | None = None
        self._warn: Callable[..., None]
        self._saved = encode_file(0, [])
        self._next_save_ms = 0.0  # This is infinite while a save runs.
        self._timer = peers.timers.add(self._go_on)

    def start(self, saved: bytes | None, save: Callable[[bytes], None], warn: Callable[..., None]) -> None:
        """Loads `saved`, the content of the file, if there is one. `save` replaces that content, or raises OSError. `warn` logs
        an error, which it gets as `reason`.
        """
        self._save = save
        self._warn = warn
        if saved is None:
            return
        self._saved = saved
        try:
            self._named, self._lapsed = decode_file(saved)
        except ValueError as error:
            warn(reason=error)
            self._keep(EVERY_SLOT)

    def listed(self, connected_ms: int) -> int:
        """Returns the slots whose keys a client may expect from this node, if it connected at this wall-clock time."""
        if self._timer.is_set:  # A change has not been reviewed yet.
            self._timer.run()
        listed = self._named
        for lapsed_ms, slots in self._lapsed:
            if connected_ms < lapsed_ms + LISTED_MS:
                listed |= slots
        return listed

    def name(self, slots_by_primary: Mapping[NodeId, int]) -> None:
        """Tells each member for which slots a client's map names it as the primary. If the member has a link, the message
        leaves before the client gets the map.
        """
        for member, slots in slots_by_primary.items():
            if member == self._peers.me:
                self._keep(slots)
            else:
                self._untold[member] = self._untold.get(member, 0) | slots
        self._tell()

    def receive(self, _link: Link, message: NameSlots) -> None:
        self._keep(_unpacked(message.slots))

    def link_down(self, peer: NodeId) -> None:
        topology = self._topology
        if topology.formed and peer not in topology.distant and self._is_oldest():
            self._keep(EVERY_SLOT)

    def _keep(self, slots: int) -> None:
        if slots & ~self._named:
            self._add(slots)
            self._timer.wake()

    def _add(self, slots: int) -> None:
        self._named |= slots
        self._lapsed = [(wall_ms, left) for wall_ms, lapsed in self._lapsed if (left := lapsed & ~slots)]

    def _go_on(self) -> float:
        """Updates this node's named slots, sends other members theirs, and saves any changes. Returns when to run again."""
        if self._topology.formed and self._peers.me in self._topology.members:
            self._review()
        self._tell()
        return self._save_changes()

    def _review(self) -> None:
        """Lets the named slots lapse whose primary is now another node. It also names the slots that a client may expect here
        although no message said so: lapsed slots that have come back, and all slots if this member may have an old address.
        """
        topology = self._topology
        if self._is_new and topology.former:
            self._add(EVERY_SLOT)
        self._is_new = False
        if (self._named or self._lapsed) and all(map(self._peers.is_up, topology.members)):
            own = self._own_slots()
            lapsed = sum(slots for _, slots in self._lapsed)
            self._add(lapsed & own)  # These slots have come back, so a client has no reason to drop its old map.
            self._lapse(self._named & ~own)

    def _lapse(self, slots: int) -> None:
        if not slots:
            return
        wall_ms = self._peers.now.wall_ms
        self._named &= ~slots
        if self._lapsed and self._lapsed[-1][0] // MERGED_MS == wall_ms // MERGED_MS:
            slots |= self._lapsed.pop()[1]
        self._lapsed.append((wall_ms, slots))

    def _is_oldest(self) -> bool:
        topology = self._topology
        neighbours = (member.id for member in topology.members.values() if member.dc == topology.datacenter)
        return next(neighbours, None) == self._peers.me

    def _own_slots(self) -> int:
        """Returns the slots of which this node is the primary while all members are up."""
        topology = self._topology

        def is_primary(owners: PreferenceList) -> bool:
            staying = (owner for owner in owners if topology.members[owner].weight)
            return bool(owners) and next(staying, owners[0]) == self._peers.me

        if self._own[0] != topology.epoch:
            digits = topology.local.where(is_primary)[:SLOTS].translate(_DIGITS)
            self._own = topology.epoch, int(digits[::-1], 2)
        return self._own[1]

    def _tell(self) -> None:
        """Sends each member the slots that were named for it since the last message. They stay queued while it has no link."""
        peers = self._peers
        topology = self._topology
        for member in list(self._untold):
            link = peers.links.get(member)
            if member not in topology.members:
                del self._untold[member]
            elif link is not None and link.connected():
                peers.post(link, encode(NameSlots(_packed(self._untold.pop(member)))))

    def _save_changes(self) -> float:
        """Begins to save the slots if the file is outdated. Returns when to try again."""
        if self._save is None or (data := encode_file(self._named, self._lapsed)) == self._saved:
            return inf
        if self._peers.now.now_ms < self._next_save_ms:
            return self._next_save_ms
        self._next_save_ms = inf
        self._compute(partial(self._save, data), partial(self._finish_save, data))
        return inf

    def _finish_save(self, data: bytes, error: BaseException | None) -> None:
        self._timer.wake()
        if error is None:
            self._saved = data
            self._next_save_ms = 0.0
        elif isinstance(error, OSError):
            self._warn(reason=error)
            self._next_save_ms = self._peers.now.now_ms + SAVE_AGAIN_MS
        else:
            raise error
