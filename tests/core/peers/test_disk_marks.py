"""Disk marks and the refusal of copies (T9), on nodes that move step by step. tests/core/cluster/test_lineage.py has the
model."""

import random
from pathlib import Path
from types import SimpleNamespace

import pytest
from sim.link import MemoryLink
from sim.nodes import member_of
from tests.core.nodes import Cluster, Heard
from tests.core.tombstones.deletions import CONFIG, gone, set_and_delete, until

from ringwise.core.cluster import lineage as lineages
from ringwise.core.cluster.document import BucketRules, Member
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.lineage import DiskMark, Duplicate, Forked, Lineage, Outdated, Overtaken, Undecided
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import Level
from ringwise.core.gossip.packets import State
from ringwise.core.peers.copy_guard import DOUBT_MS, OVERTAKING_MS, SHOWN_MS
from ringwise.core.peers.disk_marks import INTERVAL_MS
from ringwise.core.peers.messages import KnownDiskMarks
from ringwise.runtime.copied_directory import refusal_of


class File:
    def __init__(self, lineage=None):
        self.lineage, self.fails = lineage or Lineage(), False

    def save(self, lineage):
        if self.fails:
            raise OSError(5, "input/output error")
        self.lineage = lineage


class Marking(Cluster):
    """Its nodes make disk marks, and exchange Hellos before they use a link."""

    def __init__(self, count=3, **options):
        self.files, self.next_file, self.chance = {}, None, random.Random(1)
        super().__init__(count, **options)
        self.wait(100)

    def _node(self, member, topology, store):
        node = super()._node(member, topology, store)
        self.files[node] = self.next_file or File()
        node.membership.copy_guard.start(self.files[node], self.chance.randbytes)
        return node

    def connect(self, a, b):
        """Returns the two reasons to refuse the link."""
        link, twin = MemoryLink(b.id), MemoryLink(a.id)
        link.pair_with(twin)
        of_a, of_b = a.membership.handshake.hello(), b.membership.handshake.hello()
        reasons = a.membership.handshake.check_hello(of_b, link), b.membership.handshake.check_hello(of_a, twin)
        if reasons == (None, None):
            self.links[a.id, b.id], self.back[a.id, b.id] = link, twin
            a.link_up(link)
        else:
            link.up = twin.up = False
        return reasons

    def wait(self, ms):
        for _ in range(20):
            self.pass_time(ms / 20)

    def run_on(self, node, lineage, peer_port=None):
        """Restarts a node on a directory with this lineage."""
        self.next_file = File(lineage)
        return self.restart(node, peer_port or node.member.peer_port)

    def beside(self, node, lineage):
        """Returns a second process of a member, which the cluster does not drive."""
        self.next_file, self.wall_ms = File(lineage), self.wall_ms + 1
        member = Member(node.name, node.id, "clone", 1, 2, 3)
        return self._start(member, node.topology.document, self.new_store(member))

    def outsider(self):
        """Returns an empty node without links."""
        member = member_of(len(self.nodes))
        self.next_file, store = None, self.new_store(member)
        node = self.by_id[member.id] = self._node(member, Topology(), store)
        self.nodes.append(node)
        self.stores.append(store)
        return node

    def disk(self, node):
        return self.files[node].lineage


def conditions(node):
    return [each.name for each in node.conditions.all()]


def test_an_idle_node_that_is_put_back_gives_up_and_its_peer_names_it():
    cluster = Marking()
    first, _, third = cluster.nodes
    image = cluster.disk(third)
    cluster.wait(INTERVAL_MS + 100)
    copy = cluster.run_on(third, image)
    assert cluster.connect(copy, first) == (Outdated(third.id, "n3"),) * 2
    assert (copy.membership.copy_guard.verdict, first.membership.copy_guard.verdict) == (Outdated(third.id, "n3"), None)
    cluster.wait(100)
    assert (
        conditions(first) == ["member_outdated"] and copy.membership.forming.holds_reads and cluster.disk(copy) == image
    )
    assert cluster.connect(cluster.run_on(copy, cluster.disk(third)), first) == (None, None)
    cluster.wait(100)
    assert not conditions(first)


def test_a_scan_waits_until_all_members_were_tried():
    node, pages = Marking().nodes[0], []
    node.membership.copy_guard.set_dialing(True)
    node.scan(1 << 100, 10, Level.parse(b"one"), pages.append)
    assert not pages
    node.membership.copy_guard.set_dialing(False)
    assert [page.cursor for page in pages] == [0]


