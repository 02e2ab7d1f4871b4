"""Exhaustive models of holders that are late: the fence of one key (R11), and the agreement of a group (R12).

Each holder runs one step. A record is the set of steps that it has. Any holder may stop for ever between two actions, which is a
pause, a crash or a lost message. A grant may end at any moment, which is a timeout, a broken link or a restart of its owner.
"""

from itertools import combinations
from typing import NamedTuple

import pytest

NOTHING = frozenset()
BOTH_SUCCEED, BOTH_STAY = "two steps succeed on the same state", "two steps on the same state are stored"


class Violation(Exception):
    pass


def put(items, at, item):
    return (*items[:at], item, *items[at + 1 :])


def explore(first, moves, check):
    """Returns the number of states."""
    seen, left = {first}, [first]
    while left:
        check(*(state := left.pop()))
        holders, owners = state
        for number, me in enumerate(holders):
            for holder, others in moves(number, me, owners):
                if (following := (put(holders, number, holder), others)) not in seen:
                    seen.add(following)
                    left.append(following)
    return len(seen)


def reads(me, owners):
    """Of any majority that has the holder."""
    for others in combinations(set(range(len(owners))) - {me.quorum[0]}, len(owners) // 2):
        yield owners[me.quorum[0]].record.union(*(owners[each].record for each in others))


def are_concurrent(steps):
    """`steps`: numbers, with what each has read."""
    return any(a not in read_b and b not in read_a for (a, read_a), (b, read_b) in combinations(steps, 2))


# -- one key


class KeyOwner(NamedTuple):
    record: frozenset = NOTHING
    grant: int | None = None


class KeyHolder(NamedTuple):
    quorum: tuple  # its own node first
    granted: int = 0
    read: frozenset | None = None
    stored: frozenset = NOTHING
    vouching: frozenset = NOTHING
    has_succeeded: bool = False


def key_moves(fault):
    def moves(number, me, owners):
        def changed(at, **fields):
            return put(owners, at, owners[at]._replace(**fields))

        majority, home = len(me.quorum), me.quorum[0]
        if me.granted < majority:  # it takes the grant of another holder, because that may end at any moment
            yield me._replace(granted=me.granted + 1), changed(sorted(me.quorum)[me.granted], grant=number)
        elif me.read is None:
            for read in reads(me, owners):
                yield me._replace(read=read, stored=frozenset({home})), changed(home, record=read | {number})
        elif not me.has_succeeded:
            written = me.read | {number}
            for at, owner in enumerate(owners):
                stands = owner.grant == number
                if at not in me.stored:
                    vouches = stands and (majority == 2 or fault == "vouches before a majority")
                    after = me._replace(stored=me.stored | {at}, vouching=me.vouching | ({at} if vouches else NOTHING))
                    yield after, changed(at, record=owner.record | written)
                elif len(me.stored) >= majority and at not in me.vouching and (stands or owner.record == written):
                    grant = owner.grant if stands or fault == "other grant stays" else None
                    yield me._replace(vouching=me.vouching | {at}), changed(at, grant=grant)
            if len(me.stored if fault == "no fence" else me.vouching) >= majority:
                yield me._replace(has_succeeded=True, stored=NOTHING, vouching=NOTHING), owners

    return moves


def explore_key(count, quorums, fault=""):
    def check(holders, _owners):
        if are_concurrent([(number, each.read) for number, each in enumerate(holders) if each.has_succeeded]):
            raise Violation(BOTH_SUCCEED)

    return explore((tuple(map(KeyHolder, quorums)), (KeyOwner(),) * count), key_moves(fault), check)


# -- a group. The ballot of a holder is its number plus one, and no rule depends on a grant.

PREPARING, READING, ACCEPTING, STORING, ENDED = range(5)


class GroupOwner(NamedTuple):
    record: frozenset = NOTHING  # of steps: each is a number, with the numbers that it has read
    promised: int = 0
    accepted: int = 0
    pending: tuple | None = None  # None: the accepted ballot is settled

    def settled(self, ballot):
        if ballot < self.accepted:
            return self
        return self._replace(promised=max(ballot, self.promised), accepted=ballot, pending=None)


class GroupHolder(NamedTuple):
    quorum: tuple
    phase: int = PREPARING
    done: frozenset = NOTHING  # the owners that have answered in this phase
    known: int = 0  # the ballot that it knew to be settled when it began
    newest: tuple = (0, False, None)  # of the votes: ballot, whether it is settled, and its step
    told: frozenset = NOTHING  # the records in the votes
    step: tuple | None = None


def group_moves(fault):
    def moves(number, me, owners):
        ballot, majority, home = number + 1, len(me.quorum), me.quorum[0]

        def going_on(phase, step):
            return GroupHolder(me.quorum, phase, step=step)

        def own_step(record):
            step = number, frozenset(each for each, _ in record)
            return going_on(STORING if fault == "no agreement" else ACCEPTING, step)

        def vote_of(owner):
            return owner.accepted, owner.pending is None, owner.pending

        if me.phase == PREPARING and len(me.done) < majority:
            owner = owners[at := me.quorum[len(me.done)]]
            if owner.promised < ballot:
                known = owner.accepted if at == home and owner.pending is None else me.known
                newest = max(me.newest, vote_of(owner))
                after = me._replace(done=me.done | {at}, known=known, newest=newest, told=me.told | {owner.record})
                yield after, put(owners, at, owner._replace(promised=ballot))
        elif me.phase == PREPARING:
            accepted, _, pending = max(me.newest, vote_of(owners[home]))
            if pending is not None and fault != "nothing is finished":
                yield going_on(ACCEPTING, pending), owners
            elif me.told == {owners[home].record} and (accepted <= me.known or fault == "early checksums"):
                yield own_step(owners[home].record), owners
            else:
                yield going_on(READING, None), owners
        elif me.phase == READING:
            for record in reads(me, owners):
                yield own_step(record), owners
        elif me.phase < ENDED and len(me.done) >= majority:
            yield going_on(me.phase + 1, me.step), owners
        elif me.phase == ENDED and len(me.done) == len(owners):
            for at, owner in enumerate(owners):  # all know that it is settled, so they forget it
                if owner.accepted == ballot:
                    promised = owner.promised + (owner.promised > ballot) / 2
                    yield me, put(owners, at, GroupOwner(owner.record, promised))
        else:
            for at in set(range(len(owners))) - me.done if me.done or me.phase == ENDED else [home]:
                owner = owners[at]
                if me.phase == STORING:
                    owner = owner._replace(record=owner.record | {me.step})
                elif me.phase == ENDED:
                    owner = GroupOwner(owner.record, ballot) if fault == "forgets at once" else owner.settled(ballot)
                elif owner.promised <= ballot or fault == "no promise":
                    owner = owner._replace(promised=ballot, accepted=ballot, pending=me.step)
                else:
                    continue
                yield me._replace(done=me.done | {at}), put(owners, at, owner)

    return moves


def explore_group(count, quorums, fault=""):
    def check(_holders, owners):
        if are_concurrent(NOTHING.union(*(each.record for each in owners))):
            raise Violation(BOTH_STAY)

    return explore((tuple(map(GroupHolder, quorums)), (GroupOwner(),) * count), group_moves(fault), check)


TWO_OF_THREE, THREE_OF_THREE, TWO_OF_FIVE = [(0, 1), (2, 1)], [(0, 1), (1, 2), (2, 0)], [(0, 1, 2), (4, 3, 2)]


@pytest.mark.parametrize("model", [explore_key, explore_group])
def test_no_two_steps_rest_on_the_same_state(model):
    assert model(3, TWO_OF_THREE) > 300


@pytest.mark.long
@pytest.mark.parametrize(
    ("model", "count", "quorums"),
    [(explore_group, 3, THREE_OF_THREE), (explore_group, 5, TWO_OF_FIVE), (explore_key, 5, TWO_OF_FIVE)],
)
def test_the_same_with_more_holders_or_owners(model, count, quorums):
    assert model(count, quorums) > 3_000


@pytest.mark.parametrize(
    ("model", "fault", "count", "quorums", "found"),
    [
        (explore_key, "no fence", 3, TWO_OF_THREE, BOTH_SUCCEED),
        (explore_key, "other grant stays", 3, TWO_OF_THREE, BOTH_SUCCEED),
        pytest.param(explore_key, "vouches before a majority", 5, TWO_OF_FIVE, BOTH_SUCCEED, marks=pytest.mark.long),
        (explore_group, "no agreement", 3, TWO_OF_THREE, BOTH_STAY),
        (explore_group, "no promise", 3, TWO_OF_THREE, BOTH_STAY),
        (explore_group, "nothing is finished", 3, TWO_OF_THREE, BOTH_STAY),
        (explore_group, "early checksums", 3, TWO_OF_THREE, BOTH_STAY),
        pytest.param(explore_group, "forgets at once", 3, THREE_OF_THREE, BOTH_STAY, marks=pytest.mark.long),
    ],
)
def test_each_rule_is_needed(model, fault, count, quorums, found):
    with pytest.raises(Violation, match=found):
        model(count, quorums, fault)
