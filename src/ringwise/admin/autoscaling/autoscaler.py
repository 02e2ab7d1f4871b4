"""One round of automatic scaling: observe, decide, act.

    a drain:  the provider notes it ─▶ the node hands over its data, and leaves (T4) ─▶ the provider releases the node

The provider and the topology hold all progress, so the autoscaler may be killed at any time. A disk is deleted only if the note
names its node, and a later topology of the same cluster lacks that node.

A node of the provider may run several members (`--processes`). They are measured together, and leave together.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from statistics import fmean
from typing import NamedTuple, Protocol

from ringwise.admin.autoscaling.layout import Layout
from ringwise.admin.autoscaling.observer import Observation
from ringwise.admin.autoscaling.policy import Policy, Resources
from ringwise.admin.autoscaling.provider import Drain, Provider
from ringwise.core.cluster.copies import copies_in, datacenter_named
from ringwise.runtime.settings import StartError

WAIT = "wait"


class Cluster(Protocol):
    """What the autoscaler needs of a cluster (observer.py)."""

    def observe(self) -> Observation: ...
    def leave(self, name: str) -> None: ...
    def leave_machine(self, name: str) -> None: ...


class Report(NamedTuple):
    """What a round has done, and why."""

    action: str
    reason: str
    load: str = ""

    def __str__(self) -> str:
        return f"{self.action}: {self.reason}" + (f" ({self.load})" if self.load else "")


@dataclass
class Autoscaler:
    """Scales one data centre of a cluster."""

    cluster: Cluster
    provider: Provider
    policy: Policy
    datacenter: str | None = None
    dry_run: bool = False
    # For each node that runs no member, the time since which that has been so.
    _absent_since_s: dict[str, float] = field(default_factory=dict, init=False)

    def check(self) -> None:
        """Asks the cluster and the provider once, so that a wrong set-up raises StartError at the start."""
        self._own_datacenter(self.cluster.observe())
        self.provider.inventory()

    def run_round(self, now_s: float) -> Report:
        """Observes the cluster, adds, drains or releases nodes, and returns a report. With `dry_run`, it changes nothing. A
        StartError is not raised: the report then says that the autoscaler waits, and why.
        """
        try:
            report = self._step(now_s)
        except StartError as error:
            return self._wait(now_s, str(error))
        return report._replace(action=f"would {report.action}") if self.dry_run and report.action != WAIT else report

    def _step(self, now_s: float) -> Report:
        nodes, drain = self.provider.inventory()
        state = self.cluster.observe()
        datacenter = self._own_datacenter(state)
        members: dict[str, list[str]] = {}  # the names of the members that each node runs
        for name in state.members:
            if state.datacenters[name] == datacenter:
                members.setdefault(_node_of(name, state, nodes), []).append(name)
        if state.changing:
            return self._wait(now_s, "a change of the members is under way")
        if drain is not None and _has_left(drain, state):
            self.policy.start_cool_down(now_s)
            if not self.dry_run:
                self.provider.release(drain.node)
            return Report(f"release {drain.node}", "it has left the cluster, and its disk is not needed any more")
        if strangers := sorted({*members} - {*nodes}):
            return self._wait(now_s, f"the provider does not run these members: {', '.join(strangers)}")
        absent = sorted({*nodes} - {*members})
        self._absent_since_s = {node: self._absent_since_s.get(node, now_s) for node in absent}
        # A node that healing has given up may never come back. So after the same delay, it only counts as one that is down.
        if absent and not 0 < state.heal_after_s <= now_s - max(self._absent_since_s.values()):
            return self._wait(now_s, f"these nodes have not joined yet: {', '.join(absent)}")

        usage = {
            at: Resources(*map(fmean, zip(*(state.usage[name] for name in members[node]), strict=True)))
            for at, node in enumerate(nodes)
            if node in members and all(name in state.usage for name in members[node])
        }
        copies = [copies_in(n, datacenter_named(datacenter)) for n in state.copies]
        racks = {node: state.racks.get(names[0], "") for node, names in members.items()}
        smallest = Counter(racks.values()).most_common()[-1][0]
        layout = Layout([racks.get(node, smallest) for node in nodes], max(1, copies[0]))
        change, reason, load = self.policy.decide(now_s, layout, usage, max(copies), [*state.down, *absent])
        if change > 0:
            if not self.dry_run:
                self.provider.add(change)
            return Report("add 1 node" if change == 1 else f"add {change} nodes", reason, load)
        if change < 0:
            if not self.dry_run:
                self._drain(nodes[-1], members[nodes[-1]], state)
            return Report(f"drain {nodes[-1]}", reason, load)
        return Report(WAIT, reason, load)

    def _drain(self, node: str, members: list[str], state: Observation) -> None:
        if members == [node]:
            self.provider.note_drain(Drain(node, state.cluster, state.epoch))
            self.cluster.leave(node)
        else:
            self.provider.note_drain(Drain(node, state.cluster, state.epoch, tuple(members)))
            self.cluster.leave_machine(state.machines[members[0]])

    def _wait(self, now_s: float, reason: str) -> Report:
        self.policy.start_cool_down(now_s)
        return Report(WAIT, reason)

    def _own_datacenter(self, state: Observation) -> str:
        """Returns the data centre to scale. Raises StartError if --datacenter is wrong, or missing though there are several."""
        names = sorted({*state.datacenters.values()})
        if self.datacenter is None and len(names) == 1:
            return names[0]
        if self.datacenter is None or self.datacenter not in names:
            raise StartError(f"the cluster has the data centres {', '.join(names)}: name one with --datacenter")
        return self.datacenter


def _node_of(member: str, state: Observation, nodes: list[str]) -> str:
    """Returns the name of the provider's node that runs a member. That is the member's own name, unless only the first label
    of the member's host is among `nodes`, as for a pod with several members.
    """
    pod = state.machines.get(member, "").partition(".")[0]
    return pod if pod in nodes and member not in nodes else member


def _has_left(drain: Drain, state: Observation) -> bool:
    """Returns whether the drained node has left the cluster: none of its members is in `state`, which must be of the same
    cluster as the drain, and of a later epoch.
    """
    stays = any(name in drain.members or _node_of(name, state, [drain.node]) == drain.node for name in state.members)
    return state.cluster == drain.cluster and state.epoch > drain.epoch and not stays