def test_a_flush_waits_for_that_too():
    cluster, flushes = Marking(), []
    node, epoch = cluster.nodes[0], cluster.nodes[0].topology.epoch
    node.membership.copy_guard.set_dialing(True)
    node.topology_requests.flush_all(flushes.append)
    cluster.wait(200)
    assert not flushes and node.topology.epoch == epoch
    node.membership.copy_guard.set_dialing(False)
    cluster.wait(200)
    assert flushes == [None] and node.topology.epoch > epoch


def test_one_condition_names_all_outdated_members_with_their_addresses():
    cluster = Marking()
    first, *others = cluster.nodes
    images = list(map(cluster.disk, others))
    cluster.wait(INTERVAL_MS + 100)
    for node, image in zip(others, images, strict=True):
        cluster.connect(cluster.run_on(node, image), first)
    cluster.wait(100)
    [message] = [each.message for each in first.conditions.all() if each.name == "member_outdated"]
    assert all(f" {node.name} (at " in message for node in others), "status finds them by these words"


def test_a_read_waits_for_that_even_if_the_copy_is_from_before_the_cluster_has_formed():
    cluster, heard, level = Marking(formed=False), Heard(), Level.parse(b"one")
    node = cluster.nodes[0]
    node.membership.copy_guard.set_dialing(True)
    node.get(b"key", level, heard, 0)
    cluster.wait(100)
    assert not heard.outcomes
    node.membership.copy_guard.set_dialing(False)
    cluster.wait(100)
    assert list(heard.outcomes) == [0] and not node.topology.formed
    node.membership.copy_guard.set_dialing(True)
    node.put(b"key", b"value", level, heard, 1)
    node.membership.copy_guard.set_dialing(False)
    cluster.wait(100)
    assert heard.outcomes[1][0] == "stored"


def test_a_second_process_gives_up_once_the_first_has_answered_and_its_datagrams_are_not_believed():
    cluster = Marking()
    first, _, third = cluster.nodes
    clone = cluster.beside(third, cluster.disk(third))
    assert cluster.connect(clone, first) == (Undecided(third.id, "n3"),) * 2
    assert clone.membership.forming.holds_writes and clone.membership.copy_guard.verdict is None
    for _ in range(10):
        cluster.pass_time(100)
        cluster.begin(clone)
        clone.run_timers()
    assert clone.liveness.datagrams
    for packet in clone.liveness.datagrams:
        first.liveness.receive(packet.payload, cluster.now_ms)
    assert first.liveness.addresses()[third.id] == (third.member.host, third.member.peer_port) and not conditions(first)
    assert cluster.connect(clone, first) == (Duplicate(third.id, "n3"),) * 2
    assert clone.membership.copy_guard.verdict == Duplicate(third.id, "n3")
    cluster.wait(100)
    assert conditions(first) == ["member_duplicated"] and first.is_up(third.id)
    cluster.wait(SHOWN_MS)
    assert not conditions(first) and first.liveness.state(third.id) == State.ALIVE


def test_a_link_of_a_process_that_has_vanished_gives_way_without_an_alarm():
    cluster = Marking()
    first, _, third = cluster.nodes
    moved = cluster.beside(third, cluster.disk(third))
    cluster.nodes.remove(third)  # It answers no more, and its links stand.
    assert cluster.connect(moved, first) == (Undecided(third.id, "n3"),) * 2
    cluster.wait(2_200)
    assert cluster.connect(moved, first) == (None, None)
    cluster.begin(moved)
    moved.run_timers()
    assert not moved.membership.copy_guard.is_starting and not conditions(first)


@pytest.mark.parametrize("dials", [True, False])
def test_after_a_doubt_requests_wait_for_a_link_that_the_node_has_dialled(dials):
    cluster, heard = Marking(2), Heard()
    first, second = cluster.nodes
    moved = cluster.beside(second, cluster.disk(second))
    cluster.nodes.remove(second)
    cluster.connect(moved, first)
    cluster.wait(2_200)
    cluster.nodes.append(moved)
    cluster.by_id[moved.id] = moved
    cluster.begin(moved)
    moved.put(b"key", b"value", Level.parse(b"quorum"), heard, 0)
    assert cluster.connect(first, moved) == (None, None)
    cluster.wait(100)
    assert not heard.outcomes
    if dials:
        cluster.connect(moved, first)
        cluster.wait(100)
        assert heard.outcomes[0][0] == "stored"
    else:
        cluster.wait(DOUBT_MS)
    assert not moved.membership.copy_guard.is_starting


