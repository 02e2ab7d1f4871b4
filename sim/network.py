"""The network: connections between machines, and everything that can happen to the frames on them.

These are the ways in which frames travel:

    usual      the frames of a link arrive in order, whole or in parts
    noise      each frame may be lost, repeated, or overtaken by later ones
    partition  frames into a blocked direction wait. They arrive when it is open again, unless the connection was given up
    break      both ends close. Frames that are under way still arrive, as they do from a peer that died
    overflow   a link accepts no more frames when too many bytes are under way (B3)
    datagrams  each may be lost, repeated or delayed. A blocked direction loses it

Directions are blocked one by one, so a partition may work one way only. Its links heal one by one, too, as TCP tries each
connection again at a time of its own.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

from ringwise.core.peers.messages import Message
from sim.link import MemoryLink
from sim.scheduler import Scheduler
from sim.trace import Trace

DATAGRAM_DELAY = 50  # a late datagram takes so many times as long as others
HEALING_MS = 10.0, 300.0, 1_000.0  # the links of a partition heal within one of these times
WAN_MS = 20.0  # from one data centre to another
REMOTE_MS = 10.0  # to and from `Network.remote`


@dataclass
class Quality:
    """How fast frames travel, and which share of them is lost, repeated or overtaken."""

    latency_ms: float = 0.5
    jitter_ms: float = 0.5
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    datagram_loss: float = 0.01  # even a good network loses, repeats and delays some datagrams
    datagram_duplicate: float = 0.005
    datagram_late: float = 0.02


class Host(Protocol):
    """A machine, as the network sees it."""

    name: str
    up: bool

    def connected(self, end: LinkEnd) -> None: ...
    def dial_failed(self, name: str, is_refused: bool) -> None: ...
    def received(self, end: LinkEnd, messages: list[Message]) -> None: ...
    def broken(self, end: LinkEnd) -> None: ...
    def output(self, call: Callable[..., None], *arguments: Any) -> None: ...
    def sent(self, end: LinkEnd) -> None: ...
    def datagram(self, payload: bytes) -> None: ...


class LinkEnd(MemoryLink):
    """One end of a connection on the simulated network. Its frames wait in `wire` only while their direction is blocked."""

    def __init__(self, network: Network, host: Host, dialled: bool) -> None:
        super().__init__(b"")  # the peer is known after its Hello
        self._network = network
        self.host = host
        self.dialled = dialled
        self.greeted = False  # the other end has said Hello
        self.under_way = 0  # bytes that were sent from here and have not arrived
        self._last_ms = 0.0  # when the last frame from here arrives
        self._greeted_ms = 0.0  # when the first frame from here arrives, which no other may overtake

    def ready(self) -> bool:
        return self.up and self.under_way < self._network.send_buffer_bytes_max

    def flush(self) -> bool:
        frames = self.outbox
        if not frames:
            return self.up
        self.outbox = []
        if not self.ready():
            return False
        self.host.output(self._send, frames)
        return True

    def _send(self, frames: list[bytes]) -> None:
        if self.up:
            self._network.send(self, frames)
            self.host.sent(self)

    def greet(self, frame: bytes) -> None:
        """Sends the Hello frame. This frame is never lost, repeated or overtaken, because without it there is no connection."""
        self._network.send(self, [frame], noisy=False)

    def close(self) -> None:
        self._network.break_connection(self)

    def abort(self) -> None:
        self._network.abort(self)


class Network:
    """Carries frames and datagrams between simulated machines, with delays, losses and partitions."""

    def __init__(
        self, scheduler: Scheduler, rng: random.Random, quality: Quality, send_buffer_bytes_max: int, trace: Trace
    ) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self._trace = trace
        self.send_buffer_bytes_max = send_buffer_bytes_max
        self.quality = self.usual_quality = quality
        self.disturbed_ms = -inf  # when the network was last worse than usual
        self.blocked: set[tuple[str, str]] = set()  # (sender, receiver)
        self._healing: dict[tuple[str, str], float] = {}  # when these blocked directions open
        self._healing_rng = random.Random(str(rng.getstate()))  # it takes no draw from the rest of the history
        self.datacenter_of: dict[str, str] = {}  # by host
        self.remote = ""  # a host that is farther from the others of its data centre, which is no fault
        self.ends: list[LinkEnd] = []  # both ends of every open connection, oldest first

    # Connections.

    def dial(self, dialler: Host, acceptor: Host) -> None:
        """Connects two hosts after a delay, and tells both. If the acceptor is down or cut off, it tells the dialler of the
        failure.
        """
        self._scheduler.after(self._delay() * 2, self._connect, dialler, acceptor)

    def _connect(self, dialler: Host, acceptor: Host) -> None:
        if not dialler.up:
            return
        if not acceptor.up or self._is_cut(dialler, acceptor):
            dialler.dial_failed(acceptor.name, is_refused=not self._is_cut(dialler, acceptor))
            return
        here = LinkEnd(self, dialler, True)
        there = LinkEnd(self, acceptor, False)
        here.pair_with(there)
        self.ends += (here, there)
        acceptor.connected(there)
        dialler.connected(here)

    def break_connection(self, end: LinkEnd) -> None:
        """Closes this end of a connection at once.

        The other end closes after the frames on their way have arrived, or, in a partition, when the partition has healed.
        """
        if not end.up:
            return
        end.up = False
        self.ends.remove(end)
        end.outbox = []
        end.wire = []
        self._scheduler.at(max(end._last_ms, self._scheduler.now_ms + self._delay()), self._close_other, end)

    def abort(self, end: LinkEnd) -> None:
        """Closes an end of a connection because its node asks for that. The node learns in a later turn that the link is down."""
        self._scheduler.after(0.0, self._close, end)

    def _close_other(self, end: LinkEnd) -> None:
        if end.other.up and self._is_cut(end.host, end.other.host):
            self._scheduler.after(1_000 + 4_000 * self._rng.random(), self._close_other, end)
        else:
            self._close(end.other)

    def _close(self, end: LinkEnd) -> None:
        if end.up:
            self.break_connection(end)
            if end.host.up:
                end.host.broken(end)

    def host_died(self, host: Host) -> None:
        for end in [end for end in self.ends if end.host is host]:
            self.break_connection(end)

    def break_between(self, first: str, second: str) -> None:
        """Breaks every connection between two hosts, at both ends at once."""
        self.disturbed_ms = self._scheduler.now_ms
        for end in [end for end in self.ends if {end.host.name, end.other.host.name} == {first, second}]:
            self._close(end)

    # Partitions.

    def block(self, directions: set[tuple[str, str]]) -> None:
        """Blocks these directions, each a pair of sender and receiver. Their connections time out unless the directions open
        soon.
        """
        self.disturbed_ms = self._scheduler.now_ms
        self.blocked |= directions
        self._healing = {each: at_ms for each, at_ms in self._healing.items() if each not in directions}
        for end in self.ends:
            if (end.host.name, end.other.host.name) in directions:
                self._scheduler.after(500 + 9_500 * self._rng.random(), self._give_up, end)

    def heal(self) -> None:
        """Schedules the opening of all blocked directions. Each pair of hosts is reconnected at its own random time."""
        within_ms = self._healing_rng.choice(HEALING_MS)
        for direction in sorted(self.blocked - self._healing.keys()):
            at_ms = self._healing.get(direction[::-1], self._scheduler.now_ms + self._healing_rng.uniform(0, within_ms))
            self._healing[direction] = at_ms
            self._scheduler.at(at_ms, self._open, direction)

    def _open(self, direction: tuple[str, str]) -> None:
        if self._healing.get(direction) != self._scheduler.now_ms:  # another partition has blocked it since
            return
        del self._healing[direction]
        self.blocked.remove(direction)
        self.disturbed_ms = self._scheduler.now_ms
        self._trace.event(direction[0], f"reaches {direction[1]} again")
        for end in self.ends:
            if end.wire and (end.host.name, end.other.host.name) == direction:
                frames = end.wire
                end.wire = []
                self._deliver_in_order(end, frames)
                end._greeted_ms = end._last_ms  # the first frame may be among them

    def _give_up(self, end: LinkEnd) -> None:
        """Closes a connection if its direction is still blocked, as an expired keep-alive would."""
        if (end.host.name, end.other.host.name) in self.blocked:
            self._close(end)

    def _is_cut(self, first: Host, second: Host) -> bool:
        return (first.name, second.name) in self.blocked or (second.name, first.name) in self.blocked

    # Frames.

    def send(self, end: LinkEnd, frames: list[bytes], noisy: bool = True) -> None:
        end.under_way += sum(map(len, frames))
        self._trace.event(end.host.name, "", b"".join(frames))
        if (end.host.name, end.other.host.name) in self.blocked:
            end.wire += frames
            return
        quality = self.quality
        if noisy and (quality.loss or quality.duplicate or quality.reorder):
            for frame in frames:
                self._send_with_noise(end, frame, quality)
        else:
            self._deliver_in_order(end, frames)
            if not noisy:
                end._greeted_ms = end._last_ms

    def _send_with_noise(self, end: LinkEnd, frame: bytes, quality: Quality) -> None:
        random = self._rng.random
        if random() < quality.loss:
            end.under_way -= len(frame)
            return
        if random() < quality.duplicate:
            end.under_way += len(frame)
            self._deliver_late(end, frame)
        if random() < quality.reorder:
            self._deliver_late(end, frame)
        else:
            self._deliver_in_order(end, [frame])

    def _deliver_late(self, end: LinkEnd, frame: bytes) -> None:
        time_ms = max(
            end._greeted_ms, self._scheduler.now_ms + self._delay() * 4 + self._distance_ms(end.host, end.other.host)
        )
        self._scheduler.at(time_ms, self._deliver, end, [frame])

    def _deliver_in_order(self, end: LinkEnd, frames: list[bytes]) -> None:
        delay_ms = self._delay() + self._distance_ms(end.host, end.other.host)
        end._last_ms = max(end._last_ms, self._scheduler.now_ms + delay_ms)
        self._scheduler.at(end._last_ms, self._deliver, end, frames)

    def _deliver(self, sender: LinkEnd, frames: list[bytes]) -> None:
        data = b"".join(frames)
        sender.under_way -= len(data)
        receiver = sender.other
        if not receiver.up or not receiver.host.up:
            return
        if len(data) > 64 and self._rng.random() < 0.05:  # a socket may return any part of the data
            cut = self._rng.randrange(1, len(data))
            messages = sender.read(data[:cut]) + sender.read(data[cut:])
        else:
            messages = sender.read(data)
        receiver.host.received(receiver, messages)

    # Datagrams.

    def datagram(self, sender: Host, receiver: Host, payload: bytes) -> None:
        """Sends a datagram, which may be lost, repeated or overtaken by later datagrams."""
        self._trace.event(sender.name, "", payload)
        quality = self.quality
        random = self._rng.random
        if self.blocked or quality is not self.usual_quality:
            self.disturbed_ms = self._scheduler.now_ms
        copies = 2 if random() < quality.datagram_duplicate else 1
        for _ in range(copies):
            if (sender.name, receiver.name) not in self.blocked and random() >= quality.datagram_loss:
                factor = DATAGRAM_DELAY if random() < quality.datagram_late else 1
                delay_ms = self._delay() * factor + self._distance_ms(sender, receiver)
                self._scheduler.after(delay_ms, self._deliver_datagram, receiver, payload)

    def _deliver_datagram(self, receiver: Host, payload: bytes) -> None:
        if receiver.up:
            receiver.datagram(payload)

    def _distance_ms(self, sender: Host, receiver: Host) -> float:
        if self.datacenter_of.get(sender.name) != self.datacenter_of.get(receiver.name):
            return WAN_MS
        return REMOTE_MS if self.remote and self.remote in (sender.name, receiver.name) else 0.0

    def _delay(self) -> float:
        return self.quality.latency_ms + self._rng.expovariate(1.0) * self.quality.jitter_ms
