"""Exhaustive models of leaseholders that are late: the fence of one key (R11), and the agreement of a group (R12).

Each leaseholder runs one step. A record is the set of steps that it has. Any leaseholder may stop for ever between two
actions, which is a pause, a crash or a lost message. A grant may end at any moment, which is a timeout, a broken link or a
restart of its owner.
"""

from functools import partial
from itertools import combinations
from typing import NamedTuple

import pytest
from tests.core.models import Violation, explore, put

NOTHING = frozenset()
BOTH_SUCCEED, BOTH_STAY = "two steps succeed on the same state", "two steps on the same state are stored"
APPEARS = "an earlier step is stored after a reader has missed it"
FIVE_AS_THREE = "five forget as three do"


def reads(me, owners):
    """Of any majority that has the leaseholder."""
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
    confirming: frozenset = NOTHING
    has_succeeded: bool = False


def key_moves(fault):
    def moves(number, me, owners, _leaseholders):
        def changed(at, **fields):
            return put(owners, at, owners[at]._replace(**fields))

        majority, home = len(me.quorum), me.quorum[0]
        if me.granted < majority:  # it takes the grant of another leaseholder, because that may end at any moment
            yield me._replace(granted=me.granted + 1), changed(sorted(me.quorum)[me.granted], grant=number)
        elif me.read is None:
            for read in reads(me, owners):
                yield me._replace(read=read, stored=frozenset({home})), changed(home, record=read | {number})
        elif not me.has_succeeded:
            written = me.read | {number}
            for at, owner in enumerate(owners):
                stands = owner.grant == number
                if at not in me.stored:
                    confirms = stands and (majority == 2 or fault == "confirms before a majority")
                    after = me._replace(
                        stored=me.stored | {at}, confirming=me.confirming | ({at} if confirms else NOTHING)
                    )
                    yield after, changed(at, record=owner.record | written)
                elif len(me.stored) >= majority and at not in me.confirming and (stands or owner.record == written):
                    grant = owner.grant if stands or fault == "other grant stays" else None
                    yield me._replace(confirming=me.confirming | {at}), changed(at, grant=grant)
            if len(me.stored if fault == "no fence" else me.confirming) >= majority:
                yield me._replace(has_succeeded=True, stored=NOTHING, confirming=NOTHING), owners

    return moves


def explore_key(count, quorums, fault=""):
    def check(leaseholders, _owners):
        if are_concurrent([(number, each.read) for number, each in enumerate(leaseholders) if each.has_succeeded]):
            raise Violation(BOTH_SUCCEED)

    return explore((tuple(map(KeyHolder, quorums)), (KeyOwner(),) * count), key_moves(fault), check)


# -- one lane of a group. The ballot of a leaseholder is its number plus one. Only an update of the key with its name needs
# its grants.

PREPARING, READING, ACCEPTING, STORING, ENDED = range(5)
WRITER, READER, NAME_UPDATE, LOOKER = range(4)
FENCED_SCRIPT = 4  # as an update of the key with the name, but it does not merge with other steps


class GroupOwner(NamedTuple):
    record: frozenset = NOTHING  # of steps: each is a number, with the numbers that it has read
    promised: int = 0
    accepted: int = 0
    pending: tuple | None = None  # None: the accepted ballot is settled
    is_open: bool = False
    must_tell: bool = False  # all others, before it forgets
    grant: int | None = None
    heard: int = 0  # the ballot of whose end it has been told, as the others know

    def settled(self, ballot):
        if ballot < self.accepted:
            return self
        is_open = self.is_open and ballot < self.promised
        return self._replace(promised=max(ballot, self.promised), accepted=ballot, pending=None, is_open=is_open)


class GroupHolder(NamedTuple):
    quorum: tuple
    kind: int = WRITER
    phase: int = PREPARING
    has_doubt: bool = False
    step: tuple | None = None
    done: frozenset = NOTHING  # the owners that have answered in this phase
    known: int = 0  # the ballot that it knew to be settled when it began
    found: int = 0  # the ballot that was pending in its last prepare
    newest: tuple = (0, False, None)  # of the votes: ballot, whether it is settled, and its step
    told: frozenset = NOTHING  # the records in the votes
    earlier: frozenset = NOTHING  # of a looker: the leaseholders that had proposed their step when it began
    is_short: bool = False  # its promise comes with its grant

    def going_on(self, phase, step=None):
        return GroupHolder(self.quorum, self.kind, phase, self.has_doubt and phase <= ACCEPTING, step)


