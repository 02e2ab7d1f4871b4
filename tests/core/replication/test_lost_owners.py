"""A SET or DEL whose coordinator died, or is silent, has an unknown outcome, and is not sent again (R1)."""

from __future__ import annotations

from itertools import count, islice

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import error, value
from tests.core.roles import parts

from ringwise.core.cluster.document_changes import make_table
from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL, LINEARIZABLE, QUORUM, STRONG
from ringwise.core.errors import Flushed, WritesStopped
from ringwise.core.node import Node
from ringwise.core.peers import messages


def run_but_lose(cluster: Cluster, sender: Node, receiver: Node) -> None:
    """Runs the cluster, and loses the answers of `sender` to `receiver`."""
    for _ in range(10):
        for node in cluster.nodes:
            cluster.step(node)
        cluster.back[receiver.id, sender.id].wire.clear()
        cluster.deliver()


def lose_owner(cluster: Cluster, sender: Node, owner: Node) -> None:
    """Breaks their links, and lets the deadline of the owner pass."""
    cluster.cut(sender, owner)
    pass_deadline(cluster)


def pass_deadline(cluster: Cluster) -> None:
    for _ in range(13):
        cluster.pass_time(cluster.config.request_timeout_ms / 10)


def read(cluster: Cluster, heard: Heard, node: Node, number: int) -> bytes | None:
    node.get(b"k", STRONG, heard, number)
    cluster.run()
    return value(heard, number)


def test_a_set_that_was_applied_and_overwritten_is_not_written_again() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    x.put(b"k", b"first", QUORUM, heard, 0)
    run_but_lose(cluster, a, x)
    assert 0 not in heard.outcomes
    assert read(cluster, heard, c, 1) == b"first"
    c.put(b"k", b"second", QUORUM, heard, 2)
    cluster.run()
    lose_owner(cluster, x, a)
    assert error(heard, 0).reply().startswith("UNKNOWN outcome: ")
    assert read(cluster, heard, c, 3) == b"second"


def test_a_set_that_was_applied_and_deleted_does_not_come_back() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    x.put(b"k", b"v", QUORUM, heard, 0)
    run_but_lose(cluster, a, x)
    c.update(b"k", "delete", (), QUORUM, heard, 1)
    cluster.run()
    lose_owner(cluster, x, a)
    assert error(heard, 0).reply().startswith("UNKNOWN outcome: ")
    assert read(cluster, heard, c, 2) is None


def test_a_set_that_was_applied_stays_as_it_is() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    x.put(b"k", b"v", QUORUM, heard, 0)
    run_but_lose(cluster, a, x)
    c.get(b"k", STRONG, heard, 1)
    cluster.run()
    before = heard.outcomes[1][1]
    lose_owner(cluster, x, a)
    assert error(heard, 0).code == "UNKNOWN"
    c.get(b"k", STRONG, heard, 2)
    cluster.run()
    assert heard.outcomes[2][1] == before, "no second dot"


def send(node: Node, what: str, heard: Heard, index: int) -> None:
    if what == "set":
        node.put(b"k", b"old", QUORUM, heard, index)
    else:
        node.update(b"k", "delete", (), QUORUM, heard, index)


@pytest.mark.parametrize("what", ["set", "delete"])
def test_a_write_whose_owner_dies_ends_at_once_and_goes_to_no_other_owner(what) -> None:
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    c.put(b"k", b"before", QUORUM, heard, 0)
    cluster.pass_time(10)
    send(x, what, heard, 1)
    cluster.step(x)
    cluster.die(cluster.nodes.index(a))
    assert error(heard, 1).code == "UNKNOWN"
    pass_deadline(cluster)
    assert read(cluster, heard, c, 2) == b"before"


