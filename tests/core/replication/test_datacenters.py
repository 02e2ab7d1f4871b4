"""Several data centres, step by step (T7, R10)."""

from __future__ import annotations

from collections import Counter
from functools import partial
from itertools import pairwise

import pytest
from msgspec import structs
from sim.nodes import document_of, member_of
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT
from tests.core.replacing import FAST
from tests.core.world import THREE, TWO, World

from ringwise.core.cluster import bucket_rules, slot_moves
from ringwise.core.cluster.applicants import Applicants
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.copies import Copies, copies_text, parse_copies
from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused, choose_voters, form, join, plan_owners
from ringwise.core.cluster.paxos_messages import Applicant
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import (
    ALL,
    EACH_QUORUM,
    LEVELS,
    LINEARIZABLE,
    LOCAL_BY_DEFAULT,
    LOCAL_ONE,
    LOCAL_QUORUM,
    LOCAL_STRONG,
    QUORUM,
    Level,
)
from ringwise.core.errors import Failure, QuorumNotReached, Refused


@pytest.mark.parametrize("level", [LOCAL_ONE, LOCAL_QUORUM, EACH_QUORUM, QUORUM, ALL], ids=lambda level: level.name)
def test_a_write_crosses_once_to_each_other_data_centre(level: Level) -> None:
    world = World(9, FORGETFUL, THREE)
    assert world.write(world.eu[0], NEW, level)
    world.pass_time(900)
    assert world.holders(NEW) == set(world.nodes)
    assert sum(NEW in frame for frame in world.crossed) == 2


def test_owners_get_the_write_directly_if_the_relay_is_silent() -> None:
    for relay in range(3):
        world = World(config=FORGETFUL)
        world.silent.add(world.us[relay].id)
        assert world.write(world.eu[0], NEW, EACH_QUORUM)
        assert world.holders(NEW) == set(world.nodes) - {world.us[relay]}


def test_a_relay_passes_no_old_frame_to_an_owner_that_may_have_restarted() -> None:
    world = World()
    writer = world.eu[0]
    writer.put(KEY, OLD, LOCAL_ONE, Heard(), 0)
    world.step(writer)
    world.silent.add(writer.id)
    for twin in [world.back[writer.id, node.id] for node in world.us]:
        twin.up = False  # so the writer sends nothing directly
    world.wall_ms += 5
    for node in world.us:
        world.begin(node)
        for other in set(world.us) - {node}:
            world.connect(node, other)
    world.run()
    assert len(world.holders(OLD).intersection(world.us)) == 1


def test_both_sides_of_a_cut_go_on_and_keep_both_values() -> None:
    world = World()
    world.split(*world.us)
    assert world.eu[0].bucket.default is LOCAL_BY_DEFAULT
    assert world.write(world.eu[0], OLD, LOCAL_QUORUM) and world.write(world.us[0], NEW, LOCAL_QUORUM)
    assert world.shows(OLD, world.eu[1], LOCAL_QUORUM) and world.shows(NEW, world.us[1], LOCAL_QUORUM)
    world.heal()
    world.until(lambda: world.holders(OLD) == world.holders(NEW) == set(world.nodes))


def test_anti_entropy_brings_what_no_hint_has() -> None:
    world = World(config=NodeConfig(hints_max=0, repair_interval_ms=1_000))
    world.split(*world.us)
    assert world.write(world.eu[0], NEW, LOCAL_QUORUM)
    world.heal()
    world.until(lambda: world.holders(NEW) == set(world.nodes))


@pytest.mark.parametrize("is_known", [True, False])
def test_votes_of_one_data_centre_do_not_count_for_another(is_known: bool) -> None:
    """Four of six owners answer, but only one of them is in us."""
    for level, datacenter in ((EACH_QUORUM, "eu"), (LOCAL_QUORUM, "us")):
        world, heard = World(), Heard()
        node = world.nodes_in(datacenter)[0]
        if is_known:
            world.split(*world.us[1:])
        world.silent = {each.id for each in world.us[1:]}
        node.get(b"another key", level, heard, 0)
        assert not world.write(node, NEW, level)
        world.pass_time(100)
        assert isinstance(heard.outcomes[0][1], QuorumNotReached)
        assert bool(world.holders(NEW)) is not is_known