def step_on(number, record):
    return number, frozenset(each for each, _ in record)


def vote_of(owner):
    return owner.accepted, owner.pending is None, owner.pending


def prepare_moves(number, me, owners, fault):
    ballot, home = number + 1, me.quorum[0]

    def run_on(record):
        if me.kind == READER and (not me.has_doubt or fault == "a reader has no doubt"):
            return me.going_on(ENDED, step_on(number, record))
        return me.going_on(STORING if fault == "no agreement" else ACCEPTING, step_on(number, record))

    if me.phase == READING:
        yield from ((run_on(record), owners) for record in reads(me, owners))
    elif len(me.done) < len(me.quorum):
        owner = owners[at := me.quorum[len(me.done)]]
        if owner.promised <= ballot:
            is_open = owner.is_open and (owner.pending is not None or fault != "a start ends the doubt")
            after = me._replace(
                has_doubt=me.has_doubt or (is_open and owner.promised != ballot),
                done=me.done | {at},
                known=owner.accepted if at == home and owner.pending is None else me.known,
                newest=max(me.newest, vote_of(owner)),
                told=me.told | {owner.record},
            )
            grant = owner.grant if fault == "a promise beside a grant" else None  # it is refused until that has ended
            tells = me.kind == WRITER and len(owners) > 3 and fault not in (FIVE_AS_THREE, "only acceptors tell")
            owner = owner._replace(promised=ballot, is_open=True, grant=grant, must_tell=owner.must_tell or tells)
            yield after, put(owners, at, owner)
    else:
        accepted, _, pending = max(me.newest, vote_of(owners[home]))
        if pending is None or fault == "nothing is finished":
            is_read = me.told == {owners[home].record} and (accepted <= me.known or fault == "early checksums")
            yield run_on(owners[home].record) if is_read else me.going_on(READING), owners
        elif accepted == me.found or fault == "one prepare":
            yield me._replace(kind=WRITER).going_on(ACCEPTING, pending), owners
        else:
            yield me.going_on(PREPARING)._replace(found=accepted), owners


def short_moves(number, me, owners, fault):
    """Of three owners. If it gets no promise, or withdraws it, it goes on as another leaseholder here."""
    ballot, (home, granter) = number + 1, me.quorum
    own, other = owners[home], owners[granter]
    if not me.done:
        yield me._replace(done=frozenset({home}), known=own.accepted if own.pending is None else 0), owners
    elif len(me.done) == 1:
        if other.promised < ballot and (not other.is_open or fault == "a grant promises beside an open step"):
            after = me._replace(done=me.done | {granter}, told=frozenset({other.record}))
            yield after, put(owners, granter, other._replace(promised=ballot, is_open=True, grant=number))
    elif me.told:
        if other.promised == ballot and other.accepted < ballot:
            other = other.settled(ballot) if fault == "a withdrawn ballot is settled" else other._replace(is_open=False)
            yield me._replace(told=NOTHING), put(owners, granter, other)
        is_calm = own.promised < ballot and (not own.is_open or fault == "the holder's own step is open")
        if is_calm and me.told == {own.record} and (own.accepted <= me.known or fault == "early checksums"):
            step, own = step_on(number, own.record), own._replace(grant=number)
            if me.kind == READER:
                yield me.going_on(ENDED, step), put(owners, home, own.settled(ballot))
            else:
                own = own._replace(promised=ballot, accepted=ballot, pending=step, is_open=True)
                yield me.going_on(ACCEPTING, step)._replace(done=frozenset({home})), put(owners, home, own)


def write_moves(number, me, owners, fault):
    ballot = number + 1
    if len(me.done) >= len(me.quorum):
        yield me.going_on(ENDED if me.kind == READER else me.phase + 1, me.step), owners
        return
    for at in set(range(len(owners))) - me.done if me.done else me.quorum[:1]:
        owner = owners[at]
        if me.phase == STORING:
            owner = owner._replace(record=owner.record | {me.step})
        elif owner.promised <= ballot or fault == "no promise":
            must_tell = owner.must_tell or me.has_doubt or (len(owners) > 3 and fault != FIVE_AS_THREE)
            owner = owner._replace(promised=ballot, accepted=ballot, pending=me.step, is_open=True, must_tell=must_tell)
            owner = owner.settled(ballot) if me.kind == READER else owner
        else:
            continue
        yield me._replace(done=me.done | {at}), put(owners, at, owner)