def test_a_write_that_was_read_and_overwritten_beyond_a_partition_stays_below() -> None:
    """The sender and the second owner form one side, and have not seen the first copy."""
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (x, y) = parts(cluster)
    a.put(b"k", b"before", ALL, heard, 0)
    cluster.pass_time(10)
    send(x, "set", heard, 1)
    cluster.step(x)
    cluster.carry(cluster.links[x.id, a.id])
    pairs = [(near, far) for near in (x, y, b) for far in (a, c)]
    for pair in pairs:
        cluster.cut(*pair)
    cluster.pass_time(10)
    assert read(cluster, heard, c, 2) == b"old"
    c.put(b"k", b"new", QUORUM, heard, 3)
    for _ in range(3):
        pass_deadline(cluster)
    assert heard.outcomes[3][0] == "stored"
    for near, far in pairs:
        cluster.connect(near, far)
        cluster.connect(far, near)
    cluster.pass_time(10)
    c.get(b"k", ALL, heard, 4)
    cluster.run()
    assert value(heard, 4) == b"new"


@pytest.mark.parametrize("what", ["set", "delete"])
def test_no_second_owner_can_stall_with_the_lease_of_a_repetition(what) -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (x, _) = parts(cluster)
    a.put(b"k", b"before", ALL, heard, 0)
    cluster.pass_time(10)
    send(x, what, heard, 1)
    cluster.step(x)
    cluster.die(cluster.nodes.index(a))
    b.store.cold.add(b.bucket.row_key(b"k"))
    pass_deadline(cluster)
    assert not b.steps.updates.leaseholder.by_name, "the second owner has no step on the key"
    c.put(b"k", b"new", QUORUM, heard, 2)
    cluster.pass_time(10)
    b.store.loaded()
    pass_deadline(cluster)
    assert read(cluster, heard, c, 3) == b"new"


def test_a_deletion_whose_owner_is_lost_does_not_delete_a_later_value() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    c.put(b"k", b"first", QUORUM, heard, 0)
    cluster.run()
    x.update(b"k", "delete", (), QUORUM, heard, 1)
    run_but_lose(cluster, a, x)
    assert 1 not in heard.outcomes
    assert read(cluster, heard, c, 2) is None
    c.put(b"k", b"second", QUORUM, heard, 3)
    cluster.run()
    lose_owner(cluster, x, a)
    assert read(cluster, heard, c, 4) == b"second"


def test_a_deletion_that_was_applied_does_not_deny_the_key_that_it_has_deleted() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    x.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    x.update(b"k", "delete", (), QUORUM, heard, 1)
    run_but_lose(cluster, a, x)
    lose_owner(cluster, x, a)
    assert error(heard, 1).code == "UNKNOWN"
    assert read(cluster, heard, c, 2) is None


def pass_without(cluster: Cluster, frozen: Node, ms: int) -> None:
    """One process pauses, and its links stay up."""
    for _ in range(0, ms, 10):
        cluster.now_ms += 10
        cluster.wall_ms += 10
        for node in cluster.nodes:
            if node is not frozen:
                node.begin(cluster.wall_ms, cluster.now_ms)
                node.run_timers()
                cluster.step(node)
        for other in cluster.nodes:
            if other is not frozen:
                cluster.links[other.id, frozen.id].wire.clear()
                cluster.back[frozen.id, other.id].wire.clear()
        cluster.deliver()


@pytest.mark.parametrize("what", ["set", "delete"])
def test_a_write_ends_at_its_deadline_if_its_owner_is_frozen(what: str) -> None:
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    c.put(b"k", b"before", QUORUM, heard, 9)
    cluster.run()
    cluster.pass_time(10)
    if what == "set":
        x.put(b"k", b"v", QUORUM, heard, 0)
    else:
        x.update(b"k", "delete", (), QUORUM, heard, 0)
    cluster.step(x)
    cluster.links[x.id, a.id].wire.clear()
    pass_without(cluster, a, 1200)
    assert 0 not in heard.outcomes
    pass_without(cluster, a, 100)
    assert error(heard, 0).code == "UNKNOWN"


