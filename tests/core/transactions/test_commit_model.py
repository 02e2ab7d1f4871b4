"""An exhaustive model of steps across two groups (R17), beside a plain SET, an increment, and a reader that cleans up.

That the agreed steps of one group run one after another is the result of test_late_leaseholder_model.py, and is taken for granted
here. A group's value is the writes that it has. Any client may stop for ever between two actions, and a part may lose its
promise at any moment: its leaseholder is late or dead, or its slot has moved.

A step on copies has read any earlier state of each group. It locks only those that it writes, and then checks the others.
A large RENAME stores its last part without an intent, and its decision follows from that.
"""

from typing import NamedTuple

import pytest
from tests.core.models import Violation, explore, put

SET, INCREMENT, CLEANER, MOVE = "SET", "INCR", "a reader", "a move"
RUNNING, PREPARING, DECIDING, STORING, ENDED = range(5)
HALF, LOST, SKEW = "half a step", "a write rests on an old state", "two steps have each missed the other's write"


class Group(NamedTuple):
    writes: tuple = ()
    promised: int | None = None  # to this step
    intent: tuple | None = None  # the step, the writes that it has read, and where it places a copy


class Step(NamedTuple):
    changes: tuple  # the groups that it writes. It reads both
    order: tuple = (0, 1)
    phase: int = RUNNING
    done: int = 0
    read: tuple = (None, None)
    places: int | None = None  # the last group in `order`, if that gets a large copy
    on_copies: bool = False


def stored(group, step, read):
    """A plain SET that it has not seen counts as later."""
    if step in group.writes:
        return group
    unseen = group.writes[len(read) :]
    if {*unseen} - {SET}:
        raise Violation(LOST)
    return group._replace(writes=(*read, step, *unseen))


def has_placed(shared, step, at, fault):
    """The question is an agreed step, so the copy cannot be placed afterwards."""
    if at is None or fault == "nobody asks for a placed copy":
        return shared, False
    if fault != "the question for a copy has no ballot":
        shared = finished(shared, at, fault)
    return shared, step in shared[at].writes


def finished(shared, at, fault):
    """What any agreed step on a group does first. `shared`: both groups, and then the decision on each step."""
    group = shared[at]
    if group.intent is not None:
        step, read, places = group.intent
        if shared[2 + step] is None and fault != "an intent is dropped without a decision":
            shared, commits = has_placed(shared, step, places, fault)
            shared = put(shared, 2 + step, commits)
        if shared[2 + step] or fault == "every intent is finished":
            group = stored(group, step, read)
    return put(shared, at, group._replace(promised=None, intent=None))


def copy_moves(number, me, shared, fault):
    if None in me.read:
        at = me.read.index(None)
        for length in range(len(shared[at].writes) + 1):
            yield me._replace(read=put(me.read, at, shared[at].writes[:length])), shared
        return
    at = sorted(me.order, key=me.changes.__contains__, reverse=fault != "a check comes before the locks")[me.done]
    if at in me.changes:
        after = finished(shared, at, fault)
        if after[at].writes == me.read[at] or fault == "a lock compares nothing":
            yield me._replace(done=me.done + 1), put(after, at, after[at]._replace(promised=number))
    elif shared[at].writes == me.read[at] or fault == "a check compares nothing":
        is_locked = shared[at].promised is not None and fault != "a check passes a lock"
        has_intent = shared[at].intent is not None and fault != "a check passes an intent"
        if not (is_locked or has_intent):
            yield me._replace(done=me.done + 1), shared


def step_moves(number, me, shared, fault):
    at = me.order[me.done] if me.done < 2 else None
    if me.phase == DECIDING:
        commits = shared[2 + number] is not False or fault == "the coordinator decides alone"
        yield me._replace(phase=STORING if commits else ENDED), put(shared, 2 + number, True) if commits else shared
    elif me.phase == ENDED:
        return
    elif at is None:
        yield me._replace(phase=me.phase + 1, done=0), shared
    elif me.on_copies and me.phase == RUNNING:
        yield from copy_moves(number, me, shared, fault)
    elif me.on_copies and at not in me.changes:
        yield me._replace(done=me.done + 1), shared
    elif me.phase == RUNNING:
        after = finished(shared, at, fault)
        read = put(me.read, at, after[at].writes)
        yield me._replace(done=me.done + 1, read=read), put(after, at, after[at]._replace(promised=number))
    elif me.phase == PREPARING:
        is_unchecked = fault == ("a prepare needs no promise" if at in me.changes else "a read is not confirmed")
        if shared[at].promised == number or is_unchecked:
            group = shared[at]
            if at == me.places:
                group = stored(group, number, me.read[at])
            elif at in me.changes:
                group = group._replace(intent=(number, me.read[at], me.places))
            yield me._replace(done=me.done + 1), put(shared, at, group)
    else:
        group = stored(shared[at], number, me.read[at]) if at in me.changes else shared[at]
        is_own = group.intent is not None and group.intent[0] == number
        yield me._replace(done=me.done + 1), put(shared, at, group._replace(intent=None) if is_own else group)


