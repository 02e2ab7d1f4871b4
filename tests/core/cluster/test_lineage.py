"""A small exhaustive model of T9, on the real `Lineage` and `compare`.

There are three members. Member 0 may be copied once, and the copy may later take its place, with or without its memory, or run
beside it. The model visits every order of a few steps. A step that tells a disk mark to only some peers stands for a crash,
a power cut, a lost frame or an absence of any length.

Member 2 also stands for a second data centre of two members, which act as one. Its loss leaves a majority only in the first.
"""

from dataclasses import dataclass
from itertools import combinations
from typing import NamedTuple

import msgspec
import pytest

from ringwise.core.cluster import lineage as lineages
from ringwise.core.cluster.lineage import DiskMark, Forked, Lineage, Outdated, compare, may_begin_run
from ringwise.core.peers.disk_marks import PUBLISHED_DISK_MARKS

IDS = b"0", b"1", b"2", b"0"  # The fourth directory is the clone.
CLONE = 3
DATACENTERS = {b"0": "near", b"1": "near", b"2": "far", b"2 too": "far"}
STEPS = 5


@dataclass(frozen=True)
class Rules:
    """Each other value is a mistake that the model has to find."""

    syncs_first: bool = True
    tries_all: bool = True
    needs_majority: bool = True
    published_marks: int = PUBLISHED_DISK_MARKS


class State(NamedTuple):
    disks: tuple[Lineage, ...]
    image: Lineage | None = None
    collected: bool = False  # Tombstones were dropped after the image was taken.
    copy: str = ""  # It says how the image is in use.


def subsets(items):
    return [each for size in range(len(items) + 1) for each in combinations(items, size)]


def links(state, a, b):
    return compare(IDS[a], state.disks[a], IDS[b], state.disks[b]) is None


def gives_up(state, node, peer):
    return compare(IDS[node], state.disks[node], IDS[peer], state.disks[peer]) == (Outdated, IDS[node])


def has_majority(node, accepting, datacenters=DATACENTERS):
    answered = [member for member in datacenters if member[:1] in {IDS[peer] for peer in accepting}]
    return may_begin_run(IDS[node], answered, datacenters)


def disk_mark(state, node, told, is_new_run, is_durable=True):
    disks, last = list(state.disks), state.disks[node].last
    run = f"{node}{state.copy}{last.counter}".encode() if is_new_run or not last.run else last.run
    with_disk_mark = disks[node].with_disk_mark(run)
    disks[node] = with_disk_mark if is_durable else disks[node]
    for peer in told:
        disks[peer] = disks[peer].knowing(disks[peer].known | {IDS[node]: with_disk_mark.last})
    return state._replace(disks=tuple(disks))


MAJORITIES = {(node, peers): has_majority(node, peers) for node in (0, 1, CLONE) for peers in subsets(range(3))}


def steps(state, rules):
    for node in (0, 1, CLONE) if state.copy == "clone" else (0, 1):
        peers = [peer for peer in range(3) if IDS[peer] != IDS[node]]
        is_copy = node == CLONE or (node == 0 and state.copy == "disk")
        # The clone reaches both peers. The other nodes may reach any of them.
        for reached in [peers] if node == CLONE else subsets(peers):
            accepting = [peer for peer in reached if links(state, node, peer)]
            stops = rules.tries_all and any(gives_up(state, node, peer) for peer in reached)
            if stops or (rules.needs_majority and not MAJORITIES[node, tuple(accepting)]):
                continue
            for told in subsets(accepting) if node == 0 else [accepting]:
                yield disk_mark(state, node, told, is_new_run=True)
                if node == 0 and not is_copy:
                    yield disk_mark(state, node, told, is_new_run=False, is_durable=rules.syncs_first)
    if state.image is None:
        yield state._replace(image=state.disks[0])
    elif not state.copy:
        published = state
        for _ in range(rules.published_marks):
            published = disk_mark(published, 0, (1, 2), is_new_run=False)
        yield published._replace(collected=True)
        put_back = state._replace(disks=(state.image, *state.disks[1:]), copy="disk")
        yield put_back
        yield disk_mark(put_back, 0, (), is_new_run=False)  # With its memory, it may have had an answer in hand.
        yield state._replace(disks=(*state.disks, state.image), copy="clone")


