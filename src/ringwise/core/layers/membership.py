"""The protocols by which a node enters the cluster, greets its peers, and knows which of them are up."""

from __future__ import annotations

import random

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.paxos import Paxos
from ringwise.core.gossip.liveness import Liveness
from ringwise.core.gossip.presets import PRESETS
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.clock_skew import ClockSkew
from ringwise.core.peers.copy_guard import CopyGuard
from ringwise.core.peers.disk_marks import DiskMarks
from ringwise.core.peers.handshake import Handshake
from ringwise.core.peers.link import Receivers
from ringwise.core.peers.silence import SilentPeers


class Membership:
    def __init__(self, shared: SharedState, member: Member, paxos: Paxos) -> None:
        peers = shared.peers
        topology = shared.topology
        config = shared.config
        self.paxos = paxos
        self.forming = forming = Forming(paxos, topology, config, shared.now)
        self.disk_marks = DiskMarks(peers, topology, shared.conditions, shared.store.compute)
        self.copy_guard = guard = CopyGuard(
            self.disk_marks, peers, topology, shared.conditions, config, forming.set_dialing
        )
        self.handshake = Handshake(member, shared.started_ms, topology, paxos, forming, shared.clock, shared.now, guard)
        # Separate, so that the number of pings does not change other choices.
        self.rng = random.Random(shared.rng.getrandbits(32))
        self.liveness = Liveness(
            member, shared.started_ms, PRESETS[config.membership], peers, topology, self.rng, guard.believes
        )
        self.silent_peers = SilentPeers(peers, topology, config)
        self.skew = ClockSkew(peers, topology, shared.clock, shared.now, shared.conditions)
        self.receivers: Receivers = {
            messages.TellDiskMark: self.disk_marks.receive,
            messages.DiskMarkReply: guard.receive_reply,
            messages.KnownDiskMarks: guard.receive_known,
            messages.Silent: self.silent_peers.receive,
            messages.Time: self.skew.receive,
        }
