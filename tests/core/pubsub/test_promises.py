"""R13 in the simulator: at most once, in order, only to nodes with subscribers, and nothing lost after a confirmation."""

import pytest
from sim.network import Quality
from sim.small_ring import small_ring
from tests.core.pubsub.listeners import Client, World

from ringwise.core.pubsub import feed


@pytest.fixture(autouse=True)
def few_slots():
    with small_ring():
        yield


def frames_to(machine):
    """Collects the frames of feeds that a node gets from now on."""
    frames, receivers = [], machine.node._receivers
    receive = receivers[feed.FeedFrame]
    receivers[feed.FeedFrame] = lambda link, frame: (frames.append(frame), receive(link, frame))
    return frames


def cut_off(world, machine):
    others = [each.name for each in world.machines if each is not machine]
    world.network.block({pair for other in others for pair in ((machine.name, other), (other, machine.name))})


def test_only_nodes_with_subscribers_get_anything():
    world = World()
    n1, n2, n3 = world.machines
    frames = frames_to(n3)
    world.run(500)
    assert not frames
    subscribers = [world.subscriber(n2), world.subscriber(n2, b"ne*", "PSUBSCRIBE"), world.subscriber(n1)]
    world.subscriber(n3, b"other")
    world.run(100)
    frames.clear()
    to_n2, publisher = frames_to(n2), Client(world, n1)
    sent = [publisher.publish(b"news") for _ in range(50)]
    world.run(500)
    assert all(each.payloads == [message.payload for message in sent] for each in subscribers)
    assert {message.receivers for message in sent} == {3}
    assert sum(len(frame.batch.messages) for frame in to_n2) == 50
    assert not frames


def test_counts_follow_at_once_and_forget_closed_connections_and_dead_nodes():
    world = World(network=Quality(5.0, 5.0))
    n1, n2, n3 = world.machines
    leaves, closes, _ = world.subscriber(n2), world.subscriber(n2), world.subscriber(n3)
    assert n1.node.pubsub.receivers(b"news") == 3
    leaves.send("UNSUBSCRIBE")
    world.until(lambda: not leaves.confirmed_ms)
    assert n1.node.pubsub.receivers(b"news") == 2
    closes.close()
    n3.crash(False)
    world.until(lambda: n1.node.pubsub.receivers(b"news") == 0)
    n3.start()
    world.until(lambda: not n1.node.pubsub.subscriptions.counts)


@pytest.mark.parametrize("down_ms", [0, 3_000, 12_000])
def test_the_first_message_after_a_restart_arrives_in_both_directions(down_ms):
    world = World()
    n1, n2, _ = world.machines
    early = world.subscriber(n2)
    world.subscriber(n1)
    n1.crash(False)
    world.run(down_ms)
    late = world.subscriber(n2)
    n1.skew_ms = -5_000
    n1.start()
    sent = Client(world, n1).publish(b"news")  # it has no link yet
    back = world.subscriber(n1, b"back")
    answer = Client(world, n2).publish(b"back")
    world.run(1_500)
    assert early.payloads == late.payloads == [sent.payload]
    assert back.payloads == [answer.payload]


def test_a_node_that_joins_is_refused_until_it_is_a_member_and_then_misses_nothing():
    world = World(spares=1)
    n1, n2, _, n4 = world.machines
    old = world.subscriber(n2)
    n4.join("n1")
    publisher = Client(world, n4)
    publisher.publish(b"news")
    world.until(lambda: n4.node.id in n4.node.topology.members)
    sent = publisher.publish(b"news")
    new = world.subscriber(n4, b"back")
    answers = [Client(world, each).publish(b"back") for each in (n1, n2)]
    world.run(1_500)
    assert [error.split()[0] for error in publisher.errors] == ["CLUSTERDOWN"]
    assert old.payloads == [sent.payload]
    assert sorted(new.payloads) == sorted(each.payload for each in answers)


@pytest.mark.parametrize("absence", ["crash", "pause", "partition"])
def test_a_node_that_has_missed_a_join_keeps_its_messages_for_the_new_member(absence):
    world = World(spares=1)
    n1, n2, _, n4 = world.machines
    world.subscriber(n2, b"other")
    leave, come_back = {
        "crash": (lambda: n1.crash(False), n1.start),
        "pause": (n1.pause, n1.resume),
        "partition": (lambda: cut_off(world, n1), world.network.heal),
    }[absence]
    leave()
    n4.join("n2")
    world.until(lambda: n4.node.id in n4.node.topology.members)
    subscriber = world.subscriber(n4)
    if absence == "partition":  # R13 promises delivery from the moment at which a node notices that it is cut off.
        world.until(lambda: not n1.node.is_up(n2.node.id))
    come_back()
    publisher, sent = Client(world, n1), []
    for _ in range(100):
        sent.append(publisher.publish(b"news"))
        world.run(5)
    world.run(2_000)
    assert subscriber.payloads == [each.payload for each in sent]


def test_messages_outlast_a_partition_but_not_for_ever_and_not_for_later_subscribers():
    world = World()
    n1, n2, _ = world.machines
    subscriber, publisher = world.subscriber(n2), Client(world, n1)
    cut_off(world, n2)
    lost = publisher.publish(b"news")
    world.run(feed.KEPT_MS - 1_000)
    kept = publisher.publish(b"news")
    world.run(2_500)
    later = world.subscriber(n2)
    newest = publisher.publish(b"news")
    world.run(100)
    world.network.heal()
    world.run(2_000)
    assert lost.receivers == 1
    assert subscriber.payloads == [kept.payload, newest.payload]
    assert later.payloads == [newest.payload]
    assert n1.node.pubsub.dropped == 1


