"""Steps that run in slices (B6). Each look at the clock ends a slice here, so a step takes many request timeouts."""

from collections import Counter
from dataclasses import replace
from itertools import count
from urllib.parse import quote

import pytest
from tests.core.nodes import DictStore
from tests.server.key_events import Listener, rest
from tests.server.racing import Grouped, says

from ringwise.core import slices
from ringwise.core.consensus import proposer, read_set, short_cut, step_records, write_set
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.data import record
from ringwise.core.operations import copy, hashes, lists, long_change, maps, sets, sorted_sets
from ringwise.core.replication.owner import indexing
from ringwise.server.commands.collections import lists as list_commands

OF_A_GROUP = proposer, read_set, write_set


class ShortSlices(slices.Slices):
    def __init__(self):
        super().__init__()
        self.clock_ms = count(0.0, slices.SLICE_MS).__next__


class Sliced(Grouped):
    def __init__(self, kind="tagged", count=5, rules=""):
        super().__init__(kind, count, rules=rules)
        self.outsider = next((each for each in self.nodes if each not in self.holders), None)

    def new_slices(self):
        return ShortSlices()

    @property
    def holders(self):
        bucket = self.nodes[0].buckets.find("1" if self.selects else "0")
        return [self.by_id[each] for each in self.nodes[0].topology.serving[bucket.slot_of(b"k")]]

    @property
    def has_long_step(self):
        return any(each.shared.long_steps._busy_ms or each.shared.long_steps._running for each in self.nodes)

    def begin_long(self, line, node):
        client = self.client(node).start(says(self.line(line)))
        self.until(lambda: self.has_long_step or (line.endswith(" 0") and node.slices._under_way))
        return client


def script(text, arguments="1 k"):
    return f"EVAL {quote(text)} {arguments}"


def transaction(*lines):
    return ";".join(["MULTI", *lines, "EXEC"])


LONG = transaction(*["INCR k"] * 250)  # each takes a tick


@pytest.mark.parametrize("kind", ["tagged", "grouped"])
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_a_long_step_keeps_its_group_and_others_wait_for_it(kind, is_forwarded):
    cluster = Sliced(kind)
    waiting = [cluster.client(node) for node in cluster.nodes]
    deleting = [cluster.client(node) for node in cluster.nodes]
    long = cluster.begin_long(LONG, cluster.outsider if is_forwarded else cluster.holders[1])
    for client in waiting:
        client.start(says("INCR k"))
    for client in deleting:
        client.start(says(cluster.line("DEL {k}other")))
    (exchange,) = cluster.finish([long])
    assert exchange.reply == [*range(1, 251)] and exchange.ended - exchange.began > 2_000
    assert sorted(each.reply for each in cluster.finish(waiting)) == [*range(251, 256)]
    assert [each.reply for each in cluster.finish(deleting)] == [0] * 5
    assert not any(node.replication.granter.ended_early or node.peers.late for node in cluster.nodes)


@pytest.mark.parametrize("is_within_limits", [True, False])
def test_a_command_with_many_members_runs_in_parts_only_beyond_the_limits_of_a_transaction(
    is_within_limits, monkeypatch
):
    for module in () if is_within_limits else (read_set, short_cut):
        monkeypatch.setattr(module, "CHANGES_BYTES_MAX", 100_000)
    monkeypatch.setattr(read_set, "too_much", lambda *_: "any words")
    cluster, sizes = Sliced(), set()
    writer = cluster.client(cluster.outsider).start(says("SADD k " + " ".join(map(str, range(10_500)))))
    while writer in cluster.busy:
        sizes.add(cluster.ask("SCARD k", cluster.holders[0]))
        cluster.advance()
        cluster.now_ms += 1
    assert writer.history[0].reply == 10_500 and (sizes <= {0, 10_500}) == is_within_limits


