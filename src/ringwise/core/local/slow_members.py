"""A slow member is chosen last (R6). There are two ways to find one, and both give a delay that counts for two seconds.

    its disk:              it tells all members how long its syncs take (SlowDisk)  ─┐
    its link or its load:  each member measures it with probes (peers/delays.py)    ─┴─▶ Topology.slow

Only a node itself can tell a slow disk from a long queue, and only the others can tell whose link is bad. Each finding is
repeated for as long as it is true. So a lost message, a restart or a recovery needs no care.

To choose a member last costs little, so that begins after half a second. The note in `status` waits until the delay has lasted.

`status` names a peer after probes have found a delay of 100 ms for five seconds, or for twenty rounds on a busy node.
"""

from __future__ import annotations

from bisect import bisect
from math import inf

from ringwise.core.fibers import Work
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.delays import PeerDelays
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, SlowDisk

TELL_EVERY_MS = 500  # A node with a slow disk says so at this interval.
KNOWN_FOR_MS = 2_000  # A finding counts for so long, unless it is repeated.
GRADES_MS = 0, 250, 1_000  # These tell a busy member from one that hardly works, if several are slow.
NOTED_DELAY_MS = 100  # A member gets a note when probes have found such a delay
NOTED_AFTER_MS = 5_000.0  # for so long.
NOTED_ROUND_MS_MAX = 250.0  # A longer round counts as this, so that a few samples of a busy node name nobody.
NOTING_USUAL_MS_MAX = 75  # A node whose witnesses take longer names nobody. Its own link may be narrow.
DISK, PROBES = "disk", "probes"


class SlowMembers:
    """Lists the slow members in `Topology.slow`. It probes the *suspects*, which have lately been slow to answer. When the
    list changes, operations may go to other owners than before, so it calls `keep_order` (B1).
    """

    def __init__(self, shared: SharedState, keep_order: Work) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._timers = shared.timers
        self._conditions = shared.conditions
        self._keep_order = keep_order
        self._delays = PeerDelays(self._peers, self._topology)
        # By member and source: a delay, and the time until which it counts.
        self._findings: dict[tuple[NodeId, str], tuple[float, float]] = {}
        self._suspects: dict[NodeId, float] = {}  # Each is probed until this time.
        self._delayed_for_ms: dict[NodeId, float] = {}  # It grows while a member is delayed, and shrinks afterwards.
        self._next_word_ms = self._next_round_ms = -inf
        self.timer = self._timers.add(self._look, self._peers.new_suspect)

    def receive(self, link: Link, message: SlowDisk) -> None:
        self._find(link.peer, DISK, message.sync_ms)
        self.timer.wake()

    def _find(self, member: NodeId, source: str, delay_ms: float) -> None:
        self._findings[member, source] = delay_ms, self._now.now_ms + KNOWN_FOR_MS

    def _look(self) -> float:
        now_ms = self._now.now_ms
        self._findings = {key: finding for key, finding in self._findings.items() if finding[1] > now_ms}
        self._tell_of_own_disk()
        if now_ms >= self._next_round_ms:
            self._probe_suspects()
        self._grade_members()
        ends_ms = (until_ms for _, until_ms in self._findings.values())
        return self._timers.first(self._next_word_ms, self._next_round_ms, *ends_ms)

    def _tell_of_own_disk(self) -> None:
        sync_ms = round(self._store.slow_sync_ms)
        if sync_ms and self._now.now_ms >= self._next_word_ms:
            self._next_word_ms = self._now.now_ms + TELL_EVERY_MS
            for member in self._topology.members:
                self._peers.post_over_any_link(member, SlowDisk(sync_ms))

    def _probe_suspects(self) -> None:
        """Runs a round of probes if any member has lately been slow to answer."""
        now_ms = self._now.now_ms
        peers = self._peers
        for peer in (*peers.suspects, *peers.quiet, *self._topology.slow, *self._delayed_for_ms):
            self._suspects[peer] = now_ms + KNOWN_FOR_MS
        peers.suspects.clear()
        self._suspects = {
            peer: until_ms
            for peer, until_ms in self._suspects.items()
            if until_ms > now_ms and self._delays.can_probe(peer)
        }
        if self._suspects:
            delays_ms = self._delays.measure(self._suspects)
            self._next_round_ms = now_ms + self._delays.round_ms
        else:
            delays_ms = {}
            self._delays.stop()
        for peer, delay_ms in delays_ms.items():
            self._find(peer, PROBES, delay_ms)
        self._note_lasting_delays(delays_ms)

    def _grade_members(self) -> None:
        slow: dict[NodeId, int] = {}
        for (member, _), (delay_ms, _) in self._findings.items():
            slow[member] = max(slow.get(member, 0), bisect(GRADES_MS, delay_ms))
        if slow != self._topology.slow:
            self._topology.set_slow(slow)
            self._keep_order()

    def _note_lasting_delays(self, delays_ms: dict[NodeId, float]) -> None:
        """Updates for how long each member has been slow, from the `delays_ms` that one round of probes has measured.

        The node's status names the suspects that have reached NOTED_AFTER_MS. A quick round lowers that time, but does not
        reset it: a narrow link looks quick once it is asked last, and a lossy one is quick between its stalls. No time is
        added while the peers that serve for comparison stall, too, because the bad link may be this node's own.
        """
        can_judge = self._delays.usual_ms <= NOTING_USUAL_MS_MAX and not self._delays.is_stalling
        step_ms = min(self._delays.round_ms, NOTED_ROUND_MS_MAX)
        before = self._delayed_for_ms if self._suspects else {}
        self._delayed_for_ms = {}
        for peer in before | delays_ms:
            for_ms = before.get(peer, 0.0)
            if can_judge and delays_ms.get(peer, 0.0) >= NOTED_DELAY_MS:
                for_ms = min(for_ms + step_ms, NOTED_AFTER_MS)
            elif (peer, PROBES) not in self._findings:
                for_ms -= step_ms
            if for_ms > 0:
                self._delayed_for_ms[peer] = for_ms
        noted = [peer for peer in self._suspects if self._delayed_for_ms.get(peer) == NOTED_AFTER_MS]
        names = [self._topology.name_of(peer) for peer in noted]
        if names:
            text = f"the answers of {', '.join(sorted(names))} are slow, so other owners are asked first"
            self._conditions.set_note("slow_members", f"{text}; check the network link and the load there")
        else:
            self._conditions.clear_note("slow_members")
