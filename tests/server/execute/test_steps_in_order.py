"""A step sees the writes from before its arrival, and the times and messages of a key's steps are in their order (R11, R13)."""

from types import SimpleNamespace
from urllib.parse import quote

import pytest
from tests.server.racing import Grouped, parsed, says

from ringwise.server.commands.collections.lists import READ_AT_ONCE


def reply_to_late_step(cluster, key, line, before="PING"):
    """The last owner waits for a grant that is on its way when a SET is acknowledged, and then gets the line."""
    near, far = min(cluster.owners, key=lambda each: each.id), max(cluster.owners, key=lambda each: each.id)
    first, late, writer = cluster.client(far), cluster.client(far), cluster.client(near)
    writer(f"SET {key} 1")
    cluster.run()
    late(before)
    first.start(says(f"PERSIST {key}"))
    cluster.until(lambda: cluster.back[far.id, near.id].wire and cluster.links[far.id, near.id].wire == [])
    cluster.frozen.add(far.id)
    assert writer(f"SET {key} 500") == "OK"
    held = {}
    for pair, link in cluster.links.items():
        if pair[1] == far.id:
            held[link], link.wire = link.wire, []
            link.full = True
    cluster.begin(far)
    late.start(says(line))
    cluster.due[far.id].pop()()
    cluster.step(far)
    cluster.frozen.clear()
    cluster.finish([first, late])
    for link, frames in held.items():
        link.wire[:0], link.full = frames, False
    cluster.run()
    return late.history[-1].reply


@pytest.mark.parametrize("key", ["k", "{k}x"])
@pytest.mark.parametrize(
    ("line", "before", "reply", "value"),
    [
        ("APPEND @ x", "PING", 4, "500x"),
        ("INCR @", "PING", 501, "501"),
        ("EVAL return%20redis.call('incr',KEYS[1]) 1 @", "PING", 501, "501"),
        ("MULTI; INCR @; INCR {k}other; EXEC", "PING", [501, 1], "501"),
        ("EXEC", "WATCH @; MULTI; SET @ 2", None, "500"),
    ],
)
def test_a_step_sees_a_set_that_was_acknowledged_before_it_arrived(key, line, before, reply, value):
    cluster = Grouped("tagged", 3, rules="CONDITIONS ordered")
    assert reply_to_late_step(cluster, key, line.replace("@", key), before.replace("@", key)) == reply
    assert cluster.ask(f"GET {key}") == value


class Skewed(Grouped):
    """Each clock is 200 ms ahead of the one before."""

    def begin(self, node):
        node.begin(self.wall_ms + 200 * node.id[0], self.now_ms)


KINDS = {  # the kind of bucket, the key, and what makes it so
    "ordinary": ("tagged", "k", "SET k 0"),
    "tagged": ("tagged", "{k}n", "SET {k}n 0"),
    "grouped": ("grouped", "n", "SET n 0"),
    "linearizable": ("tagged", "k", "SET k 0 NX"),
}
each_kind = pytest.mark.parametrize("kind", KINDS)


def prepared(kind, count=4, seed=0):
    bucket, key, first = KINDS[kind]
    cluster = Skewed(bucket, count, seed)
    assert cluster.client()(first) == "OK"
    return cluster, key


def script(text, key):
    return f"EVAL {quote(text)} 1 {key}"


def microseconds(time):
    return int(time[0]) * 1_000_000 + int(time[1])


TIMED = "local time = redis.call('time') return {redis.call('incrby', KEYS[1], 1), time, redis.call('ttl', KEYS[1])}"
WINDOW = """local time = redis.call('time')
local now = time[1] * 1000000 + time[2]
redis.call('zremrangebyscore', KEYS[1], 0, now - 60000000)
if redis.call('zcard', KEYS[1]) >= 10 then return 0 end
redis.call('zadd', KEYS[1], now, now)
return 1"""


@each_kind
def test_time_grows_from_each_step_of_a_key_to_the_next(kind):
    cluster, key = prepared(kind)
    lines = [script(TIMED, key), f"MULTI; INCR {key}; TIME; EXEC", f"MULTI; TIME; {script(TIMED, key)}; EXEC"]
    steps = {}
    for each in cluster.race(says(*lines) for _ in range(8)):
        if each.line == lines[2]:
            assert microseconds(each.reply[0]) < microseconds(each.reply[1][1])
        number, time, *_ = each.reply[1] if each.line == lines[2] else each.reply
        steps[number] = microseconds(time)
    times = [steps[number] for number in range(1, 25)]
    assert times == sorted(set(times))


