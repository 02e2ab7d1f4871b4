"""Twelve clients race with each updating command: the replies and the final state fit a serial order (R11)."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from functools import partial

import pytest
from multidict import CIMultiDict
from tests.server.key_events import rest
from tests.server.race_cases import CASES, NO_UPDATES, PADDING, in_both_sizes
from tests.server.racing import Racing, says
from tests.server.serial_order import CLIENTS, Race

from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.leases.acquirer import Leases
from ringwise.core.leases.granter import Granter
from ringwise.core.updates.attempt import Attempt
from ringwise.server.access.rights import OF_ADMIN
from ringwise.server.commands.table import TABLE
from ringwise.server.http.app import App
from ringwise.server.http.operations import Operations

UPDATES = sorted({"exec", *(each.name for each in TABLE.commands.values() if "write" in each.flags)} - NO_UPDATES)
long = partial(pytest.param, marks=pytest.mark.long)


def faults(cluster, cases, tag=""):
    def lapses():
        return sum(node.replication.granter.ended_early for node in cluster.nodes)

    for case in cases:
        before = lapses()
        if fault := Race(cluster, case, tag).start().fault():
            yield fault
        elif lapses() > before:
            yield f"{case}: a reservation has lapsed, and others have waited for that"


def all_cases():
    return [case for name in UPDATES for case in in_both_sizes(CASES[name])]


def test_each_updating_command_has_a_case():
    assert sorted(CASES) == UPDATES
    assert all(name.upper() in case[1].split() for name in UPDATES for case in CASES[name])


@pytest.mark.parametrize("name", PADDING)
def test_the_large_collections_are_indexed(name):
    cluster = Racing()
    cluster.client()(f"{name} k {PADDING[name]}")
    assert as_indexed(cluster.record("k")) is not None


@pytest.mark.parametrize(
    ("owners", "seed"),
    [("all up", 0), ("one down", 0), *(long(each, seed) for each in ("all up", "one down") for seed in (1, 2))],
)
@pytest.mark.parametrize("nodes", [3, 5])
def test_updates_run_one_after_another(nodes, owners, seed):
    cluster = Racing(nodes, seed)
    if owners == "one down":
        cluster.die(cluster.nodes.index(cluster.owners[seed % 3]))
    assert list(faults(cluster, all_cases(), "{k}" if owners == "one down" else "")) == []


@pytest.mark.parametrize(("nodes", "seed"), [(3, 0), long(3, 1), long(5, 0), long(5, 1)])
def test_updates_run_one_after_another_during_a_join(nodes, seed):
    """Each case races while its keys move."""
    cluster = Racing(nodes, seed)
    new, cases = cluster.join(), all_cases()
    new.store.sync_mode = "periodic"  # its disk is slow, so the join lasts
    cluster.until(lambda: new.maintenance.bootstrap.active)
    topology, slot_of = new.topology, new.bucket.slot_of
    tags = (f"{{{number}}}" for number in itertools.count())
    moving = (tag for tag in tags if new.id in topology.sets[topology.owner_set[slot_of(tag.encode())]].writers)
    assert list(faults(cluster, cases, next(moving))) == []
    assert cluster.is_moving(new)
    new.store.sync_mode, cluster.turn_ms = "off", 0.25
    cluster.rng.shuffle(cases)
    until_joined = itertools.takewhile(lambda _: any(map(cluster.is_moving, cluster.nodes)), itertools.cycle(cases))
    assert list(faults(cluster, until_joined, next(moving))) == []


@pytest.mark.parametrize("seed", [0, *map(long, range(1, 12))])
def test_a_counter_repeats_no_number_at_any_moment_of_a_move(seed):
    cluster, moves = Racing(5, seed, turn_ms=0.1), True

    def count():
        while moves:
            yield "INCR k"

    clients = cluster.start(count() for _ in range(CLIENTS))
    cluster.move(*cluster.rng.sample(cluster.owners, 1), *cluster.others)
    cluster.until(lambda: not any(map(cluster.is_moving, cluster.nodes)))
    moves = False
    replies = [each.reply for each in cluster.finish(clients)]
    assert set(replies) == set(range(1, len(replies) + 1))
    assert cluster.client()("GET k") == str(len(replies))


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(("rounds", "tag"), [(3, ""), (3, "{k}"), long(100, ""), (100, "{k}")])
def test_updates_run_one_after_another_while_a_condition_makes_their_key_linearizable(nodes, rounds, tag):
    cases = [
        ("PING", "SETNX $k 50", *["INCR $k"] * 11),
        ("SET $k 5", "SET $k 50 XX GET", "GETDEL $k"),
        *in_both_sizes([("HSET $k m 1", "HSETNX $k n 50", *["HINCRBY $k n 1"] * 5)]),
    ]
    assert list(faults(Racing(nodes), cases * rounds, tag)) == []


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_one_of_many_renames_finds_the_source(nodes):
    cluster = Racing(nodes)
    cluster.client()("SET job v")
    history = cluster.race(says(f"RENAME job worker{number}") for number in range(300))
    assert Counter(each.reply for each in history) == {"OK": 1, "-ERR no such key": 299}
    assert cluster.client()("DBSIZE") == 1
    assert not any(node.steps.mutexes.queues for node in cluster.nodes)


def over_http(cluster, method, query="", headers=(), count=CLIENTS):
    """The answers to requests about "k" that race. The value of each is its number."""

    async def ask(number):
        node = cluster.nodes[number % len(cluster.nodes)]
        enter = partial(cluster.due.setdefault(node.id, []).append, lambda: None)
        app = App(Operations(node, enter, asyncio.get_running_loop().create_future), lambda: None, bytes)
        body = b"%02d" % number if method == "PUT" else b""
        head = CIMultiDict(headers, **{"Content-Type": "text/plain", "Content-Length": str(len(body))})
        match = app.match(method, f"/api/v1/kv/k{query}", head)
        match.request.body = body
        return await app.answer(match, OF_ADMIN)

    async def race():
        answers = asyncio.gather(*map(ask, range(count)))
        while not answers.done():
            await asyncio.sleep(0)
            cluster.advance()
        return answers.result()

    return asyncio.run(race())


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(
    ("method", "header"),
    [("PUT", "If-None-Match"), ("PUT", "If-Match"), ("DELETE", "If-Match"), ("PUT", "X-Ringwise-Context")],
)
def test_a_condition_over_http_has_one_winner(nodes, method, header):
    for seed in range(3):
        cluster, value, has_context = Racing(nodes, seed), "*", header.endswith("Context")
        if header != "If-None-Match":
            cluster.client()("SET k v")
            value = over_http(cluster, "GET", count=1)[0].headers[header if has_context else "ETag"]
        answers = over_http(cluster, method, "?if_current" * has_context, {header: value})
        [winner] = [number for number, each in enumerate(answers) if each.status not in (409, 412)]
        assert answers[winner].status in (200, 204)
        assert cluster.client()("GET k") == (f"{winner:02}" if method == "PUT" else None)


@pytest.mark.parametrize(
    ("update", "read", "code", "value"),
    [("HSET k f", "HGET k f", "-UNKNOWN", "y"), ("APPEND k", "GET k", "-TRYAGAIN", "xy")],
    ids=["fenced", "agreed"],
)
def test_a_holder_that_is_paused_within_its_turn_hides_no_later_update(update, read, code, value):
    cluster = Racing()
    first, second, late = sorted(cluster.nodes, key=lambda each: each.id)
    cluster.client(second)(f"RW.AT all {update} x")
    cluster.until(lambda: not first.replication.granter.names)
    client = cluster.client(late).start(says(f"{update} late"))
    cluster.until(lambda: first.replication.granter.names)
    cluster.frozen.add(late.id)
    wall_ms, now_ms = cluster.wall_ms, cluster.now_ms
    assert isinstance(cluster.client(second)(f"RW.AT strong {update} y"), int)
    rest(cluster, 1000)
    late.begin(wall_ms, now_ms)
    late.advance(cluster.now_ms - now_ms)  # as the request of any client does
    back = cluster.back[late.id, first.id]
    for message in back.read(back.wire.pop(0)):
        late.receive(cluster.links[late.id, first.id], message)
    cluster.step(late)
    cluster.frozen.clear()
    assert cluster.finish([client])[0].reply.startswith(code)
    cluster.until(
        lambda: all(node.is_up(other.id) for node in cluster.nodes for other in cluster.nodes if other is not node)
    )
    assert cluster.client()(f"RW.AT all {read}") == value


def _release_before_the_write(self, *records, merge=Attempt._merge):
    keys = self._means.keys
    keys.leases.release(self._lease)
    keys.leases.seal()
    keys.granter._tell_all()
    merge(self, *records)


def _own_first(self, number, *_):
    other = min(self._topology.sets[number].owners, key=lambda each: (each == self._me, each))
    return [self._me, other], True, True, False


PLANTED = {
    "an owner grants a key that is held": (Granter, "acquire", lambda *_: True),
    "a minority is enough": (Leases, "_choose", lambda self, *_: ([self._me], False, True, False)),
    "owners are asked in any order": (Leases, "_choose", _own_first),
    "checksums always agree": (Granter, "checksum", lambda *_: b"the same"),
    "the release comes before the write": (Attempt, "_merge", _release_before_the_write),
    "there is no release": (Granter, "release", lambda *_: None),
}


@pytest.mark.parametrize("fault", PLANTED)
def test_a_planted_fault_is_found(fault, monkeypatch):
    monkeypatch.setattr(*PLANTED[fault])
    assert any(faults(Racing(3), CASES["incr"] * 100))
