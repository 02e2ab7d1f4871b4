"""The conditions of a history: how many nodes, which disks and network, which faults, and what clients do.

They are drawn from the seed. Of five seeds in a row, each has clients of another kind.
"""

import random
from dataclasses import dataclass, field, replace

from ringwise.storage.log.commitlog import SyncMode
from sim.network import Quality
from sim.workload import COUNTERS, DATACENTER_LEVELS, DELETIONS, FLUSHES, POLICIES, Mix

SCANS = 0.1
POWER_SHARE = 0.8  # of the histories. They have power failures, and the default sync mode.
MIXES = (FLUSHES, COUNTERS, replace(DELETIONS, scans=SCANS), replace(POLICIES, scans=SCANS), Mix(scans=SCANS))
REMOVED_ROWS_FEW = 5
LONG_TURN_MS = 3.0  # many commands of many clients come within it (B5)
# Of so many seeds in a row, two have changes of the members. No other condition repeats every seven seeds.
CHANGES_EVERY = 7


@dataclass(frozen=True)
class Scenario:
    """The conditions of one history: its nodes, disks, network, faults and clients."""

    nodes: int = 3  # when the cluster forms
    datacenters: int = 1  # the machines are dealt out to them
    processes: int = 1  # so many successive nodes share a host, as with `--processes`
    spares: int = 0  # machines that may join it later. With any, members also leave (sim/member_changes.py)
    power: bool = False  # crashes may lose power, so the log is synced before each acknowledgement
    work_ms: float = 1.0  # how long a piece of slow work takes
    turn_ms: float = 0.05  # inputs within this time share a turn
    timer_gap_ms: float = 20.0
    duration_ms: float = 60_000.0  # of operations and faults
    witnessed: bool = True  # the versions that nodes write are noted (sim/witness.py)
    network: Quality = field(default_factory=Quality)
    memtable_bytes: int = 1 << 20
    cache_bytes: int = 1 << 20
    segment_bytes: int = 1 << 20
    removed_rows: int = 100_000  # after so many, their space is reclaimed
    send_buffer_bytes_max: int = 1 << 20
    rough_start: bool = False  # the cluster forms under faults
    mix: Mix = field(default_factory=Mix)
    repairs: bool = False  # anti-entropy runs
    hints: bool = False
    hints_max: int = 10_000
    collection: bool = False  # tombstones are collected
    collect_interval_ms: int = 100
    slices: bool = False  # any step may be long (sim/slices.py)
    faults: tuple[str, ...] = ()  # the kinds of faults (sim/nemesis.py); empty: all

    @staticmethod
    def draw(seed: int, rng: random.Random, nodes_min: int = 0) -> Scenario:
        small = rng.random() < 0.5
        mix = MIXES[seed % len(MIXES)]
        scenario = Scenario(
            nodes=max(nodes_min, rng.choice((3, 3, 3, 4, 5))),
            power=rng.random() < POWER_SHARE,
            work_ms=rng.choice((0.3, 2.0, 10.0)),
            turn_ms=LONG_TURN_MS if seed // len(MIXES) % 3 == 1 else 0.05,
            network=Quality(rng.choice((0.1, 0.5, 5.0)), rng.choice((0.1, 1.0))),
            memtable_bytes=rng.choice((20_000, 60_000)) if small else 1 << 20,
            cache_bytes=rng.choice((1, 1_000, 5_000, 1 << 20)),
            segment_bytes=rng.choice((4_000, 40_000, 1 << 20)),
            removed_rows=REMOVED_ROWS_FEW if seed % 2 else 100_000,
            send_buffer_bytes_max=rng.choice((4_000, 1 << 20)),
            rough_start=rng.random() < 0.5,
            # Scans and repairs bring owners what they missed, and so hide that they missed it. Half of the histories have none.
            mix=replace(mix, scans=rng.choice((0.0, mix.scans))),
            repairs=rng.random() < 0.5,
            hints=rng.random() < 0.7,
            collection=mix.kinds == DELETIONS.kinds,
        )
        if seed % CHANGES_EVERY not in (1, 6):
            return scenario
        return replace(scenario, nodes=max(nodes_min, rng.choice((3, 4))), spares=rng.choice((1, 2)))

    def in_datacenters(self, seed: int) -> Scenario:
        """Returns this scenario spread over two data centres, or over three for one seed in eleven. Each has at least three
        nodes.
        """
        count = 2 if seed % 11 else 3
        mix = replace(self.mix, levels=DATACENTER_LEVELS)
        return replace(self, datacenters=count, nodes=3 * count + min(1, self.nodes - 3), mix=mix)

    def on_machines(self, seed: int) -> Scenario:
        """Returns this scenario on three hosts with two or three processes each, or on four hosts with two, as the seed
        chooses.
        """
        hosts, processes = ((3, 3), (3, 2), (4, 2))[seed % 3]
        return replace(self, nodes=hosts * processes, processes=processes, spares=0, hints=True)

    def host_of(self, name: str) -> str:
        """Returns the name of the host on which the node `name` runs. A host is named after its first node."""
        return f"n{(int(name[1:]) - 1) // self.processes * self.processes + 1}"

    def datacenter_of(self, machine: str) -> str:
        return "" if self.datacenters == 1 else f"dc{(int(machine[1:]) - 1) % self.datacenters + 1}"

    @property
    def sync_mode(self) -> SyncMode:
        return "batch" if self.power else "periodic"

    def __str__(self) -> str:
        nodes = f"{self.nodes}+{self.spares}" if self.spares else f"{self.nodes}"
        where = f" in {self.datacenters} data centres" if self.datacenters > 1 else ""
        where += f" on {self.nodes // self.processes} hosts" if self.processes > 1 else ""
        return f"{nodes} nodes{where}, {self.sync_mode:8}"
