"""Each fault of the network alone, between two hosts that only record what they get."""

import random

from sim.network import HEALING_MS, LinkEnd, Network, Quality
from sim.scheduler import Scheduler
from sim.trace import Trace

from ringwise.core.peers.messages import ForwardReply, Message, encode


class Recorder:
    """A host that records everything the network tells it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.up = True
        self.messages: list[int] = []
        self.ends: list[LinkEnd] = []
        self.broken_ends: list[LinkEnd] = []
        self.failed_dials: list[str] = []
        self.sends = 0
        self.datagrams: list[bytes] = []

    def connected(self, end: LinkEnd) -> None:
        self.ends.append(end)

    def dial_failed(self, name: str, is_refused: bool) -> None:
        self.failed_dials.append(name)

    def received(self, end: LinkEnd, messages: list[Message]) -> None:
        for message in messages:
            assert isinstance(message, ForwardReply)
            self.messages.append(message.id)

    def broken(self, end: LinkEnd) -> None:
        self.broken_ends.append(end)

    def output(self, call, *arguments) -> None:
        call(*arguments)

    def sent(self, end: LinkEnd) -> None:
        self.sends += 1

    def datagram(self, payload: bytes) -> None:
        self.datagrams.append(payload)


def connect(
    quality: Quality | None = None, send_buffer_bytes_max: int = 1 << 20
) -> tuple[Scheduler, Network, Recorder, Recorder]:
    """Two hosts with a connection between them."""
    scheduler = Scheduler()
    trace = Trace(lambda: scheduler.now_ms)
    network = Network(scheduler, random.Random(7), Quality(), send_buffer_bytes_max, trace)
    a, b = Recorder("a"), Recorder("b")
    network.dial(a, b)
    scheduler.run(100)
    network.quality = quality or Quality()
    return scheduler, network, a, b


def send(end: LinkEnd, *numbers: int) -> bool:
    end.outbox += [encode(ForwardReply(number, [], 0)) for number in numbers]
    return end.flush()


def heal(scheduler, network):
    network.heal()
    scheduler.run(scheduler.now_ms + max(HEALING_MS) + 100)


def test_links_heal_one_by_one_unless_they_are_blocked_again():
    scheduler, network, _, _ = connect()
    network.block({pair for other in "bcde" for pair in (("a", other), (other, "a"))})
    network.heal()
    network.block({("a", "e"), ("e", "a")})
    sizes = set()
    scheduler.run_until(lambda: sizes.add(len(network.blocked)), max(HEALING_MS), step_ms=0.1)
    assert sizes == {8, 6, 4, 2}


def test_datagrams_are_lost_repeated_and_delayed_and_a_blocked_direction_loses_them() -> None:
    scheduler, network, a, b = connect(Quality(datagram_loss=0.2, datagram_duplicate=0.1, datagram_late=0.1))
    sent = [b"%04d" % number for number in range(1_000)]
    for payload in sent:
        network.datagram(a, b, payload)
        scheduler.run(scheduler.now_ms + 1)
    scheduler.run(scheduler.now_ms + 1_000)
    arrived = b.datagrams
    assert 750 < len(set(arrived)) < 850, "some are lost"
    assert 50 < len(arrived) - len(set(arrived)) < 150, "some arrive twice"
    assert arrived != sorted(arrived), "some overtake others"
    assert network.disturbed_ms > 0, "the check of deaths needs this"

    network.quality = Quality(datagram_loss=0.0, datagram_duplicate=0.0)
    network.block({("a", "b")})
    network.datagram(a, b, b"blocked")
    network.datagram(b, a, b"there")
    scheduler.run(scheduler.now_ms + 100)
    heal(scheduler, network)
    scheduler.run(scheduler.now_ms + 1_000)
    assert a.datagrams == [b"there"] and b.datagrams == arrived


def test_frames_arrive_once_and_in_order() -> None:
    scheduler, _, a, b = connect()
    for number in range(0, 100, 2):
        assert send(a.ends[0], number, number + 1)
    scheduler.run(200)
    assert b.messages == list(range(100))
    assert a.sends == 50
    assert send(b.ends[0], 5)
    scheduler.run(300)
    assert a.messages == [5]


def test_noise_loses_repeats_and_reorders_frames() -> None:
    scheduler, _, a, b = connect(Quality(1, 1, loss=0.2, duplicate=0.2, reorder=0.2))
    for number in range(200):
        send(a.ends[0], number)
    scheduler.run(1_000)
    assert len(set(b.messages)) < 190, "some are lost"
    assert len(b.messages) > len(set(b.messages)) + 10, "some arrive twice"
    assert b.messages != sorted(b.messages)
    assert a.ends[0].under_way == 0


def test_a_partition_holds_frames_until_it_heals() -> None:
    scheduler, network, a, b = connect()
    network.block({("a", "b")})
    send(a.ends[0], 1)
    send(b.ends[0], 2)
    scheduler.run(400)
    assert b.messages == []
    assert a.messages == [2], "the other direction is not blocked"
    heal(scheduler, network)
    assert b.messages == [1]


def test_hosts_give_up_a_connection_through_a_partition_and_get_no_new_one() -> None:
    scheduler, network, a, b = connect()
    network.block({("a", "b"), ("b", "a")})
    scheduler.run(11_000)
    assert a.broken_ends == a.ends
    assert b.broken_ends == b.ends
    network.dial(a, b)
    scheduler.run(12_000)
    assert a.failed_dials == ["b"]
    heal(scheduler, network)
    network.dial(a, b)
    scheduler.run(14_000)
    assert len(a.ends) == len(b.ends) == 2


def test_frames_of_a_dead_host_arrive_before_its_connections_break() -> None:
    scheduler, network, a, b = connect()
    send(a.ends[0], 1)
    a.up = False
    network.host_died(a)
    scheduler.run(200)
    assert b.messages == [1]
    assert b.broken_ends == b.ends
    assert not send(b.ends[0], 2)


def test_a_connection_breaks_at_both_ends() -> None:
    scheduler, network, a, b = connect()
    network.break_between("b", "a")
    scheduler.run(200)
    assert a.broken_ends == a.ends
    assert b.broken_ends == b.ends
    assert network.ends == []


def test_a_full_send_buffer_takes_no_more_frames() -> None:
    scheduler, network, a, b = connect(send_buffer_bytes_max=200)
    network.block({("a", "b")})
    end = a.ends[0]
    accepted = sum(send(end, number) for number in range(100))
    assert 0 < accepted < 100
    assert not end.ready()
    heal(scheduler, network)
    assert end.ready()
    assert b.messages == list(range(accepted))
