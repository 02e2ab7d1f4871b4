"""Key events (R13) on a cluster in one process. test_key_events_like_redis.py compares their names with those of Redis."""

from __future__ import annotations

from urllib.parse import quote

import pytest
from msgspec import msgpack
from tests.server.key_events import Listener, rest, with_events
from tests.server.racing import Racing, says

from ringwise.core.cluster.restoring import SavedBuckets
from ringwise.core.cluster.ring import slot_of
from ringwise.core.peers.messages import Write
from ringwise.server.connection.cluster_map import ClusterMap
from ringwise.server.connection.cluster_session import ClusterSession

SETTING = "notify-keyspace-events"


def script(text, *keys):
    return f"EVAL {quote(text)} {len(keys)} {' '.join(keys)}"


def test_the_setting_holds_on_all_nodes_and_selects_classes_and_channels():
    cluster = with_events("El")
    listener, client = Listener(cluster, cluster.nodes[0], "__key*"), cluster.client()
    assert {cluster.client(node)(f"CONFIG GET {SETTING}")[1] for node in cluster.nodes} == {"lE"}
    assert "Invalid event class" in client(f"CONFIG SET {SETTING} K?")
    client("SET a 1; SELECT 2; RPUSH k x; DEL k")
    client(f"CONFIG SET {SETTING} E; RPUSH k x")
    rest(cluster)
    assert listener.messages() == [("__keyevent@2__:rpush", "k")]
    assert all(node.routes.run == node.steps.updates.run for node in cluster.nodes)


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(("key", "at"), [("k", ""), ("{k}1", ""), ("k", "RW.AT linearizable ")])
def test_all_subscribers_get_each_event_once_in_the_order_of_the_changes(seed, key, at):
    """The length that an APPEND returns tells how many others have come since the last SET."""
    cluster = with_events("K$", seed=seed)
    listeners = [Listener(cluster, node) for node in cluster.nodes]
    cluster.client()(f"{at}SET {key} x")
    append = f"APPEND {key} x"
    lines = [f"{at}SET {key} x", at + append, script("return redis.call('append', KEYS[1], 'x')", key), append, append]
    history = cluster.race([says(*[line] * 8) for line in lines])
    rest(cluster)
    events, *others = [each.events() for each in listeners]
    assert others == [events] * 3 and len(events) == 41
    lengths, length = [], 0
    for event in events:
        length = 1 if event.endswith("set") else length + 1
        lengths += [length] * event.endswith("append")
    assert sorted(lengths) == sorted(each.reply for each in history if each.reply != "OK")
    assert cluster.client()(f"STRLEN {key}") == length


@pytest.mark.parametrize("at", range(4))
def test_a_connection_still_reads_its_own_writes(at):
    cluster = with_events()
    client = cluster.client(cluster.nodes[at])
    assert [client(f"SET k {each}; GET k") for each in "123"] == ["1", "2", "3"]
    assert client("SET k 5; INCR k; SET k 7; APPEND k 0; GET k") == "70"


def test_what_is_undone_has_no_event():
    cluster = with_events()
    listener, client = Listener(cluster, cluster.nodes[0]), cluster.client()
    too_far = script("redis.call('set', KEYS[1], 1) redis.call('setrange', 'other', 1e8, 'x')", "{k}a")
    assert "has changed nothing" in client(too_far)
    client("WATCH {k}b")
    cluster.client()("SET {k}b 1")
    assert client("MULTI; INCR {k}b; EXEC") is None
    client(script("redis.call('incr', KEYS[1]) redis.call('publish', 'news', 1)", "{k}c"))
    assert client("LPUSH {k}c x").startswith("-WRONGTYPE")
    cluster.frozen.update(node.id for node in cluster.owners[2:])
    assert cluster.client(cluster.owners[0])("RW.AT all SET k 1").startswith("-")
    cluster.frozen.clear()
    rest(cluster, 50)
    assert listener.events() == ["{k}b set", "{k}c incrby"]


def test_blocked_commands_and_misses_have_events():
    cluster = with_events("KAm")
    listener = Listener(cluster, cluster.nodes[0])
    [waiter] = cluster.start([says("BRPOP other k 0")])
    rest(cluster, 20)
    cluster.client()("RPUSH k x")
    cluster.finish([waiter])
    rest(cluster)
    for line in ("GET k", "HGET k f", "MULTI; LLEN k; SET k 1; GET k; EXEC"):
        cluster.client()(line)
        rest(cluster)
    assert listener.events() == ["k rpush", "k rpop", "k del", *["k keymiss"] * 3, "k set"]