@each_kind
def test_time_grows_also_if_the_steps_write_nothing(kind):
    cluster, key = prepared(kind, 3)
    line = script("redis.call('ttl', KEYS[1]) return redis.call('time')", key)
    times = [microseconds(cluster.client(node)(line)) for node in [*reversed(cluster.nodes)] * 3]
    assert times == sorted(set(times))


def test_time_grows_when_another_node_becomes_the_proposer():
    cluster, key = prepared("linearizable", 3)
    line = "RW.AT linearizable " + script("redis.call('incr', KEYS[1]) return redis.call('time')", key)
    first, second, _ = cluster.owners
    cluster.begin = lambda node: node.begin(cluster.wall_ms + 5_000 * (node is first), cluster.now_ms)
    before = microseconds(cluster.client(first)(line))
    cluster.die(cluster.nodes.index(first))
    assert microseconds(cluster.client(second)(line)) > before


@pytest.mark.parametrize("in_transactions", [False, True])
def test_a_sliding_window_that_names_its_entries_by_time_keeps_its_limit(in_transactions):
    line = script(WINDOW, "k")
    lines = [f"MULTI; {line}; {line}; {line}; EXEC"] if in_transactions else [line] * 3
    history = Skewed("tagged", 3).race(says(*lines) for _ in range(20))
    assert sum(sum(each.reply) if in_transactions else each.reply for each in history) == 10


def test_time_has_microseconds():
    client = Grouped("tagged", 3).client()
    assert 0 < microseconds(client("TIME; TIME")) % 1000 < 1000


COUNTS = "local n = redis.call('incr', KEYS[1]) redis.call('publish', 'news', n) return n"


class Subscriber(list):
    """The texts of the messages that it gets."""

    protocol, __hash__ = 2, object.__hash__

    def __init__(self, cluster, node):
        confirmed = []
        node.pubsub.subscribe(self, b"cnews")
        node.pubsub.confirm(confirmed.append)
        cluster.until(lambda: confirmed)

    def push(self, message):
        self.append(parsed(message)[0][2])


def counts_and_publishes(key, name):
    """Each reply begins with the count."""
    yield script(f"local n = redis.call('incr', KEYS[1]) redis.call('publish', 'news', '{name}a') return {{n}}", key)
    yield f"MULTI; INCR {key}; PUBLISH news {name}b; EXEC"
    yield f"MULTI; INCR {key}; {script(f'return redis.call([[publish]], [[news]], [[{name}c]])', key)}; EXEC"


@each_kind
@pytest.mark.parametrize("seed", range(2))
def test_messages_arrive_in_the_order_of_their_steps(kind, seed):
    cluster, key = prepared(kind, seed=seed)
    subscribers = [Subscriber(cluster, node) for node in cluster.nodes]
    clients = cluster.start(counts_and_publishes(key, number) for number in range(8))
    cluster.finish(clients)
    steps = {
        each.reply[0]: f"{number}{letter}"
        for number, client in enumerate(clients)
        for letter, each in zip("abc", client.history, strict=True)
    }
    cluster.until(lambda: all(len(each) >= 24 for each in subscribers))
    assert subscribers == [[steps[count] for count in range(1, 25)]] * 4


def publishes_across(name):
    """Each step counts in `n`. They name all their keys, some, or none, and one makes up a new key each time."""
    count = "local n = redis.call('incr', 'n') redis.call('publish', 'news', n) "
    yield f"EVAL {quote(count + 'redis.call([[incr]], KEYS[1])')} 2 own{name} n"
    yield script(count + "redis.call('set', 'job' .. n, 1) redis.call('incr', KEYS[1])", f"own{name}")
    yield f"EVAL {quote(count + 'redis.call([[incr]], [[other]])')} 0"
    yield script(count, "n")
    yield f"WATCH own{name}; MULTI; {script(count, 'n')}; INCR other; EXEC"


