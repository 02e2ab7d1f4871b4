"""The documents through which a machine is replaced, removed or drained (T4)."""

import random
from contextlib import suppress

import pytest
from msgspec import structs
from tests.core.cluster.hosts import on_hosts

from ringwise.core.cluster import bucket_rules, document_changes
from ringwise.core.cluster.document_changes import ChangeRefused, bootstrapped, join, plan_owners
from ringwise.core.cluster.machine_changes import drain_machine, members_on, remove_machine, replace_machine
from ringwise.core.cluster.slot_moves import declare_lost, plan_moves, set_weight


def down(_node):
    return False


def given_up(document, machine="c"):
    return replace_machine(document, machine, down)(document)


def empty(old, **fields):
    return structs.replace(old, name="", id=bytes([old.id[0] + 10]) * 6, **fields)


def with_bucket(document, copies):
    return bucket_rules.create(document, f"b{document.epoch}", bucket_rules.Settings(n=copies))


def planned(document):
    members = [each for each in document.members if each.weight]
    return plan_moves(document, plan_owners(document, members, document.owners()))


@pytest.mark.parametrize("host", ["c", "new"])
def test_empty_nodes_take_all_places_and_seats_at_once(host):
    before = on_hosts("abc" * 3)
    document, old = given_up(before), members_on(before, "c")
    assert document.epoch == before.epoch + 1 and given_up(document) is None
    for member in old:
        document = join(document, empty(member, host=host))
    assert document.bootstrapping == [empty(each).id for each in old] and not document.lost
    assert [each.name for each in members_on(document, host)] == [each.name for each in old]
    assert [document.member(node).name for node in document.voters] == [
        before.member(node).name for node in before.voters
    ]


def test_neither_a_late_decision_nor_a_second_request_gives_up_the_new_nodes():
    before = on_hosts("abcabc")
    document, up = given_up(before), set()
    for member in members_on(before, "c"):
        document = join(document, empty(member))
        up.add(empty(member).id)
        assert replace_machine(before, "c", down)(document) is None
        assert replace_machine(document, "c", up.__contains__)(document) is None
    assert set(given_up(document).lost) == up  # the new disk is lost, too


def test_members_that_share_a_slot_take_turns():
    document = on_hosts("abcabc")
    first, second = map(empty, members_on(document, "c"))
    document = join(given_up(with_bucket(document, 5)), first)
    with pytest.raises(ChangeRefused, match="n3 is being filled") as refusal:
        join(document, second)
    assert refusal.value.again
    assert join(bootstrapped(document, first.id), second).bootstrapping == [second.id]


def test_a_new_bucket_waits_if_it_would_have_two_empty_owners():
    document = given_up(on_hosts("abcabc"))
    for member in members_on(document, "c"):
        document = join(document, empty(member))
    assert with_bucket(document, 2)
    with pytest.raises(ChangeRefused, match="being filled"):
        with_bucket(document, 5)


def most_empty_owners(seed):
    """Makes random changes, and returns the most owners of one slot that were being filled at the same time."""
    rng, document, most = random.Random(seed), given_up(on_hosts("abcabc")), 0
    changes = [
        lambda: declare_lost(document, rng.choice(document.members).name),
        lambda: given_up(document, rng.choice("abc")),
        *[lambda: document.lost and join(document, empty(document.member(rng.choice(document.lost))))] * 3,
        lambda: bootstrapped(document, rng.choice(document.members).id),
        lambda: with_bucket(document, rng.choice([2, 4, 5])),
    ]
    for _ in range(20):
        with suppress(ChangeRefused):
            document = rng.choice(changes)() or document
        most = max(most, *(len(set(owners).intersection(document.bootstrapping)) for owners in document.lists()))
    return most


@pytest.mark.parametrize("seed", range(6))
def test_no_slot_ever_has_two_empty_owners(seed):
    assert most_empty_owners(seed) == 1


def test_a_planted_fault_gives_a_slot_two_empty_owners(monkeypatch):
    monkeypatch.setattr(document_changes, "check_no_bootstrap", lambda *_: None)
    assert any(most_empty_owners(seed) > 1 for seed in range(6))


def test_moves_wait_for_a_lost_machine():
    document = given_up(planned(set_weight(on_hosts("abcabc"), "n3", 2.0)))
    assert len(document.lost) == 2 and document.unplanned and not document.table.routes


@pytest.mark.parametrize("kind", [remove_machine, drain_machine])
def test_one_plan_takes_all_slots_off_a_machine(kind):
    before = on_hosts("abcdd")
    change = kind(before, "d", lambda _: kind is drain_machine)
    document = planned(change(before))
    assert change(document) is None
    for number in document.used_numbers:
        hosts = [{document.member(node).host for node in owners} for owners in document.routes[number].lists]
        assert hosts[-1] == set("abc") and set(map(len, hosts)) == {3}


@pytest.mark.parametrize(
    ("kind", "hosts", "up", "text"),
    [
        (replace_machine, "aab", "", "no machine c; the machines are a, b"),
        (replace_machine, "abcabc", "n6", "machine c runs n6; stop it first"),
        (remove_machine, "abcabc", "n6", "use 'leave'"),
        (drain_machine, "abcabc", "n6", "start n3, or use 'remove'"),
        (remove_machine, "abcabc", "", "add a machine first"),
        (drain_machine, "abcabc", "n3 n6", "add a machine first"),
        (replace_machine, "aaacc", "", "no majority of their copies left.*ringwise status"),
        (remove_machine, "aaacc", "", "no majority of their copies left.*ringwise status"),
        (drain_machine, "ccc", "n1 n2 n3", "add a node first"),
    ],
)
def test_a_refusal_names_its_remedy(kind, hosts, up, text):
    document = on_hosts(hosts)
    with pytest.raises(ChangeRefused, match=text):
        kind(document, "c", lambda node: document.member(node).name in up)(document)
