"""Peers that fall silent while their links stand, as a paused process does (R6).

    request timeouts without an answer:   1/4: it gets probes    1/2: all members are told, and probe it    1: it is late

Gossip takes several seconds to call such a peer dead, and each command that is forwarded to it meanwhile waits for its whole
deadline. So the peer stays late until it answers, and the other members need not each lose a command to find that out.

Invariant: a node takes a peer for late only if its own probes get no answer, whatever it is told.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.peers.link import Link, Receiver
from ringwise.core.peers.messages import Answer, NodeId, Read, Silent, encode
from ringwise.core.peers.requests import OVERDUE_SHARE, QUIET_SHARE, Peers
from ringwise.core.timers import SOON

TELL_SHARE = 0.5  # of a request timeout


def probe(request_id: int, epoch: int) -> Read:
    """Returns a request that tests whether a peer responds. It is a read of no keys, so the peer can answer at once."""
    return Read(request_id, epoch, False, [], [], [], background=True)


def send_probe(peers: Peers, link: Link, request_id: int, receiver: Receiver, epoch: int) -> None:
    """Sends a peer a probe. It has no deadline, and `receiver` gets the answer."""
    peers.ask_in_background(link, request_id, receiver, encode(probe(request_id, epoch)))


@dataclass(eq=False)
class _Silence(Receiver):
    """A period in which a peer answers nothing. It receives the answers to the probes."""

    link: Link
    id: int  # of its probes
    noticed_ms: float
    share: float  # of a request timeout, for which it had lasted by then
    is_told: bool
    probed_ms: float = -inf

    def answer(self, link: Link, message: Answer) -> None:
        """Does nothing. Only the time of the answer matters, and `Peers.receive` has already recorded that time."""


class SilentPeers:
    """Probes the peers that owe an answer and send nothing, and marks them in `Peers.silent` after a request timeout."""

    def __init__(self, peers: Peers, topology: Topology, config: NodeConfig) -> None:
        self._peers = peers
        self._topology = topology
        self._config = config
        self._now = peers.now
        self._silences: dict[NodeId, _Silence] = {}
        self._timer = peers.timers.add(self._probe_all, peers.late_one_answers)

    def receive(self, _link: Link, message: Silent) -> None:
        self.doubt(message.node)

    def doubt(self, peer: NodeId) -> None:
        """Begins to probe a peer, because another member gets no answer from it."""
        self._notice(peer, TELL_SHARE, is_told=True)
        self._timer.wake()

    def _notice(self, peer: NodeId, share: float, *, is_told: bool) -> None:
        if peer in self._peers.links and peer not in self._silences:
            link = self._peers.links[peer]
            self._silences[peer] = _Silence(link, self._peers.next_id(), self._now.now_ms, share, is_told)

    def _probe_all(self) -> float:
        """Probes the peers that have fallen silent, and forgets those that have answered. Returns when to run again."""
        peers = self._peers
        due_ms = inf
        for peer in peers.quiet:
            self._notice(peer, QUIET_SHARE, is_told=False)
        for peer, silence in list(self._silences.items()):
            if peers.heard_ms.get(peer, -inf) >= silence.noticed_ms or peers.links.get(peer) is not silence.link:
                del self._silences[peer]
                peers.set_silent(peer, False)
                peers.end_in_background(peer, silence.id)
                if peer in peers.quiet:  # its answer is old, because this node has stood still since
                    due_ms = SOON
            elif peer not in peers.dead:  # else probes would only fill its link
                due_ms = min(due_ms, self._go_on(peer, silence))
        return due_ms

    def _go_on(self, peer: NodeId, silence: _Silence) -> float:
        """Probes a silent peer, tells the other members, or marks it as late, as each becomes due. Returns when to run again."""
        peers = self._peers
        now_ms = self._now.now_ms
        timeout_ms = self._config.request_timeout_ms * self._now.timeout_factor
        if now_ms - silence.probed_ms >= QUIET_SHARE * timeout_ms and silence.link.ready():
            silence.probed_ms = now_ms
            send_probe(peers, silence.link, silence.id, silence, self._topology.epoch)
        share = silence.share + (now_ms - silence.noticed_ms) / timeout_ms
        if share > 1 and not self._now.is_resuming:
            peers.set_silent(peer, True)
        elif share >= TELL_SHARE and not silence.is_told:
            silence.is_told = True
            self._tell(peer)
        late_ms = now_ms + (1 - share) * timeout_ms
        look_ms = now_ms + (QUIET_SHARE if peer in peers.silent else OVERDUE_SHARE) * self._config.request_timeout_ms
        return peers.timers.first(late_ms, look_ms)

    def _tell(self, peer: NodeId) -> None:
        for member in self._peers.up(self._topology.members):
            if member != peer:
                self._peers.post_over_any_link(member, Silent(peer))