def settling_moves(number, me, owners, fault, looking=()):
    """Any owner hears that its step is settled, and may forget that, unless it is `looking`."""
    ballot = number + 1
    is_known = all(each.heard >= ballot for each in owners)
    for at, owner in enumerate(owners):
        yield me, put(owners, at, owner.settled(ballot)._replace(heard=max(ballot, owner.heard)))
        if (
            owner.accepted == ballot
            and not (owner.is_open or at in looking)
            and (is_known or not owner.must_tell or fault == "forgets at once")
        ):
            yield me, put(owners, at, GroupOwner(owner.record, owner.promised, grant=owner.grant, heard=owner.heard))


def name_moves(number, me, owners, fault):
    """It is only fenced, by two of three owners. If a grant tells of an open step, it is a writer like any other."""
    if me.phase == ENDED:
        return
    if len(me.done) == len(me.quorum):
        if me.phase == PREPARING:
            yield from ((me.going_on(STORING, step_on(number, record)), owners) for record in reads(me, owners))
        elif all(owners[at].grant == number for at in me.quorum):
            yield me.going_on(ENDED, me.step), owners
        return
    owner = owners[at := me.quorum[len(me.done)]]
    if me.phase == STORING:
        yield me._replace(done=me.done | {at}), put(owners, at, owner._replace(record=owner.record | {me.step}))
    elif not owner.is_open or fault == "a grant hides an open step":
        yield me._replace(done=me.done | {at}), put(owners, at, owner._replace(grant=number))


def look_moves(me, owners, leaseholders, fault):
    """It changes no owner. If the look is not enough, it goes on as a reader, which is another leaseholder here."""
    home = owners[me.quorum[0]]
    if me.phase == ENDED:
        return
    if len(me.done) < len(me.quorum):
        owner = owners[at := me.quorum[len(me.done)]]
        if not me.done:
            proposed = (each.step[0] for each in leaseholders if each.kind == WRITER and each.step)
            me = me._replace(earlier=frozenset(proposed), known=owner.accepted)
        if not owner.is_open or fault == "a look ignores an open step":
            newest = max(me.newest, vote_of(owner))
            yield me._replace(done=me.done | {at}, newest=newest, told=me.told | {owner.record}), owners
    elif me.told == {home.record} and (max(me.newest[0], home.accepted) <= me.known or fault == "early checksums"):
        yield GroupHolder(me.quorum, LOOKER, ENDED, step=step_on(0, home.record), earlier=me.earlier), owners


def explore_group(count, leaseholders, fault=""):
    """A leaseholder is its quorum, or a GroupHolder. One that is accepting has its promises, and stops after its own vote."""
    leaseholders, owners = (
        [each if type(each) is GroupHolder else GroupHolder(each) for each in leaseholders],
        [GroupOwner()] * count,
    )
    if has_stopped := leaseholders[0].phase == ACCEPTING:
        for at in leaseholders[0].quorum:
            owners[at] = GroupOwner(promised=1, is_open=True, must_tell=count > 3)
        owners[leaseholders[0].quorum[0]] = GroupOwner(NOTHING, 1, 1, (0, NOTHING), True, count > 3)

    def moves(number, me, owners, leaseholders):
        is_decided = all(each.phase >= STORING for each in leaseholders[has_stopped:])  # votes do not matter any more
        if (has_stopped and not number) or (is_decided and me.phase == ENDED):
            return ()
        if me.kind == LOOKER:
            return look_moves(me, owners, leaseholders, fault)
        looking = [each.quorum[0] for each in leaseholders if (each.kind == LOOKER or each.is_short) and each.done]
        settling = partial(settling_moves, looking=() if fault == "a looker forgets" else looking)
        by_phase = prepare_moves, prepare_moves, write_moves, write_moves, settling
        is_fenced = me.kind in (NAME_UPDATE, FENCED_SCRIPT)
        kind = name_moves if is_fenced else short_moves if me.is_short else by_phase[me.phase]
        return kind(number, me, owners, fault)

    def check(leaseholders, owners):
        stored = NOTHING.union(*(each.record for each in owners))
        if are_concurrent(
            {
                each
                for each in stored
                if leaseholders[each[0]].kind != NAME_UPDATE or leaseholders[each[0]].phase == ENDED
            }
        ):
            raise Violation(BOTH_STAY)
        for number, read in (each.step for each in leaseholders if each.kind == READER and each.phase == ENDED):
            if any(each < number and each not in read for each, _ in stored):
                raise Violation(APPEARS)
        for looker in (each for each in leaseholders if each.kind == LOOKER and each.phase == ENDED):
            if any(each in looker.earlier - looker.step[1] for each, _ in stored):
                raise Violation(APPEARS)

    return explore((tuple(leaseholders), tuple(owners)), moves, check)


