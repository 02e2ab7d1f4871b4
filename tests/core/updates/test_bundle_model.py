"""An exhaustive model of a bundle of two commands (B5) that its node sends up to three times, with one receipt (R19).

A step is one action, since it is agreed. Any request may run late or never, and any answer may be lost.
"""

from typing import NamedTuple

import pytest
from tests.core.models import Violation, explore, put

TWICE, LOST = "a command has run twice", "an acknowledged command has not run"
UNSENT, UNDER_WAY, REFUSED = "unsent", "under way", "refused"  # Any other request has the number of its replies.


class World(NamedTuple):
    runs: tuple = (0, 0)
    receipt: int | None = None  # It has so many replies. Without any, it has an error.
    requests: tuple = (UNDER_WAY, UNSENT, UNSENT)

    def after(self, commands):
        return self._replace(runs=tuple(runs + (at in commands) for at, runs in enumerate(self.runs)))


class Sender(NamedTuple):
    awaited: int = 0
    told: str = ""  # This is what the clients have heard.


def owner_moves(number, world, fault):
    def answered(world, answer):
        return world._replace(requests=put(world.requests, number, answer))

    yield answered(world, REFUSED)
    if world.receipt is not None and fault != "an owner looks for no receipt":
        yield answered(world, world.receipt)
        return
    for count in (1, 2):  # Long replies end a bundle early.
        yield answered(world.after(range(count))._replace(receipt=count), count)
    if fault == "the receipt follows the changes":
        yield answered(world.after(range(2)), UNSENT)
    failed = world.after([0]) if fault == "a bundle that fails keeps its first change" else world
    yield answered(failed._replace(receipt=0) if number and fault != "an error leaves no receipt" else failed, 0)


def sender_moves(me, world, fault):
    answer, done = world.requests[me.awaited], me._replace(told="replies")
    if type(answer) is int:
        first = 2 if answer and fault == "the rest of a bundle counts as done" else answer
        yield done, world.after(range(first, 2))
    elif answer == REFUSED and (not me.awaited or fault == "the refusal of a repetition counts"):
        yield done, world.after(range(2))
    if me.awaited < 2:
        yield Sender(me.awaited + 1), world._replace(requests=put(world.requests, me.awaited + 1, UNDER_WAY))
    elif fault == "an unknown outcome is taken back":
        yield done, world.after(range(2))
    else:
        yield me._replace(told="unknown"), world


def check(senders, world):
    if max(world.runs) > 1:
        raise Violation(TWICE)
    if senders[0].told == "replies" and not all(world.runs):
        raise Violation(LOST)


def explore_bundle(fault=""):
    def moves(_number, me, world, _senders):
        for number, request in enumerate(world.requests):
            if request == UNDER_WAY:
                yield from ((me, each) for each in owner_moves(number, world, fault))
        if not me.told:
            yield from sender_moves(me, world, fault)

    return explore(((Sender(),), World()), moves, check)


def test_each_command_of_a_bundle_runs_once():
    assert explore_bundle() > 100


@pytest.mark.parametrize(
    ("fault", "found"),
    [
        ("an owner looks for no receipt", TWICE),
        ("the receipt follows the changes", TWICE),
        ("a bundle that fails keeps its first change", TWICE),
        ("an error leaves no receipt", TWICE),
        ("the refusal of a repetition counts", TWICE),
        ("an unknown outcome is taken back", TWICE),
        ("the rest of a bundle counts as done", LOST),
    ],
)
def test_each_rule_is_needed(fault, found):
    with pytest.raises(Violation, match=found):
        explore_bundle(fault)
