"""A large RENAME (V11) on simulated disks, while nodes lose power."""

import random
from collections import deque
from functools import partial

import pytest
from tests.server.racing import encoded, parsed

from ringwise.core.data.collections import building, collection_sync
from ringwise.core.replica import staged_copies
from ringwise.server.execute import large_copies
from ringwise.sim.machine import Countdown
from ringwise.sim.scenario import Scenario
from ringwise.sim.simulator import Simulation
from ringwise.sim.small_ring import small_ring
from ringwise.sim.small_trees import small_trees

MEMBERS = [f"m{number}" for number in range(60)]


class Caller:
    """One line on one connection."""

    number, open = 0, deque()

    def __init__(self, machine, line):
        self._data, self._count, self.replies = b"", line.count(";") + 1, []
        machine.connect(self).send(encoded(line))

    def received(self, _connection, data):
        self._data += data
        self.replies = parsed(self._data)[self._count - 1 :]

    def disconnected(self, _connection, reason):
        self.replies = self.replies or [f"-{reason}"]


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(building, "PART_BYTES", 2_000)
    monkeypatch.setattr(building, "RUN_BYTES", 2_000)
    monkeypatch.setattr(collection_sync, "SENT_WHOLE_MAX", 1_000)
    monkeypatch.setattr(large_copies, "FROM_BYTES", 1_000)
    monkeypatch.setattr(staged_copies, "LOGGED_BYTES_MAX", 3_000)
    with small_ring(), small_trees(200):
        yield


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(each, marks=pytest.mark.long) for each in range(6, 120))])
def test_the_target_is_whole_or_untouched(seed):
    rng, kind = random.Random(seed), ("tagged", "plain", "linearizable")[seed % 3]
    scenario = Scenario(
        nodes=rng.choice((3, 4)),
        power=True,
        witnessed=False,
        memtable_bytes=20_000,
        cache_bytes=5_000,
        hints=True,
        repairs=True,
    )
    simulation = Simulation(seed, scenario, rng)
    simulation.form()
    machines, scheduler = simulation.cluster.machines, simulation.cluster.scheduler
    source, target = ("{k}a", "{k}b") if kind == "tagged" else "ab"

    def ask(line):
        for _ in range(40):
            caller = Caller(rng.choice(machines), line)
            assert scheduler.run_until(lambda: caller.replies, 20_000, 5)  # noqa: B023 - it is called at once
            if not isinstance(reply := caller.replies[0], str):
                return reply
            scheduler.run(scheduler.now_ms + 250)
        raise AssertionError(reply)

    def cut_power(victims):
        for machine in victims:
            scheduler.after(0, machine.crash, True)

    ask("ZADD all " + " ".join(f"{score} {name}" for score, name in enumerate(MEMBERS)))
    assert ask(f"ZRANGESTORE {source} all 0 -1") == len(MEMBERS)
    ask(f"RW.AT {'linearizable' if kind == 'linearizable' else 'quorum'} ZADD {target} 1 old")
    scheduler.run(scheduler.now_ms + 50)
    renaming = Caller(rng.choice(machines), f"RENAME {source} {target}")
    if rng.random() < 0.8:  # the last steps are short
        assert scheduler.run_until(lambda: any(each.node.bucket.staged for each in machines), 5_000, 0.5)
    first = rng.choice(machines)
    first.countdown = Countdown("send", rng.randint(1, 12), partial(cut_power, rng.choice(([first], machines))))
    assert scheduler.run_until(lambda: renaming.replies and not first.up, 20_000)
    for machine in machines:
        machine.start()
    reads = [f"ZRANGE {key} 0 -1" for key in (source, target)]
    found = ask(";".join(["RW.CONSISTENCY strong", "MULTI", *reads, "EXEC"])) if kind == "tagged" else None
    last = [ask(f"RW.AT all {each}") for each in reads]
    allowed = [[[], MEMBERS]]
    if renaming.replies != ["OK"]:
        allowed += [[MEMBERS, ["old"]], *[[MEMBERS, MEMBERS]] * (kind != "tagged")]
    assert last in allowed and found in (None, last) and not simulation.violations
