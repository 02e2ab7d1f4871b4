"""An exhaustive model of parts (R17) at three and five owners, beside the ordinary leaseholder of a group (R12) and a reader
(R21).

A record is the steps that have written it. Each action is that of one owner, so any frame may be late, and any leaseholder
may stop for ever. There are no leases, since each one may lapse. That a decision is agreed is taken for granted.
"""

from functools import cache
from graphlib import CycleError, TopologicalSorter
from itertools import permutations, product
from typing import NamedTuple

import pytest
from tests.core.models import Violation, explore, put

LOST, CIRCLE = "a step has missed an earlier write", "the steps have no order"
TORN = "a reader has seen one part, and then missed another"
A, B, C, D, E = range(5)
ENDED = 99


class Copy(NamedTuple):
    """Of one group at one owner."""

    record: tuple = ()
    promised: int = 0
    asked: int = 0
    accepted: int = 0
    settled: int = 0
    pending: tuple = ()  # a record
    unstored: tuple = ()  # This record was settled before this owner had it.


class World(NamedTuple):
    copies: tuple = (Copy(),) * 15
    commits: frozenset = frozenset()
    aborts: frozenset = frozenset()

    def at(self, owner, group):
        return self.copies[3 * owner + group]

    def change(self, owner, group, **changes):
        return self._replace(copies=put(self.copies, 3 * owner + group, self.at(owner, group)._replace(**changes)))

    def accept(self, owner, group, ballot, record):
        return self.change(owner, group, promised=ballot, asked=ballot, accepted=ballot, pending=record)

    def store(self, owner, group, record):
        return self.change(owner, group, record=max(self.at(owner, group).record, record, key=len))

    def settle(self, owner, group, ballot):
        own = self.at(owner, group)
        world = self.change(owner, group, settled=max(own.settled, ballot), promised=max(own.promised, ballot))
        return world.change(owner, group, accepted=ballot, pending=()) if ballot >= own.accepted else world


class Bulk(NamedTuple):
    """A transaction with one part and one voter, which locks and checks in one frame."""

    ballot: int  # and its name
    leaseholder: int
    partner: int
    writes: tuple
    reads: tuple = ()
    done: int = 0
    found: tuple = ()  # groups, and their copies at the leaseholder


class Ordinary(NamedTuple):
    """It prepares and accepts at a majority. Its write may reach another one."""

    ballot: int
    voters: tuple
    storers: tuple
    writes: tuple = (0,)
    done: int = 0
    found: tuple = ()
    votes: tuple = ()
    record: tuple = ()


class Wide(NamedTuple):
    """A transaction with a part for each group. A part is its leaseholder and then its voters."""

    ballot: int
    parts: tuple
    writes: tuple
    storers: tuple
    done: int = 0
    found: tuple = ()


class Reader(NamedTuple):
    """It reads group 0 at one owner, and then group 1 at two. It stops where it would wait by an ordinary step."""

    owners: tuple
    seen: tuple = ()
    ballot: int = 0


def is_free(me, world, owner, passes_open):
    copies = {group: world.at(owner, group) for group in me.writes + me.reads}
    is_calm = passes_open or all(each.asked <= each.settled for each in copies.values())
    return is_calm and all(copies[group].promised < me.ballot for group in me.writes)


def still_counts(me, world, fault):
    for group, before in me.found:
        own = world.at(me.leaseholder, group)
        if own.record != before.record and fault != "the holder does not compare again":
            return False
        if group in me.writes:
            if own.promised != me.ballot and fault != "the holder accepts below a promise":
                return False
        elif (own.asked > own.settled and fault != "the holder passes a step that has opened since") or (
            own.accepted != before.accepted and fault != "the holder passes a step that has ended since"
        ):
            return False
    return True


