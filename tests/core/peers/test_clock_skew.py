"""V7: members tell one another the time, and a node whose clock a majority calls wrong takes no writes."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import error, value

from ringwise.core.consistency import ONE, QUORUM
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import ClockSkewed
from ringwise.core.node import Node
from ringwise.core.peers.clock_skew import INTERVAL_MS, ClockSkew
from ringwise.core.peers.messages import Time

TEN_MINUTES_MS = 600_000


class Skewed(Cluster):
    """The clock of the first node is off by `skew_ms`, from its start on."""

    def __init__(self, skew_ms: int, count: int = 3) -> None:
        self.skew_ms = skew_ms
        super().__init__(count)
        self.run()
        self.pass_time(INTERVAL_MS)

    def begin(self, node: Node) -> None:
        node.begin(self.wall_ms + (self.skew_ms if node.name == "n1" else 0), self.now_ms)


def told(node: Node) -> list[tuple[str, bool]]:
    return [(each.message, each.severe) for each in node.conditions.all()]


@pytest.mark.parametrize("skew_ms", [TEN_MINUTES_MS, -TEN_MINUTES_MS])
def test_a_node_whose_clock_is_off_refuses_writes_and_says_so_until_it_is_right(skew_ms: int) -> None:
    cluster, heard = Skewed(skew_ms), Heard()
    a, b, c = cluster.nodes
    where = "ahead of" if skew_ms > 0 else "behind"
    assert told(a) == [(f"this machine's clock is 600 s {where} that of n2, n3; this node takes no writes", True)]
    assert told(b) == told(c) == []
    b.write(b"k", Write(value=b"v", expiry_ms=cluster.wall_ms + TEN_MINUTES_MS // 2), QUORUM, heard, 2)
    cluster.run()
    a.put(b"k", b"v", ONE, heard, 0)
    a.update(b"k", "delete", (), QUORUM, heard, 1)
    cluster.run()
    assert all(isinstance(error(heard, index), ClockSkewed) for index in (0, 1))
    a.get(b"k", QUORUM, heard, 3)
    cluster.run()
    assert heard.outcomes[2][0] == "stored" and value(heard, 3) == b"v", "reads go on, by the others' time"
    cluster.skew_ms = 0
    cluster.pass_time(10)
    assert told(a) == []
    a.put(b"k", b"w", QUORUM, heard, 4)
    cluster.run()
    b.update(b"k", "delete", (), QUORUM, heard, 5)
    cluster.run()
    assert [heard.outcomes[index][0] for index in (4, 5)] == ["stored", "updated"], "at once, and it can be deleted"


def test_a_clock_that_is_set_while_the_node_runs_is_noticed_at_once_and_without_the_others() -> None:
    cluster, heard = Skewed(0), Heard()
    a = cluster.nodes[0]
    for other in cluster.nodes[1:]:
        cluster.cut(a, other)
    cluster.skew_ms = -TEN_MINUTES_MS
    cluster.pass_time(10)
    a.put(b"k", b"v", ONE, heard, 0)
    assert isinstance(error(heard, 0), ClockSkewed)


def test_in_a_large_cluster_peers_take_turns_while_their_clocks_agree(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.core.peers.clock_skew.ASKED_AT_ONCE", 2)
    cluster, asked, ask = Skewed(0, 7), [], ClockSkew.ask
    monkeypatch.setattr(ClockSkew, "ask", lambda self, link: asked.append((self, link.peer)) or ask(self, link))

    def asked_in_three_rounds() -> list[int]:
        asked.clear()
        for _ in range(3 * 20):
            cluster.pass_time(INTERVAL_MS / 20)
        return sorted(Counter(asked).values())

    assert asked_in_three_rounds() == [1] * 42
    cluster.skew_ms = -300
    cluster.pass_time(10)
    assert all(node.now.uncertainty_ms >= 300 for node in cluster.nodes), "at once"
    assert asked_in_three_rounds() == [1] * 30 + [3] * 12


def test_in_a_large_cluster_only_a_message_that_adds_uncertainty_causes_a_comparison(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("ringwise.core.peers.clock_skew.ASKED_AT_ONCE", 2)
    cluster, compared, compare = Skewed(0, 7), [], ClockSkew._compare
    monkeypatch.setattr(ClockSkew, "_compare", lambda self: compared.append(self) or compare(self))
    node, uncertainties = cluster.nodes[0], []
    for link, delay_ms in zip(node.peers.links.values(), (300, 200, 100, 300, 400, 100), strict=True):
        node.receive(link, Time(0.0, 0, cluster.wall_ms - delay_ms))
        uncertainties.append(node.now.uncertainty_ms)
    assert uncertainties == [300, 300, 300, 300, 400, 400] and len(compared) == 2


def test_old_frames_do_not_make_a_right_clock_wrong() -> None:
    """A node stands still, and then reads what the others had asked it."""
    cluster = Cluster()
    cluster.pass_time(3_000)
    *others, late = cluster.nodes
    for node in others:
        node._skew.was_set()
        node.end_turn()
    cluster.now_ms += 45_000
    cluster.wall_ms += 45_000
    for node in cluster.nodes:
        cluster.begin(node)
    for node in others:
        cluster.carry(cluster.links[node.id, late.id])
    assert (late.now.skew_ms, late.now.wall_ms) == (0, cluster.wall_ms)


def test_what_was_written_within_the_limit_can_be_deleted_anywhere() -> None:
    cluster, heard = Skewed(29_000), Heard()
    a, b, _ = cluster.nodes
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    b.update(b"k", "delete", (), QUORUM, heard, 1)
    cluster.run()
    b.get(b"k", QUORUM, heard, 2)
    cluster.run()
    assert [heard.outcomes[index][0] for index in (0, 1)] == ["stored", "updated"] and value(heard, 2) is None


def test_of_two_nodes_the_one_ahead_gives_in_and_both_say_so() -> None:
    cluster, heard = Skewed(TEN_MINUTES_MS, count=2), Heard()
    a, b = cluster.nodes
    assert told(a) == [("this machine's clock is 600 s ahead of that of n2; this node takes no writes", True)]
    assert told(b) == [
        ("this machine's clock is 600 s behind that of n1; no majority tells which of the two is wrong", False)
    ]
    b.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"


def test_a_clock_that_jumps_on_a_single_node_is_told() -> None:
    cluster, heard = Skewed(0, count=1), Heard()
    (a,) = cluster.nodes
    cluster.skew_ms = TEN_MINUTES_MS
    cluster.pass_time(10)
    assert told(a) == [
        ("this machine's clock is 600 s ahead of where it was; this node goes by the time before", False)
    ]
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"


@pytest.mark.parametrize("behind_ms", [0, 10_000])
def test_late_answers_do_not_add_to_the_work_of_each_comparison(behind_ms: int) -> None:
    """Each answer is compared with all remembered clocks. If lateness added to these, a busy cluster would get busier."""
    cluster, chance = Cluster(), random.Random(1)
    cluster.pass_time(3_000)
    node, peer, _ = cluster.nodes
    for late_ms in [0, *(chance.randrange(1_000) for _ in range(1_000))]:
        cluster.now_ms += 10
        cluster.wall_ms += 10
        cluster.begin(node)
        told_ms = cluster.wall_ms - behind_ms
        node.receive(cluster.links[node.id, peer.id], Time(cluster.now_ms - late_ms, told_ms, 0, told_ms))
    assert len(node._skew._recent_clocks) < 20
    assert node.now.uncertainty_ms >= behind_ms


def test_a_slow_clock_still_counts_after_it_has_become_skewed_and_was_set_right() -> None:
    cluster = Skewed(-29_500)
    for skew_ms in (-30_500, 0):
        cluster.skew_ms = skew_ms
        cluster.pass_time(2 * INTERVAL_MS)
    assert all(node.now.uncertainty_ms >= 29_000 for node in cluster.nodes)
