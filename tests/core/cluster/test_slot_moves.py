"""Documents that move slots: a model of all sets of nodes that can acknowledge a write or answer a read (T4)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import combinations
from unittest.mock import Mock

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.core.cluster.documents import formed, joined, member

from ringwise.core.cluster import slot_moves
from ringwise.core.cluster.bucket_rules import Settings, change
from ringwise.core.cluster.document import COPYING, SWITCHED, Document
from ringwise.core.cluster.document_changes import ChangeRefused, bootstrapped, join
from ringwise.core.cluster.machines import Machine, machine_of
from ringwise.core.cluster.placement import plan
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.slot_moves import (
    abort,
    declare_lost,
    depart,
    end_copying,
    end_giving_up,
    end_moves,
    give_up,
    is_to_plan,
    plan_moves,
    remove,
    set_weight,
    start_copying,
    steps,
)
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import QUORUM
from ringwise.core.rebalancing.scheduler import _after_steps


def view(document: Document) -> Topology:
    topology = Topology()
    assert topology.install(Document.decode(document.encode()))
    return topology


def next_step(document: Document) -> Document | None:
    """What the members do by themselves: the planner, or the first node with something to do."""
    if is_to_plan(document):
        members = [each for each in document.members if each.weight]
        return plan_moves(document, plan(members, document.replicas, document.owners()))
    former = {each.id for each in document.former}
    for each in [each for each in document.members if each.id not in former]:
        for step in (bootstrapped, end_copying, end_moves, start_copying, end_giving_up, give_up, depart):
            changed = step(document, each.id)
            if changed is not None:
                return changed
    return None


def settled(document: Document) -> Document:
    while document.settled:
        following = next_step(document)
        assert following is not None, "somebody always has something to do"
        document = following
    return document


def votes(replicas: Replicas, stored: set[bytes]) -> int:
    count = sum(
        owner in stored and owner in replicas.serving and owner != replicas.partner for owner in replicas.owners
    )
    return count + (replicas.partner is not None and {replicas.partner, replicas.extra} <= stored)


def writes(replicas: Replicas) -> Iterator[set[bytes]]:
    """The sets of nodes that are enough to acknowledge a write at `quorum`."""
    need = QUORUM.needed_writes(len(replicas.owners))
    for count in range(1, len(replicas.writers) + 1):
        for stored in combinations(replicas.writers, count):
            if votes(replicas, set(stored)) >= need:
                yield set(stored)


def check_overlap(before: Topology, after: Topology) -> None:
    """Whichever of two successive documents a writer and a reader follow, they have a node in common."""
    pairs = {
        (before.sets[a], after.sets[b])
        for a, b in set(zip(before.owner_set[:SLOTS], after.owner_set[:SLOTS], strict=True))
    }
    for old, new in pairs:
        for writer, reader in ((old, new), (new, old)):
            need = QUORUM.needed_reads(len(reader.owners))
            for answered in combinations(reader.serving, need):
                assert all(stored & set(answered) for stored in writes(writer)), (writer, reader)


@pytest.fixture(autouse=True)
def many_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slot_moves, "SLOTS_AT_ONCE", 7_000)


def test_a_member_more_gets_its_share_and_no_other_slot_moves() -> None:
    before = formed(3)
    after = settled(joined(before, member(4)))
    owners = after.owners()
    assert sum(b"node-4" in each for each in owners) == 3 * SLOTS // 4
    assert all(len(set(new) - set(old)) <= 1 for new, old in zip(owners, before.owners(), strict=True))
    assert (after.settled, after.unplanned, after.table.routes) == ([], False, [])


def test_every_step_has_a_node_in_common_with_the_next() -> None:
    document = joined(joined(formed(3), member(4)), member(5))
    document = settled(document)
    changed = set_weight(document, "n2", 0.0)
    assert changed is not None
    seen: set[int] = set()
    while changed.settled:
        following = next_step(changed)
        assert following is not None
        check_overlap(view(changed), view(following))
        seen.update(route.phase for route in following.table.routes)
        changed = following
    assert {COPYING, SWITCHED} <= seen
    assert [each.name for each in changed.members] == ["n1", "n3", "n4", "n5"]
    assert [former.name for former in changed.former] == ["n2"]


def test_a_cluster_with_fewer_members_than_copies_gets_more_copies() -> None:
    document = settled(joined(formed(1), member(2)))
    assert {len(owners) for owners in document.owners()} == {2}
    document = settled(joined(document, member(3)))
    assert {len(owners) for owners in document.owners()} == {3}
    assert document.voters == [b"node-1", b"node-2", b"node-3"]


def test_impossible_changes_say_what_to_do() -> None:
    three = formed(3)
    with pytest.raises(ChangeRefused, match="add a node first"):
        set_weight(three, "n2", 0.0)
    with pytest.raises(ChangeRefused, match="no member n9"):
        set_weight(three, "n9", 2.0)
    with pytest.raises(ChangeRefused, match="no change of the members"):
        abort(three)
    fewer = change(formed(4), "0", Settings(n=2))
    assert fewer is not None
    with pytest.raises(ChangeRefused, match="slots are moving"):
        change(fewer, "0", Settings(n=5))


def test_a_lost_node_is_replaced_while_slots_move() -> None:
    """Moves stop until its successor has the data, and go on then."""
    moving = next_step(joined(formed(3), member(4)))
    assert moving is not None and moving.table.routes
    lost = declare_lost(moving, "n1")
    assert lost is not None and not lost.table.routes and lost.unplanned
    replaced = joined(lost, msgspec.structs.replace(member(1), id=b"newone"))
    assert replaced.bootstrapping == [b"newone"] and not is_to_plan(replaced)
    document = settled(replaced)
    assert Counter(owner for owners in document.owners() for owner in owners) == dict.fromkeys(
        (b"newone", b"node-2", b"node-3", b"node-4"), 3 * SLOTS // 4
    )


def test_a_lost_node_that_is_removed_blocks_nothing() -> None:
    lost = declare_lost(formed(5), "n2")
    removed = remove(lost or formed(5), "n2", b"node-2")
    assert removed is not None and not removed.lost


@pytest.mark.parametrize("is_aborted", [False, True])
def test_an_owner_is_removed_while_n_becomes_smaller(is_aborted: bool) -> None:
    """It cannot hand over its copies, so it is out at once. `ringwise abort` after a growth makes N smaller, too."""
    if is_aborted:
        moving = change(formed(5), "0", Settings(n=4))
        while moving is not None and {len(owners) for owners in moving.owners()} == {3}:
            moving = next_step(moving)
        assert moving is not None
        document, n = abort(moving), 3
    else:
        document, n = change(formed(5), "0", Settings(n=2)) or formed(5), 2
    removed = remove(document, "n5", b"node-5")
    assert removed is not None
    after = settled(removed)
    assert {len(owners) for owners in after.owners()} == {n} and len(after.members) == 4


def test_n_changes_by_one_copy_at_a_time_and_back() -> None:
    document = formed(5)
    for n in (5, 2, 3):
        changed = change(document, "0", Settings(n=n))
        assert changed is not None
        while changed.settled:
            following = next_step(changed)
            assert following is not None
            check_overlap(view(changed), view(following))
            changed = following
        assert {len(owners) for owners in changed.owners()} == {n}
        document = changed


def test_a_change_of_n_is_taken_back() -> None:
    moving = next_step(change(formed(4), "0", Settings(n=2)) or formed(4))
    while moving is not None and {len(owners) for owners in moving.owners()} == {3}:
        moving = next_step(moving)
    assert moving is not None
    before = settled(abort(moving))
    assert {len(owners) for owners in before.owners()} == {3} and before.replicas == 3 and not before.settled_copies


def test_a_removed_member_is_out_at_once() -> None:
    document = remove(formed(4), "n2", b"node-2")
    assert document is not None
    topology = view(document)
    assert b"node-2" not in topology.members and b"node-2" not in document.voters
    assert not any(b"node-2" in serving for serving in topology.serving)
    document = settled(document)
    assert not any(b"node-2" in owners for owners in document.owners())
    assert remove(document, "n2", b"node-2") is None


def test_a_lost_member_can_be_removed_instead_of_replaced() -> None:
    document = declare_lost(formed(4), "n2")
    assert document is not None
    document = settled(remove(document, "n2", b"node-2") or document)
    assert [each.name for each in document.members] == ["n1", "n3", "n4"] and not document.lost


def test_a_replaced_member_gets_its_data_before_slots_move() -> None:
    lost = declare_lost(formed(3), "n2")
    assert lost is not None
    empty = msgspec.structs.replace(member(2), id=b"newone")
    replaced = join(lost, empty)
    assert replaced is not None
    grown = join(replaced, member(4))
    assert grown is not None and grown.unplanned and not is_to_plan(grown)
    assert {each.weight for each in abort(grown).members} == {1.0, 0.0}

    grown = next_step(joined(lost, member(4)))
    assert grown is not None
    assert grown.table.routes
    with pytest.raises(ChangeRefused, match="slots are moving") as refusal:
        join(grown, empty)
    assert refusal.value.again


def test_a_member_that_is_replaced_after_another_has_joined_stays_after_an_abort() -> None:
    lost = declare_lost(formed(3), "n2")
    assert lost is not None
    grown = join(join(lost, member(4)) or lost, msgspec.structs.replace(member(2), id=b"newone"))
    assert grown is not None
    assert [each.name for each in abort(grown).members if each.weight] == ["n1", "n2", "n3"]


def test_the_name_of_a_removed_member_is_free_when_its_slots_have_moved() -> None:
    document = remove(formed(4), "n2", b"node-2")
    assert document is not None
    again = msgspec.structs.replace(member(2), id=b"newone")
    with pytest.raises(ChangeRefused, match="n2 was removed, and its slots still move") as refusal:
        join(document, again)
    assert refusal.value.again
    assert join(settled(document), again) is not None


def test_a_newcomer_does_not_take_the_place_of_a_former_member_with_its_name() -> None:
    lost = declare_lost(formed(4), "n2")
    assert lost is not None
    replaced = joined(lost, msgspec.structs.replace(member(2), id=b"second"))
    replaced = bootstrapped(replaced, b"second") or replaced
    assert view(replaced).current_member(b"node-2") == b"second"
    left = settled(set_weight(replaced, "n2", 0.0) or replaced)
    topology = view(joined(left, msgspec.structs.replace(member(2), id=b"third!")))
    assert b"third!" in topology.members
    assert topology.current_member(b"node-2") is topology.current_member(b"second") is None


def test_a_weight_changes_the_share() -> None:
    document = settled(set_weight(formed(4), "n2", 0.5) or formed(4))
    slots = sum(b"node-2" in owners for owners in document.owners())
    assert abs(slots - 3 * 16384 / 7) <= 1


@given(
    st.lists(st.sampled_from(["a", "b", "c", "d", "e", "f"]), min_size=3, max_size=3, unique=True),
    st.lists(st.sampled_from(["a", "b", "c", "d", "e", "f"]), min_size=3, max_size=3, unique=True),
)
def test_one_owner_changes_at_a_time(present: list[str], planned: list[str]) -> None:
    old, new = tuple(each.encode() for each in present), tuple(each.encode() for each in planned)
    lists = steps(old, new, {owner: Machine("", "", owner.decode()) for owner in old + new})
    assert lists[-1] == new
    for before, after in zip([old, *lists], lists, strict=False):
        assert len(set(after) - set(before)) <= 1 and len(after) == len(set(after)) == 3


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 3), (3, 2)])
def test_copies_stay_on_different_hosts_while_slots_move(before: int, after: int) -> None:
    """Three hosts, each with so many members before and after."""
    members = [msgspec.structs.replace(member(number), host=f"host{number % 3}") for number in range(9)]
    host_of = {each.id: machine_of(each) for each in members}
    present = plan(members[: 3 * before], 3, None)
    planned = plan(members[: 3 * after], 3, present)
    for old, new in zip(present, planned, strict=True):
        for owners in [old, *(steps(old, new, host_of) if old != new else [])]:
            assert len({host_of[owner] for owner in owners}) == 3


@settings(max_examples=12)
@given(
    st.lists(
        st.sampled_from(["join", "leave", "weight", "remove", "abort", "copies", "replace", *["step"] * 5]), max_size=16
    ),
    st.randoms(),
)
def test_any_changes_in_any_order_keep_the_overlap_and_end(changes: list[str], rng: object) -> None:
    import random

    assert isinstance(rng, random.Random)
    document, number = formed(4), 5
    for kind in changes:
        following: Document | None = None
        names = [each for each in document.members if each.id not in {former.id for former in document.former}]
        chosen = rng.choice(names)
        try:
            match kind:
                case "join":
                    following, number = joined(document, member(number)), number + 1
                case "leave":
                    following = set_weight(document, chosen.name, 0.0)
                case "weight":
                    following = set_weight(document, chosen.name, rng.choice((0.5, 2.0)))
                case "remove":
                    following = remove(document, chosen.name, chosen.id)
                case "abort":
                    following = abort(document)
                case "copies":
                    following = change(document, "0", Settings(n=rng.randint(1, 5)))
                case "replace":
                    lost = declare_lost(document, chosen.name) or document
                    number, document = number + 1, lost
                    following = join(lost, msgspec.structs.replace(chosen, id=b"node-%d" % number))
                case _:
                    following = next_step(document)
        except ChangeRefused:
            continue
        if following is not None:
            assert following.epoch == document.epoch + 1
            if kind not in ("remove", "replace"):  # its node is down for good, and acknowledges nothing any more
                check_overlap(view(document), view(following))
            document = following
    document = settled(document)
    assert all(each.weight for each in document.members)
    assert {len(set(owners)) for owners in document.owners()} == {
        min(document.copies(document.replicas), len(document.members))
    }


def test_a_topology_that_has_followed_each_document_equals_a_new_one() -> None:
    """It keeps what it has worked out for the document before."""
    document, follower = formed(4), Topology()
    for begin in (
        lambda document: join(document, member(5)),
        lambda document: join(document, member(6)),
        lambda document: remove(document, member(2).name, member(2).id),
        lambda document: set_weight(document, member(3).name, 0.0),
    ):
        following = begin(document)
        while following is not None:
            document, new = following, view(following)
            assert follower.install(document)
            assert (follower.sets, follower.owner_set) == (new.sets, new.owner_set)
            assert (list(follower.owners), list(follower.serving)) == (list(new.owners), list(new.serving))
            following = next_step(document)
    assert len(document.members) == 4


def test_equal_steps_of_many_nodes_make_one_table_with_the_routes_of_single_steps(monkeypatch) -> None:
    monkeypatch.setattr(slot_moves, "SLOTS_AT_ONCE", 100)
    monkeypatch.setattr(slot_moves, "make_table_of_routes", tables := Mock(wraps=slot_moves.make_table_of_routes))
    together = singly = next_step(set_weight(formed(5), "n5", 0))
    _, *nodes = sorted(slot_moves.new_owners(together))
    for step in (start_copying, end_copying, end_moves):
        for node in nodes:
            singly = step(singly, node)
        tables.reset_mock()
        together = _after_steps(together, dict.fromkeys(nodes, step))
        assert tables.call_count == 1 < len(nodes)
        assert [together.routes[each] for each in together.numbers] == [singly.routes[each] for each in singly.numbers]
