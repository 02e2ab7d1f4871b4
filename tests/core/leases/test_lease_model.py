"""An exhaustive model of the lease rules (R11): every order of the steps of some coordinators that each run one GETSET.

A coordinator acquires a lease from a majority in the order of the node ids, applies its update, waits for W owners, and
releases. Writes arrive in any order, also after the release. A state is the set of updates that it has seen. The updates
have a serial order if each one has seen all that were applied before it.
"""

from itertools import combinations
from typing import NamedTuple

import pytest

ACQUIRING, WRITING, DONE = range(3)
DOUBTED = frozenset({"doubted"})  # in the place of a checksum

THREE = [[(0, 1), (0, 2), (1, 2)]]  # by epoch: the majorities
FIVE = [list(combinations(range(5), 3))]
MOVE = [*THREE, [(0, 1), (0, 2, 3), (1, 2, 3)], [(0, 1), (0, 3), (1, 3)]]  # node 3 takes the place of node 2


class Coordinator(NamedTuple):
    node: int
    phase: int = ACQUIRING
    epoch: int = 0
    quorum: tuple = ()
    told: tuple = ()  # the states of the owners that it holds, when they granted
    written: frozenset = frozenset()
    stored: frozenset = frozenset()  # the nodes that have its write

    @property
    def held(self):
        return self.quorum[: len(self.told)]


class State(NamedTuple):
    coordinators: tuple
    records: tuple
    epoch: int = 0
    doubted: frozenset = frozenset()


class Violation(Exception):
    pass


def put(items, at, item):
    return (*items[:at], item, *items[at + 1 :])


def steps_of(state, number, epochs, fault):
    """Yields (the coordinator, the rest of the state) after each possible step, but for giving up."""
    me, records, majorities = state.coordinators[number], state.records, epochs[state.epoch]
    if me.phase != ACQUIRING:
        for node in set().union(*majorities) - me.stored:
            merged = put(records, node, records[node] | me.written)
            yield me._replace(stored=me.stored | {node}), state._replace(records=merged)
        if me.phase == WRITING and (fault == "early release" or any(map(me.stored.issuperset, majorities))):
            lacking = {node for node in me.quorum if records[node] != me.written and fault != "no doubt"}
            doubted = state.doubted.difference(me.quorum) | lacking
            yield me._replace(phase=DONE, quorum=(), told=(), epoch=0), state._replace(doubted=doubted)
    elif not me.quorum:
        for quorum in THREE[0] + MOVE[2] if fault == "half a vote" and state.epoch == 1 else majorities:
            if me.node in quorum:
                order = sorted(quorum, key=lambda node: node != me.node) if fault == "itself first" else quorum
                yield me._replace(quorum=tuple(order), epoch=state.epoch), state
    elif me.epoch != state.epoch:
        yield Coordinator(me.node), state
    elif me.held != me.quorum:
        node = me.quorum[len(me.told)]
        if not any(node in other.held for other in state.coordinators):
            yield me._replace(told=(*me.told, DOUBTED if node in state.doubted else records[node])), state
    else:
        own = records[me.node]
        is_same = all(told == own for told in me.told) and state.epoch != 1
        for read in [()] if is_same else majorities:
            seen = own.union(*(records[node] for node in read))
            if seen != {at for at, other in enumerate(state.coordinators) if other.phase != ACQUIRING}:
                raise Violation("an update has not seen an earlier one")
            written, told = seen | {number}, (None,) * len(me.told)
            after = me._replace(phase=WRITING, written=written, told=told, stored=frozenset({me.node}))
            yield after, state._replace(records=put(records, me.node, written))


def explore(nodes, epochs, fault=""):
    """Returns the number of states."""
    first = State(tuple(map(Coordinator, nodes)), (frozenset(),) * 5)
    seen, left = {first}, [first]
    while left:
        state = left.pop()
        following = [
            rest._replace(coordinators=put(state.coordinators, number, me))
            for number in range(len(nodes))
            for me, rest in steps_of(state, number, epochs, fault)
        ]
        if not following and any(each.phase != DONE for each in state.coordinators):
            raise Violation("deadlock")
        for number, me in enumerate(state.coordinators):  # an owner is slow or dead: the coordinator begins again
            if me.phase == ACQUIRING:
                following.append(state._replace(coordinators=put(state.coordinators, number, Coordinator(me.node))))
        is_held = any(2 in each.held and not each.epoch for each in state.coordinators) and fault != "early copy"
        if state.epoch + 1 < len(epochs) and not (state.epoch and is_held):
            copied = put(state.records, 3, state.records[3] | state.records[2]) if state.epoch else state.records
            following.append(state._replace(epoch=state.epoch + 1, records=copied))
        left += set(following) - seen
        seen.update(following)
    return len(seen)


@pytest.mark.parametrize(("nodes", "epochs"), [((0, 1, 2), THREE), ((1, 4), FIVE), ((0, 1), MOVE)])
def test_updates_have_a_serial_order_and_no_deadlock(nodes, epochs):
    assert explore(nodes, epochs) > 500


@pytest.mark.parametrize(
    ("fault", "nodes", "epochs", "found"),
    [
        ("itself first", (0, 1, 2), THREE, "deadlock"),
        ("early release", (0, 1, 2), THREE, "not seen"),
        ("no doubt", (0, 1, 2), THREE, "not seen"),
        ("half a vote", (0, 1), MOVE, "not seen"),
        ("early copy", (0, 1), MOVE, "not seen"),
    ],
)
def test_each_rule_is_needed(fault, nodes, epochs, found):
    with pytest.raises(Violation, match=found):
        explore(nodes, epochs, fault)
