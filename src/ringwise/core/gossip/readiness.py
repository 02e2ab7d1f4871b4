"""Whether clients should use this node, whether a rollout may go on, and whether every slot has a majority (R16).

A node is *ready* if it serves as well as any other one in its data centre. It learns how well those serve from their reports
(ready_probes.py).

Invariant: of the members that reach each other, one is ready. A node yields only to one that serves better, or that is ready.
A rollout also waits for a node that is being filled in the place of a lost one, whatever the others report.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from msgspec import structs

from ringwise.core.cluster.machines import machine_of
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import LOCAL
from ringwise.core.peers.messages import NodeId, ReadyProbe, Standing
from ringwise.core.status_conditions import Conditions

# How far a node has come since its start. It never goes back.
STARTING = 0
LINKED = 1  # it has had links in both directions with every member that it or a peer reached
# It has also had a majority for every slot without a severe condition, and all processes of its machine with their data.
SETTLED = 2

PROBES_MISSED_MAX = 4  # counted and not timed, so that a pause of this node is not held against others


class Readiness:
    """Compares this node with its peers. A node serves better if it has fewer severe conditions, which make it refuse requests.
    In a tie, the node that reaches a majority for more slots serves better.
    """

    def __init__(
        self,
        me: NodeId,
        topology: Topology,
        conditions: Conditions,
        config: NodeConfig,
        is_up: Callable[[NodeId], bool],
    ) -> None:
        self.stage = SETTLED  # `ReadyProbes.start` sets it back
        self.up: list[NodeId] = []  # the other members that this node reaches
        self.stopped: set[NodeId] = set()  # members whose machine says that they do not run
        # Both by peer, and since `up` last changed: an older report would not know of a death that this node has seen.
        self.reports: dict[NodeId, tuple[bool, Standing]] = {}  # whether it is ready, and how well it serves
        self.missed: Counter[NodeId] = Counter()  # probes since its last answer
        self._me = me
        self._topology = topology
        self._conditions = conditions
        self._config = config
        self._is_up = is_up
        self._view: object = None  # what `_slots` depends on: a large cluster has thousands of sets of owners
        self._slots = 0  # of which this node reaches a majority of the owners
        self._faults: list[str] = []  # severe conditions

    def why_not(self, stage: int = LINKED) -> str | None:
        """Returns why clients should use other nodes, or None if this node is ready. `stage` says how far the node should
        have come since its start. A rolling restart asks for the last stage, SETTLED.
        """
        self.update()
        if absence := self.absence():
            return absence
        if self.stage < stage == SETTLED and (missing := self._missing_data()):
            return missing
        if self.stage >= stage and self.is_whole:
            return None
        if self._is_cut_off():
            return "this node is cut off from the other members of its data centre"
        name_of = self._topology.name_of
        local = [peer for peer in self.up if peer not in self._topology.distant]
        reports = {peer: self.reports[peer] for peer in local if peer in self.reports}
        awaited = [peer for peer in local if peer not in reports and self.missed[peer] <= PROBES_MISSED_MAX]
        if self._faults and awaited:
            return self._shortfall()
        if any((-each.faults, each.slots) > (-len(self._faults), self._slots) for _, each in reports.values()):
            return self._shortfall()
        if self.stage < stage and awaited:
            return f"this node has just started, and {name_of(awaited[0])} has not answered it yet"
        if self.stage < stage and any(ready and each.stage >= stage for ready, each in reports.values()):
            return f"this node has just started, and {self._missing_link() or self._shortfall() or self._missing_process()}"
        return None

    def why_no_quorum(self) -> str | None:
        """Returns why this node cannot serve every slot, or None. Unlike `why_not`, this may fail on all nodes at once."""
        return self.why_not() or self._shortfall()

    @property
    def is_whole(self) -> bool:
        """Returns whether this node had no severe condition, and reached a majority for every slot, at the last `update`."""
        return not self._faults and self._slots == SLOTS

    def report(self) -> ReadyProbe:
        """Returns the answer to a peer's probe: whether this node is ready, and how well it serves."""
        is_ready = self.why_not() is None
        return ReadyProbe(is_ready, Standing(len(self._faults), self._slots, self.stage, self.up))

    def note_report(self, peer: NodeId, is_ready: bool, standing: Standing) -> None:
        """Stores a peer's report of how well it serves. Of the nodes that the peer reaches, it keeps only those that this
        node does not reach, because comparing whole lists would take quadratic time.
        """
        further = sorted(set(standing.reaches).difference(self.up))
        self.missed[peer] = 0
        self.reports[peer] = is_ready, structs.replace(standing, reaches=further)

    def update(self) -> None:
        """Recomputes which members this node reaches and which severe conditions it has, and advances the `stage` of its
        start. If anything has changed, the peers' reports are discarded.
        """
        topology = self._topology
        self._faults = [each.text for each in self._conditions.all() if each.severe]
        up = [member for member in topology.members if member != self._me and self._is_up(member)]
        view = topology.epoch, up, len(self._faults)
        if self._view != view:
            self._view = view
            self.up = up
            self._slots = self._slots_with_majority({self._me, *up})
            self.reports.clear()
            self.missed.clear()
        if self.stage == SETTLED or self.absence():
            return
        if self.stage == STARTING and (up or len(topology.members) == 1) and not self._missing_link():
            self.stage = LINKED
        if self.stage == LINKED and self.is_whole and not (self._missing_process() or self._missing_data()):
            self.stage = SETTLED

    def absence(self) -> str | None:
        """Returns why this node is not part of a working cluster yet, or None. Only a new topology can remove such a reason."""
        topology = self._topology
        expected = self._config.members_expected
        if self._me not in topology.members:
            return "this node is a member of no cluster yet"
        if not topology.formed and len(topology.members) < expected:
            return f"{len(topology.members)} of {expected} expected members have joined"
        return None

    def _shortfall(self) -> str | None:
        """Describes this node's severe conditions, or else the slots for which it reaches no majority, if there are any."""
        if self._faults or self._slots == SLOTS:
            return "; ".join(self._faults) or None
        return f"this node reaches no majority of the owners of {SLOTS - self._slots} of {SLOTS} slots"

    def _is_cut_off(self) -> bool:
        """Returns whether this node reaches no member of its data centre, although at least two others run there.

        With only one other member, either of the two could be at fault. One is enough only while this node is STARTING and
        reaches nobody at all.
        """
        topology = self._topology
        others = topology.members.keys() - topology.distant - {self._me}
        if self._slots == SLOTS or not others.isdisjoint(self.up):
            return False
        running = others & self._reached_only_by_peers() if self.reports else others - self.stopped
        return len(running) > (0 if self.stage == STARTING and not self.up else 1)

    def _missing_link(self) -> str | None:
        name_of = self._topology.name_of
        for peer in self.up:
            if peer not in self.reports or self._me not in self.reports[peer][1].reaches:
                return f"{name_of(peer)} does not reach it yet"
        unreached = self._reached_only_by_peers() - {self._me}
        return f"it does not reach {name_of(min(unreached))} yet, which others do" if unreached else None

    def _missing_process(self) -> str | None:
        down = sorted(self._own_processes() - {self._me, *self.up})
        return f"{self._topology.name_of(down[0])} on the same machine is not up yet" if down else None

    def _missing_data(self) -> str | None:
        """Returns a sentence that names a process of this machine which is still copying the data of a lost member, or None.
        A process that merely joins does not count, since the earlier owners keep the data.
        """
        filling = sorted(self._own_processes() & self._topology.bootstrapping)
        return f"{self._topology.name_of(filling[0])} is still copying its data from other owners" if filling else None

    def _own_processes(self) -> set[NodeId]:
        """Returns the members that a rolling restart stops together with this node, including this node."""
        if not self._config.shares_ports:
            return {self._me}
        members = self._topology.members
        machine = machine_of(members[self._me])
        return {node for node, member in members.items() if machine_of(member) == machine}

    def _reached_only_by_peers(self) -> set[NodeId]:
        return self._topology.members.keys() & set().union(*(each.reaches for _, each in self.reports.values()))

    def _slots_with_majority(self, up: set[NodeId]) -> int:
        topology = self._topology
        total = 0
        # Only those of the default N: a bucket with fewer copies may lack some, and the others work.
        for number, slots in topology.set_sizes(range(SLOTS)).items():
            replicas = topology.reachable(number, LOCAL, up.__contains__)
            if len(up.intersection(replicas.serving)) > len(replicas.owners) // 2:
                total += slots
        return total
