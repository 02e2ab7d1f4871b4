"""An earlier owner drops a slot as a whole, but only while it has a proof that the owners have all of it (T4)."""

from __future__ import annotations

import pytest
from tests.core.growing import add, settle
from tests.core.nodes import Cluster
from tests.core.rebalancing.moves import KEY, NEW, OLD, SLOT, Moves
from tests.core.replacing import FAST, LIVE, write

from ringwise.core.cluster.ring import SLOTS
from ringwise.core.consistency import ALL
from ringwise.core.handoff import hint_loader
from ringwise.core.peers import messages
from ringwise.core.rebalancing import surplus_copies

ROW = LIVE.row_key(KEY)


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(hint_loader, "SLOTS_LOADED", SLOTS)
    monkeypatch.setattr(surplus_copies, "SETTLE_MS", 200.0)
    monkeypatch.setattr(surplus_copies, "SETTLE_SPREAD_MS", 0.0)
    monkeypatch.setattr(surplus_copies, "RETRY_MS", 50.0)
    monkeypatch.setattr(surplus_copies, "POSTPONE_MS", 500.0)


class Handover(Moves):
    """Node d has taken the place of c, which still has its copy."""

    def __init__(self, config=FAST):
        super().__init__(config=config)
        (self.a, self.b, self.c), (self.d, self.e) = self.owners, self.others
        assert self.write(self.a, OLD, ALL)
        self.move_to(self.a, self.b, self.d)

    def move_to(self, *owners):
        self.move(*owners)
        self.until(lambda: not any(map(self.is_moving, self.nodes)))

    def wait(self, ms):
        for _ in range(ms // 50):
            self.pass_time(50)

    def until_proved(self):
        """The store of c has the request, and has not dropped yet."""
        self.c.store.slow_drops = True
        self.until(lambda: self.c.store.is_dropping)
        self.c.store.slow_drops = False

    def write_only_to_c(self):
        old = self.c.store.records[ROW]
        self.c.store.put(SLOT, ROW, old[:8], self.a.shared.dots.put(old, NEW, self.a.clock.last + 1))

    @property
    def has_copy(self):
        return bool(self.c.store.records.get(ROW))

    def ends_with(self, dropped_slots):
        self.until(self.is_quiescent)
        return not self.has_copy and self.c.maintenance.surplus_copies.dropped_slots == dropped_slots


def test_a_donor_drops_its_slot_unread_and_becomes_a_new_actor():
    cluster = Handover()
    actor = cluster.c.shared.dots.prefix
    cluster.c.store.cold.add(ROW)
    assert cluster.ends_with(dropped_slots=1)
    assert cluster.c.shared.dots.prefix != actor and cluster.shows(OLD, cluster.c)


def test_the_handover_root_proves_a_slot_that_clients_have_written_since():
    cluster = Handover()
    assert cluster.write(cluster.a, NEW, ALL) and cluster.has_copy
    assert cluster.ends_with(dropped_slots=1)


def test_a_proof_outlives_a_restart_of_the_donor():
    cluster = Handover()
    assert cluster.write(cluster.a, NEW, ALL)
    cluster.c = cluster.restart(cluster.c, 9000)
    cluster.heal()
    assert cluster.ends_with(dropped_slots=1)


@pytest.mark.parametrize("is_written", [False, True])
def test_owners_that_have_restarted_have_only_their_present_roots(is_written):
    cluster = Handover()
    assert not is_written or cluster.write(cluster.a, NEW, ALL)
    for port, node in enumerate((cluster.a, cluster.b, cluster.d), 9000):
        cluster.restart(node, port)
    cluster.heal()
    assert cluster.ends_with(dropped_slots=0 if is_written else 1)


def test_a_write_that_only_the_donor_has_is_handed_over():
    cluster = Handover()
    cluster.write_only_to_c()
    assert cluster.ends_with(dropped_slots=0) and cluster.shows(NEW, cluster.a)


def test_a_write_between_the_proof_and_the_drop_is_handed_over():
    cluster = Handover()
    cluster.until_proved()
    cluster.write_only_to_c()
    cluster.c.store.dropping()
    assert cluster.ends_with(dropped_slots=0) and cluster.shows(NEW, cluster.a)


def test_a_slot_that_has_come_back_since_the_proof_stays():
    cluster = Handover()
    cluster.until_proved()
    cluster.move(cluster.a, cluster.b, cluster.c)
    cluster.until(lambda: cluster.c.maintenance.bootstrap.active)
    cluster.wait(1_000)
    assert cluster.c.id not in cluster.a.topology.serving[SLOT], "it copies nothing while a drop is under way"
    cluster.c.store.dropping()
    assert cluster.has_copy
    cluster.until(cluster.is_quiescent)
    assert cluster.has_copy and not cluster.c.maintenance.surplus_copies.dropped_slots


def test_a_node_that_has_left_the_slot_itself_proves_nothing():
    cluster = Handover()
    cluster.c.keep_records(True)
    cluster.a.keep_records(True)

    def roots_of_a():
        link = cluster.back[cluster.c.id, cluster.a.id]
        cluster.a.receive(link, messages.GetRoots(1 << 40, cluster.a.topology.epoch, [SLOT]))
        cluster.a.peers.flush()
        (reply,) = [each for each in link.take() if isinstance(each, messages.RootsReply)]
        return reply.present + reply.handover

    assert roots_of_a() == [cluster.c.store.tree.roots[SLOT]] * 2
    cluster.move_to(cluster.b, cluster.d, cluster.e)
    assert cluster.a.store.records[ROW] and roots_of_a() == [0, 0]


def hold_for_a_backup(cluster, is_on):
    cluster.c.keep_records(is_on)


def hold_flushed_rows(cluster, is_on):
    cluster.c.store.held = {b"\0\1\0\0\0\1"} if is_on else set()


def keep_a_hint(cluster, is_on):
    cluster.c.hints.row_keys = lambda: [LIVE.row_key(b"{k}other")] * is_on


def keep_a_late_write(cluster, is_on):
    (cluster.c.shared.late_writes.keys.add if is_on else cluster.c.shared.late_writes.keys.remove)(bytes(14) + ROW)


def keep_a_vote(cluster, is_on):
    cluster.c.steps.acceptor.pending_slots = lambda: [SLOT] * is_on


def doubt_the_root(cluster, is_on):
    cluster.c.store.tree.ready[SLOT] = not is_on


OBSTACLES = hold_for_a_backup, hold_flushed_rows, keep_a_hint, keep_a_late_write, keep_a_vote, doubt_the_root


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_an_obstacle_postpones_the_drop_even_after_the_proof(obstacle):
    cluster = Handover()
    cluster.until_proved()
    obstacle(cluster, True)
    cluster.c.store.dropping()
    cluster.wait(200)
    assert cluster.has_copy
    obstacle(cluster, False)
    assert cluster.ends_with(dropped_slots=1)


@pytest.mark.parametrize(("obstacle", "dropped_slots"), [(hold_for_a_backup, 1), (doubt_the_root, 0)])
def test_only_a_hold_postpones_the_drop_for_long(obstacle, dropped_slots):
    cluster = Handover()
    obstacle(cluster, True)
    cluster.wait(1_500)
    obstacle(cluster, False)
    assert cluster.ends_with(dropped_slots)


def test_a_slot_with_a_hint_for_a_member_that_is_down_goes_key_by_key_at_once(monkeypatch):
    monkeypatch.setattr(surplus_copies, "POSTPONE_MS", 1e9)
    cluster = Handover()
    cluster.cut(cluster.c, cluster.b)
    cluster.c.hints.keep(cluster.b.id, [ROW], True)
    cluster.until(lambda: cluster.c.maintenance.surplus_copies.is_quiescent)
    assert cluster.has_copy and not cluster.c.maintenance.surplus_copies.dropped_slots


def test_the_drop_waits_for_requests_that_are_under_way(monkeypatch):
    cluster = Handover()
    with monkeypatch.context() as patch:
        patch.setattr(type(cluster.c.peers), "has_pending", lambda *_: True)
        cluster.wait(1_000)
        assert cluster.has_copy
    assert cluster.ends_with(dropped_slots=1)


def test_a_node_is_not_quiescent_before_the_drop_of_its_last_run_has_ended():
    cluster = Handover()
    assert cluster.ends_with(dropped_slots=1)
    cluster.c.store.is_dropping = True
    cluster.c = cluster.restart(cluster.c, 9000)
    cluster.heal()
    cluster.wait(8_000)
    assert not cluster.c.maintenance.surplus_copies.is_quiescent
    cluster.c.store.is_dropping = False
    cluster.until(cluster.is_quiescent)


def test_the_donors_of_a_join_drop_every_slot():
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 100)
    new = add(cluster)
    settle(cluster)
    assert (
        sum(each.maintenance.surplus_copies.dropped_slots for each in cluster.nodes)
        == sum(map(bool, new.store.tree.roots))
        > 50
    )
    assert sum(len(store.records) for store in cluster.stores) == 300