@pytest.mark.parametrize("line", ["LTRIM k 0 9", "LREM k 20 x"])
def test_a_removal_beyond_the_limits_goes_on_in_parts(line, monkeypatch):
    for module, name, value in (
        (long_change, "WHOLE_BYTES_MAX", 0),
        (long_change, "REMOVED_MAX", 5),
        (lists, "AT_ONCE", 5),
        (list_commands, "CHANGED_AT_ONCE", 5),
    ):
        monkeypatch.setattr(module, name, value)
    monkeypatch.setattr(long_change, "TOO_MANY", "any words")
    cluster = Sliced()
    assert "any words" in cluster.ask(f"RPUSH k {'x ' * 30};" + transaction(line, "LLEN k"))
    assert cluster.ask(f"{line}; LLEN k", cluster.outsider) == 10


def test_other_keys_are_served_meanwhile():
    cluster = Sliced(count=3)
    long = cluster.begin_long(LONG, cluster.nodes[0])
    other = cluster.client(cluster.nodes[0])
    assert other("INCR other") == 1 and other(script("return redis.call('incr', KEYS[1])", "1 other")) == 2
    assert other("GET k") is None and long in cluster.busy
    cluster.finish([long])


@pytest.mark.parametrize("before", ["SET k 0 NX", "RW.CONSISTENCY linearizable"])
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_a_long_step_on_a_linearizable_key(before, is_forwarded):
    cluster = Sliced()
    long = cluster.client(cluster.outsider if is_forwarded else cluster.holders[0])
    long(before)
    long.start(says(LONG))
    cluster.until(lambda: cluster.has_long_step)
    others = cluster.race(says("INCR k") for _ in cluster.nodes)
    assert cluster.finish([long])[-1].reply == [*range(1, 251)]
    assert sorted(each.reply for each in others) == [*range(251, 256)]


def test_the_others_go_on_if_the_node_of_a_long_step_hangs():
    cluster = Sliced(count=3)
    long = cluster.begin_long(LONG, cluster.nodes[0])
    cluster.frozen.add(cluster.nodes[0].id)
    other = cluster.client(cluster.nodes[1])
    assert 1 in [other("INCR k") for _ in range(3)]
    cluster.frozen.clear()
    cluster.finish([long])


@pytest.mark.parametrize("keys", ["1 k", "0"])
def test_a_script_pauses_also_where_lua_cannot_yield(keys):
    cluster = Sliced(count=3)
    for node in cluster.nodes:
        node.config = replace(node.config, script_ms_max=100)
    text = "pcall(coroutine.wrap(function() table.sort({1, 2}, function() while true do end end) end))"
    long = cluster.begin_long(script(text, keys), cluster.nodes[0])
    assert "ran for more than 100 ms" in cluster.finish([long])[0].reply


def test_scripts_that_have_paused_share_nothing(monkeypatch):
    monkeypatch.setattr(slices, "UNDER_WAY_MAX", 2)
    cluster = Sliced(count=3)
    text = "local sum = 0 for at = 1, 1e6 do sum = sum + ARGV[1] end return redis.call('incrby', KEYS[1], sum)"
    lines = [script(text, f"1 k{number} {number}") for number in range(4)]
    history = cluster.race(map(says, lines), nodes=cluster.nodes[:1])
    assert [each.reply for each in history] == [1_000_000 * number for number in range(4)]


MANY = " ".join(map(str, range(12)))
PAIRS = " ".join(f"{number} {number}" for number in range(12))