def bulk_moves(me, world, fault):
    ballot, found, on = me.ballot, dict(me.found), me._replace(done=me.done + 1)

    def each(action, owner, world=world):
        for group in me.writes:
            world = action(world, owner, group, (*found[group].record, ballot))
        return world

    def accept(world, owner, group, record):
        return world.accept(owner, group, ballot, record)

    def end(world, owner, group, _record):
        own = world.at(owner, group)
        if own.asked != ballot:
            return world
        if own.accepted == ballot or fault == "the holder settles what it has only promised":
            # A reader finds the leaseholder's own write in its memory, however slow its log is.
            return world.settle(owner, group, ballot).change(owner, group, unstored=own.pending)
        return world.change(owner, group, asked=own.settled)

    if me.done == 0 and is_free(me, world, me.leaseholder, fault == "the holder passes an open step"):
        copies = tuple((group, world.at(me.leaseholder, group)) for group in me.writes + me.reads)
        for group in me.writes:
            world = world.change(me.leaseholder, group, promised=ballot, asked=ballot)
        yield on._replace(found=copies), world
    elif me.done == 1 and is_free(me, world, me.partner, fault == "the partner passes an open step"):
        is_same = all(world.at(me.partner, group).record == copy.record for group, copy in me.found)
        if is_same or fault == "the partner compares nothing":
            yield on, each(accept, me.partner)
    elif me.done == 2 and still_counts(me, world, fault):
        yield on, world if fault == "the partner alone has the intents" else each(accept, me.leaseholder)
    elif me.done == 3 and ballot not in world.aborts:
        yield on, each(World.store, me.partner)._replace(commits=world.commits | {ballot})
    elif me.done == 4:  # its own write may be slower than that of the third owner
        for owner in {A, B, C} - {me.partner}:
            yield on, each(end, me.leaseholder, each(World.store, owner))
    elif me.done == 5:
        yield me._replace(done=ENDED), each(end, me.partner)
    if 0 < me.done <= 3:  # it gives up
        yield me._replace(done=5), each(end, me.leaseholder)


def ordinary_moves(me, world, bulks):
    (group,), ballot, on = me.writes, me.ballot, me._replace(done=me.done + 1)
    size = len(me.voters)
    phase, at = divmod(me.done - (me.done > size), size)
    owner = (me.storers if phase == 2 else me.voters)[at]
    own = world.at(owner, group)
    if phase == 0 and ballot > own.promised:
        yield on._replace(votes=(*me.votes, own)), world.change(owner, group, promised=ballot, asked=ballot)
    elif me.done == size:
        record = max((world.at(each, group).record for each in me.voters), key=len)
        pending = max(me.votes, key=lambda vote: (vote.accepted, not vote.pending)).pending
        if pending and pending[-1] in bulks - world.commits:
            pending, world = (), world._replace(aborts=world.aborts | {pending[-1]})
        record = max(record, pending, key=len)
        yield on._replace(votes=(), found=((group, Copy(record)),), record=(*record, ballot)), world
    elif phase == 1 and ballot >= own.promised:
        world = world.accept(owner, group, ballot, me.record)
        yield on, world._replace(commits=world.commits | {ballot}) if at == size - 1 else world
    elif phase == 2:
        yield on, world.store(owner, group, me.record)
    elif phase == 3:
        yield on, world.settle(owner, group, ballot)


@cache
def actions_of(parts, writes, storers, fault):
    locks, checks, ends = [], [], []
    for group, (leaseholder, *voters) in enumerate(parts):
        if group in writes:
            promising = (
                [leaseholder, *voters]
                if len(voters) > 1 and fault != "several voters are asked once"
                else [leaseholder]
            )
            locks += [("promise", each, group) for each in promising]
            locks += [("accept", each, group) for each in (*voters, leaseholder)]
            ends += [("store", each, group) for each in storers] + [
                ("settle", each, group) for each in (leaseholder, *voters)
            ]
        else:
            checks += [("check", each, group) for each in (*voters, leaseholder)]
    runs = [("run", part[0], group) for group, part in enumerate(parts)]
    return [*runs, *(checks + locks if fault == "a check passes a lock" else locks + checks), ("decide", A, 0), *ends]


def wide_moves(me, world, fault):
    ballot, on = me.ballot, me._replace(done=me.done + 1)
    for action, owner, group in actions_of(me.parts, me.writes, me.storers, fault)[me.done : me.done + 1]:
        own = world.at(owner, group)
        before = dict(me.found).get(group, own).record
        is_calm, is_same, after = own.asked <= own.settled, own.record == before, (*before, ballot)
        is_fit = is_same and (own.promised == ballot or (is_calm and own.promised < ballot))
        if action == "run":
            yield on._replace(found=(*me.found, (group, Copy(before)))), world
        elif action == "promise" and is_fit:
            yield on, world.change(owner, group, promised=ballot, asked=ballot)
        elif action == "accept" and is_fit:
            yield on, world.accept(owner, group, ballot, after)
        elif action == "check" and is_same and (is_calm or fault == "a check passes an intent"):
            yield on, world
        elif action == "decide" and ballot not in world.aborts:
            yield on, world._replace(commits=world.commits | {ballot})
        elif action == "store":
            yield on, world.store(owner, group, after)
        elif action == "settle":
            yield on, world.settle(owner, group, ballot).change(owner, group, unstored=own.pending)


def reader_moves(me, world, fault):
    for owner in me.owners[len(me.seen) : len(me.seen) + 1]:
        own = world.at(owner, 1 if me.seen else 0)
        is_pending = own.pending and fault != "a read passes an intent"
        is_behind = len(own.unstored) > len(own.record) and fault != "a voter forgets what it has not stored"
        if not (me.seen and (is_pending or is_behind)):
            yield me._replace(seen=(*me.seen, own.record)), world