def test_a_paused_node_delays_one_confirmation_and_asks_before_it_publishes_again():
    world = World()
    n1, n2, _ = world.machines
    world.subscriber(n2, b"other")
    publisher = Client(world, n1)
    n1.pause()
    sent = publisher.publish(b"news")  # it is read before the subscriptions are
    world.run(1)
    began_ms = world.scheduler.now_ms
    subscriber = world.subscriber(n2)
    world.subscriber(n2, b"third")
    assert world.scheduler.now_ms - began_ms < world.cluster.config.request_timeout_ms + 100
    n1.resume()
    world.run(1_000)
    assert subscriber.payloads == [sent.payload]


def test_a_slow_link_slows_the_publisher_and_loses_nothing(monkeypatch):
    monkeypatch.setattr(feed, "WINDOW_BYTES", 10_000)
    monkeypatch.setattr(feed, "QUEUE_BYTES_HIGH", 10_000)
    monkeypatch.setattr(feed, "QUEUE_BYTES_MAX", 30_000)
    world = World(network=Quality(20.0, 1.0))
    subscriber, publisher = world.subscriber(world.machines[1]), Client(world, world.machines[0])
    sent = [publisher.publish(b"news", 5_000) for _ in range(100)]
    world.until(lambda: len(subscriber.got) == len(sent))
    assert subscriber.payloads == [each.payload for each in sent]


def test_subscriptions_that_fill_many_windows_reach_a_node_that_starts(monkeypatch):
    monkeypatch.setattr(feed, "WINDOW_BYTES", 2_000)
    monkeypatch.setattr(feed, "BATCH_BYTES_MAX", 1_000)
    world = World()
    n1, n2, _ = world.machines
    subscriber, channels = Client(world, n2), [b"c%d" % number for number in range(200)]
    subscriber.send("SUBSCRIBE", *channels)
    world.until(lambda: len(subscriber.confirmed_ms) == len(channels))
    n1.crash(False)
    n1.start()
    publisher = Client(world, n1)
    sent = [publisher.publish(channel) for channel in channels]
    world.run(1_500)
    assert subscriber.payloads == [each.payload for each in sent]


def keep_busy(world, duration_ms, disturb=lambda: None):
    """Clients come to any node. Each new subscriber gets a message from another one the moment that it is confirmed."""
    rng, end_ms, publishers, waiting = world.rng, world.scheduler.now_ms + duration_ms, {}, []
    while world.scheduler.now_ms < end_ms:
        disturb()
        if up := [machine for machine in world.machines if machine.up and not machine.stopping]:
            machine = rng.choice(up)
            if machine not in publishers or publishers[machine].life != machine.life:
                publishers[machine] = Client(world, machine)
            for client, channel in [each for each in waiting if each[0].confirmed_ms]:
                waiting.remove((client, channel))
                publishers[machine].publish(channel)
            if rng.random() < 0.3:
                publishers[machine].publish(b"c%d:" % rng.randrange(len(world.clients)))
                publishers[machine].publish(b"all")
            if rng.random() < 0.03:
                client = Client(world, rng.choice(up))
                channel = rng.choice((b"all", b"c%d:" % client.number, b"c%d:" % client.number))
                client.send(*rng.choice((("SUBSCRIBE", channel), ("PSUBSCRIBE", channel + b"*"))))
                waiting.append((client, channel))
        world.run(rng.uniform(0, 8))


def seeds(quick, long):
    return [*range(quick), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(quick, long))]


@pytest.mark.parametrize("seed", seeds(1, 12))
def test_nothing_is_lost_while_links_break_and_members_join_and_restart(seed):
    world = World(seed, spares=1, network=Quality(2.0, 2.0))
    rng = world.rng
    world.network.quality = Quality(2.0, 2.0, duplicate=0.05, reorder=0.02)
    world.scheduler.after(rng.uniform(500, 3_000), world.machines[3].join, "n2")
    restarts = rng.choice(world.machines[:3])
    world.scheduler.after(at_ms := rng.uniform(500, 2_000), restarts.crash, False)
    world.scheduler.after(at_ms + rng.choice((1, 300, 1_500)), restarts.start)

    def break_a_link():
        if rng.random() < 0.02 and world.network.ends:
            world.network._close(rng.choice(world.network.ends))
        if rng.random() < 0.01:
            world.network.break_between(*(each.name for each in rng.sample(world.machines, 2)))

    keep_busy(world, 5_000, break_a_link)
    world.network.quality = world.network.usual_quality
    world.run(3_000)
    world.check_at_most_once_and_in_order()
    assert world.check_arrived() > 200


@pytest.mark.parametrize("seed", seeds(1, 12))
def test_no_fault_doubles_or_reorders_a_message_and_afterwards_all_arrive(seed):
    faults = ("crash", "stop", "pause", "partition", "one way", "break", "loss", "disorder")
    world = World(seed, faults, send_buffer_bytes_max=4_000 if seed % 2 else 1 << 20)
    world.nemesis.plan(world.scheduler.now_ms + 500, world.scheduler.now_ms + 7_000)
    keep_busy(world, 9_000)
    world.nemesis.mend()
    world.run(6_000)
    mended_ms = world.scheduler.now_ms
    keep_busy(world, 1_000)
    world.run(1_000)
    world.check_at_most_once_and_in_order()
    assert world.check_arrived(mended_ms) > 10