def broken_promise(before, state):
    copy = {"disk": 0, "clone": CLONE}.get(state.copy)
    if copy is None and not all(links(state, a, b) for a, b in combinations(range(3), 2)):
        return "a false alarm"
    if copy is not None and state.collected and (links(state, copy, 1) or links(state, copy, 2)):
        return "a deleted value can come back"
    if before.copy and not (links(before, copy, 1) and links(before, copy, 2)):
        if state.copy == "clone" and any(links(before, 0, peer) and not links(state, 0, peer) for peer in (1, 2)):
            return "a refused clone displaces its original"
        if not (links(before, copy, 1) or links(before, copy, 2)) and state.disks[copy].runs != before.disks[copy].runs:
            return "a refused copy makes marks"
    if copy is not None and any(gives_up(state, node, copy) for node in (1, 2)):
        return "a member gives up for a copy"
    return None


def explore(rules, steps_max=STEPS):
    """Returns the first promise that is broken or None, and the number of states."""
    start = disk_mark(disk_mark(State((Lineage(),) * 3), 0, (1, 2), True), 1, (0, 2), True)
    level, seen = [start], set()
    for _ in range(steps_max):
        following = []
        for before in level:
            for state in steps(before, rules):
                if (key := msgspec.msgpack.encode(state)) not in seen:
                    seen.add(key)
                    following.append(state)
                    if broken := broken_promise(before, state):
                        return broken, len(seen)
        level = following
    return None, len(seen)


def test_no_order_of_steps_breaks_a_promise():
    broken, states = explore(Rules())
    assert broken is None and states > 10_000


@pytest.mark.parametrize(
    ("rules", "broken"),
    [
        (Rules(syncs_first=False), "a false alarm"),
        (Rules(tries_all=False), "a refused clone displaces its original"),
        (Rules(needs_majority=False), "a refused copy makes marks"),
        (Rules(published_marks=1), "a deleted value can come back"),
    ],
)
def test_each_rule_is_needed(rules, broken):
    assert explore(rules)[0] == broken


def test_the_model_has_the_majorities_of_three_members_and_those_of_two_data_centres():
    three, four = dict.fromkeys(IDS, ""), dict.fromkeys(DATACENTERS, "")
    for peers in subsets((1, 2)):
        assert MAJORITIES[0, peers] == has_majority(0, peers, three) == bool(peers)
    assert not has_majority(0, (1,), four)
    assert not has_majority(0, (1,), DATACENTERS | {b"1": "far"})  # A member is no majority by itself.


def test_two_copies_of_a_cluster_refuse_each_other_and_neither_is_called_outdated():
    start = disk_mark(disk_mark(State((Lineage(),) * 3), 0, (1, 2), True), 1, (0, 2), True)
    ours, theirs = (
        disk_mark(disk_mark(each, 0, (1,), True), 1, (0,), True) for each in (start, start._replace(copy="disk"))
    )
    assert compare(b"0", ours.disks[0], b"1", theirs.disks[1]) == (Forked, b"1")
    assert compare(b"1", theirs.disks[1], b"0", ours.disks[0]) == (Forked, b"0")


def test_a_mark_from_before_a_long_crash_loop_is_still_contained():
    lineage = first = Lineage().with_disk_mark(b"first")
    for run in range(lineages.RUNS_MAX + 5):
        lineage = lineage.with_disk_mark(b"%d" % run)
    assert len(lineage.runs) == lineages.RUNS_MAX and lineage.contains(first.last)
    assert not lineage.contains(DiskMark(b"other", lineage.last.counter)) and not first.contains(lineage.last)
