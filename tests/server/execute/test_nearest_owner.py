"""R1: requests stay on their machine or in their rack, so the death of another machine costs their clients nothing."""

import pytest
from msgspec import structs
from sim.nodes import document_of, member_of
from sim.small_ring import small_ring
from tests.core import nodes
from tests.server.key_events import rest
from tests.server.racing import Racing, says

from ringwise.core.cluster.document_changes import form, with_planned_table
from ringwise.core.cluster.machines import machine_of
from ringwise.core.peers.messages import Forward, Read


class Site(Racing):
    """Three machines or racks have `size` nodes each. `node` has no copy of "k", and `near` is the last of its owners."""

    def __init__(self, seed=0, in_racks=False, size=2):
        labels = [
            {"host": f"h{i}", "rack": f"r{i // size}"} if in_racks else {"host": f"h{i // size}"}
            for i in range(3 * size)
        ]
        members = [structs.replace(member_of(i), **each) for i, each in enumerate(labels)]
        document = form(with_planned_table(document_of.__wrapped__(1, False), members))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(nodes, "document_of", lambda *_: document)
            patch.setattr("tests.core.rebalancing.moves.SLOT", 0)
            super().__init__(3 * size, seed)
        owners = self.nodes[0].topology.serving[self.nodes[0].bucket.slot_of(b"k")]
        self.first, _, self.near = map(self.by_id.get, owners)
        at = self.nodes.index(self.near)
        self.node = self.nodes[at - at % size + (at + 1) % size]

    def listen(self):
        assert self.client()("CONFIG SET notify-keyspace-events EA") == "OK"
        self.client(self.near).start(says("SUBSCRIBE __keyevent@0__:expired"))
        rest(self, 100)
        assert all(each.bucket.has_events for each in self.nodes)

    def kill_first_machine(self, after_turns):
        for _ in range(after_turns):
            self.advance()
        for each in [each for each in self.nodes if machine_of(each.member) == machine_of(self.first.member)]:
            self.die(self.nodes.index(each))

    def receivers(self, kind):
        """Returns a set, which from now on collects the nodes that get such a message from `node`."""
        found = set()
        for each in self.nodes:

            def note(link, message, each=each, receive=each._receivers[kind]):
                if link.peer == self.node.id and not getattr(message, "background", False):
                    found.add(each)
                receive(link, message)

            each._receivers[kind] = note
        return found


@pytest.fixture(autouse=True)
def _small():
    with small_ring():
        yield


@pytest.mark.parametrize("in_racks", [False, True])
def test_writes_and_weak_reads_go_to_the_nearest_owner_while_it_is_up(in_racks):
    site = Site(in_racks=in_racks)
    forwarded, read, client = site.receivers(Forward), site.receivers(Read), site.client(site.node)
    assert client("SET k 1;INCR k;SET {k}lock mine NX") == "OK"
    assert [client("RW.AT one GET k") for _ in range(3)] == ["2"] * 3
    assert forwarded == read == {site.near}
    site.die(site.nodes.index(site.near))
    assert client("INCR k") == 3


def test_the_reads_of_one_turn_with_different_owners_stay_in_their_rack():
    site = Site(in_racks=True, size=3)
    read, client = site.receivers(Read), site.client(site.node)
    keys = " ".join(f"key{number}" for number in range(30))
    assert client(f"RW.AT all MSET {' '.join(f'{key} {key}' for key in keys.split())}") == "OK"
    read.clear()
    assert client(f"RW.AT one MGET {keys}") == keys.split()
    assert [each.member.rack for each in read] == [site.node.member.rack] * 2
    assert client(f"MGET {keys}") == keys.split()


@pytest.mark.parametrize("has_events", [False, True])
@pytest.mark.parametrize("turns", range(1, 25, 4))
def test_the_death_of_the_first_owners_machine_gives_no_error(turns, has_events):
    site = Site(turns)
    if has_events:
        site.listen()
    client = site.client(site.node).start(says(*["RPUSH k job"] * 5))
    setter = site.client(site.node).start(says(*["SET {k}s v"] * 5))
    site.kill_first_machine(turns)
    assert [each.reply for each in site.finish([client, setter])] == [1, 2, 3, 4, 5, *["OK"] * 5]


@pytest.mark.parametrize("in_racks", [False, True])
@pytest.mark.parametrize("turns", range(5, 150, 24))
def test_with_key_events_a_pipeline_keeps_its_order_through_that_death(turns, in_racks):
    site = Site(turns, in_racks)
    site.listen()
    client = site.client(site.node).start(says(*["SET k 7;DEL k;SET k 2;SET k 3;INCR k;INCR k;GET k"] * 2))
    site.kill_first_machine(turns)
    assert [each.reply for each in site.finish([client])] == ["5", "5"]


def test_with_key_events_a_write_goes_to_the_first_owner_and_passes_no_earlier_one():
    site = Site()
    assert site.client()("CONFIG SET notify-keyspace-events KA") == "OK"
    rest(site, 100)
    site.until(lambda: not site.node.bucket.has_events)
    forwarded = site.receivers(Forward)
    site.frozen.add(site.near.id)
    earlier = site.client(site.node).start(says("SET k 1"))
    rest(site)
    site.client(site.node).start(says("PSUBSCRIBE __keyevent@0__:del"))
    site.until(lambda: site.node.bucket.has_events)
    later = site.client(site.node).start(says("SET k 2"))
    rest(site, 20)
    site.frozen.clear()
    site.finish([earlier, later])
    assert forwarded == {site.near, site.first} and later("GET k") == "2"