@pytest.mark.parametrize(
    ("before", "line", "after"),
    [
        (f"RPUSH k {MANY}", "LTRIM k 5 5", "LRANGE k 0 -1"),
        (f"RPUSH k {MANY}; EXPIRE k 99", "LTRIM k 1 0; RPUSH k x", "TTL k"),
        (f"RPUSH k x {'y x ' * 9}", "LREM k -7 x", "LRANGE k 0 -1"),
        (f"RPUSH k {MANY}", "LPUSH k a; RPOP k 7; LPOP k 9", "EXISTS k"),
        ("RPUSH k a", f"LPUSH k {MANY}; RPUSH k {MANY}", "LRANGE k 0 -1"),
        (f"RPUSH k {MANY}; RPUSH {{k}}b x", "COPY k {k}b REPLACE", "LRANGE {k}b 0 -1"),
        (f"HSET k {PAIRS}", "RENAME k {k}b", "HGETALL {k}b"),
        (f"ZADD k {PAIRS}; EXPIRE k 99", "COPY k {k}b; TTL {k}b", "ZRANGE {k}b 0 -1 WITHSCORES"),
        (f"SADD k {MANY}", "SUNIONSTORE {k}b k", "SCARD {k}b"),
        ("HSET k 3 x", f"HSET k {PAIRS} {PAIRS}; HDEL k 1 {MANY}", "EXISTS k"),
        ("SADD k 3", f"SADD k {MANY} {MANY}; SREM k 1 {MANY}", "EXISTS k"),
        ("ZADD k 9 3", f"ZADD k GT CH {PAIRS}; ZREMRANGEBYRANK k 1 -3", "ZRANGE k 0 -1"),
    ],
)
def test_a_command_on_many_members_pauses_and_gives_the_same(monkeypatch, before, line, after):
    def replies(cluster):
        client = cluster.client(cluster.holders[0])
        client(before)
        return client(transaction(line, after)), client(after)

    expected, parts = replies(Sliced(count=3)), []
    for module in (long_change, lists, copy, hashes, maps, sorted_sets, sets):
        monkeypatch.setattr(module, "AT_ONCE", 4)
    monkeypatch.setattr(long_change, "pause", lambda: parts.append(slices.pause()))
    assert replies(Sliced(count=3)) == expected and len(parts) > 1


def test_a_command_that_fails_in_a_later_part_has_changed_nothing(monkeypatch):
    for module in (long_change, copy, hashes, maps, sorted_sets):
        monkeypatch.setattr(module, "AT_ONCE", 4)
    cluster = Sliced(count=3)
    for node in cluster.nodes:
        node.config = replace(node.config, collection_bytes_max=400)
    client = cluster.client(cluster.nodes[0])
    assert client(f"HSET k a b; HSET k {PAIRS}").startswith("-ERR the hash would take")
    assert client("HGETALL k") == ["a", "b"]