def test_forwarding_and_fallback_nodes_stay_in_the_data_centre() -> None:
    world = World(8)
    first, second, third, other = world.us
    world.split(second, third)
    assert world.write(other, NEW, LOCAL_QUORUM)
    assert world.holders(NEW) == {first, other, *world.eu[:3]}
    assert sum(NEW in frame for frame in world.crossed) == 1


def test_a_read_asks_the_nearest_owners() -> None:
    world = World(9, FAST, THREE)
    world.run()
    reader = world.eu[0]
    for near, far in (("us", "asia"), ("asia", "us")):
        reader.peers.round_trips_ms.update({node.id: 200.0 if node.member.dc == far else 80.0 for node in world.nodes})
        reader.get(KEY, QUORUM, Heard(), 0)
        world.step(reader)
        [batch] = reader.reads.quorum.sent.values()
        assert Counter(world.by_id[node].member.dc for node, _ in batch.asked) == {"eu": 2, near: 2}
        world.run()


def test_a_key_becomes_linearizable_only_with_the_writes_of_every_data_centre() -> None:
    """Four of six owners know nothing of a write that the other two have acknowledged."""
    world, heard = World(config=FORGETFUL), Heard()
    world.split(*world.us[:2])
    assert world.write(world.us[0], OLD, LOCAL_QUORUM)
    world.eu[0].get(KEY, LINEARIZABLE, heard, 0)
    world.until(lambda: 0 in heard.outcomes)
    assert isinstance(heard.outcomes[0][1], Failure)
    world.heal()
    assert world.shows(OLD, world.eu[0], LINEARIZABLE)


def test_only_the_home_of_a_linearizable_bucket_votes() -> None:
    world = World()
    world.create("bank", Settings(n={"eu": 3}, r="linearizable", w="linearizable"))
    world.create("private", Settings(n={"eu": 3}))
    assert world.write_in("bank", world.us[0]) and world.write_in("private", world.us[0])
    world.split(*world.us)
    assert world.write_in("bank", world.eu[0])
    assert not world.write_in("bank", world.us[0]) and not world.write_in("private", world.us[0])
    assert not any(world.stores[world.nodes.index(node)].records for node in world.us)


def test_a_linearizable_bucket_in_three_data_centres_outlives_one() -> None:
    world = World(9, FAST, THREE)
    world.create("bank", Settings(n=1, r="linearizable", w="linearizable"))
    world.split(*world.eu)
    assert world.write_in("bank", world.us[0])


def test_a_data_centre_is_added_and_the_first_one_ends() -> None:
    world = World(3, NodeConfig(repair_interval_ms=0, step_pause_ms=0), ("eu",))
    assert world.write(world.eu[0], OLD, QUORUM)
    for number in (3, 4, 5):
        world.us.append(world.start_empty(number, member_of(number, "us")))
        world.stores[number].sync_mode = "off"
        world.ask_to_join(world.us[-1], world.eu[number % 3])
        assert all(node.topology.spans_datacenters == (number == 5) for node in world.eu)
    for node in world.us[:2]:
        world.ask_to_join(node, world.eu[0])
    world.finish_moves(world.eu[0])
    assert world.holders(OLD) == set(world.nodes)
    assert all(node.bucket.default is LOCAL_BY_DEFAULT for node in world.nodes)
    assert "3 copies in eu" in str(world.decide(partial(world.us[0].topology_requests.set_weight, "n1", 0.0)))
    change = partial(bucket_rules.change, label="0", settings=Settings(n={"us": 3}))
    assert isinstance(world.decide(partial(world.us[0].topology_requests.change_buckets, change)), Document)
    world.finish_moves(world.us[0])
    assert world.shows(OLD, world.eu[0], LOCAL_QUORUM)
    world.until(lambda: world.holders(OLD) == set(world.us))
    assert isinstance(world.decide(partial(world.us[0].topology_requests.set_weight, "n1", 0.0)), Document)


