"""Many gossip members on a virtual clock and a virtual network, without the rest of their nodes: for tests and for figures.

A member gets its packets, and a tick within ten milliseconds after it has something to do. A paused member gets its packets
later, as far as they fit into the buffer of its socket.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import NamedTuple

from ringwise.core.cluster.document import NodeId
from ringwise.core.gossip.membership import Change, Membership
from ringwise.core.gossip.packets import Address, Outgoing, State, Sync, Update, encode
from ringwise.core.gossip.presets import LAN, Preset
from sim.scheduler import Scheduler

BUFFERED_MAX = 2_000  # packets that wait for a paused member
TICK_MS = 10.0
GENERATION = 1_700_000_000_000


class Seen(NamedTuple):
    """A member changed its opinion of another one."""

    at_ms: float
    observer: NodeId
    change: Change


def node_id(index: int) -> NodeId:
    return index.to_bytes(6, "big")


def address_of(index: int, host: str = "") -> Address:
    return Address(host or f"10.0.{index >> 8}.{index & 255}", 7400, 6379, 8080, 6380)


class GossipNetwork:
    """Runs the gossip protocol of many members on a virtual clock and a network that can lose packets."""

    def __init__(
        self,
        nodes: int,
        seed: int,
        preset: Preset = LAN,
        *,
        loss: float = 0.0,
        latency_ms: tuple[float, float] = (0.2, 2.0),
        warm: bool = True,
        kind: Callable[..., Membership] = Membership,
    ) -> None:
        """Starts `nodes` members. With `warm`, each member already knows all others, as after a long quiet time."""
        self.rng = random.Random(f"gossip {seed}")
        self.preset = preset
        self.loss = loss
        self.latency_ms = latency_ms
        self.seen: list[Seen] = []
        self.datagrams = self.sent_bytes = self.reliable_bytes = self.longest = 0
        self.cut: set[tuple[NodeId, NodeId]] = set()  # blocked directions: (sender, receiver)
        self.no_udp: set[NodeId] = set()  # all datagrams from and to these are lost
        self.slow_ms: dict[NodeId, float] = {}  # by receiver: additional latency
        self.ids = [node_id(index) for index in range(nodes)]
        self.listed = {node: address_of(index) for index, node in enumerate(self.ids)}  # as the topology has them
        self.members: dict[NodeId, Membership] = {}  # the members that run
        self.homes: dict[NodeId, Address] = {}  # the address at which each member really listens
        self._kind = kind
        self._early_syncs = not warm  # members compare everything with others when they start
        self._paused: dict[NodeId, list[bytes]] = {}  # the packets that wait for each
        self._tick_ms: dict[NodeId, float] = {}  # the time of the next tick
        self._scheduler = Scheduler()
        for node in self.ids:
            self.start(node, GENERATION)
        if warm:
            self._make_acquainted()
            self._early_syncs = True

    @property
    def now_ms(self) -> float:
        return self._scheduler.now_ms

    def start(self, node: NodeId, generation: int, address: Address | None = None) -> Membership:
        self.homes[node] = address or self.listed[node]
        member = self._kind(node, self.homes[node], generation, self.preset, random.Random(self.rng.getrandbits(64)))
        if not self._early_syncs:
            member.early_syncs = 0
        self.members[node] = member
        self._paused.pop(node, None)
        self._tick_ms.pop(node, None)
        member.set_members(self.listed, self.now_ms)
        self._take_output(node, member)
        return member

    def kill(self, node: NodeId) -> None:
        del self.members[node]
        self._tick_ms.pop(node, None)

    def pause(self, node: NodeId, milliseconds: float) -> None:
        if node in self.members and node not in self._paused:
            self._paused[node] = []
            self._scheduler.after(milliseconds, self._resume, node, self.members[node])

    def leave(self, node: NodeId) -> None:
        self.members[node].leave(self.now_ms)
        self._take_output(node, self.members[node])
        self.kill(node)

    def link_broken(self, observer: NodeId, node: NodeId) -> None:
        self.members[observer].link_broken(node, self.now_ms)
        self._take_output(observer, self.members[observer])

    def part(self, one: list[NodeId], other: list[NodeId], *, both: bool = True) -> None:
        """Blocks the packets from the members in `one` to the members in `other`, and with `both` also the reverse direction."""
        self.cut.update((a, b) for a in one for b in other)
        if both:
            self.part(other, one, both=False)

    def at(self, at_ms: float, action: Callable[[], None]) -> None:
        self._scheduler.at(at_ms, action)

    def run(self, milliseconds: float, until: Callable[[], bool] | None = None) -> bool:
        """Lets virtual time pass. Returns True as soon as `until` holds, which is checked every 10 ms, and otherwise False."""
        if until is not None:
            return self._scheduler.run_until(until, milliseconds, TICK_MS)
        self._scheduler.run(self.now_ms + milliseconds)
        return False

    def all_think(self, node: NodeId, state: State) -> bool:
        """Returns whether all other running members see the node in this state."""
        return all(member.state(node) == state for observer, member in self.members.items() if observer != node)

    def whole(self) -> bool:
        """Returns whether all running members see each other as alive."""
        return all(self.all_think(node, State.ALIVE) for node in self.members)

    def deaths(self) -> list[Seen]:
        return [seen for seen in self.seen if seen.change.after == State.DEAD]

    def _make_acquainted(self) -> None:
        """Tells each member that all members are alive, and discards the messages that this news would cause."""
        updates = [Update(node, GENERATION, State.ALIVE, self.homes[node]) for node in self.ids]
        payloads = [encode(Sync(sender, updates, True)) for sender in updates[:2]]
        for node, member in self.members.items():
            member.receive(payloads[node == self.ids[0]], 0.0)
        for node, member in self.members.items():
            member.broadcasts.clear()
            member.outbox.clear()
            self._tick_ms.pop(node, None)
            self._take_output(node, member)

    def _tick(self, node: NodeId, time_ms: float) -> None:
        if self._tick_ms.get(node) != time_ms:
            return  # An earlier tick has replaced this tick.
        del self._tick_ms[node]
        if node not in self._paused:
            self.members[node].handle_timer(self.now_ms)
            self._take_output(node, self.members[node])

    def _deliver(self, node: NodeId, payload: bytes) -> None:
        if node in self._paused:
            if len(self._paused[node]) < BUFFERED_MAX:
                self._paused[node].append(payload)
        elif node in self.members:
            self.members[node].receive(payload, self.now_ms)
            self._take_output(node, self.members[node])

    def _resume(self, node: NodeId, member: Membership) -> None:
        if self.members.get(node) is not member:
            return
        payloads = self._paused.pop(node)
        if self.rng.random() < 0.5:  # a process may notice first that time has passed, or that packets have come
            member.handle_timer(self.now_ms)
        for payload in payloads:
            member.receive(payload, self.now_ms)
        self._take_output(node, member)

    def _take_output(self, node: NodeId, member: Membership) -> None:
        """Records a member's changes of state, sends its packets and schedules its next tick. It runs after each call to a
        member.
        """
        if member.changes:
            self.seen.extend(Seen(self.now_ms, node, change) for change in member.changes)
            member.changes.clear()
        if member.outbox:
            for outgoing in member.outbox:
                self._send(node, outgoing)
            member.outbox.clear()
        due_ms = member.next_due_ms
        if node not in self._tick_ms or self._tick_ms[node] > due_ms + TICK_MS:
            time_ms = max(due_ms, self.now_ms) + self.rng.random() * TICK_MS
            if time_ms < 1e15:
                self._tick_ms[node] = time_ms
                self._scheduler.at(time_ms, self._tick, node, time_ms)

    def _send(self, sender: NodeId, outgoing: Outgoing) -> None:
        node, address, payload, reliable = outgoing
        if reliable:
            self.reliable_bytes += len(payload)
        else:
            self.datagrams += 1
            self.sent_bytes += len(payload)
            self.longest = max(self.longest, len(payload))
            if self.loss and self.rng.random() < self.loss:
                return
            if sender in self.no_udp or node in self.no_udp:
                return
        if (sender, node) in self.cut or self.homes[node] != address:
            return
        low_ms, high_ms = self.latency_ms
        delay_ms = low_ms + (high_ms - low_ms) * self.rng.random() + self.slow_ms.get(node, 0.0)
        self._scheduler.after(delay_ms, self._deliver, node, payload)