@pytest.mark.parametrize("seed", range(2))
def test_messages_of_steps_across_groups_arrive_in_the_order_of_all_steps(seed):
    cluster = Grouped("tagged", 5, seed)
    subscribers = [Subscriber(cluster, node) for node in cluster.nodes[:3]]
    history = cluster.race(publishes_across(number) for number in range(10))
    assert [each for each in history if str(each.reply).startswith("-")] == []
    cluster.until(lambda: all(len(each) >= 50 for each in subscribers))
    assert subscribers == [[*map(str, range(1, 51))]] * 3
    cluster.until(lambda: not any(node.steps.mutexes.queues for node in cluster.nodes))


@pytest.mark.parametrize(
    "line",
    [
        f"EVAL {quote('redis.call([[incr]], KEYS[2]) ' + COUNTS)} 2 k other",
        script("redis.call('incr', 'other') " + COUNTS, "k"),
        "WATCH other; MULTI; INCR k; PUBLISH news 1; EXEC",
    ],
    ids=["named", "unnamed", "watched"],
)
def test_no_step_overtakes_a_message_of_a_step_across_groups_that_is_on_its_way(line):
    cluster = Grouped("tagged", 5)
    slow, far = cluster.others
    subscriber, hold = Subscriber(cluster, far), []
    first, second = cluster.client(slow), cluster.client(cluster.owners[0])
    link = cluster.links[slow.id, far.id]

    def publish(*given, publish=slow.pubsub.publish):
        cluster.links[slow.id, far.id] = SimpleNamespace(wire=[], up=True)  # so its frames stay
        hold.append(cluster.now_ms)
        return publish(*given)

    slow.pubsub.publish = publish
    first(line)
    second.start(says(script(COUNTS, "k")))
    cluster.until(lambda: cluster.now_ms > hold[0] + 50)
    cluster.links[slow.id, far.id] = link
    cluster.until(lambda: len(subscriber) == 2)
    assert subscriber == ["1", "2"]


@pytest.mark.found_a_bug  # seed 10700031 of --mixed
@pytest.mark.parametrize("keys", [["k"], ["k", "other"]], ids=["one group", "across groups"])
def test_no_step_overtakes_the_message_of_a_step_that_takes_longer_than_a_lease(keys):
    cluster = Grouped("tagged", 5)
    slow, far = cluster.others
    subscriber, held = Subscriber(cluster, far), []
    first, second = cluster.client(slow), cluster.client(cluster.owners[0])
    deliver = slow.pubsub.after_delivery
    slow.pubsub.after_delivery = lambda *given: held.append(given)
    first(f"EVAL {quote('redis.call([[incr]], KEYS[#KEYS]) ' + COUNTS)} {len(keys)} {' '.join(keys)}")
    second.start(says(script(COUNTS, "k")))
    until_ms = cluster.now_ms + 3 * slow.config.request_timeout_ms
    cluster.until(lambda: cluster.now_ms > until_ms)
    assert len(subscriber) == 1
    deliver(*held.pop())
    cluster.until(lambda: len(subscriber) == 2)


@pytest.mark.parametrize("through", [0, 1])
def test_a_long_read_whose_client_has_gone_holds_no_publisher_up_for_good(through):
    cluster = Grouped("tagged", 3)
    node = cluster.nodes[0]
    for _ in range(3):
        cluster.ask("RPUSH k" + " x" * READ_AT_ONCE)
    gone = cluster.client(node)
    gone.start(says("MULTI; LPOS k other; PUBLISH news x; EXEC"))
    cluster.until(lambda: node.steps.mutexes.queues)
    cluster.busy.discard(gone)
    gone.session.closed()
    assert cluster.client(cluster.nodes[through])("MULTI; LPOP k; PUBLISH news y; EXEC") == ["x", 0]


def test_a_step_on_many_groups_publishes_once_and_a_refused_one_keeps_no_mutex():
    cluster = Grouped("tagged", 3)
    subscriber, ask = Subscriber(cluster, cluster.nodes[0]), cluster.client()
    text = "for n = 1, 150 do redis.call('incr', 'key' .. n) end redis.call('publish', 'news', ARGV[1])"
    line = script(text + " redis.call('setrange', KEYS[1], ARGV[1], 'x')", "k")
    assert ask(f"{line} 1") is None and "changed nothing" in ask(f"{line} 99999999")
    cluster.until(lambda: subscriber and not any(node.steps.mutexes.queues for node in cluster.nodes))
    assert (subscriber, ask("GET key150")) == (["1"], "1")