@pytest.mark.parametrize("rules", ["", "ENGINE memory MAX_MB 8", "GROUPED yes"])
def test_each_expiry_is_told_once_within_two_seconds(rules):
    cluster = Racing(4)
    client = cluster.client()
    assert not rules or isinstance(client(f"RW.BUCKET SET 1 {rules}"), list)
    client("SELECT 1; SET old 1 PX 1; SET before 1 PX 700; SET again 1; DEL again")
    rest(cluster, 20)
    client(f"SET again 1 PX 2200; CONFIG SET {SETTING} Kx")
    listener = Listener(cluster, cluster.nodes[0])
    client("SET short 1 PX 1; HSET hash f 1; PEXPIRE hash 300; SET lock 1 NX PX 300; SET read 1 NX PX 50")
    client("SET kept 1 PX 300; PERSIST kept; SET gone 1 PX 300; DEL gone; SET longer 1 PX 300; PEXPIRE longer 2500")
    rest(cluster, 100)
    assert client("GET read") is None
    rest(cluster, 1900)
    assert sorted(listener.events()) == [f"{key} expired" for key in ("before", "hash", "lock", "read", "short")]
    rest(cluster, 2000)
    assert sorted(listener.events()) == ["again expired", "longer expired"]


@pytest.mark.parametrize("line", ["SET k 2", "INCR k", "SET k 2 NX", "MULTI; INCR k; DEL {k}a; EXEC"])
@pytest.mark.parametrize("pause_ms", [20, 1200])
def test_an_expiry_comes_before_the_write_that_finds_it(line, pause_ms):
    cluster = with_events("Kxn")
    client, listener = cluster.client(), Listener(cluster, cluster.nodes[0])
    client("SET k 1 PX 10" + " NX" * line.endswith("NX"))
    rest(cluster, pause_ms)
    client(line)
    rest(cluster, 1300 - pause_ms)
    assert listener.events() == ["k new", "k expired", "k new"]


@pytest.mark.parametrize("line", ["MULTI; GET k; SET k 2; EXEC", "MULTI; EXISTS k; HSET k f 1; EXEC"])
def test_and_before_the_read_that_misses_it_in_a_step(line):
    cluster = with_events("Kxnm")
    client, listener = cluster.client(), Listener(cluster, cluster.nodes[0])
    client("SET k 1 PX 10")
    rest(cluster, 20)
    client(line)
    rest(cluster, 1300)
    assert listener.events() == ["k new", "k expired", "k keymiss", "k new"]


@pytest.mark.parametrize("ago_ms", [5, 100_000])
@pytest.mark.parametrize("rules", ["", "GROUPED yes"])
@pytest.mark.parametrize("line", ["SET k 2 PXAT %d", "SET k 2 GET PXAT %d", "MULTI; SET k 2 PXAT %d; GET k; EXEC"])
def test_a_value_that_is_set_after_its_end_expires_at_once(line, rules, ago_ms):
    cluster = with_events("KAn")
    client, listener = cluster.client(), Listener(cluster, cluster.nodes[0])
    assert not rules or isinstance(client(f"RW.BUCKET SET 1 {rules}"), list)
    client("SELECT 1; SET k 1")
    rest(cluster, 50)
    listener.events()
    line %= cluster.nodes[0].now.wall_ms - ago_ms
    client(f"{line}; {line}; SET k 3 XX")
    rest(cluster, 2200)
    assert listener.events() == [
        f"k {each}" for each in ["set", "expire", "expired", "new", "set", "expire", "expired"]
    ]


@pytest.mark.parametrize("line", ["PEXPIREAT k %d", "GETEX k PXAT %d"])
def test_an_expiry_in_the_past_is_only_a_deletion(line):
    cluster = with_events("KA")
    client, listener = cluster.client(), Listener(cluster, cluster.nodes[0])
    client("SET k 1")
    rest(cluster, 50)
    client(line % (cluster.nodes[0].now.wall_ms - 5))
    rest(cluster, 2200)
    assert listener.events() == ["k set", "k del"]


def test_the_next_owner_tells_of_expiries_when_the_first_one_is_gone():
    cluster = with_events("Kx")
    first, second, _ = cluster.owners
    client, listener = cluster.client(second), Listener(cluster, second)
    client("SET k 1 PX 100")
    cluster.die(cluster.nodes.index(first))
    rest(cluster, 1200)
    assert listener.events() == ["k expired"]


