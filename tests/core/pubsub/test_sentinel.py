"""R15 in the simulator: which node is named, when that changes, and who hears of it."""

import pytest
from sim.small_ring import small_ring
from tests.core.pubsub.listeners import Client, World


@pytest.fixture
def world():
    with small_ring():
        world = World()
        world.until(
            lambda: all(
                node.services.readiness.why_not() is None and len(node.peers.links) == 2 for node in world.cluster.nodes
            )
        )
        yield world


def ask(world, machine, *words):
    replies, client = [], Client(world, machine)
    client.received = lambda _, data: (client.reader.feed(data), replies.append(client.reader.gets()))
    client.send("SENTINEL", *words)
    world.until(lambda: replies)
    return replies[0]


def named_by(world, machine):
    address = ask(world, machine, "get-master-addr-by-name", "ringwise")
    return address and world.cluster.machine(address[0].decode().removesuffix(".sim"))


def as_dicts(reply):
    return [dict(zip(each[::2], each[1::2], strict=True)) for each in reply]


def fail_disk(machine):
    machine.node.conditions.set("disk", "its disk has failed", "replace it", severe=True)


@pytest.mark.parametrize(
    "fault", [lambda each: each.crash(False), lambda each: each.pause(), lambda each: each.stop(), fail_disk]
)
def test_another_node_is_named_until_it_fails_and_subscribers_hear_of_it_once(world, fault):
    n1 = world.machines[0]
    first = named_by(world, n1)
    (second,) = set(world.machines) - {n1, first}
    subscriber = world.subscriber(n1, b"+switch-master")
    world.run(2_000)
    assert named_by(world, n1) is first and not subscriber.got
    assert [each[b"ip"] for each in as_dicts(ask(world, n1, "REPLICAS", "ringwise"))] == [f"{second.name}.sim".encode()]
    fault(first)
    world.until(lambda: subscriber.got, 1_400)
    assert named_by(world, n1) is second
    first.resume()
    first.start()
    world.run(2_000)
    switch = f"{first.name}.sim 7379 {second.name}.sim 7379".encode()
    assert subscriber.payloads == [b"ringwise " + switch, b"mymaster " + switch]


def test_the_first_answer_is_a_ready_node_and_the_node_itself_comes_last(world):
    n1, n2, n3 = world.machines
    fail_disk(n2)
    assert named_by(world, n1) is n3
    fail_disk(n3)
    world.run(300)
    assert named_by(world, n1) is n1


def test_a_node_that_is_cut_off_names_none(world):
    n1, n2, n3 = world.machines
    assert named_by(world, n1)
    n2.crash(False)
    n3.crash(False)
    world.run(20)
    assert named_by(world, n1) is None
    assert {each[b"flags"] for each in as_dicts(ask(world, n1, "MASTERS"))} == {b"master,s_down,o_down"}
    assert ask(world, n1, "REPLICAS", "ringwise") == []
    assert str(ask(world, n1, "CKQUORUM", "ringwise")).startswith("NOQUORUM")


def test_a_pause_of_the_asked_node_changes_nothing(world):
    n1 = world.machines[0]
    first, subscriber = named_by(world, n1), world.subscriber(n1, b"+switch-master")
    n1.pause()
    world.run(2_000)
    n1.resume()
    world.run(500)
    assert named_by(world, n1) is first and not subscriber.got


def test_the_replies_have_what_clients_read(world):
    n1, n2, n3 = world.machines
    n3.crash(False)
    world.run(20)
    ringwise, mymaster = as_dicts(ask(world, n1, "MASTERS"))
    assert as_dicts([ask(world, n1, "MASTER", "mymaster")]) == [mymaster] == [ringwise | {b"name": b"mymaster"}]
    fields = (b"name", b"ip", b"port", b"flags", b"num-other-sentinels")
    assert [ringwise[each] for each in fields] == [b"ringwise", b"n2.sim", b"7379", b"master", b"2"]
    assert [(each[b"ip"], each[b"flags"]) for each in as_dicts(ask(world, n1, "SLAVES", "ringwise"))] == [
        (b"n1.sim", b"slave")
    ]
    others = {each[b"ip"]: each[b"flags"] for each in as_dicts(ask(world, n1, "SENTINELS", "ringwise"))}
    assert others == {b"n2.sim": b"sentinel", b"n3.sim": b"sentinel,s_down,disconnected"}
    assert ask(world, n2, "get-master-addr-by-name", "other") is None
    assert str(ask(world, n2, "MASTER", "other")) == "ERR No such master with that name"


def test_node_redis_hears_of_a_master_and_of_a_replica_that_hang(world):
    n1 = world.machines[0]
    first = named_by(world, n1)
    (second,) = set(world.machines) - {n1, first}
    ask(world, n1, "REPLICAS", "ringwise")
    subscriber = world.subscriber(n1, b"[-+]sdown", "PSUBSCRIBE")
    second.pause()
    world.until(lambda: subscriber.got, 1_400)
    replica = f"slave {second.name}.sim:7379 {second.name}.sim 7379 @ ringwise {first.name}.sim 7379"
    assert subscriber.payloads[0] == replica.encode()
    second.resume()
    world.run(1_000)
    subscriber.got.clear()
    first.pause()
    world.until(lambda: subscriber.got, 1_400)
    assert subscriber.payloads == [f"master {name} {first.name}.sim 7379".encode() for name in ("ringwise", "mymaster")]