def test_a_node_that_serves_without_a_majority_is_neither_held_nor_stopped():
    cluster = Marking(4)
    _, second, third, _ = cluster.nodes
    node = cluster.run_on(cluster.nodes[0], cluster.disk(cluster.nodes[0]))
    cluster.connect(node, second)
    cluster.wait(100)
    clone = cluster.beside(node, cluster.disk(node))
    assert cluster.connect(clone, third) == (None, None)
    assert cluster.connect(node, third) == (Undecided(node.id, "n1"),) * 2
    assert not node.membership.forming.holds_reads
    cluster.by_id[clone.id] = clone  # It answers the question of its peer.
    cluster.nodes.append(clone)
    cluster.wait(100)
    assert cluster.connect(node, third) == (Duplicate(node.id, "n1"),) * 2
    assert node.membership.copy_guard.verdict is None


def test_a_majority_in_its_data_centre_lets_a_node_make_marks():
    cluster = Marking(4, datacenters=("east", "west"))
    first, second = (node for node in cluster.nodes if node.member.dc == "east")
    image = cluster.disk(first)
    node = cluster.run_on(first, image)
    cluster.connect(node, second)
    cluster.wait(100)
    assert cluster.connect(cluster.run_on(node, image), second) == (Outdated(first.id, first.member.name),) * 2


def test_the_only_copy_of_some_slots_is_not_to_be_replaced():
    class Single(Marking):
        first_buckets = (BucketRules(n=1),)

    cluster = Single()
    first, _, third = cluster.nodes
    image = cluster.disk(third)
    cluster.wait(INTERVAL_MS + 100)
    copy = cluster.run_on(third, image)
    cluster.connect(copy, first)
    cluster.wait(100)
    settings = SimpleNamespace(data_dir=Path("data"), shares_ports=False)
    refusal = refusal_of(copy.membership.copy_guard.verdict, "n1", settings, copy.topology.document)
    assert "stop all members" in str(refusal) and "recover --snapshot" in str(refusal) and "replace" not in str(refusal)
    assert conditions(first) == ["member_outdated"]


def test_of_two_processes_that_meet_the_one_at_the_recorded_address_stays():
    cluster = Marking()
    third = cluster.nodes[2]
    original, clone = cluster.run_on(third, cluster.disk(third)), cluster.beside(third, cluster.disk(third))
    assert None not in cluster.connect(clone, original)
    assert (clone.membership.copy_guard.verdict, original.membership.copy_guard.verdict) == (
        Duplicate(third.id, "n3"),
        None,
    )


def test_a_member_is_accepted_after_a_month_in_which_the_others_have_forgotten_the_runs_that_it_knows(monkeypatch):
    monkeypatch.setattr(lineages, "RUNS_MAX", 2)
    cluster = Marking()
    away = cluster.disk(cluster.nodes[2])
    for other in cluster.nodes[:2]:
        cluster.cut(cluster.nodes[2], other)
    for _ in range(3):
        first, second = (cluster.run_on(each, cluster.disk(each)) for each in cluster.nodes[:2])
        assert [cluster.connect(first, second), cluster.connect(second, first)] == [(None, None)] * 2
        cluster.wait(200)
        cluster.pass_time(10 * 86_400_000)
    assert cluster.disk(first).forgotten >= away.known[first.id].counter
    back = cluster.run_on(cluster.nodes[2], cluster.disk(cluster.nodes[2]))
    assert [cluster.connect(back, each) for each in (first, second)] == [(None, None)] * 2


def test_a_hello_that_a_mark_has_overtaken_raises_no_alarm():
    cluster = Marking()
    first, second, _ = cluster.nodes
    late = second.membership.handshake.hello()
    cluster.wait(INTERVAL_MS + 100)
    assert [first.membership.handshake.check_hello(late), first.membership.handshake.check_hello(late)] == [
        Overtaken(second.id, "n2")
    ] * 2
    cluster.wait(100)
    assert not conditions(first) and first.membership.handshake.check_hello(second.membership.handshake.hello()) is None


