"""How far the members have come with the snapshots of a backup (S8).

No member may cut its snapshot before all have paused their steps, and none may resume them before all have cut. `ringwise backup`
sees to that. For the command of an earlier release the members do it, by asking each other (runtime/jobs.py).
"""

from __future__ import annotations

from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import BackupStage, NodeId
from ringwise.core.peers.requests import Peers

HOLDING, PAUSED, CUT = range(3)  # nobody has to wait for a member that takes no part, so it says CUT, too


class BackupStages:
    """Tracks the stage that each member has reached in the last backup that this node has begun.

    A member goes from HOLDING to PAUSED when it has paused its transactions, and to CUT when it has taken its snapshot.
    """

    def __init__(self, peers: Peers, topology: Topology) -> None:
        self._peers = peers
        self._topology = topology
        self._backup = ""
        self._stages: dict[NodeId, int] = {peers.me: CUT}

    def begin(self, backup: str) -> None:
        self._backup = backup
        self._stages = {self._peers.me: HOLDING}

    def reach(self, stage: int) -> None:
        self._note(self._peers.me, stage)

    def poll(self, stage: int) -> bool:
        """Returns whether this node and all members that are up have reached `stage`. It also asks the members that have not
        reported this stage yet, so that a later call has their answers.
        """
        behind = [peer for peer in self._peers.up(self._topology.members) if self._stages.get(peer, HOLDING) < stage]
        for peer in behind:
            self._peers.post_over_any_link(peer, BackupStage(self._backup))
        return not behind and self._stages[self._peers.me] >= stage

    def receive(self, link: Link, message: BackupStage) -> None:
        is_same = message.backup == self._backup
        if message.stage is None:
            stage = self._stages[self._peers.me] if is_same else CUT
            self._peers.post_over_any_link(link.peer, BackupStage(message.backup, stage))
        elif is_same:
            self._note(link.peer, message.stage)

    def _note(self, member: NodeId, stage: int) -> None:
        self._stages[member] = max(stage, self._stages.get(member, HOLDING))
