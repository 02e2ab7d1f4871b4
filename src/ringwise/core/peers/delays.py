"""Measures with probes how long the other members of this data centre take to answer (R6).

The times of ordinary requests cannot be compared, because they differ in size and in the work that they cause. A probe is a read
of no keys, which waits only for the link and for the peer's event loop. So a slow request only makes its peer a *suspect*, and
this node then probes the suspects and a few *witnesses*. While all requests are answered quickly, it sends no probes.

Probing begins after an answer that took 10 ms. The node probes that peer, and one witness on each of up to five other machines,
ten times a second, or less often if the witnesses are slow. A peer is delayed if five of its last twenty samples, and one of
its last eight, reach both 10 ms and four times the usual delay of the witnesses.

Invariant: a peer counts as delayed only in comparison with the witnesses. So a node that is slow itself, or has a bad link,
finds no delayed peer, and neither does a node of a cluster whose members are all slow.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf
from statistics import fmean, median_low

from ringwise.core.cluster.machines import machine_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link, Receiver
from ringwise.core.peers.messages import Answer, NodeId
from ringwise.core.peers.requests import DELAY_MS_MIN, Peers
from ringwise.core.peers.silence import send_probe

ROUND_MS_MIN, ROUND_MS_MAX = 100.0, 1_000.0  # between two samples of each peer
# Probes must not add to the load of a large or a busy cluster. So a round lasts some time for each probed peer, and many times
# as long as a usual answer.
ROUND_MS_PER_PEER = 5.0
ROUND_PER_USUAL = 20
REPEAT_MS = 1_000.0  # An unanswered probe is sent again after this time, because a full link drops frames.
SAMPLES = 20  # So many samples are kept of each peer.
SLOW_SAMPLES = 5  # So many of them have to be slow. A link that loses packets is quick between its stalls.
RECENT_SAMPLES = 8  # After so many quick ones in a row, the peer has recovered.
WITNESSES_MAX = 5
FACTOR = 4  # A delayed peer takes so many times as long as the witnesses.
STALL_MS = 200  # TCP waits at least so long before it sends a lost packet again.


class _Samples(Receiver):
    """The latest round-trip times of probes on one link. One probe is under way at a time."""

    def __init__(self, peers: Peers, link: Link) -> None:
        self._peers = peers
        self.link = link
        self.delays_ms: deque[float] = deque(maxlen=SAMPLES)
        self._id = 0  # of the last probe
        self._asked_ms = self._sent_ms = 0.0  # when it was sent first, and last
        self._answered_ms = inf

    def answer(self, link: Link, message: Answer) -> None:
        self._answered_ms = self._peers.now.now_ms
        self.end_probe()

    def end_probe(self) -> None:
        self._peers.end_in_background(self.link.peer, self._id)

    def take(self) -> None:
        """Records the last probe's round-trip time as a sample, or the time waited so far if the probe is unanswered. After
        an answer, it prepares the next probe.
        """
        now_ms = self._peers.now.now_ms
        if self._id:
            self.delays_ms.append(min(self._answered_ms, now_ms) - self._asked_ms)
        if not self._id or self._answered_ms < inf:
            self._id = self._peers.next_id()
            self._asked_ms = now_ms
            self._answered_ms = inf
            self._sent_ms = -inf

    def probe(self, epoch: int) -> None:
        """Sends the probe that `take` has prepared, unless it was sent within the last REPEAT_MS, or the link has no room."""
        now_ms = self._peers.now.now_ms
        if now_ms >= self._sent_ms + REPEAT_MS and self.link.ready():
            self._sent_ms = now_ms
            send_probe(self._peers, self.link, self._id, self, epoch)

    @property
    def stalls(self) -> int:
        """Returns how many samples took at least STALL_MS, the time that TCP needs to resend a lost packet."""
        return sum(each >= STALL_MS for each in self.delays_ms)

    @property
    def frequent_ms(self) -> float:
        """Returns the delay that the peer often has: the greatest round-trip time that at least SLOW_SAMPLES samples reach.
        It is capped by the slowest recent sample, and is 0 if there are too few samples.
        """
        delays_ms = list(self.delays_ms)
        if len(delays_ms) < SLOW_SAMPLES:
            return 0.0
        return min(sorted(delays_ms)[-SLOW_SAMPLES], max(delays_ms[-RECENT_SAMPLES:]))


class PeerDelays:
    """Finds the peers that answer much more slowly than others."""

    def __init__(self, peers: Peers, topology: Topology) -> None:
        self._peers = peers
        self._topology = topology
        self._samples: dict[NodeId, _Samples] = {}
        self.usual_ms = 0.0  # the median of the witnesses' mean delays
        # Most witnesses stall repeatedly, as when the link of this node loses packets. Those of a busy cluster do not.
        self.is_stalling = False

    @property
    def round_ms(self) -> float:
        """Returns the time from one round of probes to the next, which grows with the number of probed peers and their delay."""
        wanted_ms = max(ROUND_MS_MIN, ROUND_MS_PER_PEER * len(self._samples), ROUND_PER_USUAL * self.usual_ms)
        return min(wanted_ms, ROUND_MS_MAX)

    def can_probe(self, peer: NodeId) -> bool:
        """Returns whether the peer is linked, not dead, and in this data centre. Those of other data
        centres are always slower.
        """
        peers = self._peers
        topology = self._topology
        is_nearby = peer in topology.members and peer not in topology.distant
        return is_nearby and peer in peers.links and peer not in peers.dead

    def measure(self, suspects: Iterable[NodeId]) -> dict[NodeId, float]:
        """Runs one round of probes, and returns the delayed peers with their round-trip times in milliseconds."""
        witnesses = self._witnesses()
        self._keep_samples_of({*suspects, *witnesses})
        for samples in self._samples.values():
            samples.take()
            samples.probe(self._topology.epoch)
        means_ms = [fmean(each) for peer in witnesses if (each := self._samples[peer].delays_ms)]
        if not means_ms:
            return {}
        self.usual_ms = median_low(means_ms)
        self.is_stalling = median_low(self._samples[peer].stalls for peer in witnesses) > 1
        limit_ms = max(FACTOR * self.usual_ms, DELAY_MS_MIN * self._peers.now.slowness)
        delays_ms = {peer: samples.frequent_ms for peer, samples in self._samples.items()}
        return {peer: delay_ms for peer, delay_ms in delays_ms.items() if delay_ms >= limit_ms}

    def stop(self) -> None:
        self._keep_samples_of(set())
        self.usual_ms = 0.0
        self.is_stalling = False

    def _keep_samples_of(self, probed: set[NodeId]) -> None:
        links = self._peers.links
        for peer, samples in list(self._samples.items()):
            if peer not in probed or samples.link is not links[peer]:
                self._samples.pop(peer).end_probe()
        for peer in sorted(probed - self._samples.keys()):
            self._samples[peer] = _Samples(self._peers, links[peer])

    def _witnesses(self) -> list[NodeId]:
        """Chooses the witnesses: one member on each of a few other machines in this data centre. Members on this machine are
        chosen only if there is no other machine.
        """
        members = self._topology.members
        nearby = {node: machine_of(members[node]) for node in members if node not in self._topology.distant}
        own = nearby.get(self._peers.me)
        candidates = [node for node in nearby if self.can_probe(node)]
        if any(machine != own for machine in nearby.values()):
            by_machine = {nearby[node]: node for node in candidates if nearby[node] != own}
            candidates = list(by_machine.values())
        return candidates[:WITNESSES_MAX]