# -- both lanes of a group. Owners 0, 1 and 2 are one data centre, and 3 and 4 another. Steps have an order if they share a lane,
# or the data centre of their leaseholders. A leaseholder's majority of all owners includes one nearby, as it does while
# these are up.

WIDE, LOCAL = range(2)
NEAR = {0, 1, 2}


class Lane(NamedTuple):
    promised: int = 0
    near: int = 0  # the greatest ballot of a leaseholder in the data centre of the owner
    accepted: int = 0
    pending: tuple | None = None
    settled: int = 0


class LanesOwner(NamedTuple):
    record: frozenset = NOTHING
    lanes: tuple = (Lane(), Lane())


class LanesHolder(NamedTuple):
    own_lane: int
    quorums: tuple  # by lane
    lane: int | None = None  # of its present ballot, if that is not its own
    ballot: int = 0
    phase: int = PREPARING
    asked: int = 0
    newest: tuple = (0, True, None)
    is_crossed: bool = False
    step: tuple | None = None
    tries: int = 3

    def again(self, lane=None):
        return LanesHolder(self.own_lane, self.quorums, lane, tries=self.tries - 1)


def lanes_moves(fault):
    def moves(number, me, owners, leaseholders):
        lane = me.own_lane if me.lane is None else me.lane
        quorum, held = me.quorums[lane], WIDE if fault == "one lane" else lane

        def with_lane(owner, **fields):
            return owner._replace(lanes=put(owner.lanes, held, owner.lanes[held]._replace(**fields)))

        def at_all(change):
            return tuple(change(owner) if at in quorum else owner for at, owner in enumerate(owners))

        if me.phase == ENDED or not me.tries:
            return
        if not me.ballot:  # unique, and above all that its node has seen
            seen = max(each.promised for each in owners[quorum[0]].lanes)
            me = me._replace(ballot=(seen // len(leaseholders) + 1) * len(leaseholders) + number)
        if me.phase == STORING:
            if not me.asked and me.step:
                yield me._replace(asked=1), at_all(lambda each: each._replace(record=each.record | {me.step}))
            else:
                after = me._replace(phase=ENDED) if me.step and me.step[0] == number else me.again()
                yield after, at_all(lambda each: with_lane(each, settled=max(each.lanes[held].settled, me.ballot)))
        elif me.asked < len(quorum):
            owner = owners[at := quorum[me.asked]]
            (own, other), is_near = (owner.lanes[held], owner.lanes[1 - held]), (at in NEAR) == (quorum[0] in NEAR)
            if me.ballot < own.promised or (me.phase == PREPARING and is_near and me.ballot < other.near):
                return
            fields = {"promised": me.ballot, "near": me.ballot if is_near else own.near}
            if me.phase == ACCEPTING:
                fields |= {"accepted": me.ballot, "pending": me.step}
            else:
                pending = own.pending if own.accepted > own.settled else None
                is_crossed = is_near and other.near > other.settled and fault != "the other lane is ignored"
                newest = max(me.newest, (max(own.accepted, own.settled), pending is None, pending))
                me = me._replace(newest=newest, is_crossed=me.is_crossed or is_crossed)
            yield me._replace(asked=me.asked + 1), put(owners, at, with_lane(owner, **fields))
        elif me.phase == ACCEPTING:
            yield me._replace(phase=STORING, asked=0), owners
        elif me.newest[2] or me.lane is not None:  # it finishes a step, or ends the other lane by an empty one
            step = None if me.lane is not None and fault == "the other lane is dropped" else me.newest[2]
            yield me._replace(phase=ACCEPTING, asked=0, step=step), owners
        elif me.is_crossed:
            yield me.again(1 - lane), owners
        else:
            step = step_on(number, NOTHING.union(*(owners[at].record for at in quorum)))
            yield me._replace(phase=ACCEPTING, asked=0, step=step), owners

    return moves


def explore_lanes(count, leaseholders, fault=""):
    def has_order(one, other):
        return one.own_lane == other.own_lane or {one.quorums[WIDE][0], other.quorums[WIDE][0]} <= NEAR

    def check(leaseholders, owners):
        for pair in combinations(NOTHING.union(*(each.record for each in owners)), 2):
            if has_order(*(leaseholders[number] for number, _ in pair)) and are_concurrent(pair):
                raise Violation(BOTH_STAY)

    return explore((tuple(leaseholders), (LanesOwner(),) * count), lanes_moves(fault), check)


IN_BOTH_LANES = [LanesHolder(WIDE, ((0, 1, 3), (0, 1))), LanesHolder(LOCAL, ((2, 1, 4), (2, 1)))]
WITH_A_DISTANT_HOLDER = [
    LanesHolder(WIDE, ((3, 4, 2), ()), tries=1),
    LanesHolder(LOCAL, ((0, 1, 3), (0, 1)), tries=1),
    LanesHolder(WIDE, ((1, 0, 2), (1, 0))),
]
TWO_OF_THREE, THREE_OF_THREE, TWO_OF_FIVE = [(0, 1), (2, 1)], [(0, 1), (1, 2), (2, 0)], [(0, 1, 2), (4, 3, 2)]
CUT_SHORT = [GroupHolder((0, 1), phase=ACCEPTING), (1, 2), (2, 0)]
CUT_SHORT_AND_READ = [GroupHolder((0, 1), phase=ACCEPTING), GroupHolder((1, 2), READER), (2, 0)]
CUT_SHORT_OF_FIVE = [GroupHolder((4, 3, 2), phase=ACCEPTING), GroupHolder((0, 1, 2), READER), (1, 4, 0)]
WITH_A_LOOK = [(0, 1), GroupHolder((2, 1), LOOKER)]
WITH_A_LOOK_OF_FIVE = [(4, 3, 2), GroupHolder((0, 1, 2), LOOKER)]
CUT_SHORT_AND_A_LOOK = [GroupHolder((0, 1), phase=ACCEPTING, step=(0, NOTHING)), (1, 2), GroupHolder((2, 0), LOOKER)]
WITH_THE_NAME = [(0, 1), GroupHolder((2, 1), NAME_UPDATE)]
TWO_SCRIPTS_FENCED = [GroupHolder((0, 1), FENCED_SCRIPT), GroupHolder((2, 1), FENCED_SCRIPT)]
A_SCRIPT_FENCED = [GroupHolder((0, 1), FENCED_SCRIPT), GroupHolder((2, 1), NAME_UPDATE)]


def short(home, granter, kind=WRITER):
    return GroupHolder((home, granter), kind, is_short=True)


SHORT_AFTER_ANOTHER = [(2, 0), short(0, 1)]
SHORT_AT_THE_SAME_GRANTER = [short(0, 1), short(2, 1)]
SHORT_BEFORE_ANOTHER = [short(0, 1), (2, 1)]
SHORT_AND_THE_NAME = [short(0, 1), GroupHolder((2, 0), NAME_UPDATE)]
SHORT_AND_A_READER = [short(0, 1), short(1, 2, READER)]
SHORT_AND_A_LOOK = [short(0, 1), GroupHolder((2, 1), LOOKER)]
CUT_SHORT_AND_A_SHORT_READER = [GroupHolder((2, 0), phase=ACCEPTING), short(0, 1, READER), (1, 2)]
SHORT_BETWEEN_OTHERS = [(2, 0), short(0, 1), (1, 2)]


@pytest.mark.parametrize(
    ("model", "leaseholders"),
    [
        (explore_key, TWO_OF_THREE),
        *[
            (explore_group, each)
            for each in (TWO_OF_THREE, CUT_SHORT_AND_READ, WITH_THE_NAME, WITH_A_LOOK, CUT_SHORT_AND_A_LOOK)
        ],
    ],
)
def test_no_two_steps_rest_on_the_same_state(model, leaseholders):
    assert model(3, leaseholders) > 300


@pytest.mark.parametrize(
    "leaseholders",
    [
        SHORT_AFTER_ANOTHER,
        SHORT_AT_THE_SAME_GRANTER,
        SHORT_BEFORE_ANOTHER,
        SHORT_AND_THE_NAME,
        SHORT_AND_A_READER,
        SHORT_AND_A_LOOK,
        CUT_SHORT_AND_A_SHORT_READER,
        pytest.param(SHORT_BETWEEN_OTHERS, marks=pytest.mark.long),
        pytest.param([short(0, 1), short(1, 2), short(2, 0)], marks=pytest.mark.long),
    ],
)
def test_nor_if_a_promise_comes_with_a_grant(leaseholders):
    assert explore_group(3, leaseholders) > 100


@pytest.mark.parametrize("leaseholders", [TWO_SCRIPTS_FENCED, A_SCRIPT_FENCED])
def test_a_fence_is_not_enough_for_a_step_that_decides(leaseholders):
    with pytest.raises(Violation, match=BOTH_STAY):
        explore_group(3, leaseholders)


def test_nor_in_the_two_lanes_of_a_data_centre():
    assert explore_lanes(5, IN_BOTH_LANES) > 200


@pytest.mark.long
@pytest.mark.parametrize(
    ("model", "count", "quorums"),
    [
        (explore_lanes, 5, WITH_A_DISTANT_HOLDER),
        (explore_group, 3, THREE_OF_THREE),
        (explore_group, 5, TWO_OF_FIVE),
        (explore_group, 5, CUT_SHORT_OF_FIVE),
        (explore_group, 5, WITH_A_LOOK_OF_FIVE),
        (explore_key, 5, TWO_OF_FIVE),
    ],
)
def test_the_same_with_more_leaseholders_or_owners(model, count, quorums):
    assert model(count, quorums) > 3_000


@pytest.mark.parametrize(
    ("model", "fault", "count", "quorums", "found"),
    [
        (explore_key, "no fence", 3, TWO_OF_THREE, BOTH_SUCCEED),
        (explore_key, "other grant stays", 3, TWO_OF_THREE, BOTH_SUCCEED),
        pytest.param(explore_key, "confirms before a majority", 5, TWO_OF_FIVE, BOTH_SUCCEED, marks=pytest.mark.long),
        (explore_group, "no agreement", 3, TWO_OF_THREE, BOTH_STAY),
        (explore_group, "no promise", 3, TWO_OF_THREE, BOTH_STAY),
        (explore_group, "nothing is finished", 3, TWO_OF_THREE, BOTH_STAY),
        (explore_group, "early checksums", 3, TWO_OF_THREE, BOTH_STAY),
        (explore_group, "forgets at once", 3, CUT_SHORT, BOTH_STAY),
        (explore_group, "a reader has no doubt", 3, CUT_SHORT_AND_READ, APPEARS),
        (explore_group, "a start ends the doubt", 3, CUT_SHORT_AND_READ, APPEARS),
        (explore_group, "a look ignores an open step", 3, WITH_A_LOOK, APPEARS),
        pytest.param(explore_group, "early checksums", 5, WITH_A_LOOK_OF_FIVE, APPEARS, marks=pytest.mark.long),
        pytest.param(explore_group, "only acceptors tell", 5, WITH_A_LOOK_OF_FIVE, APPEARS, marks=pytest.mark.long),
        pytest.param(explore_group, "a looker forgets", 5, WITH_A_LOOK_OF_FIVE, APPEARS, marks=pytest.mark.long),
        (explore_group, "a grant hides an open step", 3, WITH_THE_NAME, BOTH_STAY),
        (explore_group, "a promise beside a grant", 3, WITH_THE_NAME, BOTH_STAY),
        (explore_group, "a grant promises beside an open step", 3, SHORT_AT_THE_SAME_GRANTER, BOTH_STAY),
        (explore_group, "the holder's own step is open", 3, CUT_SHORT_AND_A_SHORT_READER, APPEARS),
        (explore_group, "early checksums", 3, SHORT_AFTER_ANOTHER, BOTH_STAY),
        (explore_group, "a looker forgets", 3, SHORT_AFTER_ANOTHER, BOTH_STAY),
        (explore_group, "a withdrawn ballot is settled", 3, SHORT_BETWEEN_OTHERS, BOTH_STAY),
        (explore_lanes, "the other lane is ignored", 5, IN_BOTH_LANES, BOTH_STAY),
        (explore_lanes, "the other lane is dropped", 5, IN_BOTH_LANES, BOTH_STAY),
        (explore_lanes, "one lane", 5, WITH_A_DISTANT_HOLDER, BOTH_STAY),
        pytest.param(explore_group, "one prepare", 5, CUT_SHORT_OF_FIVE, APPEARS, marks=pytest.mark.long),
        pytest.param(explore_group, FIVE_AS_THREE, 5, TWO_OF_FIVE, BOTH_STAY, marks=pytest.mark.long),
    ],
)
def test_each_rule_is_needed(model, fault, count, quorums, found):
    with pytest.raises(Violation, match=found):
        model(count, quorums, fault)
