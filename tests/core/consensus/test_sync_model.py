"""An exhaustive model of a chosen change of a linearizable key (R7), which the third owner stores without a sync.

Any owner may lose its power at any time, and with it all that is not on its disk. Readers ask any two owners, one after another.
"""

from typing import NamedTuple

import pytest
from tests.core.models import Violation, explore, put

STALE = "a read has missed what a client had heard before"
HOLDER, VOTER, THIRD = range(3)
ABSENT, IN_MEMORY, ON_DISK = range(3)


class World(NamedTuple):
    copies: tuple = (ABSENT,) * 3
    is_known: bool = False  # A client has heard of the change.

    def with_copy(self, owner, copy):
        return self._replace(copies=put(self.copies, owner, max(copy, self.copies[owner])))


class Writer(NamedTuple):
    reached: frozenset = frozenset()
    votes: frozenset = frozenset()


class Reader(NamedTuple):
    must_find: bool = False
    answers: tuple = ()  # Each is an owner, and whether it has the change.


def writer_moves(me, world, fault):
    for owner, copy in enumerate(world.copies):
        if owner not in me.reached:
            yield me._replace(reached=me.reached | {owner}), world.with_copy(owner, IN_MEMORY)
        if copy == IN_MEMORY:
            yield me, world.with_copy(owner, ON_DISK)
            yield me, world._replace(copies=put(world.copies, owner, ABSENT))
        hasty = {"the third owner has a vote": THIRD, "the holder does not wait for its disk": HOLDER}.get(fault)
        if (copy == ON_DISK and owner != THIRD) or (copy and owner == hasty):
            yield me._replace(votes=me.votes | {owner}), world
    if len(me.votes) >= 2:
        yield me, world._replace(is_known=True)


def reader_moves(me, world, fault):
    answers = dict(me.answers)
    if len(answers) < 2:
        for owner, copy in enumerate(world.copies):
            may_show = copy != IN_MEMORY or (owner == THIRD and fault == "the third owner shows it before its sync")
            if may_show and owner not in answers:
                yield Reader(me.must_find if answers else world.is_known, (*me.answers, (owner, bool(copy)))), world
    elif any(answers.values()):
        for owner in (each for each, has in me.answers if not has):
            world = world.with_copy(owner, IN_MEMORY if fault == "a read repair is not synced" else ON_DISK)
        yield Reader(), world._replace(is_known=True)
    else:
        yield Reader(), world


def check(clients, _world):
    reader = clients[1]
    if reader.must_find and [has for _, has in reader.answers] == [False, False]:
        raise Violation(STALE)


def explore_change(fault=""):
    def moves(number, me, world, _clients):
        return (reader_moves if number else writer_moves)(me, world, fault)

    return explore(((Writer(), Reader()), World()), moves, check)


def test_no_power_cut_takes_back_what_a_client_has_heard():
    assert explore_change() > 1_000


@pytest.mark.parametrize(
    "fault",
    [
        "the third owner has a vote",
        "the holder does not wait for its disk",
        "the third owner shows it before its sync",
        "a read repair is not synced",
    ],
)
def test_each_rule_is_needed(fault):
    with pytest.raises(Violation, match=STALE):
        explore_change(fault)