def test_a_forward_that_an_owner_finds_after_a_pause_overwrites_nothing() -> None:
    """Its client has got UNKNOWN meanwhile, and has written the key again."""
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    cluster.pass_time(10)
    x.put(b"k", b"first", QUORUM, heard, 0)
    cluster.step(x)
    waits = list(cluster.links[x.id, a.id].wire)
    cluster.links[x.id, a.id].wire.clear()
    pass_without(cluster, a, 3000)
    assert error(heard, 0).code == "UNKNOWN"
    c.put(b"k", b"second", QUORUM, heard, 1)
    pass_without(cluster, a, 100)
    assert heard.outcomes[1][0] == "stored"
    cluster.links[x.id, a.id].wire.extend(waits)
    a.begin(cluster.wall_ms, cluster.now_ms)
    cluster.run()
    assert read(cluster, heard, c, 2) == b"second"


def test_another_owner_gets_the_write_if_one_takes_none() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, *_), (x, _) = parts(cluster)
    cluster.stores[cluster.nodes.index(a)].failed = True
    x.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"


def test_a_write_that_two_owners_refuse_is_refused_for_their_reason() -> None:
    cluster, heard = Cluster(5), Heard()
    owners, (x, _) = parts(cluster)
    for owner in owners:
        cluster.stores[cluster.nodes.index(owner)].failed = True
    x.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert error(heard, 0).code == WritesStopped.code


@pytest.mark.parametrize("skew_ms", [-20_000, 0, 20_000])
def test_a_forward_that_was_late_on_its_way_is_refused_however_clocks_differ(skew_ms: int) -> None:
    """Its client has got UNKNOWN meanwhile. Then the key was deleted, and its tombstone collected."""
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    cluster.begin = lambda node: node.begin(cluster.wall_ms + (skew_ms if node is x else 0), cluster.now_ms)
    cluster.run()
    x.put(b"k", b"before", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"
    back, link = cluster.back[x.id, a.id], cluster.links[x.id, a.id]
    x.put(b"k", b"late", QUORUM, heard, 1)
    cluster.step(x)
    waits, link.wire = list(link.wire), []
    assert waits
    for _ in range(150):
        cluster.now_ms += 10
        cluster.wall_ms += 10
        for node in cluster.nodes:
            cluster.begin(node)
            node.run_timers()
            cluster.step(node)
        link.wire, back.wire = [], []
        cluster.deliver()
    assert error(heard, 1).code == "UNKNOWN"
    c.update(b"k", "delete", (), QUORUM, heard, 2)
    cluster.run()
    for store in cluster.stores:
        store.records.clear()  # as a flush, or the end of a tombstone, leaves it
    link.wire = waits
    cluster.run()
    assert read(cluster, heard, c, 3) is None


def test_an_update_that_a_flush_has_ended_is_not_forwarded_again() -> None:
    """Its dot was issued, although the write is void."""
    cluster, heard = Cluster(5), Heard()
    (a, *_), (x, _) = parts(cluster)
    x.update(b"k", "append", (b"x", 100), QUORUM, heard, 0)
    cluster.step(x)
    ((group),) = x.forwarding._sent.values()
    refused = messages.Outcome(0, b"", b"", Flushed.code, "flushed")
    x.receive(cluster.links[x.id, a.id], messages.ForwardReply(group.id, [refused], 0))
    assert error(heard, 0).reply().startswith("TRYAGAIN")


def test_another_owner_gets_the_operation_if_the_link_breaks_before_it_is_sent() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, *_), (x, _) = parts(cluster)
    x.put(b"k", b"1", QUORUM, heard, 0)
    cluster.cut(x, a)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"


def move(cluster: Cluster, earlier: Node, new: Node) -> None:
    """Gives the key another owner. The earlier one is the first to know."""
    document, slot = earlier.topology.document, slot_of(b"k")
    assert document is not None
    owners, changed = document.owners(), document.changed()
    owners[slot] = tuple(new.id if owner == earlier.id else owner for owner in owners[slot])
    changed[slot] = document.epoch + 1
    following = document.successor(table=make_table(document.members, owners, changed))
    earlier.receive(cluster.back[new.id, earlier.id], Learn(following.encode()))


def test_another_owner_gets_the_operation_if_the_first_one_has_ceased_to_be_an_owner() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, *_), (x, y) = parts(cluster)
    x.put(b"k", b"1", QUORUM, heard, 0)
    cluster.step(x)
    move(cluster, a, y)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"


