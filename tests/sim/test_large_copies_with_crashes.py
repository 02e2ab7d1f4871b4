"""A large RENAME (V11) on simulated disks, while nodes lose power, while slots move, and in two data centres."""

import random
from collections import deque
from functools import partial
from urllib.parse import quote

import pytest
from sim.machine import Countdown
from sim.scenario import Scenario
from sim.simulator import Simulation
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.server.racing import encoded, parsed
from tests.sim.day import Day

from ringwise.core.data.collections import building, collection_sync
from ringwise.core.transfer import staged_copies
from ringwise.server.execute import large_copies

MEMBERS = [f"m{number}" for number in range(60)]
BOTH = "return {redis.call('ZRANGE', KEYS[1], 0, -1), redis.call('ZRANGE', KEYS[2], 0, -1)}"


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
    monkeypatch.setattr(building, "CHUNK_BYTES", 2_000)
    monkeypatch.setattr(building, "RUN_BYTES", 2_000)
    monkeypatch.setattr(collection_sync, "SENT_WHOLE_MAX", 1_000)
    monkeypatch.setattr(large_copies, "FROM_BYTES", 1_000)
    monkeypatch.setattr(staged_copies, "LOGGED_BYTES_MAX", 3_000)
    with small_ring(), small_trees(200):
        yield


@pytest.mark.parametrize("is_busy", [True, False], ids=["busy", "quiet"])
@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(each, marks=pytest.mark.long) for each in range(6, 120))])
def test_a_rename_is_whole_or_absent(seed, is_busy):
    """If the source is busy, its first member becomes the last one during the copy, which is then amended."""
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
    members = MEMBERS
    if is_busy:
        assert scheduler.run_until(
            lambda: any(each.node.transfer.copying.local._copies for each in machines), 5_000, 0.5
        )
        writer = Caller(rng.choice(machines), f"ZADD {source} XX CH 99 m0")
        assert scheduler.run_until(lambda: writer.replies, 5_000, 0.5)
        members = {0: MEMBERS, 1: [*MEMBERS[1:], "m0"]}[writer.replies[0]]
    if rng.random() < 0.8:  # the last steps are short
        staged = [each.node.bucket.staged for each in machines]
        assert scheduler.run_until(lambda: any(staged) or renaming.replies, 5_000, 0.5)
    first = rng.choice(machines)
    first.countdown = Countdown(
        "send",
        rng.randint(1, (12 if kind == "tagged" else 24) * (1 + is_busy)),
        partial(cut_power, rng.choice(([first], machines))),
    )
    assert scheduler.run_until(lambda: renaming.replies and not first.up, 60_000)
    for machine in machines:
        machine.start()
    reads = [f"ZRANGE {key} 0 -1" for key in (source, target)]
    found = ask(f"RW.AT strong EVAL_RO {quote(BOTH)} 2 {source} {target}")
    last = [ask(f"RW.AT all {each}") for each in reads]
    allowed = [[[], members]]
    if renaming.replies != ["OK"]:
        allowed.append([members, ["old"]])
    assert last in allowed and found == last and not simulation.violations


def rename_to_and_fro(day, names, level, is_enough):
    """Returns the name that the sorted set has at the end. No node fails, so each RENAME is done or refused."""
    source, target = names
    day.call(day.machines[0], "ZADD", source, *[word for pair in enumerate(MEMBERS) for word in pair])
    done = 0
    while not (done and is_enough()):
        reply = day.call(day.rng.choice(day.machines[::2]), "RW.AT", level, "RENAME", source, target)
        assert reply == b"OK" or str(reply).startswith("TRYAGAIN"), reply
        if reply == b"OK":
            source, target, done = target, source, done + 1
        day.wait(day.rng.choice((1, 30, 200)))
    return source


def expect_at_each_owner(day, names, last):
    def shows(machine, name):
        expected = [each.encode() for each in MEMBERS] if name == last else []
        return day.call(machine, "RW.AT", "one", "ZRANGE", name, 0, -1) == expected

    for machine in day.cluster.members:
        for _ in range(100):
            if all(shows(machine, name) for name in names):
                break
            day.wait(100)
        else:
            pytest.fail(f"{machine.name} has other members")


NAMES = pytest.mark.parametrize("names", ["ab", ("{k}a", "{k}b")], ids=["plain", "tagged"])


@NAMES
@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 5))])
def test_it_is_renamed_while_its_owners_change(seed, names):
    day = Day(seed=seed, spares=1, memtable_bytes=20_000, cache_bytes=5_000, hints=True)
    first, second, _, new = day.machines
    new.join(first.name)
    day.until(lambda: len(first.node.topology.members) == 4)
    day.ask(first, lambda then: first.node.topology_requests.set_weight(second.name, 0.0, then))
    last = rename_to_and_fro(day, names, "quorum", lambda: len(first.node.topology.members) == 3)
    second.spare = True
    expect_at_each_owner(day, names, last)


@NAMES
def test_the_other_data_centre_catches_up_with_a_local_rename(names):
    day = Day(nodes=6, datacenters=2, memtable_bytes=20_000, cache_bytes=5_000, hints=True)
    expect_at_each_owner(day, names, rename_to_and_fro(day, names, "local_quorum", lambda: True))
