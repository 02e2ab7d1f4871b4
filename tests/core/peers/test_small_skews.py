"""V7: from a second of skew on, a node uses the time of the others and says so, but goes on taking writes."""

from __future__ import annotations

import random

import msgspec
import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import error

from ringwise.core.consistency import ALL, LINEARIZABLE, ONE
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import ClockSkewed
from ringwise.core.operations.working_copy import NX
from ringwise.core.peers.clock_skew import INTERVAL_MS
from ringwise.core.peers.messages import Time

FOLLOWS = "this node goes by that time"
UNDECIDED = "no majority tells which of the two is wrong"


class Machines(Cluster):
    """Each letter of `racks` is a node, and names its machine. `ahead_ms` has the wrong clocks, by machine."""

    def __init__(self, racks="abc", **ahead_ms):
        self.racks, self.ahead_ms = racks, ahead_ms
        super().__init__(len(racks))

    def _start(self, member, document, store):
        members = [
            msgspec.structs.replace(each, rack=rack) for each, rack in zip(document.members, self.racks, strict=True)
        ]
        return super()._start(member, msgspec.structs.replace(document, members=members), store)

    def begin(self, node):
        node.begin(self.wall_ms + self.ahead_ms.get(self.racks[node.id[0] - 1], 0), self.now_ms)

    def set_clocks(self, **ahead_ms):
        self.ahead_ms = ahead_ms
        self.pass_time(10)

    def wait(self, ms):
        for _ in range(int(ms) // 500):
            self.pass_time(500)

    def errors_ms(self):
        return [node.wall_ms - self.wall_ms for node in self.nodes]

    def told(self):
        return {node.name: each.message for node in self.nodes for each in node.conditions.all()}

    def do(self, operation, *arguments):
        """Returns the record that an operation has left or found."""
        heard = Heard()
        operation(*arguments, heard, 0)
        self.run()
        outcome, result = heard.outcomes[0]
        assert outcome != "failed", result
        return result[1] if outcome == "updated" else result

    def values(self, key):
        return {reading.value_of(self.do(node.get, key, ALL), node.wall_ms) for node in self.nodes}

    def lock(self, node, name, end_ms=0):
        """Tries to take the lock, and returns its holder."""
        return reading.value_of(self.do(node.update, b"lock", "set_if", (NX, b"", name, end_ms, 0, 0), LINEARIZABLE), 0)

    def answer(self, node, peer, there_ms, back_ms, stale_ms=0):
        """The peer's answer arrives now, after these times on its ways. It tells a time that was `stale_ms` old."""
        told_ms = peer.now.machine_ms - back_ms - stale_ms
        node.receive(self.links[node.id, peer.id], Time(self.now_ms - there_ms - back_ms, told_ms, 0, told_ms))


def skewed(racks, from_start=True, **ahead_ms):
    cluster = Machines(racks, **(ahead_ms if from_start else {}))
    cluster.pass_time(10)
    cluster.set_clocks(**ahead_ms)
    return cluster


@pytest.mark.parametrize("from_start", [True, False])
@pytest.mark.parametrize("skew_ms", [20_000, -20_000, 1_000, -1_000])
@pytest.mark.parametrize(("racks", "wrong"), [("abc", "a"), ("abcde", "ab"), ("aaaabc", "a")])
def test_a_key_lives_for_its_time_through_every_node(racks, wrong, skew_ms, from_start):
    cluster = skewed(racks, from_start, **dict.fromkeys(wrong, skew_ms))
    assert set(cluster.errors_ms()) == {0}
    right = ", ".join(node.name for node, rack in zip(cluster.nodes, racks, strict=True) if rack not in wrong)
    where = f"{abs(skew_ms) // 1000} s {'ahead of' if skew_ms > 0 else 'behind'} that of {right}"
    names = [node.name for node, rack in zip(cluster.nodes, racks, strict=True) if rack in wrong]
    assert cluster.told() == dict.fromkeys(names, f"this machine's clock is {where}; {FOLLOWS}")
    assert not any(each.severe for each in cluster.nodes[0].conditions.all())
    writers = {b"wrong": cluster.nodes[0], b"right": cluster.nodes[-1]}
    for key, node in writers.items():
        cluster.do(node.write, key, Write(value=b"v", expiry_ms=node.wall_ms + 1_000), ALL)
    for ms, value in (990, b"v"), (20, None):
        cluster.pass_time(ms)
        assert [cluster.values(key) for key in writers] == [{value}] * 2
    cluster.set_clocks()
    assert set(cluster.errors_ms()) == {0} and not cluster.told()


def test_clocks_that_are_wrong_in_both_directions_follow_the_one_in_the_middle():
    cluster = skewed("abcde", a=20_000, b=-5_000)
    assert set(cluster.errors_ms()) == {0} and cluster.told().keys() == {"n1", "n2"}


@pytest.mark.parametrize("racks", ["ab", "aabb", "abcd"])
@pytest.mark.parametrize("skew_ms", [20_000, -20_000])
def test_two_halves_go_by_the_slower_clock_and_all_say_that_nobody_can_tell(racks, skew_ms):
    cluster = skewed(racks, **dict.fromkeys(racks[: len(racks) // 2], skew_ms))
    assert set(cluster.errors_ms()) == {min(0, skew_ms)}
    assert [UNDECIDED in text for text in cluster.told().values()] == [True] * len(racks)
    for node in cluster.nodes:
        cluster.do(node.put, b"k", b"v", ALL)


@pytest.mark.parametrize(
    ("racks", "wrong", "refusing"), [("abc", "a", 1), ("ab", "a", 1), ("aabb", "a", 0), ("aaaabc", "a", 0)]
)
def test_only_a_node_that_is_far_from_most_members_refuses_writes(racks, wrong, refusing):
    cluster, heard = skewed(racks, **{wrong: 600_000}), Heard()
    assert set(cluster.errors_ms()) == {0}
    for index, node in enumerate(cluster.nodes):
        node.put(b"k%d" % index, b"v", ONE, heard, index)
        cluster.run()
    assert all(isinstance(error(heard, index), ClockSkewed) for index in range(refusing))
    assert all(heard.outcomes[index][0] == "stored" for index in range(refusing, len(racks)))


def test_a_clock_near_the_limit_does_not_change_sides():
    cluster, corrected = skewed("abc"), []
    for skew_ms in (800, 1_000, 800, 400, 800):
        cluster.set_clocks(a=skew_ms)
        corrected.append((cluster.errors_ms()[0] == 0, bool(cluster.told())))
    assert corrected == [(each, each) for each in (False, True, True, False, False)]


@pytest.mark.parametrize("racks", ["ab", "abc", "aabbcc", "abcde"])
@pytest.mark.parametrize("step_ms", [5_000, -5_000])
def test_all_nodes_follow_when_all_clocks_are_set(racks, step_ms):
    cluster = skewed(racks, from_start=False, **dict.fromkeys(racks, step_ms))
    assert set(cluster.errors_ms()) == {step_ms} and not cluster.told()


@pytest.mark.parametrize("racks", ["ab", "abc"])
@pytest.mark.parametrize("ways_ms", [(1_990, 0), (0, 1_990)])
def test_a_link_that_is_slow_in_one_direction_makes_no_clock_wrong(racks, ways_ms):
    cluster = Machines(racks)  # No quick answer has ever come.
    node, *peers = cluster.nodes
    for peer in peers * 3:
        cluster.answer(node, peer, *ways_ms)
        assert node.wall_ms == cluster.wall_ms and not cluster.told()


def test_slow_answers_neither_end_a_correction_nor_shake_the_time():
    cluster, chance = skewed("abc", a=1_200), random.Random(1)
    node, *peers = cluster.nodes
    for peer in peers * 20:
        cluster.answer(node, peer, chance.randrange(200, 1_000), chance.randrange(1_000))
        assert node.wall_ms == cluster.wall_ms and cluster.told()


@pytest.mark.parametrize("racks", ["ab", "abc"])
def test_an_old_time_from_a_long_turn_makes_no_clock_wrong(racks):
    cluster = skewed(racks)
    node, *peers = cluster.nodes
    for _ in range(3):
        for peer in peers:
            cluster.answer(node, peer, 1, 1, stale_ms=3_000)
        assert node.wall_ms == cluster.wall_ms and not cluster.told()
        cluster.run()


@pytest.mark.parametrize("racks", ["ab", "abc"])
@pytest.mark.parametrize("pause_ms", [1_200, 1_990, 4_000])
def test_a_paused_node_reads_old_questions_and_answers_and_no_clock_is_wrong(racks, pause_ms):
    cluster = skewed(racks)
    late, *others = cluster.nodes
    changes = []
    for node in cluster.nodes:
        node.conditions.set = lambda *condition, **_: changes.append(condition)
        node._skew.was_set()
        node.end_turn()
    for node in others:
        cluster.carry(cluster.links[late.id, node.id])
        node.end_turn()
    cluster.pass_time(pause_ms)
    assert set(cluster.errors_ms()) == {0} and not changes


def test_a_process_that_is_down_does_not_vote_for_its_machine():
    cluster = skewed("aabbcc", b=-20_000)
    cluster.die(2)
    cluster.set_clocks()
    cluster.set_clocks(c=-20_000)
    cluster.wait(INTERVAL_MS)
    assert set(cluster.errors_ms()) == {0} and cluster.told().keys() == {"n5", "n6"}


def test_a_node_that_is_cut_off_keeps_the_time_of_the_others():
    cluster = skewed("abc", a=20_000)
    for other in cluster.nodes[1:]:
        cluster.cut(cluster.nodes[0], other)
    cluster.wait(5_000)
    assert cluster.errors_ms()[0] == 0


def assert_lock_lasts(cluster, until_ms):
    cluster.wait(until_ms - cluster.wall_ms - 100)
    assert {cluster.lock(node, b"second") for node in cluster.nodes} == {b"first"}
    cluster.wait(1_000)
    assert cluster.lock(cluster.nodes[0], b"second") == b"second"


@pytest.mark.parametrize("skew_ms", [20_000, -20_000])
@pytest.mark.parametrize("taker", [0, 1])
def test_a_lock_lasts_for_its_time_and_no_longer(skew_ms, taker):
    cluster = skewed("abc", from_start=False, a=skew_ms)
    node = cluster.nodes[taker]
    assert cluster.lock(node, b"first", node.wall_ms + 3_000) == b"first"
    assert_lock_lasts(cluster, cluster.wall_ms + 3_000)


def test_a_lock_lasts_whose_end_a_slow_clock_has_computed_before_the_first_comparison():
    cluster = Machines("abc", a=-5_000)
    node = cluster.nodes[0]
    assert cluster.errors_ms()[0] == -5_000
    assert cluster.lock(node, b"first", node.wall_ms + 3_000) == b"first"
    assert cluster.errors_ms()[0] == 0
    assert_lock_lasts(cluster, cluster.wall_ms + 3_000)


@pytest.mark.parametrize(("racks", "slow"), [("ab", "a"), ("abc", "ab")])
def test_a_lock_lasts_when_the_slow_clocks_that_its_node_has_followed_are_set_right(racks, slow):
    cluster = skewed(racks, **dict.fromkeys(slow, -5_000))
    node, end_ms = cluster.nodes[-1], cluster.wall_ms + 3_000
    assert cluster.lock(node, b"first", node.wall_ms + 3_000) == b"first"
    cluster.set_clocks()
    assert_lock_lasts(cluster, end_ms)