def check(steps, world):
    for reader in steps:
        if type(reader) is Reader and len(reader.seen) == 3 and {*reader.seen[0]}.difference(*reader.seen[1:]):
            raise Violation(TORN)
    taken = [each for each in steps if each.ballot in world.commits]
    before = {each.ballot: set() for each in taken}
    for step in taken:
        for group, copy in step.found:
            for other in (each for each in taken if group in each.writes and each is not step):
                if other.ballot in copy.record:
                    before[step.ballot].add(other.ballot)
                elif group in step.writes and step.ballot not in dict(other.found)[group].record:
                    raise Violation(LOST)
                else:
                    before[other.ballot].add(step.ballot)
    try:
        TopologicalSorter(before).prepare()
    except CycleError:
        raise Violation(CIRCLE) from None


def explore_steps(steps, fault=""):
    bulks = {each.ballot for each in steps if type(each) in (Bulk, Wide)}

    def moves(_number, me, world, _steps):
        if type(me) is Ordinary:
            return ordinary_moves(me, world, bulks)
        return {Bulk: bulk_moves, Wide: wide_moves, Reader: reader_moves}[type(me)](me, world, fault)

    return explore((tuple(steps), World()), moves, check)


TRANSFERS = [Bulk(1, A, B, (0, 1)), Bulk(2, C, B, (0, 1)), Bulk(3, B, C, (0,), (1,))]
RING = [Bulk(1, A, B, (1,), (0,)), Bulk(2, B, C, (2,), (1,)), Bulk(3, C, A, (0,), (2,))]
AFTER_ORDINARY = [Ordinary(1, (B, C), (A, C)), Bulk(2, A, B, (0, 1)), Ordinary(3, (A, C), (B, C))]
BEFORE_ORDINARY = [Bulk(1, A, B, (0, 1)), Ordinary(2, (A, C), (B, C)), Ordinary(3, (B, C), (A, C), (1,))]
LATE_WRITE = [Bulk(1, A, B, (1,), (0,)), Bulk(2, C, B, (2,), (1,)), Bulk(3, A, C, (0,), (2,))]
FIVE_OWNERS = [
    Ordinary(1, (C, D, E), (C, D, E)),
    Wide(2, ((A, B, C),), (0,), (A, B, D)),
    Ordinary(3, (B, D, E), (A, B, E)),
]
TWO_HOLDERS = [
    Wide(1, ((A, B), (C, A)), (0,), (A, C)),
    Wide(2, ((C, B), (B, A)), (1,), (B, C)),
    Ordinary(3, (A, C), (B, C)),
]
TRANSFER = Wide(1, ((A, B), (A, B)), (0, 1), (A, C))


@pytest.mark.parametrize(
    "steps", [TRANSFERS, RING, AFTER_ORDINARY, BEFORE_ORDINARY, LATE_WRITE, FIVE_OWNERS, TWO_HOLDERS]
)
def test_parts_lose_nothing_and_have_an_order(steps):
    assert explore_steps(steps) > 100


@pytest.mark.parametrize("transaction", [TRANSFER, TRANSFERS[0]])
def test_whoever_has_seen_one_part_finds_the_other(transaction):
    for first, majority in product((A, B, C), permutations((A, B, C), 2)):
        assert explore_steps([transaction, Reader((first, *majority))]) > 20


@pytest.mark.parametrize(
    ("fault", "steps", "found"),
    [
        ("the holder passes an open step", [Ordinary(1, (A, C), (A, C)), AFTER_ORDINARY[1]], LOST),
        ("the partner passes an open step", TRANSFERS, LOST),
        ("the partner compares nothing", TRANSFERS, LOST),
        ("the holder does not compare again", AFTER_ORDINARY, LOST),
        ("the holder accepts below a promise", BEFORE_ORDINARY, LOST),
        ("the holder passes a step that has opened since", LATE_WRITE, CIRCLE),
        ("the holder passes a step that has ended since", LATE_WRITE, CIRCLE),
        ("the partner alone has the intents", BEFORE_ORDINARY, LOST),
        ("the holder settles what it has only promised", AFTER_ORDINARY, LOST),
        ("several voters are asked once", FIVE_OWNERS, LOST),
        ("a check passes a lock", TWO_HOLDERS, CIRCLE),
        ("a check passes an intent", TWO_HOLDERS, CIRCLE),
        ("a read passes an intent", [TRANSFER, Reader((A, A, B))], TORN),
        ("a voter forgets what it has not stored", [TRANSFER, Reader((A, C, B))], TORN),
    ],
)
def test_each_rule_is_needed(fault, steps, found):
    with pytest.raises(Violation, match=found):
        explore_steps(steps, fault)
