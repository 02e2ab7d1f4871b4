"""R20: in every order of events, the locks of transactions exclude each other, and none waits for ever.

A transaction has some rounds, each with the groups that it has found by then. Each owner has a queue, in which a lock is held
if no earlier one conflicts with it. A coordinator may leave out an owner that it has asked.
"""

import sys
from functools import cache
from random import Random
from typing import NamedTuple

import pytest
from tests.core.models import Violation, explore, put
from tests.core.nodes import Cluster

from ringwise.core.peers.messages import GroupLock, TakeLock
from ringwise.core.transactions.lock_manager import QUEUED

OWNERS = {"x": (0, 1), "y": (1, 2), "z": (0, 2)}
# A capital letter is an exclusive lock.
LOADS = {
    "bystander": [["yz"], ["X"], ["x"]],
    "circle": [["XY"], ["YZ"], ["Zx"]],
    "upgrade": [["xy", "Xy"], ["xz", "XZ"]],
    "growth": [["Y", "XY"], ["X", "XYz"], ["z"]],
}


class Coordinator(NamedTuple):
    round: int = 0
    asked: int = 0
    is_waiting: bool = False
    is_whole: bool = True


def conflicts(one, other):
    return bool(one.exclusive & other.names or other.exclusive & one.names)


@cache
def lock_of(groups, owner):
    own = [each for each in groups if owner in OWNERS[each.lower()]]
    return GroupLock({*map(str.lower, own)}, {each.lower() for each in own if each.isupper()}, False)


def states(load, fault=None):
    def order(number, me):
        owners = sorted({owner for group in load[number][me.round] for owner in OWNERS[group.lower()]})
        return sorted(owners, key=lambda owner: owner != number) if fault == "asks itself first" else owners

    def is_held(number, me, queues):
        owner, groups = order(number, me)[me.asked - 1], load[number][me.round]
        ahead = [each for each in queues[owner][: queues[owner].index((number, groups))] if each[0] != number]
        ahead = ahead[:1] if fault == "looks only at the first" else ahead
        return not any(conflicts(lock_of(groups, owner), lock_of(other, owner)) for _, other in ahead)

    def moves(number, me, queues, _all):
        if me.round == len(load[number]):
            return
        if me.is_waiting:
            yield me._replace(is_waiting=False, is_whole=me.is_whole and is_held(number, me, queues)), queues
        elif me.asked < len(owners := order(number, me)):
            queue = (*queues[owner := owners[me.asked]], (number, load[number][me.round]))
            yield me._replace(asked=me.asked + 1, is_waiting=True), put(queues, owner, queue)
        elif fault == "keeps its locks" and me.round + 1 < len(load[number]):
            yield Coordinator(me.round + 1), queues
        else:
            yield (
                Coordinator(me.round + 1),
                tuple(tuple(each for each in queue if each[0] != number) for queue in queues),
            )

    def check(coordinators, queues):
        left = [(number, me) for number, me in enumerate(coordinators) if me.round < len(load[number])]
        if left and all(me.is_waiting and not is_held(number, me, queues) for number, me in left):
            raise Violation("deadlock")
        running = [
            load[number][me.round]
            for number, me in left
            if me.is_whole and not me.is_waiting and me.asked == len(order(number, me))
        ]
        used = "".join(running)
        if any(used.lower().count(group.lower()) > 1 for group in used if group.isupper()):
            raise Violation("two holders")

    return explore(((Coordinator(),) * len(load), ((),) * 3), moves, check)


@pytest.mark.parametrize("load", LOADS)
def test_locks_exclude_each_other_without_a_deadlock(load):
    assert states(LOADS[load]) > 200


@pytest.mark.parametrize(
    ("fault", "load", "found"),
    [
        ("asks itself first", "circle", "deadlock"),
        ("keeps its locks", "upgrade", "deadlock"),
        ("keeps its locks", "growth", "deadlock"),
        ("looks only at the first", "bystander", "two holders"),
    ],
)
def test_a_planted_fault_is_found(fault, load, found):
    with pytest.raises(Violation, match=found):
        states(LOADS[load], fault)


def take(node, decision, lock):
    node.across_groups.lock_manager.take(node.id, TakeLock(1, decision, lock), lambda _reply: None)


def test_an_owner_grants_what_the_model_does():
    cluster, rng, locks = Cluster(1), Random(0), {}
    (node,) = cluster.nodes
    for number in range(1_000):
        if rng.randrange(12) < len(locks):
            node.across_groups.lock_manager.end(decision := rng.choice([*locks]))
            del locks[decision]
        else:
            names = rng.sample(range(5), rng.randint(1, 3))
            locks[b"%d" % number] = lock = GroupLock({*names}, {*names[: rng.randrange(3)]}, False)
            take(node, b"%d" % number, lock)
        cluster.step(node)
        queue = [*locks.values()]
        expected = [any(conflicts(lock, other) for other in queue[:at]) for at, lock in enumerate(queue)]
        assert [each.stage is QUEUED for each in node.across_groups.lock_manager.entries.values()] == expected


def test_a_long_queue_makes_no_lock_dearer():
    def calls_with(waiting):
        cluster, calls = Cluster(1), []
        (node,) = cluster.nodes
        for number in range(waiting):
            take(node, b"%d" % number, GroupLock({1, 2}, {1}, False))
        cluster.step(node)
        sys.setprofile(lambda *_: calls.append(1))
        take(node, b"last", GroupLock({1, 3}, {1}, False))
        node.across_groups.lock_manager.end(b"0")
        cluster.step(node)
        sys.setprofile(None)
        return len(calls)

    assert calls_with(300) < 1.5 * calls_with(5)