def test_a_new_owner_copies_from_a_majority_of_its_own_data_centre() -> None:
    world = World(7, FORGETFUL)
    first, second, third, new = world.eu
    world.split(first, second)
    assert world.write(first, OLD, LOCAL_QUORUM)
    world.move(third, *world.us, second, new)
    for _ in range(50):
        world.pass_time(100)
    assert new.maintenance.bootstrap.active
    world.heal()
    world.finish_moves(new)
    assert new in world.holders(OLD)


@pytest.mark.parametrize("lost", TWO)
def test_a_lost_data_centre_is_removed(lost: str) -> None:
    """eu has three of the five voters."""
    world = World(
        config=NodeConfig(repair_interval_ms=0, step_pause_ms=0, collect_after_ms=100, collect_interval_ms=100)
    )
    gone = world.nodes_in(lost)
    node, *others = [each for each in world.nodes if each not in gone]
    assert world.write(gone[0], OLD, EACH_QUORUM)
    world.create("far", Settings(n={lost: 3}))
    assert "is up" in str(world.decide(partial(node.topology_requests.remove_datacenters, [lost], True)))
    world.split(*gone)
    node.put(b"deleted", NEW, LOCAL_QUORUM, Heard(), 0)
    node.update(b"deleted", "delete", (), LOCAL_QUORUM, Heard(), 0)
    for _ in range(3 if lost == "eu" else 0):  # the lost voters go on by themselves
        gone[0].flush(lambda _: None)
    for _ in range(20):
        world.pass_time(100)
    refusal = world.decide(partial(node.topology_requests.remove_datacenters, [lost], False))
    assert isinstance(refusal, Refused) and ("--force" in str(refusal)) == (lost == "eu")
    forced = partial(node.topology_requests.remove_datacenters, [lost], True)
    assert "add --drop-bucket far" in str(world.decide(forced))
    assert "1 is no bucket that loses" in str(world.decide(partial(forced, drop=["far", "1"])))
    assert not any(each.maintenance.tombstones.collected for each in world.nodes)
    assert isinstance(world.decide(partial(forced, drop=["far"])), Document)
    world.finish_moves(node)
    assert node.bucket.default is QUORUM and node.select("far") is None
    world.until(lambda: any(each.maintenance.tombstones.collected for each in (node, *others)))
    world.heal()
    world.until(lambda: all(each.replaced for each in gone))
    assert world.shows(OLD, node, ALL)


@pytest.mark.parametrize("datacenters", [TWO, THREE], ids=len)
@pytest.mark.parametrize("level", [QUORUM, LINEARIZABLE], ids=lambda level: level.name)
def test_a_write_that_few_survivors_have_outlives_the_removal(level: Level, datacenters: tuple[str, ...]) -> None:
    world = World(3 * len(datacenters), FORGETFUL, datacenters)
    assert world.write(world.eu[0], OLD, level)
    few = world.us[: len(datacenters) - 1]
    world.split(*world.eu, *few)
    assert world.write(world.eu[0], NEW, level)
    world.remove_eu()
    world.finish_moves(world.us[2])
    world.split(*few)
    assert world.shows(NEW, world.us[2], level)


def test_a_lock_with_a_fast_ballot_outlives_the_removal() -> None:
    """Five of six votes are enough for it, but two of three are not."""
    world = World(config=FORGETFUL)
    world.silent = {world.us[2].id}
    assert world.write(world.eu[0], NEW, LINEARIZABLE)
    world.split(world.us[2])
    world.silent.clear()
    world.remove_eu()
    world.finish_moves(world.us[2])
    world.split(world.us[0])
    assert world.shows(NEW, world.us[2], LINEARIZABLE)