def test_neither_does_one_that_a_mark_from_a_third_member_has_overtaken():
    cluster = Marking()
    first, second, _ = cluster.nodes
    new, late = cluster.outsider(), second.membership.handshake.hello()
    cluster.wait(INTERVAL_MS + 100)
    assert cluster.connect(new, first) == cluster.connect(first, new) == (None, None)
    cluster.ask_to_join(new, first)
    assert new.membership.handshake.check_hello(late) == Overtaken(second.id, "n2")
    cluster.wait(100)
    assert not conditions(new) and new.membership.handshake.check_hello(second.membership.handshake.hello()) is None


def test_a_machine_that_is_put_back_with_its_memory_is_refused_at_once_and_named_soon():
    cluster = Marking()
    first, second, _ = cluster.nodes
    remembered = second.membership.handshake.hello()
    cluster.wait(INTERVAL_MS + 100)
    cluster.cut(first, second)
    assert first.membership.handshake.check_hello(remembered) is not None
    cluster.wait(OVERTAKING_MS)
    assert first.membership.handshake.check_hello(remembered) == Outdated(second.id, "n2")
    cluster.wait(100)
    assert "member_outdated" in conditions(first)


def test_two_copies_of_a_cluster_stay_apart_and_both_go_on():
    ours, theirs = Marking(), Marking()
    theirs.chance = random.Random(2)
    for node in list(theirs.nodes):
        theirs.run_on(node, theirs.disk(node))
    for a, b in [(0, 1), (1, 0)]:
        theirs.connect(theirs.nodes[a], theirs.nodes[b])
    for each in (ours, theirs):
        each.wait(2 * INTERVAL_MS + 100)
    starting, other = ours.run_on(ours.nodes[0], ours.disk(ours.nodes[0])), theirs.nodes[1]
    assert ours.connect(starting, other) == (Forked(other.id, "n2"), Forked(starting.id, "n1"))
    for cluster, node in ((ours, starting), (theirs, other)):
        cluster.wait(100)
        assert node.membership.copy_guard.verdict is None and conditions(node) == ["cluster_forked"]
    theirs.wait(SHOWN_MS)  # One side has been stopped.
    assert not conditions(other)


def test_a_node_that_has_lost_its_links_does_not_count_on_in_its_run():
    """Otherwise a machine that is put back with its memory could catch up with the disk marks that it lacks."""
    cluster = Marking()
    first, second, third = cluster.nodes
    before = cluster.disk(third).last
    for other in (first, second):
        cluster.cut(third, other)
    cluster.wait(5 * INTERVAL_MS)
    alone = cluster.disk(third).last
    assert alone.run == before.run and alone.counter <= before.counter + 1
    cluster.connect(third, first)
    cluster.wait(2 * INTERVAL_MS)
    assert cluster.disk(third).runs[-2] == alone and cluster.disk(third).last.run != before.run


def test_a_run_begins_only_when_all_members_were_tried_and_a_majority_has_answered():
    cluster = Marking(5)
    image = cluster.disk(cluster.nodes[0])
    node = cluster.run_on(cluster.nodes[0], image)
    cluster.connect(node, cluster.nodes[1])
    cluster.wait(INTERVAL_MS)
    node.membership.copy_guard.set_dialing(True)
    cluster.connect(node, cluster.nodes[2])
    cluster.wait(INTERVAL_MS)
    assert cluster.disk(node).runs == image.runs
    node.membership.copy_guard.set_dialing(False)
    cluster.wait(100)
    assert cluster.disk(cluster.nodes[1]).known[node.id] == cluster.disk(node).last != image.last


@pytest.mark.parametrize("failing", [0, 1], ids=["its own disk", "that of a peer"])
def test_quiescence_waits_until_all_members_have_stored_a_later_mark(failing):
    cluster, answers = Marking(), []
    until(cluster, lambda: cluster.nodes[0].hints.is_quiescent)
    node, image = cluster.nodes[0], cluster.disk(cluster.nodes[0])
    cluster.files[cluster.nodes[failing]].fails = True
    node.store.sync_mode = "off"
    node.maintenance.local_tombstones.quiesce(
        lambda: answers.append([cluster.disk(each) for each in cluster.nodes[1:]]), b"asker"
    )
    cluster.wait(2 * INTERVAL_MS)
    assert not answers and conditions(cluster.nodes[failing]) == ["marks_unsaved"]
    cluster.files[cluster.nodes[failing]].fails = False
    cluster.wait(2 * INTERVAL_MS)
    with_memory = image.with_disk_mark(image.last.run)
    assert [disk.accepts(node.id, with_memory) for disk in answers[0]] == [False, False]
    assert not conditions(cluster.nodes[failing])


