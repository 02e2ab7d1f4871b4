"""The unfinished probes of a node, and its relays: the probes that it makes for other members (SWIM 3.1).

An answer repeats the number of its ping. Numbers are not used twice in a run, so a late answer to an old probe does not count.
There is one probe of a member at a time.
"""

from __future__ import annotations

import math
import random

import msgspec

from ringwise.core.cluster.document import NodeId
from ringwise.core.gossip.presets import Preset

RELAYS_MAX = 256  # if a node gets more requests at once, the network is in trouble anyway
NACK_SHARE = 0.8  # of the probe timeout: the nack of a helper has to arrive before the asking node gives up
RELAY_INTERVALS = 4  # how long a late answer is still passed on


class Probe(msgspec.Struct):
    target: NodeId
    number: int
    due_ms: float  # when the direct ping times out, and then `ends_ms`
    ends_ms: float
    helpers: int | None = None  # how many were asked, after the direct ping timed out
    nacks: set[NodeId] = set()


class Relay(msgspec.Struct):
    requester: NodeId
    number: int  # of the requester's probe
    target: NodeId
    ping_number: int  # of this node's ping
    due_ms: float  # when the nack has to be sent, and then `ends_ms`
    ends_ms: float
    nacked: bool = False


class Probes:
    def __init__(self, preset: Preset, rng: random.Random) -> None:
        self.due_ms = math.inf  # when the next probe or relay is due
        self._preset = preset
        self._number = rng.getrandbits(31)  # so answers to an earlier run do not match
        self._probes: dict[NodeId, Probe] = {}
        self._relays: dict[int, Relay] = {}

    def next_number(self) -> int:
        self._number = (self._number + 1) & 0xFFFF_FFFF
        return self._number

    def begin(self, target: NodeId, timeout_ms: float, interval_ms: float, now_ms: float) -> Probe | None:
        """Begins and returns a probe of `target`, or returns None if one is under way. The probe has two deadlines: its
        direct ping times out after `timeout_ms`, and the whole probe after `interval_ms`.
        """
        if target in self._probes:
            return None
        probe = Probe(target, self.next_number(), now_ms + timeout_ms, now_ms + interval_ms)
        self._probes[target] = probe
        self._set_due()
        return probe

    def find(self, target: NodeId, number: int) -> Probe | None:
        probe = self._probes.get(target)
        return probe if probe is not None and probe.number == number else None

    def relay(self, requester: NodeId, number: int, target: NodeId, now_ms: float) -> Relay | None:
        """Begins a relay for the requester's probe `number`, or returns None if there are too many."""
        if len(self._relays) >= RELAYS_MAX:
            return None
        nack_ms = now_ms + self._preset.probe_timeout_ms * NACK_SHARE
        ends_ms = now_ms + self._preset.probe_interval_ms * RELAY_INTERVALS
        relay = Relay(requester, number, target, self.next_number(), nack_ms, ends_ms)
        self._relays[relay.ping_number] = relay
        self._set_due()
        return relay

    def end_relay(self, target: NodeId, number: int) -> Relay | None:
        """Removes and returns the relay whose ping `number` the target has answered, if there is one."""
        relay = self._relays.get(number)
        if relay is None or relay.target != target:
            return None
        del self._relays[number]
        self._set_due()
        return relay

    def overdue(self, now_ms: float) -> list[Probe]:
        """Returns the probes that have just missed a deadline. A probe has two: it is returned when its direct ping times
        out, and again when its whole time is up, unless it has ended meanwhile.
        """
        overdue = [probe for probe in self._probes.values() if probe.due_ms <= now_ms]
        for probe in overdue:
            probe.due_ms = probe.ends_ms
        self._set_due()
        return overdue

    def overdue_relays(self, now_ms: float) -> list[Relay]:
        """Returns the relays whose ping has just timed out, each once. They are kept for a while, in case a late answer comes."""
        overdue = [relay for relay in self._relays.values() if relay.due_ms <= now_ms]
        to_nack = [relay for relay in overdue if not relay.nacked]
        for relay in overdue:
            if relay.nacked:
                del self._relays[relay.ping_number]
            relay.due_ms = relay.ends_ms
            relay.nacked = True
        self._set_due()
        return to_nack

    def postpone(self, milliseconds: float) -> None:
        """Delays all deadlines by the length of a pause of this process, during which it could not read answers."""
        for each in self._unfinished():
            each.due_ms += milliseconds
            each.ends_ms += milliseconds
        self._set_due()

    def end(self, target: NodeId) -> None:
        self._probes.pop(target, None)
        self._set_due()

    def clear(self) -> None:
        self._probes.clear()
        self._relays.clear()
        self._set_due()

    def _set_due(self) -> None:
        self.due_ms = min((each.due_ms for each in self._unfinished()), default=math.inf)

    def _unfinished(self) -> list[Probe | Relay]:
        return [*self._probes.values(), *self._relays.values()]
