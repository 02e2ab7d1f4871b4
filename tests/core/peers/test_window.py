"""A peer that has much to do is no dead peer: large requests wait for it, small ones do not, and nothing is refused (B3)."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM
from ringwise.core.errors import Failure, Overloaded
from ringwise.core.node import Node
from ringwise.core.peers.link import Request
from ringwise.core.peers.messages import Write, WriteReply, decode
from ringwise.core.peers.window import HUGE_BYTES
from ringwise.wire.frame import FrameReader

LARGE = b"x" * 100_000
CONFIG = NodeConfig(window_bytes=200_000, queue_bytes_high=400_000, queue_bytes_max=1_000_000, repair_interval_ms=0)


def burst(cluster: Cluster, heard: Heard, count: int) -> Node:
    """One node takes so many large values in one turn, and nobody has answered yet."""
    node = cluster.nodes[0]
    for number in range(count):
        node.put(b"large:%d" % number, LARGE, QUORUM, heard, number)
        node.writes.seal()
    cluster.step(node)
    return node


def under_way(cluster: Cluster, node: Node) -> list[int]:
    """Bytes on the link to each other node."""
    return [sum(map(len, cluster.links[node.id, other.id].wire)) for other in cluster.nodes if other is not node]


def test_many_large_values_at_once_are_all_written_and_none_is_refused() -> None:
    cluster, heard = Cluster(config=CONFIG), Heard()
    node = burst(cluster, heard, 9)
    assert all(size < CONFIG.window_bytes + len(LARGE) + 1000 for size in under_way(cluster, node))
    cluster.run()
    assert [heard.outcomes[number][0] for number in range(9)] == ["stored"] * 9
    assert not node.peers.congested()


def test_a_small_write_does_not_wait_behind_the_large_ones() -> None:
    cluster, heard = Cluster(config=CONFIG), Heard()
    node = burst(cluster, heard, 9)
    node.put(b"small", b"v", QUORUM, heard, 100)
    cluster.step(node)
    cluster.deliver()
    for other in cluster.nodes[1:]:
        cluster.step(other)
    cluster.deliver()
    assert heard.outcomes[100][0] == "stored" and len(heard.outcomes) < 9


def test_a_small_write_that_has_waited_while_a_huge_one_was_made_passes_it() -> None:
    cluster, heard = Cluster(), Heard()
    node = cluster.nodes[0]
    node.put(b"huge", bytes(HUGE_BYTES), QUORUM, heard, 0)
    cluster.step(node)
    cluster.pass_time(100)
    node.put(b"small", b"v", QUORUM, heard, 1)
    cluster.run()
    assert list(heard.outcomes) == [1] and node.peers.congested()
    cluster.pass_time(10)
    assert heard.outcomes[0][0] == "stored" and not node.peers.congested()


def test_a_huge_write_goes_to_one_peer_first_and_to_the_other_even_if_that_one_hangs() -> None:
    cluster, heard = Cluster(), Heard()
    node, first, second = cluster.nodes[0], *sorted(cluster.nodes[1:], key=lambda each: each.id)
    node.put(b"huge", bytes(HUGE_BYTES), QUORUM, heard, 0)

    def has_it(other):
        return sum(map(len, cluster.links[node.id, other.id].wire)) > HUGE_BYTES

    sent = []
    for ms in (0, 10, 10, 10, 500):
        cluster.now_ms += ms
        cluster.step(node)
        node.run_timers()
        node.end_turn()
        sent.append((has_it(first), has_it(second)))
    assert sent[-2:] == [(True, False), (True, True)]


def test_b1_a_small_write_waits_behind_a_large_one_of_the_same_key() -> None:
    cluster, heard = Cluster(config=CONFIG), Heard()
    node = burst(cluster, heard, 9)
    node.put(b"large:8", b"small", QUORUM, heard, 100)
    cluster.step(node)
    sent: list[bytes] = []
    other = cluster.nodes[1]
    moving = True
    while moving:
        wire = b"".join(cluster.links[node.id, other.id].wire)
        sent += [message.chunk for message in FrameReader(decode).feed(wire) if isinstance(message, Write)]
        moving = cluster.deliver()
        for each in cluster.nodes:
            cluster.step(each)
    about = [chunk for chunk in sent if b"large:8" in chunk]
    assert [len(chunk) > len(LARGE) for chunk in about] == [True, False]


def test_a_peer_with_a_full_buffer_is_up_and_gets_what_waited() -> None:
    cluster, heard = Cluster(config=CONFIG), Heard()
    node = cluster.nodes[0]
    links = [cluster.links[node.id, other.id] for other in cluster.nodes[1:]]
    for link in links:
        link.full = True
    node.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert not heard.outcomes and all(node.is_up(link.peer) for link in links)
    for link in links:
        link.full = False
    cluster.run()
    assert heard.outcomes[0][0] == "stored"


def test_the_shell_is_told_to_read_no_more_and_a_refusal_names_the_limit() -> None:
    cluster, heard = Cluster(config=CONFIG), Heard()
    node = burst(cluster, heard, 4)
    assert not node.peers.congested()
    node = burst(cluster, Heard(), 5)
    assert node.peers.congested()
    node = burst(cluster, Heard(), 9)
    node.put(b"k", b"v", QUORUM, heard, 100)
    error = heard.outcomes[100][1]
    assert isinstance(error, Overloaded) and "send" in str(error) and "1000000" in str(error)
    cluster.run()
    node.put(b"k", b"v", QUORUM, heard, 101)
    cluster.run()
    assert heard.outcomes[101][0] == "stored"


def test_what_waits_for_a_peer_that_is_silent_is_given_up_and_kept_as_a_hint() -> None:
    """It holds up large writers for a timeout at most; the other owners answer them."""
    cluster, heard = Cluster(config=CONFIG), Heard()
    node, _, silent = cluster.nodes
    cluster.links[node.id, silent.id].flush = lambda: True  # type: ignore[method-assign]  # nothing arrives
    burst(cluster, heard, 9)
    cluster.run()
    assert [heard.outcomes[number][0] for number in range(9)] == ["stored"] * 9
    assert node.peers.congested()
    cluster.pass_time(CONFIG.request_timeout_ms + 1)
    assert not node.is_up(silent.id) and not node.peers.congested()
    assert node.hints.waiting == 9 - 2  # two were sent, and may yet be answered
    node.put(b"k", LARGE, QUORUM, heard, 100)
    cluster.run()
    assert heard.outcomes[100][0] == "stored" and not isinstance(heard.outcomes[100][1], Failure)


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("answers_others", [False, True])
def test_r6_a_forwarded_command_that_waits_does_not_make_an_answering_peer_late(is_nested, answers_others):
    class Waiting(Request):
        id, started_ms, nested = 1_000_000, 0.0, is_nested

        def answer(self, link, message):
            self.was_heard = True

    node, other, _ = Cluster().nodes
    peers, request = node.peers, Waiting()
    request.started_ms = began_ms = peers.now.now_ms + 5_000
    assert peers.ask(other.id, request, b"")
    if answers_others:
        peers.now.now_ms = began_ms + 500
        peers.receive(peers.links[other.id], WriteReply(request.id, [], [], []))
        assert request.was_heard
    peers.now.begin(peers.now.wall_ms, began_ms + 1_100)
    peers.timers.run()
    assert peers.is_up(other.id) == (is_nested and answers_others)