def test_a_restore_refuses_a_setting_with_unknown_letters():
    saved = msgpack.encode(SavedBuckets([], 0, [], key_events="?"))
    assert "key events has unknown letters" in str(Racing().client()(f"RW.RESTORE BEGIN b {quote(saved)}"))


def test_an_eviction_is_told_once():
    cluster = with_events("Ke")
    client, listener = cluster.client(), Listener(cluster, cluster.nodes[0])
    assert client("RW.BUCKET SET 1 ENGINE memory MAX_MB 1; SELECT 1; RW.AT all SET k 1") == "OK"
    for node in cluster.owners:
        node.store.victims.append(node.buckets.find("1").row_key(b"k"))
    rest(cluster, 30)
    assert listener.messages() == [("__keyspace@1__:k", "evicted")]


@pytest.mark.parametrize("rules", ["", "CACHE_MS 1000"])
def test_a_weak_read_sees_the_write_that_another_owner_has_coordinated_for_its_node(rules):
    """The frames of the first owner's writes are late, and its replies are not."""
    cluster = with_events()
    assert not rules or isinstance(cluster.client()(f"RW.BUCKET SET 1 {rules}"), list)
    cluster.client()("SELECT 1; RW.AT all SET k 0")
    rest(cluster, 20)
    first = cluster.nodes[0].topology.serving[cluster.nodes[0].buckets.find("1").slot_of(b"k")][0]
    for node in cluster.nodes:
        node.receive = lambda link, message, node=node: (
            (type(message) is Write and link.peer == first) or type(node).receive(node, link, message)
        )
    for number, node in enumerate(cluster.nodes * 2, 1):
        rest(cluster, 2)  # Stamps order writes that have not seen each other, and these clocks count in milliseconds.
        client = cluster.client(node)
        client("SELECT 1; RW.AT one GET k")
        assert client(f"RW.AT one SET k {number}; RW.AT one GET k") == str(number)
        assert client(f"RW.AT one SET k {number}0; GET k") == f"{number}0"


def test_the_channel_of_the_longest_key_can_be_subscribed_to():
    cluster = with_events()
    key = "k" * cluster.nodes[0].config.key_bytes_max
    listener = Listener(cluster, cluster.nodes[0], f"__keyspace@0__:{key}", "SUBSCRIBE")
    cluster.client()(f"SET {key} 1")
    rest(cluster)
    assert listener.events() == [f"{key} set"]
    assert "a channel has at most 20480 bytes" in cluster.client()(f"SUBSCRIBE {key * 2}")


@pytest.mark.parametrize("down", [0, 1])
def test_on_cluster_ports_only_the_primary_of_its_slot_has_an_event_and_all_have_a_message(down):
    cluster = with_events("K$x", 5)
    if down:
        cluster.die(0)
    listeners = {node.id: Listener(cluster, node, kind=ClusterSession) for node in cluster.nodes}
    keys, primary = [f"k{number}" for number in range(20)], ClusterMap(cluster.nodes[0]).primary
    cluster.client()("".join(f"SET {key} 1 PX 50; " for key in keys) + "PUBLISH __keyspace@0__:own text")
    rest(cluster, 1600)
    for node, listener in listeners.items():
        own = [
            f"{key} {event}" for key in keys if primary(slot_of(key.encode())) == node for event in ("set", "expired")
        ]
        assert sorted(listener.events()) == sorted([*own, "own text"])


@pytest.mark.parametrize("at", range(4))
@pytest.mark.parametrize(("rules", "within_ms"), [("", 0), ("GROUPED yes", 600)])
def test_move_tells_of_its_source_first_and_of_its_target_before_later_changes(at, rules, within_ms):
    cluster = with_events("KAn")
    client, listener = cluster.client(cluster.nodes[at]), Listener(cluster, cluster.nodes[0])
    assert isinstance(client("RW.BUCKET SET 0 CONDITIONS ordered"), list)
    assert not rules or isinstance(client(f"RW.BUCKET SET 1 {rules}"), list)
    client("RPUSH k x y")
    waiters = cluster.start([says("SELECT 1; BLPOP k 0")])
    rest(cluster, 20)
    listener.events()
    assert client("MOVE k 1") == 1
    cluster.finish(waiters)
    rest(cluster, within_ms)
    expected = (1, "new"), (0, "move_from"), (1, "move_to"), (1, "lpop")
    assert listener.messages() == [(f"__keyspace@{number}__:k", event) for number, event in expected]
