"""In histories with changes of the members, a node drops only slots of which another node has all that it has (T4)."""

from __future__ import annotations

from dataclasses import replace

import pytest
from sim.checks.anti_entropy import live_records
from sim.machine import Machine
from tests.running.seeds import find_seed
from tests.sim.move_faults import slot_is_dropped_without_a_proof
from tests.sim.planted import SEEDS_MAX, run_short
from tests.sim.scenarios import NETWORK, WRITES

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import is_memory_row
from ringwise.core.data.merging.versions import merge
from ringwise.core.data.record import is_intact
from ringwise.core.rebalancing.surplus_copies import SurplusCopies

# Without hints, an earlier owner is often the only one that has a write.
LONE_WRITES = replace(
    NETWORK,
    spares=2,
    hints=False,
    faults=("partition", "one way", "loss"),
    mix=replace(WRITES, kinds=(("set", 1),), levels=(("one", 1),), keys=300, stampede=0.0),
)


class Drops:
    """Looks at all machines in the step of each drop."""

    def __init__(self, patch):
        self.machines, self.records, self.unproved = [], 0, []
        make, approve = Machine.__init__, SurplusCopies._approve

        def made(machine, *arguments, **named):
            make(machine, *arguments, **named)
            self.machines.append(machine)

        def approved(copies, *arguments):
            slots = approve(copies, *arguments)
            self._judge(copies, set(slots))
            return slots

        patch.setattr(Machine, "__init__", made)
        patch.setattr(SurplusCopies, "_approve", approved)

    def _judge(self, copies, slots):
        running = [each for each in self.machines if each.node is not None]
        (donor,) = [each for each in running if each.node.maintenance.surplus_copies is copies]
        others = [live_records(each) for each in running if each is not donor]
        are_all_up = all(each.node is not None or each.spare for each in self.machines)
        for row_key, record in live_records(donor).items():
            if slot_of_row(row_key) in slots and not is_memory_row(row_key):
                self.records += 1
                theirs = [each[row_key] for each in others if row_key in each]
                is_known = are_all_up and all(map(is_intact, [record, *theirs]))
                if is_known and not any(each[:8] in (record[:8], merge(each, record)[:8]) for each in theirs):
                    self.unproved.append(row_key)

    def run(self, seed):
        self.machines.clear()
        return run_short(seed, LONE_WRITES)


@pytest.mark.long
def test_slots_are_dropped_and_none_has_the_last_copy_of_a_write(monkeypatch):
    drops = Drops(monkeypatch)
    for seed in (1, 2, 3):
        assert drops.run(seed).violations == []
    assert drops.records and not drops.unproved


@pytest.mark.long
def test_a_drop_without_a_proof_is_found(monkeypatch):
    drops = Drops(monkeypatch)
    slot_is_dropped_without_a_proof(monkeypatch)
    assert find_seed(lambda seed: bool(drops.run(seed) and drops.unproved), range(1, SEEDS_MAX + 1)) is not None
