"""The policy of `ringwise autoscale`, and the rates that it gets."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringwise.admin.autoscaling.layout import Layout
from ringwise.admin.autoscaling.observer import usage_between
from ringwise.admin.autoscaling.policy import Decision, Limits, Policy, Resources

LIMITS = Limits(3, 12, Resources(1000, 1, 100), grow_after_s=30, shrink_after_s=300, cool_down_s=60)
IDLE, BUSY = Resources(0, 0, 0), Resources(850, 0, 0)


def lasting(usage: list[Resources], copies: int = 3, down: Sequence[str] = (), unmeasured: int = 0) -> Decision:
    policy, nodes = Policy(LIMITS, 0), len(usage) + unmeasured
    assert not policy.decide(0, Layout([""] * nodes, copies), dict(enumerate(usage)), copies, down).change
    return policy.decide(1000, Layout([""] * nodes, copies), dict(enumerate(usage)), copies, down)


@pytest.mark.parametrize(
    ("usage", "change", "words"),
    [
        ([BUSY] * 3, 1, "85% of their capacity for requests"),
        ([Resources(0, 1, 0)] * 3, 2, "processor time"),
        ([Resources(0, 0, 900)] * 3, 3, "disk space"),
        ([BUSY] * 11, 1, "above 80%"),
        ([BUSY] * 12, 0, "--max is 12"),
        ([BUSY] * 13, -1, "--max is 12"),
        ([IDLE] * 2, 1, "--min is 3"),
        ([IDLE] * 3, 0, "--min is 3"),
        ([IDLE] * 9, -1, "below 50%"),
        ([Resources(0, 0, 40)] * 4, 0, "right size"),
        ([BUSY, IDLE, IDLE, IDLE], 0, "only some nodes are busy"),
    ],
)
def test_decisions(usage: list[Resources], change: int, words: str) -> None:
    decision = lasting(usage)
    assert decision.change == change and words in decision.reason + decision.load


def test_what_prevents_a_drain() -> None:
    assert lasting([IDLE] * 5, copies=5).change == 0
    assert lasting([IDLE] * 5, down=["n1"]).change == 0
    assert lasting([IDLE] * 13, down=["n1"]).change == 0
    assert lasting([IDLE] * 5, unmeasured=1).change == 0
    assert lasting([], unmeasured=5).change == 0


def test_a_cluster_grows_while_a_member_is_down() -> None:
    assert lasting([BUSY] * 2, down=["n1"], unmeasured=1).change == 1


@pytest.mark.parametrize(
    ("pattern", "times"), [([BUSY], [60, 120, 180, 240, 300]), ([IDLE], [300]), ([BUSY, BUSY, BUSY, IDLE], [])]
)
def test_a_change_needs_a_lasting_reason_and_a_cool_down(pattern: list[Resources], times: list[int]) -> None:
    policy = Policy(LIMITS, 0)
    loads = {10 * step: [pattern[step % len(pattern)]] * 4 for step in range(35)}
    assert [
        now_s
        for now_s, usage in loads.items()
        if policy.decide(now_s, Layout([""] * 4, 3), dict(enumerate(usage)), 3, ()).change
    ] == times


@given(st.integers(3, 12), st.integers(0, 20_000), st.integers(0, 2000))
def test_under_a_steady_load_no_change_is_taken_back(nodes: int, requests: int, size: int) -> None:
    sizes = [nodes]
    for _ in range(12):
        nodes += lasting([Resources(requests / nodes, 0, size / nodes)] * nodes).change
        sizes.append(nodes)
    assert sizes in (sorted(sizes), sorted(sizes, reverse=True))
    assert 3 <= sizes[-1] == sizes[-2] <= 12


def in_racks(racks: str, requests: float) -> Decision:
    """Each letter is the rack of a node. Each of three racks has all slots, so its nodes share these requests."""
    policy, usage = Policy(LIMITS, 0), [Resources(requests / racks.count(rack), 0, 0) for rack in racks]
    return [policy.decide(now_s, Layout(racks, 3), dict(enumerate(usage)), 3, ()) for now_s in (0, 1000)][-1]


@pytest.mark.parametrize(
    ("racks", "requests", "change", "words"),
    [
        ("abc", 850, 3, "3 nodes use 85%"),
        ("abca", 850, 2, "the fullest 2 of 4 nodes use 85%"),
        ("abcabc", 700, 0, "right size"),
        ("abcabc", 400, -1, "below 50%"),
        ("aabbc", 0, 0, "the only one in its rack"),
    ],
)
def test_with_three_racks_the_smallest_one_decides(racks: str, requests: int, change: int, words: str) -> None:
    decision = in_racks(racks, requests)
    assert decision.change == change and words in decision.reason + decision.load


@given(st.integers(3, 12), st.integers(0, 4000))
def test_with_three_racks_no_change_is_taken_back_and_no_node_stays_overloaded(nodes: int, requests: int) -> None:
    sizes = [nodes]
    for _ in range(12):
        sizes.append(sizes[-1] + in_racks(("abc" * 4)[: sizes[-1]], requests).change)
    assert sizes in (sorted(sizes), sorted(sizes, reverse=True))
    assert sizes[-1] == 12 or requests / (sizes[-1] // 3) <= 800


def test_a_restart_gives_no_rate() -> None:
    fields = ("server_time_usec", "uptime_in_seconds", "total_commands_processed", "used_cpu_user", "used_cpu_sys")
    before = dict(zip(fields, ("0", "50", "100", "1", "1"), strict=True))
    after = dict(zip(fields, ("2000000", "52", "300", "1.5", "1.5"), strict=True))
    assert usage_between(before, after | {"disk_bytes": "7"}) == Resources(100, 0.5, 7)
    for field in fields[:3]:
        assert usage_between(before, after | {field: "0"}) is None