def test_a_new_member_knows_the_marks_of_one_that_is_away():
    cluster = Marking()
    first, _, third = cluster.nodes
    new = cluster.start_empty(3, member_of(3))
    image = cluster.disk(third)
    cluster.cut(new, third)
    cluster.wait(INTERVAL_MS + 100)
    cluster.die(2)
    cluster.ask_to_join(new, first)
    cluster.wait(100)
    assert new.id in new.topology.members and not cluster.disk(new).accepts(third.id, image)


@pytest.mark.parametrize("is_lost", [False, True], ids=["with the marks of the admission", "with only the Hellos"])
def test_a_copy_does_not_get_in_through_a_node_that_joins(is_lost):
    cluster = Marking()
    first, second, third = cluster.nodes
    image = cluster.disk(third)
    cluster.wait(INTERVAL_MS + 100)
    copy, new = cluster.run_on(third, image), cluster.outsider()
    if is_lost:
        cluster.carry = lambda link: [
            cluster.by_id[link.peer].receive(link.other, each)
            for each in link.take()
            if type(each) is not KnownDiskMarks
        ]
    for seed in (copy, first, second):
        assert cluster.connect(new, seed) == cluster.connect(seed, new) == (None, None)
    cluster.wait(2 * INTERVAL_MS)  # The Hellos of the honest members are outdated by now, too.
    cluster.ask_to_join(new, first)
    assert [new.is_up(each.id) for each in (first, second, copy)] == [True, True, False]
    assert not new.membership.copy_guard.believes(copy.id, (copy.member.host, copy.member.peer_port))
    assert None not in cluster.connect(new, copy)
    cluster.wait(OVERTAKING_MS + 100)
    assert cluster.connect(new, copy) == (Outdated(third.id, "n3"),) * 2


def test_a_node_that_joins_takes_no_mark_of_a_fork():
    cluster = Marking()
    first, second, third = cluster.nodes
    far = DiskMark(b"fork", 1_000)
    fork = cluster.beside(third, Lineage((far,), known={second.id: far}))
    new = cluster.outsider()
    assert new.membership.handshake.check_hello(fork.membership.handshake.hello()) is None
    for seed in (first, second):
        assert cluster.connect(new, seed) == cluster.connect(seed, new) == (None, None)
    cluster.ask_to_join(new, first)
    cluster.wait(100)
    assert all(cluster.disk(new).accepts(each.id, cluster.disk(each)) for each in (first, second, third))
    assert new.membership.handshake.check_hello(fork.membership.handshake.hello()) is not None


@pytest.mark.parametrize(("slow", "save_ms"), [((0, 1, 2), 2_500), ((0,), 8_000), ((1,), 8_000)])
def test_tombstones_are_collected_however_long_a_save_takes(slow, save_ms):
    cluster = Marking(config=CONFIG)
    until(cluster, lambda: all(node.hints.is_quiescent for node in cluster.nodes))
    for node in (cluster.nodes[number] for number in slow):
        node.membership.disk_marks._compute = lambda job, then, node=node: node.after(save_ms, lambda: then(job()))
    set_and_delete(cluster)
    for _ in range(400):
        for store in cluster.stores:
            store.sync()
        cluster.pass_time(200)
        if gone(cluster):
            break
    assert gone(cluster)


def test_no_mark_is_made_or_sent_while_a_release_without_marks_may_come_back():
    cluster = Marking()
    for node in list(cluster.nodes):
        cluster.run_on(node, Lineage()).topology.format = Format.DISK_MARKS - 1
    for a, b in [(0, 1), (1, 0), (0, 2), (2, 0)]:
        cluster.connect(cluster.nodes[a], cluster.nodes[b])
    cluster.wait(2 * INTERVAL_MS)
    assert [(cluster.disk(node), node.membership.disk_marks._number) for node in cluster.nodes] == [(Lineage(), 0)] * 3