def test_an_update_begins_anew_if_its_coordinator_ceases_to_be_an_owner() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, *_), (x, y) = parts(cluster)
    a.update(b"k", "increment", (b"1", 0), QUORUM, heard, 0)
    x.update(b"k", "increment", (b"1", 0), QUORUM, heard, 1)
    cluster.step(x)
    cluster.step(a)
    cluster.deliver()
    cluster.step(a)
    move(cluster, a, y)
    cluster.run()
    assert heard.outcomes[0][0] == heard.outcomes[1][0] == "updated"
    assert read(cluster, heard, x, 2) == b"2"


@pytest.mark.parametrize("level", [QUORUM, LINEARIZABLE], ids=["quorum", "linearizable"])
def test_an_update_that_its_sender_has_given_up_does_not_undo_a_later_logout(level) -> None:
    """A partition holds the frame back, and the connection delivers it afterwards. It is the first one of its link."""
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    for store in cluster.stores:
        store.sync_mode = "off"
    cluster.run()
    link = cluster.links[x.id, a.id]
    x.update(b"k", "append", (b"session", 1000), level, heard, 0)
    cluster.step(x)
    held = []
    while 0 not in heard.outcomes:
        held, link.wire = held + link.wire, []
        cluster.now_ms += 10
        cluster.wall_ms += 10
        for node in cluster.nodes:
            cluster.begin(node)
            node.run_timers()
            cluster.step(node)
        held, link.wire = held + link.wire, []
        cluster.deliver()
    if level.linearizable:  # R19: another owner has run it
        assert heard.outcomes[0][0] == "updated"
    else:
        assert error(heard, 0).code == "UNKNOWN"
    c.update(b"k", "delete", (), level, heard, 1)
    cluster.run()
    assert heard.outcomes[1][0] == "updated"
    link.wire = held + link.wire
    cluster.run()
    assert read(cluster, heard, c, 2) is None


def test_the_unsent_operations_of_a_lost_owner_keep_their_order():
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    x.put(b"k", b"1", QUORUM, heard, 0)
    x.update(b"k", "increment", (b"5",), QUORUM, heard, 1)
    cluster.cut(x, a)
    x.update(b"k", "append", (b"x", 100), QUORUM, heard, 3)
    cluster.pass_time(10)
    assert [heard.outcomes[index][0] for index in (0, 1, 3)] == ["stored", "updated", "updated"]
    assert read(cluster, heard, c, 2) == b"6x"


def test_no_operation_waits_for_the_deadline_of_a_lost_owner():
    cluster, heard = Cluster(5), Heard()
    (a, *_), (x, _) = parts(cluster)
    cluster.pass_time(10)
    keys = (b"%d" % number for number in count())
    sent, unsent, later = islice((key for key in keys if x.topology.nearest[slot_of(key)][0] == a.id), 3)
    x.put(b"k", b"1", QUORUM, heard, 0)
    x.update(sent, "take", (), QUORUM, heard, 1)
    cluster.step(x)
    x.put(unsent, b"1", QUORUM, heard, 2)
    cluster.die(cluster.nodes.index(a))
    x.put(later, b"1", QUORUM, heard, 3)
    cluster.pass_time(10)
    outcomes = [heard.outcomes[index][0] for index in range(4)]
    assert outcomes == ["failed", "updated", "stored", "stored"]


@pytest.mark.parametrize("level", [QUORUM, STRONG])
def test_no_update_overtakes_a_set_whose_owner_has_become_late(level):
    cluster, heard = Cluster(5), Heard()
    (a, _, c), (x, _) = parts(cluster)
    cluster.pass_time(10)
    x.put(b"{k}other", b"v", level, heard, 9)
    pass_without(cluster, a, 900)
    x.put(b"k", b"1", level, heard, 0)
    while x.peers.is_up(a.id):
        pass_without(cluster, a, 10)
    x.update(b"k", "increment", (b"5",), level, heard, 1)
    pass_without(cluster, a, 2000)
    assert [(index, each[0]) for index, each in heard.outcomes.items()][-2:] == [(0, "failed"), (1, "updated")]
    assert read(cluster, heard, c, 2) == b"5"
