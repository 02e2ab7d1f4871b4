"""The simulated cluster: the machines, the network between them, and the record of what happens."""

import random
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.data.keys import storage_key
from ringwise.core.data.record import CHECKSUM_BYTES, encoded
from ringwise.core.gossip.packets import State
from ringwise.core.peers.messages import NodeId
from ringwise.storage.store import StoreConfig
from sim.history import Death, History, Operation, Violation, bucket_of
from sim.machine import Machine
from sim.network import Network
from sim.scenario import Scenario
from sim.scheduler import Scheduler
from sim.trace import Trace
from sim.witness import NoWitness, Witness
from sim.witnessed_node import WitnessedNode

ASK_TIMEOUT_MS = 10_000.0  # nodes that have just started may not have dialled each other yet
# A history is short, so background work begins sooner than in a real cluster.
SCRUB_INTERVAL_MS = 5_000
COLLECT_AFTER_MS = 200
REPAIR_INTERVAL_MS = 5_000
REPLACE_PAUSE_MS = 400.0  # between two requests to replace a lost node


class Cluster:
    """The machines and the network of one history, with the record of what happens on them."""

    def __init__(self, scenario: Scenario, rng: random.Random, write: Callable[[str], None] | None = None) -> None:
        """Builds the machines of the scenario, without starting them. `write` is called with each line of the trace."""
        self.scheduler = scheduler = Scheduler()
        self.trace = Trace(lambda: scheduler.now_ms, write)
        self.timer_gap_ms = scenario.timer_gap_ms
        self.has_slices = scenario.slices
        witness = Witness if scenario.witnessed else NoWitness
        self.witness = witness(lambda: scheduler.now_ms, collection=scenario.collection)
        self.history = History()
        self.violations: list[Violation] = []  # violations that were noticed at once, and not by a later check
        self.config = NodeConfig(
            step_pause_ms=0,
            memtable_bytes=scenario.memtable_bytes,
            repair_interval_ms=REPAIR_INTERVAL_MS if scenario.repairs else 0,
            hints_max=scenario.hints_max if scenario.hints else 0,
            collect_after_ms=COLLECT_AFTER_MS if scenario.collection else 0,
            collect_interval_ms=scenario.collect_interval_ms,
            # If the send buffer is small, most requests wait for a window.
            frame_bytes_large=scenario.send_buffer_bytes_max // 16,
            window_bytes=scenario.send_buffer_bytes_max // 4,
            membership="local",
        )
        self.network = Network(scheduler, rng, scenario.network, scenario.send_buffer_bytes_max, self.trace)
        store = StoreConfig(
            sync_mode=scenario.sync_mode,
            memtable_bytes=scenario.memtable_bytes,
            cache_bytes=scenario.cache_bytes,
            segment_bytes=scenario.segment_bytes,
            removed_rows=scenario.removed_rows,
            scrub_interval_ms=SCRUB_INTERVAL_MS,
        )
        names = [f"n{number}" for number in range(1, scenario.nodes + scenario.spares + 1)]
        # A further data centre waits outside the cluster until it is large enough (T7), so its nodes are no seeds.
        seeds = [name for name in names if scenario.datacenter_of(name) == scenario.datacenter_of(names[0])]
        self.machines = [
            Machine(
                self,
                rng,
                name,
                rng.choice([seed for seed in seeds if seed in names[: max(1, number)]]),
                store,
                scenario.work_ms,
                scenario.turn_ms,
                scenario.datacenter_of(name),
                scenario.host_of(name),
            )
            for number, name in enumerate(names)
        ]
        self.network.datacenter_of = {machine.name: machine.datacenter for machine in self.machines}
        self.witness.hosts.update((machine.name, machine.host) for machine in self.machines)
        self.datacenters = sorted({machine.datacenter for machine in self.machines})
        self.default_level = "local_quorum" if scenario.datacenters > 1 else "quorum"
        for machine in self.machines[scenario.nodes :]:
            machine.spare = True
        self._documents: dict[int, bytes] = {}  # by epoch
        self.replica_sets: dict[int, list[Replicas]] = {}  # the owners by epoch and slot; only if members can change
        self.epochs: dict[str, list[tuple[float, int]]] = defaultdict(
            list
        )  # by machine: (time, epoch) of each new topology
        self._members_change = scenario.spares > 0

    def documents(self) -> list[Document]:
        """Returns every cluster document that any node has installed, one for each epoch."""
        return [Document.decode(data) for data in self._documents.values()]

    @property
    def members(self) -> list[Machine]:
        """Returns the machines that are members of the cluster, or are about to join it."""
        return [machine for machine in self.machines if not machine.spare]

    @property
    def nodes(self) -> list[WitnessedNode]:
        """Returns the nodes of the machines that are up."""
        return [machine.node for machine in self.machines if machine.node is not None]

    def machine(self, name: str) -> Machine:
        return self.machines[int(name[1:]) - 1]

    def on_host(self, host: str) -> list[Machine]:
        """Returns the processes of a host, in the order of their ports."""
        return [machine for machine in self.machines if machine.host == host]

    def owners(self, bucket_label: str, key: bytes) -> list[Machine]:
        """Returns the machines that own a key, in the order of its preference list."""
        node = self.nodes[0]
        bucket = node.buckets.find(bucket_label)
        topology = node.topology
        assert bucket is not None
        return [self.machine(topology.members[each].name) for each in topology.serving[bucket.slot_of(key)]]

    def is_linked(self) -> bool:
        """Returns whether all members run, and reach each other."""
        nodes = self.nodes
        are_up = len(nodes) == len(self.members) and all(a.peers.is_up(b.id) for a in nodes for b in nodes)
        return are_up and not self.network.blocked

    def counted_by(self, operation: Operation, names: Iterable[str]) -> list[str]:
        """Returns the names of the machines that count towards the operation's quorum: at a local level, only those in its
        data centre.
        """
        return [name for name in names if operation.datacenter in ("", self.machine(name).datacenter)]

    def replicas(self, key: bytes) -> dict[str, bytes]:
        """Returns the encoded record that each owner of a key has in memory or on disk, by the name of the machine.

        The record is b"" if the owner has none. Each member that is down is listed with b"", whether it owns the key or not.
        """
        slot = slot_of(key)
        records: dict[str, bytes] = {}
        for machine in self.members:
            node = machine.node
            if node is None:
                records[machine.name] = b""
            elif node.id in node.topology.owners[slot]:
                document = node.topology.document
                assert document is not None
                row_key = document.bucket(bucket_of(key)).row_key(key)
                record = node.store.find(slot, row_key)
                if record is None:
                    record = machine.medium.record(storage_key(slot, row_key))
                records[machine.name] = encoded(record)
        return records

    def differences(self, keys: Iterable[bytes]) -> Iterator[tuple[bytes, str]]:
        """Yields each key whose owners have different records, with a text that lists the checksum at each owner."""
        for key in keys:
            checksums = {name: record[:CHECKSUM_BYTES].hex() for name, record in sorted(self.replicas(key).items())}
            if len(set(checksums.values())) > 1:
                yield key, ", ".join(f"{name} {checksum or 'nothing'}" for name, checksum in checksums.items())

    def ask(self, machine: Machine, request: Callable[[Callable[[object], None]], None]) -> None:
        """Runs a request on a machine, and lets virtual time pass until the request calls back.

        Raises AssertionError if the answer is an exception, or does not come within ASK_TIMEOUT_MS.
        """
        answers: list[object] = []
        machine.input(request, answers.append)
        if not self.scheduler.run_until(lambda: answers, ASK_TIMEOUT_MS, 5) or isinstance(answers[0], Exception):
            raise AssertionError(f"{machine.name} answers {answers}")

    def change_buckets(self, change: Callable[[Document], Document | None]) -> None:
        """Applies a change to the buckets of a healthy cluster, and waits until all nodes have the new epoch."""
        self.ask(self.machines[0], partial(self.nodes[0].topology_requests.change_buckets, change))
        self.scheduler.run_until(lambda: len({node.topology.epoch for node in self.nodes}) == 1, ASK_TIMEOUT_MS)

    def ask_to_replace(self, lost: Machine) -> None:
        """Asks every other running node to replace the lost machine (T4).

        The nodes may refuse, so callers repeat the call until the machine is a member again.
        """
        for machine in self.machines:
            if machine is not lost and machine.node is not None and not machine.paused:
                machine.input(machine.node.topology_requests.replace, lost.name, lambda _: None)

    # Machines report here.

    def topology_installed(self, machine: Machine, topology: Topology) -> None:
        """Records that a machine has a new topology. Two different documents of one epoch are a violation."""
        document = topology.document
        assert document is not None
        self.trace.event(machine.name, f"has the topology of epoch {document.epoch}")
        if self._documents.setdefault(document.epoch, document.encode()) != document.encode():
            text = f"{machine.name} has another document of epoch {document.epoch} than the first node with this epoch"
            self.violations.append(Violation("epoch", b"", text))
        if self._members_change:
            self.epochs[machine.name].append((self.scheduler.now_ms, document.epoch))
            if document.epoch not in self.replica_sets:
                self.replica_sets[document.epoch] = [
                    topology.sets[number] for number in topology.owner_set[: topology.slots]
                ]

    def member_changed(self, machine: Machine, node: NodeId, before: State, after: State) -> None:
        """Traces that gossip on `machine` has changed the state of a member. Records it if a running node is called dead."""
        member = next((each for each in self.machines if each.node is not None and each.node.id == node), None)
        name = node.hex() if member is None else member.name
        self.trace.event(machine.name, f"calls {name} {after.name.lower()}, and not {before.name.lower()} any more")
        if member is not None and after == State.DEAD:
            disturbed_ms = max(member.away_ms, self.network.disturbed_ms)
            self.history.deaths.append(Death(machine.name, name, self.scheduler.now_ms, disturbed_ms))