def test_the_other_owners_index_a_large_copy_in_a_worker_however_long_that_takes():
    cluster = Sliced(count=3)
    holder, *others = cluster.holders
    client, other = cluster.client(holder), cluster.client(holder)
    cluster.until(lambda: holder.hints.ready)
    element = "x" * 1_000
    count = client("RPUSH k" + f" {element}" * (indexing.LARGE_BYTES // 900))
    cluster.run()
    jobs = []
    for node in others:
        node.store.compute = lambda job, then, node=node: jobs.append((node, job, then))
    client.start(says("COPY k {k}copy REPLACE"))
    cluster.until(lambda: len(jobs) >= 2 or client not in cluster.busy)
    end_ms = cluster.now_ms + 3_000
    cluster.until(lambda: cluster.now_ms > end_ms)
    assert other("INCR other") == 1 and client in cluster.busy
    assert len(jobs) == len(others)
    for node, job, then in jobs:
        del node.store.compute
        cluster.due.setdefault(node.id, []).append(lambda job=job, then=then: then(job()))
    assert cluster.finish([client])[-1].reply == 1
    assert cluster.client(others[0])("LLEN {k}copy") == count


def test_a_long_step_whose_key_is_set_again_and_again_does_not_keep_its_group_for_ever():
    cluster = Sliced(count=3)
    setter = cluster.client(cluster.nodes[0])
    cluster.turn_ms = 1
    long = cluster.begin_long(transaction(*["INCR {k}a", "INCR {k}b"] * 3), cluster.nodes[0])

    def set_again():
        while long in cluster.busy:
            yield "SET {k}a 0"

    setter.start(set_again())
    assert cluster.finish([long])[0].reply.startswith("-TRYAGAIN")
    assert cluster.client()("GET {k}b") is None


@pytest.mark.parametrize("key", ["k", "{k}a"])
def test_a_long_step_does_not_bring_back_a_key_that_has_expired_meanwhile(key):
    cluster = Sliced(count=3)
    other = cluster.client(cluster.nodes[1])
    other(f"SET {key} 1 PX 5000")
    long = cluster.begin_long(transaction(f"PERSIST {key}", *[f"TYPE {key}"] * 60), cluster.nodes[0])
    cluster.until(lambda: cluster.nodes[0].slices._under_way)
    cluster.wall_ms += 5_000
    assert other(f"GET {key}") is None and long in cluster.busy
    assert (cluster.finish([long])[0].reply[0], other(f"GET {key}")) == (0, None)


@pytest.mark.parametrize(("kind", "condition"), [("grouped", ""), ("tagged", ""), ("tagged", "NX")])
@pytest.mark.parametrize("first", ["PERSIST k", "APPEND k x"])
def test_an_expiry_during_a_long_step_has_an_event_only_if_the_key_is_gone(kind, condition, first):
    cluster = Sliced(kind, 3)
    listener = Listener(cluster, cluster.nodes[0])
    client, long = cluster.client(), transaction(first, *["TYPE k"] * 160)
    client(f"CONFIG SET notify-keyspace-events Kx; SET k 0 {condition}; {long}")
    takes_ms = int(client.history[-1].ended - client.history[-1].began)
    client(f"SET k 1 PX {takes_ms - 1_400}; {long}")  # it ends while the commands run, and not while they are queued
    rest(cluster, 1500)
    has_expired = not (cluster.ask("GET k") or "").startswith("1")
    assert listener.events() == ["k expired"] * has_expired


def test_a_script_moves_2000_due_jobs():
    cluster = Sliced("grouped", 3)
    jobs = [f"job{number}" for number in range(2_000)]
    cluster.ask("ZADD delayed " + " ".join(f"{at} {job}" for at, job in enumerate(jobs)))
    text = """
        local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1])
        for _, job in ipairs(due) do redis.call('zrem', KEYS[1], job) redis.call('rpush', KEYS[2], job) end
        return #due"""
    assert cluster.ask(script(text, "2 delayed ready 9999")) == len(jobs)
    assert (cluster.ask("LRANGE ready 0 -1"), cluster.ask("EXISTS delayed")) == (jobs, 0)


@pytest.mark.parametrize("kind", ["tagged", "grouped"])
def test_no_turn_touches_all_keys_of_a_wide_step(kind, monkeypatch):
    for module in (slices, *OF_A_GROUP):
        monkeypatch.setattr(module, "PACED_AT_ONCE", 5)
    cluster, touched, most = Sliced(kind, 3), Counter(), Counter()

    def counted(name, function):
        return lambda *arguments, **named: touched.update([name]) or function(*arguments, **named)

    for owner, name in (
        (DictStore, "put"),
        (read_set, "size_of_change"),
        (LeasedKeys, "with_tombstone"),
        (LeasedKeys, "ask_owners"),
    ):
        monkeypatch.setattr(owner, name, counted(name, getattr(owner, name)))
    keys = [f"{{k}}{number}" for number in range(40)]
    for node in cluster.nodes:  # the second holder finds that it lacks them
        client = cluster.client(node).start(says(cluster.line(transaction(*(f"INCR {key}" for key in keys)))))
        node.store.records.clear()
        while client in cluster.busy:
            touched.clear()
            cluster.advance()
            most |= touched
    assert client.history[-1].reply == [3] * 40
    assert len(most) == 4 and max(most.values()) <= 20, most


@pytest.mark.parametrize("stored", [1, 12])
def test_a_wide_step_is_whole_if_its_holder_dies_between_two_parts(stored, monkeypatch):
    for module in OF_A_GROUP:
        monkeypatch.setattr(module, "PACED_AT_ONCE", 5)
    cluster, keys = Sliced("tagged", 3), [f"{{k}}{number}" for number in range(20)]
    holder, other, _ = cluster.nodes
    row_keys = [other.bucket.row_key(key.encode()) for key in keys]
    cluster.client(holder).start(says(transaction(*(f"INCR {key}" for key in keys))))
    cluster.until(lambda: stored <= len(other.store.records.keys() & row_keys))
    assert not holder.store.records.keys() >= {*row_keys}
    cluster.die(0)
    assert cluster.ask(f"MGET {' '.join(keys)}", other) == ["1"] * 20


def test_a_set_between_the_slices_of_a_wide_step_is_not_lost(monkeypatch):
    for module in (slices, *OF_A_GROUP):
        monkeypatch.setattr(module, "PACED_AT_ONCE", 5)
    cluster, seen, with_tombstone = Sliced("tagged", 3), [], LeasedKeys.with_tombstone
    monkeypatch.setattr(LeasedKeys, "with_tombstone", lambda *given: seen.append(given) or with_tombstone(*given))
    holder = cluster.nodes[0]
    step = cluster.client(holder).start(says(transaction(*(f"APPEND {{k}}{number} x" for number in range(40)))))
    cluster.until(lambda: seen)
    assert cluster.ask("SET {k}0 new", holder) == "OK"
    assert cluster.finish([step])[-1].reply[0] == 4 and cluster.ask("GET {k}0") == "newx"


@pytest.mark.parametrize(("target", "is_one_step"), [("{k}copy", True), ("other", False)])
def test_a_large_collection_is_copied_and_encoded_in_slices(target, is_one_step, monkeypatch):
    monkeypatch.setattr(copy, "COPIED_AT_ONCE", 100)
    monkeypatch.setattr(step_records, "LARGE_BYTES", 10_000)
    cluster, paused = Sliced(count=3), Counter()
    assert cluster.ask("ZADD k " + " ".join(f"{number} m{number}" for number in range(400))) == 400

    def counting(module):
        def paced(items, _at_once=0):
            for item in slices.paced(items, 100):
                paused[module] += slices.is_in_slices()
                yield item

        return paced

    for module in (copy, record):
        monkeypatch.setattr(module, "paced", counting(module))
    assert cluster.ask(f"COPY k {target} REPLACE") == 1
    assert paused[copy] >= 400 and (paused[record] >= 400 or not is_one_step)
    assert cluster.ask(f"ZRANGE {target} 0 -1") == [f"m{number}" for number in range(400)]


@pytest.mark.parametrize("at", [0, 1])
@pytest.mark.parametrize("change", [[], ["INCR {k}n"]])
def test_sets_of_a_key_that_a_wide_step_only_reads_do_not_starve_it(at, change, monkeypatch):
    for module in (slices, *OF_A_GROUP):
        monkeypatch.setattr(module, "PACED_AT_ONCE", 5)
    cluster, keys = Sliced("tagged", 3), " ".join(f"{{k}}{number}" for number in range(20))
    cluster.ask("SET {k}0 0")
    step, sets = cluster.client(cluster.nodes[0]).start(says(transaction(f"MGET {keys}", *change))), count(1)
    while step in cluster.busy:
        cluster.ask(f"SET {{k}}0 {next(sets)}", cluster.nodes[at])
        cluster.advance()
    (first, *others), *counts = step.history[-1].reply
    assert int(first) < next(sets) and others == [None] * 19 and counts == [1] * len(change)


def test_many_short_steps_of_one_group_end_although_a_key_changes_during_each_of_their_pauses(monkeypatch):
    for module in (slices, *OF_A_GROUP):
        monkeypatch.setattr(module, "PACED_AT_ONCE", 5)
    cluster, sets = Sliced("tagged", 3), count()
    holder = cluster.nodes[0]
    monkeypatch.setattr(holder.slices, "clock_ms", float)  # each step is short
    steps = cluster.start([says(f"INCR {{k}}{number}") for number in range(20)], [holder])
    setter, began_ms = cluster.client(holder), cluster.now_ms
    while not cluster.busy.isdisjoint(steps):
        assert cluster.now_ms - began_ms < 1_000
        if setter not in cluster.busy:
            setter.start(says(f"SET {{k}}0 {next(sets)}"))
        cluster.advance()
    assert [each.reply for each in cluster.finish(steps[1:])] == [1] * 19
