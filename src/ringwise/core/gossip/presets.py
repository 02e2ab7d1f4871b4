"""The numbers of the membership protocol for three kinds of network, with their reasons.

They keep two promises. A process that pauses for two seconds (garbage collection, a slow disk, a moved virtual machine) is never
called dead. If a single one is killed, all others know it within five (`LOCAL`) or ten (`LAN`) seconds.

A suspicion begins one probe interval after the pause at the earliest. So `suspicion_min_ms` has to cover the rest of the pause,
and the refutation.
"""

from __future__ import annotations

import math

import msgspec


class Preset(msgspec.Struct, frozen=True, kw_only=True):
    """The intervals, timeouts and counts of the gossip protocol for one kind of network."""

    name: str
    probe_interval_ms: float  # each node probes one member in each interval
    probe_timeout_ms: float  # several round trips; then helpers ping the member for the rest of the interval
    suspicion_min_ms: float  # how long a suspicion lasts if enough members confirm it
    gossip_interval_ms: float  # how often updates are sent that no probe carries
    sync_interval_ms: float  # how often two of up to 32 members compare everything; with more members, less often
    dead_interval_ms: float  # how often one dead member is pinged, which finds healed partitions
    request_timeout_ms: int = 1_000  # of reads and writes (core/config.py)
    helpers: int = 3  # for an indirect probe: if 5 % of packets are lost, all three fail once in 150 times (SWIM 4.1)
    confirmations: int = 3  # they reduce a suspicion to its minimum (Lifeguard's K)
    suspicion_max_factor: float = 3.0  # how much longer it lasts unconfirmed: a single accuser is often slow itself
    gossip_fanout: int = 3  # members that get updates in an interval: after about six, 1,000 members have them
    retransmit: int = 4  # times log10(n+1): how often a node sends one update
    health_max: int = 8  # makes timeouts and intervals up to nine times as long (Lifeguard's S)

    def suspicion_ms(self, members: int) -> tuple[float, float]:
        """Returns the shortest and the longest time of a suspicion. Both grow beyond 100 members, where gossip takes longer."""
        shortest = self.suspicion_min_ms * max(1.0, math.log10(max(members, 1)) / 2)
        return shortest, shortest * self.suspicion_max_factor

    def sync_ms(self, members: int) -> float:
        """Returns the time between two exchanges of all states. It grows beyond 32 members, as the packets do."""
        return self.sync_interval_ms * max(1.0, math.log2(max(members, 1)) - 4)

    def transmissions(self, members: int) -> int:
        """Returns how many times a node sends each update in a cluster of this size."""
        return self.retransmit * math.ceil(math.log10(members + 1))


LOCAL = Preset(  # one machine: round trips below a millisecond, but processes wait for a processor
    name="local",
    probe_interval_ms=250,  # a dead node among 100 is probed within about six intervals: 1.5 of the five seconds
    probe_timeout_ms=100,  # an event loop is seldom blocked for longer
    suspicion_min_ms=2_500,  # 250 + 2,500 is 750 ms more than the longest harmless pause
    gossip_interval_ms=100,
    sync_interval_ms=10_000,
    dead_interval_ms=1_000,
)
LAN = Preset(  # one data centre: round trips of a millisecond or a few; machines that share hosts with others
    name="lan",
    probe_interval_ms=500,
    probe_timeout_ms=200,  # TCP takes longer to repeat a lost packet; indirect probes cover that
    suspicion_min_ms=4_000,  # of 10 s; six intervals until a probe and one until the suspicion leave 2.5 s for the updates
    gossip_interval_ms=200,
    sync_interval_ms=30_000,
    dead_interval_ms=2_000,
)
WAN = Preset(  # between data centres: round trips up to 300 ms, and routes that change within seconds
    name="wan",
    probe_interval_ms=2_000,
    probe_timeout_ms=800,
    suspicion_min_ms=12_000,  # longer than most changes of a route
    gossip_interval_ms=500,
    sync_interval_ms=60_000,
    dead_interval_ms=5_000,
    request_timeout_ms=2_000,  # a linearizable operation may take three round trips
)
PRESETS = {preset.name: preset for preset in (LOCAL, LAN, WAN)}