def test_pipelines_on_two_keys_keep_the_order_of_their_connections_and_of_each_key():
    cluster = Grouped("tagged", 3)
    subscriber = Subscriber(cluster, cluster.nodes[0])
    text = "redis.call('publish', 'news', KEYS[1] .. redis.call('incr', KEYS[1]) .. ARGV[1])"
    pipelines = [
        ";".join(f"{script(text, key)} :{number}:{at}" for at, key in enumerate(keys))
        for number, keys in enumerate(("abab", "baba", "abba"))
    ]
    cluster.race(map(says, pipelines))
    cluster.until(lambda: len(subscriber) == 12)
    parts = [each.split(":") for each in subscriber]
    for key in "ab":
        assert [count for count, _, _ in parts if count[0] == key] == [f"{key}{count}" for count in range(1, 7)]
    for number in "012":
        assert [at for _, client, at in parts if client == number] == list("0123")


def test_a_subscriber_on_a_hung_node_holds_up_only_steps_that_publish_and_not_for_long():
    cluster = Grouped("tagged", 5)
    hung, ask = cluster.others[0], cluster.client(cluster.owners[0])
    subscriber = Subscriber(cluster, hung)
    cluster.frozen.add(hung.id)
    began_ms = cluster.now_ms
    assert [ask(script(COUNTS, "k")), ask("INCR k")] == [1, 2]
    assert cluster.now_ms - began_ms < 100
    assert [ask(script(COUNTS, "k")) for _ in range(3)] == [3, 4, 5]
    assert cluster.now_ms - began_ms < 1_500
    cluster.frozen.clear()
    cluster.until(lambda: len(subscriber) == 4 and not any(node.steps.mutexes.queues for node in cluster.nodes))
    assert subscriber == list("1345")


@pytest.mark.usefixtures("no_steps_across_groups")
def test_a_step_that_fails_ends_its_mutex():
    cluster = Grouped("tagged", 3)
    ask = cluster.client()
    outside = script("return redis.call('get', 'other')", "k")
    assert ask(f"WATCH k; MULTI; {outside}; PUBLISH news x; EXEC").startswith("-CROSSSLOT")
    assert ask(f"MULTI; {outside}; PUBLISH news x; EXEC").startswith("-CROSSSLOT")
    assert ask(f"RW.CONSISTENCY local_quorum; MULTI; {outside}; PUBLISH news x; EXEC")[1] == 0
    cluster.until(lambda: not any(node.steps.mutexes.queues for node in cluster.nodes))


@pytest.mark.parametrize(
    ("line", "reply", "value"),
    [("SETEX k 100 1", "OK", "1"), ("MSET k 1", "OK", "1"), ("DEL k", 1, None), ("GET k", "0", "0")],
)
def test_a_plain_command_with_a_message_goes_on_to_another_owner_if_the_first_hangs(line, reply, value):
    cluster = Grouped("tagged", 5)
    ask, subscriber = cluster.client(cluster.others[0]), Subscriber(cluster, cluster.others[1])
    ask("SET k 0")
    cluster.frozen.add(cluster.owners[0].id)
    assert ask(f"MULTI; {line}; PUBLISH news x; EXEC") == [reply, 1]
    cluster.frozen.clear()
    cluster.until(lambda: subscriber and not any(node.steps.mutexes.queues for node in cluster.nodes))
    assert (ask("GET k"), subscriber) == (value, ["x"])


@each_kind
@pytest.mark.parametrize("seed", range(3))
def test_the_last_message_is_that_of_the_set_that_stays(kind, seed):
    cluster, key = prepared(kind, seed=seed)
    subscribers = [Subscriber(cluster, node) for node in cluster.nodes]
    cluster.race(says(f"MULTI; PUBLISH news {number}; SET {key} {number}; EXEC") for number in range(4))
    cluster.until(lambda: all(len(each) == 4 for each in subscribers))
    assert subscribers == [subscribers[0]] * 4 and subscribers[0][-1] == cluster.ask(f"GET {key}")
