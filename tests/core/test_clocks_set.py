"""V7, R7: the clocks of most members were wrong, and are set right."""

from __future__ import annotations

from dataclasses import replace
from itertools import count

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT, Moves

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, LINEARIZABLE, ONE, QUORUM
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import StampTooFar
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.conditional import EQUAL
from ringwise.core.operations.working_copy import NX

DAY_MS = 86_400_000
COLLECTING = replace(FORGETFUL, collect_after_ms=10, collect_interval_ms=10)
with_and_without_restarts = pytest.mark.parametrize("restart", [False, True], ids=["running", "restarted"])


class Clocks(Moves):
    """Nodes with a clock each."""

    def __init__(self, nodes=3, config=FORGETFUL):
        self.ahead_ms = {}
        self.runs = count()
        super().__init__(nodes, config)
        self.pass_time(10)

    def begin(self, node):
        node.begin(self.wall_ms + self.ahead_ms.get(node.id, 0), self.now_ms)

    def wait(self, ms):
        for _ in range(ms // 500):
            self.pass_time(500)

    def set_clocks(self, ahead_ms, nodes=None, restart=False):
        """One after another."""
        for node in list(nodes or self.nodes):
            self.ahead_ms[node.id] = ahead_ms
            if restart:
                started = self.restart(node, node.member.peer_port)
                started.shared.dots.renew(next(self.runs).to_bytes(4, "big"))
                started.clock.last = node.clock.last
                self.heal()
            self.wait(500)
        self.wait(2_500)

    def go_ahead(self):
        self.set_clocks(DAY_MS, self.nodes[: len(self.nodes) // 2 + 1], restart=True)

    def do(self, operation, *arguments):
        """The record that an operation has left or found."""
        heard = Heard()
        operation(*arguments, heard, 0)
        self.run()
        self.until(lambda: 0 in heard.outcomes)
        outcome, result = heard.outcomes[0]
        if outcome == "failed":
            raise result
        return result[1] if outcome == "updated" else result

    def value(self, key=KEY):
        return reading.value_of(self.do(self.nodes[0].get, key, ALL), self.wall_ms)

    def lock(self, node, name, ttl_ms=30_000):
        """Tries to take the lock, and returns its holder."""
        arguments = NX, b"", name, node.wall_ms + ttl_ms, 0, 0
        return reading.value_of(self.do(node.update, KEY, "set_if", arguments, LINEARIZABLE), 0)


@with_and_without_restarts
@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
def test_keys_from_the_future_can_be_used_and_other_keys_follow_the_wall_clock(nodes, restart):
    cluster = Clocks(nodes)
    cluster.go_ahead()
    cluster.do(cluster.nodes[0].put, KEY, OLD, QUORUM)
    cluster.set_clocks(0, restart=restart)
    assert cluster.value() == OLD
    for node in cluster.nodes:
        assert not node.conditions.all()
        context = versions.context_of(cluster.do(node.put, KEY, NEW, ALL))
        cluster.do(node.write, KEY, Write(b"1", context=context), ALL)
        cluster.do(node.update, KEY, "increment", (b"1", 0), ALL)
        assert cluster.value() == b"2"
        cluster.do(node.update, KEY, "delete", (), ALL)
        assert cluster.value() is None
        assert wall_of(versions.max_stamp(cluster.do(node.put, b"other", NEW, ALL))) == cluster.wall_ms
    owner = cluster.by_id[node.topology.owners[SLOT][0]]
    with pytest.raises(StampTooFar):  # a client cannot bring the future to another key
        cluster.do(owner.write, b"{k}other", Write(b"1", context=context), ALL)


@pytest.mark.parametrize("step_ms", [DAY_MS, -DAY_MS])
def test_running_nodes_follow_when_all_clocks_are_set(step_ms):
    cluster = Clocks()
    cluster.set_clocks(step_ms)
    for node in cluster.nodes:
        assert cluster.write(node, NEW, ALL) and node.wall_ms == cluster.wall_ms + step_ms


def test_a_node_says_so_whenever_its_writes_fail():
    cluster = Clocks(4)
    for ahead_ms in (DAY_MS, 0):
        for number in range(4):
            cluster.set_clocks(ahead_ms, [cluster.nodes[number]], restart=bool(ahead_ms))
            for node in cluster.nodes:
                assert cluster.write(node, NEW, ALL) or node.conditions.all()
    assert not any(node.conditions.all() for node in cluster.nodes)


def missed_by_the_last_node(config):
    cluster = Clocks(config=config)
    cluster.go_ahead()
    cluster.split(cluster.nodes[2])
    assert cluster.write(cluster.nodes[0], OLD, QUORUM)
    cluster.set_clocks(0)
    cluster.heal()
    cluster.wait(2_500)
    return cluster


@pytest.mark.parametrize("value", [NEW, None])
def test_an_owner_that_missed_a_write_from_the_future_replaces_it(value):
    cluster = missed_by_the_last_node(FORGETFUL)
    if value:
        cluster.do(cluster.nodes[2].put, KEY, value, QUORUM)
    else:
        cluster.do(cluster.nodes[2].update, KEY, "delete", (), QUORUM)
    assert cluster.value() == value


@pytest.mark.parametrize(
    "config",
    [NodeConfig(repair_interval_ms=0), NodeConfig(hints_max=0, repair_interval_ms=1_000)],
    ids=["hint", "repair"],
)
def test_an_owner_gets_a_write_from_the_future_that_it_missed(config):
    cluster = missed_by_the_last_node(config)
    cluster.until(lambda: cluster.shows(OLD, cluster.nodes[2], ONE))
    assert wall_of(cluster.nodes[2].clock.last) == cluster.wall_ms


def test_a_key_from_the_future_moves():
    cluster = Clocks(4)
    cluster.go_ahead()
    cluster.do(cluster.by_id[cluster.owners[0].id].put, KEY, OLD, LINEARIZABLE)
    cluster.set_clocks(0)
    planned = [cluster.by_id[node.id] for node in (*cluster.owners[:2], *cluster.others)]
    cluster.move(*planned)
    cluster.until(cluster.is_quiescent)
    assert OLD in planned[-1].store.find(SLOT, planned[-1].bucket.row_key(KEY))


def test_the_later_write_of_a_key_from_the_future_wins_across_a_partition():
    cluster = Clocks()
    cluster.go_ahead()
    a, _, c = cluster.nodes
    cluster.do(a.put, KEY, OLD, ALL)
    cluster.set_clocks(0)
    cluster.split(c)
    for _ in range(3):
        cluster.do(a.put, KEY, OLD, QUORUM)
    cluster.pass_time(10)
    cluster.do(c.put, KEY, NEW, ONE)
    cluster.heal()
    assert cluster.value() == NEW


def test_a_hash_from_the_future_expires_and_begins_anew():
    cluster = Clocks()
    cluster.go_ahead()
    node = cluster.nodes[0]

    def add(field):
        return set(reading.fields(cluster.do(node.update, KEY, "hash_set", (1 << 20, field, b"v"), ALL), node.wall_ms))

    add(b"a")
    cluster.set_clocks(0)
    cluster.do(node.update, KEY, "expire", (cluster.wall_ms + 1_000, 0), ALL)
    cluster.wait(500)
    assert add(b"b") == {b"a", b"b"}
    cluster.wait(1_000)
    assert add(b"c") == {b"c"}


@pytest.mark.parametrize("restarted", [1, 2])
def test_writes_go_on_after_tombstones_were_collected_in_the_future(restarted):
    cluster = Clocks(config=COLLECTING)
    cluster.go_ahead()
    cluster.do(cluster.nodes[0].put, KEY, OLD, ALL)
    cluster.do(cluster.nodes[0].update, KEY, "delete", (), ALL)
    cluster.until(lambda: any(node.maintenance.tombstones.collected for node in cluster.nodes))
    cluster.set_clocks(0, cluster.nodes[:restarted], restart=True)
    cluster.set_clocks(0)
    assert all(cluster.write(node, NEW, level) for level in (ALL, LINEARIZABLE) for node in cluster.nodes)


@with_and_without_restarts
def test_a_lock_from_the_future_is_released_and_taken_again(restart):
    cluster = Clocks()
    cluster.go_ahead()
    assert cluster.lock(cluster.nodes[0], b"holder") == b"holder"
    cluster.set_clocks(0, restart=restart)
    tokens = []
    for node in cluster.nodes:
        tokens.append(versions.max_stamp(cluster.do(node.get, KEY, LINEARIZABLE)))
        assert cluster.lock(node, b"other") == b"holder"
        cluster.do(node.update, KEY, "delete_if", (EQUAL, b"holder"), LINEARIZABLE)
        assert cluster.lock(node, b"holder", 1_000) == b"holder"
    assert tokens == sorted(set(tokens))
    cluster.wait(1_500)
    assert cluster.lock(cluster.nodes[0], b"other") == b"other"
    assert all(wall_of(node.clock.last) == cluster.wall_ms for node in cluster.nodes)


def test_no_linearizable_write_is_lost_when_all_clocks_are_set_back():
    """c keeps a state with a ballot from before. The states after it need greater ones."""
    cluster = Clocks()
    a, b, c = cluster.owners
    for _ in range(2):
        cluster.do(a.put, KEY, OLD, LINEARIZABLE)
    for _ in range(15):  # in steps for which no clock counts as skewed
        cluster.wall_ms -= 20_000
        cluster.pass_time(10)
    cluster.split(c)
    for value in (OLD, NEW):
        cluster.do(a.put, KEY, value, LINEARIZABLE)
    cluster.wall_ms += 300_000
    cluster.set_clocks(0, restart=True)
    cluster.split(cluster.by_id[a.id])
    assert cluster.shows(NEW, cluster.by_id[b.id], LINEARIZABLE)


def test_locks_end_although_a_member_went_down_in_the_future():
    cluster = Clocks()
    cluster.go_ahead()
    cluster.split(cluster.nodes[0])
    cluster.set_clocks(0)
    assert cluster.lock(cluster.nodes[1], b"first", 1_000) == b"first"
    cluster.wait(1_500)
    assert cluster.lock(cluster.nodes[1], b"second") == b"second"


@with_and_without_restarts
def test_a_long_lock_lasts_when_the_slow_clock_of_its_node_is_set_right(restart):
    cluster = Clocks(config=replace(FORGETFUL, collect_interval_ms=1_000, collect_after_ms=1_000))
    cluster.set_clocks(-25_000, cluster.nodes[:1])
    end_ms = cluster.wall_ms + 100_000
    assert cluster.lock(cluster.nodes[0], b"first", 100_000) == b"first"
    cluster.set_clocks(0, restart=restart)
    cluster.wait(end_ms - cluster.wall_ms - 500)
    assert cluster.lock(cluster.nodes[1], b"second") == b"first"
    cluster.wait(1_500)
    assert cluster.lock(cluster.nodes[1], b"second", 1_000) == b"second"
    cluster.wait(1_500)
    assert cluster.lock(cluster.nodes[1], b"third") == b"third", "later locks last no longer than they should"


def test_a_renewed_lock_lasts_when_a_fast_clock_is_set_right():
    cluster = Clocks()
    a, _, c = cluster.owners
    cluster.set_clocks(20_000, [c])
    cluster.lock(a, b"first")
    cluster.do(a.update, KEY, "expire", (a.wall_ms + 10_000,), LINEARIZABLE)
    cluster.set_clocks(0, [c])
    assert cluster.lock(a, b"second") == b"first"


@pytest.mark.parametrize("phase_ms", range(0, 2_000, 500))
def test_the_requests_of_a_node_that_returns_to_its_own_clock_are_not_taken_for_late(phase_ms):
    cluster = Clocks()
    cluster.go_ahead()
    cluster.wait(phase_ms)
    cluster.ahead_ms.clear()
    for _ in range(5):
        cluster.pass_time(10)
    sender = cluster.nodes[2]
    assert sender.wall_ms == cluster.wall_ms
    for number in range(10):  # other nodes propose for most of these keys
        arguments = NX, b"", NEW, 0, 0, 0
        assert reading.value_of(cluster.do(sender.update, b"%d" % number, "set_if", arguments, LINEARIZABLE), 0) == NEW
