"""An exhaustive model of a key that becomes linearizable (V10), beside plain SETs, updates that merge, and steps on its group.

That agreed steps run one after another is the result of leases/test_late_leaseholder_model.py, and is taken for granted here.
A record is its
linearizable flag and the commands that have made it. A client may stop for ever between two actions.
"""

from itertools import combinations
from typing import NamedTuple

import pytest
from tests.core.models import Violation, explore, put

SET, INCREMENT, CONDITION, TRANSFER, SUM = "SET", "INCR", "SET IFEQ", "MULTI; DECR a; INCR b", "MULTI; GET a; GET b"
PLAIN, WAITING, PREPARING, STORING, ENDED = range(5)
LOST, TWICE, HALF = "an acknowledged write is lost", "a SET takes effect twice", "a reader sees half a step"
APART = "a linearizable key has steps of its own"  # as in release 0.4.0


class Owner(NamedTuple):
    is_flagged: bool = False
    a: tuple = ()
    b: int = 0
    is_guarded: bool = False

    def rank(self):
        """A plain SET that an update has not seen counts as later."""
        return self.is_flagged, SET in self.a, len(self.a)


class Client(NamedTuple):
    command: str
    quorum: tuple
    phase: int = WAITING
    done: int = 0
    state: Owner = Owner()  # that it has read, and then the one that it writes
    keys: str = "ab"  # that are left to change


def merged(one, other):
    return max(one, other, key=Owner.rank)._replace(b=max(one.b, other.b), is_guarded=one.is_guarded)


def plain_moves(me, owners, leaseholders, fault):
    """A SET, or an increment that has read its majority. If an owner refuses it, it begins again as a step."""
    owner = owners[at := me.quorum[me.done]]
    is_refused = (owner.is_flagged and fault != "a plain write passes the mark") or (
        owner.is_guarded and fault != "a plain write passes an open step"
    )
    if me.command == INCREMENT and not me.done:
        owner = merged(owner, owners[me.quorum[1]])
        is_open = any(each.phase in (PREPARING, STORING) for each in leaseholders)  # its grants tell of that
        is_refused = (owner.is_flagged or is_open) and fault != "an increment merges with a linearizable key"
    elif me.command == INCREMENT:
        is_refused = False
    if is_refused:
        yield Client(me.command, me.quorum), owners
        return
    state = me.state if me.done else Owner(a=(*owner.a, me.command))
    phase = ENDED if me.done else PLAIN
    yield me._replace(phase=phase, done=me.done + 1, state=state), put(owners, at, merged(owners[at], state))


def result_of(me, fault):
    state = me.state._replace(is_guarded=False)
    if me.command == SUM or (me.command == CONDITION and state.a):
        return state, ""
    if me.command == SET and SET in state.a and fault != "a SET that was seen runs again":
        return state, ""
    if me.command != TRANSFER:
        return state._replace(is_flagged=state.is_flagged or me.command == CONDITION, a=(*state.a, me.command)), ""
    keys = me.keys[0] if fault == APART and state.is_flagged else me.keys
    state = state._replace(a=(*state.a, TRANSFER) if "a" in keys else state.a, b=state.b + ("b" in keys))
    return state, me.keys.removeprefix(keys)


def moves_with(fault):
    def moves(_number, me, owners, leaseholders):
        if me.phase == PLAIN:
            yield from plain_moves(me, owners, leaseholders, fault)
        elif me.phase == WAITING:
            is_leased = any(each.command == INCREMENT and each.phase == PLAIN and each.done for each in leaseholders)
            if not (is_leased or any(each.phase in (PREPARING, STORING) for each in leaseholders)):
                yield me._replace(phase=PREPARING), owners
        elif me.phase == PREPARING and me.done < 2:
            owner = owners[at := me.quorum[me.done]]
            after = me._replace(done=me.done + 1, state=merged(me.state, owner))
            yield after, put(owners, at, owner._replace(is_guarded=True))
        elif me.phase == PREPARING:
            state, keys = result_of(me, fault)
            yield me._replace(phase=STORING, done=0, state=state, keys=keys), owners
        elif me.phase == STORING and me.done < 2:
            for at in me.quorum[:1] if not me.done else {0, 1, 2} - {me.quorum[0]}:
                sets_aside = me.state.is_flagged and owners[at].a and not owners[at].is_flagged
                if at in me.quorum or not sets_aside or fault == "an owner that has not compared takes the mark":
                    yield me._replace(done=me.done + 1), put(owners, at, merged(owners[at], me.state))
        elif me.phase == STORING:
            after = Client(me.command, me.quorum, keys=me.keys) if me.keys else me._replace(phase=ENDED)
            yield after, tuple(each._replace(is_guarded=False) for each in owners)

    return moves


def check(leaseholders, owners):
    for read in (merged(*majority) for majority in combinations(owners, 2)):
        if read.a.count(SET) > 1:
            raise Violation(TWICE)
        for each in leaseholders:
            if each.phase == ENDED and each.command in each.state.a and not {each.command, SET} & {*read.a}:
                raise Violation(LOST)
    for each in leaseholders:
        if each.command == SUM and each.phase == ENDED and each.state.a.count(TRANSFER) != each.state.b:
            raise Violation(HALF)


def explore_marks(clients, fault=""):
    return explore((tuple(clients), (Owner(),) * 3), moves_with(fault), check)


RACE = [Client(CONDITION, (0, 1)), Client(SET, (2, 1), PLAIN), Client(INCREMENT, (2, 0), PLAIN)]
SET_AT_THE_HOLDER = [Client(CONDITION, (0, 1)), Client(SET, (0, 2), PLAIN), Client(CONDITION, (2, 1))]
WITHOUT_A_SET = [Client(CONDITION, (0, 1)), Client(INCREMENT, (2, 1), PLAIN), Client(TRANSFER, (1, 2))]
BANK = [Client(CONDITION, (0, 1)), Client(TRANSFER, (1, 2)), Client(SUM, (2, 0))]


@pytest.mark.parametrize("clients", [RACE, SET_AT_THE_HOLDER, WITHOUT_A_SET, BANK])
def test_every_majority_has_what_was_acknowledged_and_no_half_of_a_step(clients):
    assert explore_marks(clients) > 100


@pytest.mark.parametrize(
    ("fault", "clients", "found"),
    [
        (APART, BANK, HALF),
        ("a plain write passes an open step", RACE, LOST),
        ("a plain write passes the mark", RACE, LOST),
        ("an owner that has not compared takes the mark", RACE, LOST),
        ("an increment merges with a linearizable key", WITHOUT_A_SET, LOST),
        ("a SET that was seen runs again", [Client(SUM, (0, 1)), Client(SET, (2, 1), PLAIN)], TWICE),
    ],
)
def test_each_rule_is_needed(fault, clients, found):
    with pytest.raises(Violation, match=found):
        explore_marks(clients, fault)