def collections(number, me, shared, fault):
    """V8: a decision goes when its coordinator has ended, and no group has its intent."""
    has_intent = any(group.intent and group.intent[0] == number for group in shared[:2])
    is_needed = (has_intent and fault != "a decision goes before its intents") or (
        me.phase < STORING and fault != "a decision goes before its coordinator has ended"
    )
    if shared[2 + number] is not None and not is_needed:
        yield me, put(shared, 2 + number, None)


def other_moves(me, shared, fault):
    for at in (0, 1):
        group = shared[at]
        if me == SET:
            yield None, put(shared, at, group._replace(writes=(*group.writes, SET)))
        elif me == MOVE:
            intent = None if fault == "a move leaves an intent behind" else group.intent
            yield MOVE, put(shared, at, group._replace(promised=None, intent=intent))
        elif me == CLEANER:
            yield CLEANER, finished(shared, at, fault)
        elif me == INCREMENT:
            after = shared if fault == "an update passes an intent" else finished(shared, at, fault)
            yield None, put(after, at, after[at]._replace(writes=(*after[at].writes, INCREMENT)))


def check(clients, shared):
    steps = [(number, each) for number, each in enumerate(clients) if type(each) is Step]
    taken = []
    for number, step in steps:
        has = [number in shared[at].writes for at in step.changes]
        commits = shared[2 + number]
        if commits is None and step.places is not None:
            commits = number in shared[step.places].writes
        will_have = [
            number in shared[at].writes or (commits and (shared[at].intent or (None,))[0] == number)
            for at in step.changes
        ]
        if any(has) and not all(will_have):
            raise Violation(HALF)
        taken += [(number, step)] * any(has)
    if len(taken) == 2 and all(
        other not in step.read[theirs.changes[0]] for (_, step), (other, theirs) in (taken, taken[::-1])
    ):
        raise Violation(SKEW)


def explore_steps(clients, fault=""):
    def moves(number, me, shared, _clients):
        if type(me) is not Step:
            return other_moves(me, shared, fault)
        return (*step_moves(number, me, shared, fault), *collections(number, me, shared, fault))

    return explore((tuple(clients), (Group(), Group(), None, None)), moves, check)


TRANSFERS = [Step((0, 1)), Step((0, 1), order=(1, 0)), SET, INCREMENT, CLEANER, MOVE]
LARGE_RENAME = [Step((0, 1), places=1), *TRANSFERS[1:]]
EACH_WRITES_ONE = [Step((0,), order=(1, 0)), Step((1,)), CLEANER]
ON_COPIES = [Step((0,), on_copies=True), Step((1,), on_copies=True), CLEANER, MOVE]
BESIDE_LOCKS = [ON_COPIES[0], *EACH_WRITES_ONE[1:]]
LONE_PARTS = [Step((0,), (1, 0), places=0, on_copies=True), Step((1,), places=1, on_copies=True), CLEANER]
TRANSFER_ON_COPIES = [Step((0, 1), on_copies=True), TRANSFERS[1], CLEANER]


@pytest.mark.parametrize(
    "clients",
    [
        TRANSFERS[:2] + TRANSFERS[4:],
        EACH_WRITES_ONE,
        ON_COPIES,
        BESIDE_LOCKS,
        LONE_PARTS,
        TRANSFER_ON_COPIES,
        *(pytest.param(each, marks=pytest.mark.long) for each in (TRANSFERS, LARGE_RENAME)),
    ],
)
def test_steps_are_whole_and_have_an_order(clients):
    assert explore_steps(clients) > 100


@pytest.mark.parametrize(
    ("fault", "clients", "found"),
    [
        ("an intent is dropped without a decision", TRANSFERS, f"{HALF}|{LOST}"),
        ("every intent is finished", TRANSFERS, HALF),
        ("the coordinator decides alone", TRANSFERS, f"{HALF}|{LOST}"),
        ("a prepare needs no promise", TRANSFERS, f"{HALF}|{LOST}"),
        ("a read is not confirmed", EACH_WRITES_ONE, SKEW),
        ("a check comes before the locks", ON_COPIES, SKEW),
        ("a check compares nothing", ON_COPIES, SKEW),
        ("a check passes a lock", ON_COPIES, SKEW),
        ("a check passes an intent", ON_COPIES, SKEW),
        ("a lock compares nothing", TRANSFER_ON_COPIES, LOST),
        ("a decision goes before its intents", TRANSFERS, f"{HALF}|{LOST}"),
        ("a decision goes before its coordinator has ended", TRANSFERS, f"{HALF}|{LOST}"),
        ("a move leaves an intent behind", TRANSFERS, f"{HALF}|{LOST}"),
        ("an update passes an intent", TRANSFERS, LOST),
        ("nobody asks for a placed copy", LARGE_RENAME, HALF),
        ("the question for a copy has no ballot", LARGE_RENAME, HALF),
    ],
)
def test_each_rule_is_needed(fault, clients, found):
    with pytest.raises(Violation, match=found):
        explore_steps(clients, fault)