def test_the_removal_waits_for_a_survivor_that_is_down() -> None:
    world = World(config=FORGETFUL)
    node, _, holder = world.us
    assert world.write(node, OLD, LINEARIZABLE)
    world.split(*world.eu, holder)
    assert world.write(holder, NEW, LINEARIZABLE)
    world.split(holder)
    world.until(
        lambda: isinstance(world.decide(partial(node.topology_requests.remove_datacenters, ["eu"], True)), Document)
    )
    world.until(lambda: f"the removal of members waits for {holder.name}" in str(node.conditions.all()))
    assert not world.write(node, b"a second holder", LINEARIZABLE)
    world.heal()
    world.split(*world.eu)
    world.finish_moves(node)
    assert world.shows(NEW, node, LINEARIZABLE) and not node.conditions.all()


def test_the_removal_ends_if_a_lost_survivor_is_replaced() -> None:
    world = World(8, FORGETFUL)
    node, holder, lost, _ = world.us
    world.split(*world.eu, holder)
    assert world.write(holder, NEW, QUORUM)
    world.heal()
    world.split(*world.eu, lost)
    world.until(
        lambda: isinstance(world.decide(partial(node.topology_requests.remove_datacenters, ["eu"], True)), Document)
    )
    node.topology_requests.replace(lost.name, lambda _: None)
    world.until(lambda: bool(node.topology.document and node.topology.document.lost))
    number = world.nodes.index(lost)
    new = world.start_empty(number, structs.replace(member_of(9, "us"), name=lost.name))
    world.stores[number].sync_mode = "off"
    world.split(*world.eu)
    world.ask_to_join(new, node)
    world.finish_moves(node)
    assert {node, new} <= world.holders(NEW)


@pytest.mark.parametrize("n", [2, {"eu": 4, "us": 1}, {"us": 2}])
def test_each_step_of_a_move_changes_one_owner_in_one_data_centre(n: Copies) -> None:
    document = bucket_rules.change(document_of(8, True, TWO), "0", Settings(n=n))
    assert document is not None and Document.decode(document.encode()).replicas == n
    datacenter_of = {member.id: member.dc for member in document.members}
    planned = slot_moves.plan_moves(document, plan_owners(document, document.members, document.owners()))
    for lists, _ in map(planned.routes.__getitem__, planned.used_numbers):
        assert Counter(map(datacenter_of.get, lists[-1])) == (dict.fromkeys(TWO, n) if isinstance(n, int) else n)
        for before, after in pairwise(map(set, lists)):
            assert len(before - after) <= 1 and len(after - before) <= 1
            assert len({datacenter_of[node] for node in before ^ after}) == 1


def with_copies(count: int, n: Copies, datacenters: tuple[str, ...] = TWO) -> Document:
    document = bucket_rules.change(document_of(count, False, datacenters), "0", Settings(n=n))
    formed = document and form(document)
    assert formed is not None
    return formed


def world_of(document: Document, patch: pytest.MonkeyPatch) -> World:
    patch.setattr("tests.core.nodes.document_of", lambda *_: document)
    return World(config=FORGETFUL)


def test_the_first_owner_of_a_data_centre_knows_every_linearizable_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it would soon acknowledge ordinary writes, which the register drops."""
    world = world_of(with_copies(6, {"eu": 3}), monkeypatch)
    new = world.us[0]
    new.store.sync_mode = "periodic"
    world.stores[world.nodes.index(new)].log_offset = 1  # its disk is slow
    world.move(*world.eu, new)
    world.until(lambda: world.eu[0].topology.stores(new.id, SLOT))
    world.split(new)
    assert not world.write(world.eu[0], NEW, LINEARIZABLE)
    world.heal()
    assert world.write(world.eu[0], NEW, LINEARIZABLE)


def test_a_move_ends_although_most_earlier_owners_were_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    world = world_of(with_copies(6, {"eu": 3, "us": 2}), monkeypatch)
    node, _, new = world.us
    assert world.write(node, OLD, ALL)
    world.copy(*world.eu, node, new)
    world.switch(new, new)
    world.split(*world.eu)
    world.until(
        lambda: isinstance(world.decide(partial(node.topology_requests.remove_datacenters, ["eu"], True)), Document)
    )
    world.finish_moves(node)
    assert world.shows(OLD, node, LINEARIZABLE)


def test_a_node_without_copies_nearby_goes_on_in_another_data_centre(monkeypatch: pytest.MonkeyPatch) -> None:
    document = with_copies(6, {"eu": 2, "us": 2}, THREE)
    monkeypatch.setattr("tests.core.nodes.document_of", lambda *_: document)
    world, heard, pages = World(6, FORGETFUL, THREE), Heard(), list[object]()
    node = world.nodes_in("asia")[0]
    node.put(KEY, OLD, LOCAL_QUORUM, heard, 0)
    world.step(node)
    world.split(*world.eu)
    assert not world.is_acknowledged(heard), "eu may have applied it, and us cannot know"
    assert world.write(node, NEW, LOCAL_QUORUM) and world.shows(NEW, node, LOCAL_QUORUM)
    node.scan(0, 10, LOCAL_QUORUM, pages.append)
    world.until(lambda: bool(pages))
    assert not isinstance(pages[0], Failure)
    assert not world.write(node, NEW, LOCAL_STRONG)


@pytest.mark.parametrize(("datacenters", "near", "outcome"), [(THREE, 0, True), (THREE, 1, False), (TWO, 0, False)])
def test_a_damaged_record_is_fetched_if_no_majority_is_missing(
    datacenters: tuple[str, ...], near: int, outcome: bool
) -> None:
    """Three owners are down: `near` of them beside the damaged one, and the others in eu."""
    world = World(3 * len(datacenters), FORGETFUL, datacenters)
    node, fetched = world.us[2], list[bool]()
    world.split(*world.eu[near:], *world.us[:near])
    lost = (lambda: fetched.append(True), lambda _: fetched.append(False))
    node.shared.loader._fetch(SLOT, node.bucket.row_key(KEY), lost)
    world.until(lambda: bool(fetched))
    assert fetched == [outcome]


def test_force_needs_a_majority_of_the_remaining_members_and_no_more() -> None:
    world = World()
    node, _, alone = world.eu
    world.split(*world.us)
    world.split(alone)
    assert "no majority" in str(world.decide(partial(alone.topology_requests.remove_datacenters, ["us"], True)))
    world.until(
        lambda: isinstance(world.decide(partial(node.topology_requests.remove_datacenters, ["us"], True)), Document)
    )


def test_a_silent_data_centre_does_not_slow_clients_that_send_much() -> None:
    world, heard = World(), Heard()
    world.silent = {node.id for node in world.us}
    for number in range(100):
        world.eu[0].put(b"%d" % number, bytes(100_000), LOCAL_QUORUM, heard, number)
        world.pass_time(10)
        assert heard.outcomes[number][0] == "stored" and not world.eu[0].peers.congested()


def test_the_rules_of_buckets_stay_possible_without_a_data_centre() -> None:
    document = bucket_rules.change(with_copies(3, {"eu": 1, "us": 1}, THREE), "0", Settings(w="2"))
    leaving = document and slot_moves.set_weight(document, "n2", 0.0)
    removed = leaving and slot_moves.remove_datacenters(leaving, ["eu"])
    assert removed is not None and (removed.replicas, removed.buckets[0].w) == (1, "all")


def test_an_empty_node_is_no_copy_and_stays_in_its_data_centre() -> None:
    lost = slot_moves.declare_lost(with_copies(2, 1), "n2")
    assert lost is not None
    with pytest.raises(ChangeRefused, match="n2 is in data centre us"):
        join(lost, structs.replace(member_of(9, "eu"), name="n2"))
    for document in (lost, join(lost, structs.replace(member_of(9, "us"), name=""))):
        assert document is not None
        with pytest.raises(ChangeRefused, match="no copy in any other data centre"):
            slot_moves.remove_datacenters(document, ["eu"], ["0"])


def test_voters_spread_over_the_data_centres() -> None:
    members = [member_of(number, THREE[number // 7]) for number in range(21)]
    voters = choose_voters(members, [member.id for member in members[:7]])
    assert Counter(member.dc for member in members if member.id in voters) == {"eu": 3, "us": 2, "asia": 2}


def test_mistakes_are_refused() -> None:
    document = document_of(6, True, TWO)
    with pytest.raises(ChangeRefused, match="--datacenter eu or us"):
        join(document, member_of(6))
    with pytest.raises(ChangeRefused, match="no member is in a data centre ue; the members are in eu, us"):
        bucket_rules.create(document, "bank", Settings(n={"ue": 3}))
    with pytest.raises(ChangeRefused, match="cannot take this level"):
        bucket_rules.change(document, "0", Settings(r="linearizable", w="linearizable"))
    for n in ({}, {"eu": 3, "us": -1}):
        with pytest.raises(ChangeRefused, match="is 1 to 15"):
            bucket_rules.create(document, "bank", Settings(n=n))
    with pytest.raises(ValueError, match="such as eu=3,us=2"):
        parse_copies("eu=3,us")


@pytest.mark.parametrize(("present", "new", "meant"), [(TWO, "EU", "eu"), (("",), "Default", "default")])
def test_a_new_name_that_differs_only_in_case_is_refused(present: tuple[str, ...], new: str, meant: str) -> None:
    with pytest.raises(ChangeRefused, match=f"only in case: start this node with --datacenter {meant}") as refusal:
        join(document_of(2, True, present), member_of(6, new))
    assert not refusal.value.again


def test_names_of_an_earlier_release_that_differ_only_in_case_both_take_nodes() -> None:
    document = document_of(2, True, TWO)
    first, second = document.members
    document = structs.replace(document, members=[first, structs.replace(second, dc="EU")])
    assert join(document, member_of(6, "eu")) and join(document, member_of(6, "EU"))


def test_a_data_centre_that_was_removed_counts_no_more() -> None:
    removed = slot_moves.remove_datacenters(document_of(6, True, TWO), ["us"])
    assert removed is not None
    new = member_of(6, "us")
    with pytest.raises(ChangeRefused, match="us has 1 of 3 nodes"):
        Applicants().check(removed, new, [Applicant(new, 1)], 0)


def test_n_names_a_waiting_data_centre_only_if_the_members_keep_their_copies() -> None:
    document = document_of(3, True, ("eu",))
    assert bucket_rules.change(document, "0", Settings(n={"eu": 3, "us": 1}), waiting=["us"])
    assert bucket_rules.create(document, "bank", Settings(n={"eu": 1, "us": 1}), ["us"])
    with pytest.raises(ChangeRefused, match="us have not joined yet"):
        bucket_rules.change(document, "0", Settings(n={"eu": 1, "us": 2}), waiting=["us"])
    with pytest.raises(ChangeRefused, match="us have not joined yet"):
        bucket_rules.create(document, "bank", Settings(n={"us": 1}), ["us"])


def test_the_last_copy_of_a_key_is_not_removed() -> None:
    document = bucket_rules.create(document_of(4, True), "pages", Settings(n=1))
    assert document is not None
    with pytest.raises(ChangeRefused, match=r"n1 has the last copy of keys in bucket pages.*ringwise status"):
        slot_moves.remove(document, "n1", document.members[0].id)


def test_texts_of_copies_and_levels() -> None:
    assert parse_copies('{"us": 2, "default": 3, "asia": 0}') == parse_copies("default=3, us=2") == {"": 3, "us": 2}
    assert copies_text({"": 3, "us": 2}) == "default=3,us=2"
    names = [name for name in (*LEVELS, b"1", b"99") if name != b"linearizable"]
    levels = [Level.of(r, w) for r in names for w in names]
    assert all(Level.parse(level.name.encode()) == level for level in levels)
    assert len({level.code for level in levels}) == len({structs.replace(level, name="") for level in levels})
