"""CLIENT TRACKING on a cluster (R18): no cache keeps a value that has changed, whatever happens to the nodes."""

import random
from urllib.parse import quote

import hiredis
import pytest
from tests.server.terminals import SharedCluster

from ringwise.core.tracking import watched_keys


@pytest.fixture
def site():
    return SharedCluster(5)


def tracking(site, options="", node=None):
    return site.open(node or site.others[0], line=f"HELLO 3; CLIENT TRACKING ON {options}")


def invalidated(site, client, ms=300):
    """The keys since the last call. None stands for all."""
    site.wait(ms)
    pushes, client.pushes = client.pushes, []
    return [key for _, keys in pushes for key in keys or [None]]


@pytest.mark.parametrize(
    ("prepare", "read", "write"),
    [
        ("PING", "GET k", "SET k 1"),
        ("SET k 1", "MGET a k", "DEL k"),
        ("SET k 1", "GET k", "INCR k"),
        ("SET k 1", "TTL k", "EXPIRE k 9000"),
        ("SET k 1 NX", "GET k", "SET k 2 IFEQ 1"),
        ("HSET k f 1", "HGETALL k", "HSET k g 1"),
        ("RPUSH k 1 2", "LRANGE k 0 -1", "LPOP k"),
        ("ZADD k 1 m", "MULTI; ZSCORE k m; PTTL k; EXEC", "MULTI; ZINCRBY k 1 m; SET other 1; EXEC"),
        ("SET a 1", "EXISTS k", "RENAME a k"),
        ("PING", f"EVAL {quote('return redis.call(ARGV[1], KEYS[1])')} 1 k get", "RW.AT one SET k 1"),
    ],
)
def test_a_write_through_any_node_invalidates_once(site, prepare, read, write):
    client = tracking(site)
    for node in site.nodes:
        site.admin(f"DEL k a; {prepare}")
        invalidated(site, client, 50)
        client(read)
        assert "k" not in invalidated(site, client, 50)
        site.open(node, line=write)
        assert invalidated(site, client, 50).count("k") == 1


def test_a_key_is_tracked_until_its_first_change_and_only_in_its_bucket(site):
    client = tracking(site)
    client("GET k")
    site.admin("SELECT 1; SET k 1; SELECT 0; SET other 1")
    assert invalidated(site, client) == []
    site.admin("SET k 1; SET k 2; SET k 3")
    assert invalidated(site, client) == ["k"]


@pytest.mark.parametrize("options", ["", "BCAST PREFIX k"])
@pytest.mark.parametrize("line", ["SET k 1 PX 1000", "HSET k f 1 g 1; HPEXPIRE k 1000 FIELDS 1 f"])
def test_expiry_invalidates(site, options, line):
    site.admin(line)
    site.wait(100)
    client = tracking(site, options)
    client("EXISTS k")
    assert invalidated(site, client, 500) == []
    assert invalidated(site, client, 3_000) == ["k"]


def test_opt_in_and_opt_out(site):
    opted_in, opted_out = tracking(site, "OPTIN"), tracking(site, "OPTOUT")
    opted_in("GET a; CLIENT CACHING YES; GET b; GET c; CLIENT CACHING YES; MULTI; GET d; GET e; EXEC; GET f")
    opted_in("MULTI; GET f; EXEC")
    opted_out("GET a; CLIENT CACHING NO; GET b; GET c")
    site.admin("MSET a 1 b 1 c 1 d 1 e 1 f 1")
    assert sorted(invalidated(site, opted_in)) == ["b", "d", "e"] and sorted(invalidated(site, opted_out)) == ["a", "c"]


def test_broadcast_tells_of_each_change_under_a_prefix(site):
    client = tracking(site, "BCAST PREFIX a: PREFIX b:")
    for value in range(2):
        site.admin(f"MSET a:1 {value} b:1 {value} c:1 {value}")
        assert sorted(invalidated(site, client)) == ["a:1", "b:1"]


def test_broadcast_tells_of_no_decision_and_no_receipt(site):
    client = tracking(site, "BCAST")
    site.open(site.others[0], line="MSETNX a 1 b 1; RPUSH k x; BLPOP k 1")
    assert set(invalidated(site, client)) == {"a", "b", "k"}


@pytest.mark.parametrize("options", ["NOLOOP", "BCAST NOLOOP"])
@pytest.mark.parametrize("write", ["SET k mine", "MULTI; SET k mine; SET j mine; EXEC"])
def test_noloop_hides_only_the_own_write(site, options, write):
    client = tracking(site, options)
    client(f"GET k; {write}")
    assert invalidated(site, client) == []
    client("GET k")
    site.admin("SET k theirs")
    assert invalidated(site, client) == ["k"]


@pytest.mark.parametrize("seed", range(3))
def test_noloop_does_not_end_the_tracking_of_a_key_that_is_read_again(seed):
    site = SharedCluster(5, seed)
    client = tracking(site, "NOLOOP")
    client("GET k; SET k mine; GET k")
    site.wait(100)
    site.admin("SET k theirs")
    assert "k" in invalidated(site, client)


@pytest.mark.parametrize("options", ["", "BCAST"])
def test_a_read_after_an_invalidation_passes_the_cache_of_the_node(site, options):
    site.change("RW.BUCKET SET 0 CACHE_MS 1000")
    client = tracking(site, options)
    client("GET k")
    site.open(site.owners[0], line="SET k new")
    assert invalidated(site, client) == ["k"] and client("GET k") == "new"


@pytest.mark.parametrize("change", ["ACL SETUSER team db=1,2", "AUTH other pw-other"])
def test_broadcast_follows_the_buckets_of_the_user(site, change):
    site.add_user("team", "db=1 ~* +@all")
    site.add_user("other", "db=2 ~* +@all")
    client = site.open(site.others[0], "team", "HELLO 3; CLIENT TRACKING ON BCAST")
    (client if change.startswith("AUTH") else site.change)(change)
    assert invalidated(site, client) == [None]
    site.admin("SELECT 2; SET k 1")
    assert invalidated(site, client) == ["k"]


@pytest.mark.parametrize(
    "line", ["MULTI; GET a; DISCARD", "MULTI; GET; EXEC", "NONSENSE", "GET", "RW.AT all NONSENSE k"]
)
def test_client_caching_ends_with_a_command_that_never_runs(site, line):
    client = tracking(site, "OPTOUT")
    client(f"CLIENT CACHING NO; {line}; GET k")
    site.admin("SET k 1")
    assert invalidated(site, client) == ["k"]


@pytest.mark.parametrize("line", ["CLIENT TRACKING ON", "CLIENT CACHING YES"])
def test_a_transaction_cannot_ask_for_tracking(site, line):
    assert "inside MULTI" in tracking(site, "OPTIN")(f"MULTI; {line}; GET k; EXEC")[0]


def test_redirect_serves_a_client_of_resp2(site):
    listener = site.open()
    client = site.open(line=f"CLIENT TRACKING ON REDIRECT {listener('CLIENT ID')}; GET k")
    listener("SUBSCRIBE __redis__:invalidate")
    site.open(site.nodes[2], line="SET k 1")
    site.until(lambda: listener.replies[-1] == ["message", "__redis__:invalidate", ["k"]])
    assert client("PING") == "PONG"


@pytest.mark.parametrize("options", ["", "BCAST"])
@pytest.mark.parametrize("fault", ["flush", "cut", "death", "pause", "lost frame", "join"])
def test_a_client_drops_all_if_an_invalidation_may_be_lost(site, options, fault):
    client, owner = tracking(site, options), site.owners[0]
    client("GET k")
    if fault == "flush":
        site.admin("FLUSHDB")
    elif fault == "cut":
        site.cut(client.node, owner)
    elif fault == "death":
        site.die(site.nodes.index(owner))
    elif fault == "pause":
        site.frozen.add(owner.id)
    elif fault == "join":
        site.join()
    else:
        site.until(lambda: site.links[client.node.id, owner.id].wire)
        site.links[client.node.id, owner.id].wire.clear()
    site.until(lambda: ["invalidate", None] in client.pushes)


def test_the_tables_are_bounded(site, monkeypatch):
    monkeypatch.setattr(watched_keys, "KEYS_MAX", 30)
    client, keys = tracking(site), [f"k{number}" for number in range(200)]
    client(f"CONFIG SET tracking-table-max-keys 40; MGET {' '.join(keys)}")
    evicted = invalidated(site, client)
    assert len(client.node.tracking.entries) <= 40 and len(evicted) >= 160
    assert all(len(each.keys) <= 30 for node in site.nodes for each in node.tracking.watched.watchers.values())
    site.admin(f"MSET {' 1 '.join(keys)} 1")
    assert sorted(evicted + invalidated(site, client)) == sorted(keys)


def test_nothing_is_left_when_the_last_client_is_gone(site):
    def listening():
        return [node for node in site.nodes if node.tracking.watched.watchers or node.tracking.entries]

    site.admin("SET k 1; GET k")
    assert not listening()
    clients = tracking(site), tracking(site, "BCAST")
    clients[0]("GET k")
    assert listening()
    for each in clients:
        each("QUIT")
    for _ in range(3):
        site.wait(10_000)
    assert not listening()


def cache_of(client, keys_read):
    """What a library would have kept of all that has arrived."""
    cache, keys = {}, iter(keys_read)
    for each in client.received[2:]:
        if not isinstance(each, hiredis.PushNotification):
            key = next(keys)
            cache.update({} if str(each).startswith("-") else {key: each})
        else:
            cache = {key: value for key, value in cache.items() if each[1] is not None and key not in each[1]}
    return cache


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(6, 60))])
def test_no_cache_stays_stale_amid_races_and_faults(seed):
    site, rng = SharedCluster(5, seed), random.Random(seed)
    keys = ["a", "b", "{t}c", "{t}d"]
    readers = {tracking(site, rng.choice(("", "", "BCAST")), node): [] for node in site.nodes}
    writers = [site.open(node) for node in site.nodes]
    for number in range(120):
        key, (reader, keys_read) = rng.choice(keys), rng.choice(list(readers.items()))
        if rng.random() < 0.6:
            keys_read.append(key)
            reader.begin(f"GET {key}")
        else:
            lines = (
                f"SET {key} {number}",
                f"INCR {key}",
                f"DEL {key}",
                f"SET {key} {number} PX 50",
                f"GETSET {key} {number}",
            )
            rng.choice(writers).begin(rng.choice(lines))
        if seed % 2 and rng.random() < 0.05:
            site.heal() if rng.random() < 0.5 else site.split(*rng.sample(site.nodes, rng.randint(1, 2)))
        site.wait(rng.choice((0, 0.1, 0.1, 1, 30)))
    site.heal()
    site.until(lambda: all(len(reader.replies) == 2 + len(read) for reader, read in readers.items()))
    site.wait(6_000)
    values = {key: site.admin(f"RW.AT all GET {key}") for key in keys}
    site.wait(300)
    for reader, keys_read in readers.items():
        assert cache_of(reader, keys_read).items() <= values.items()


@pytest.mark.parametrize("options", ["", "BCAST"])
@pytest.mark.parametrize("change", ["SELECT shop; FLUSHDB", "RW.BUCKET DROP shop"])
def test_a_flush_empties_only_the_caches_of_its_bucket(site, options, change):
    site.change("RW.BUCKET CREATE shop")
    site.add_user("shop", "db=shop ~* +@all")
    site.add_user("other", "db=1 ~* +@all")
    shop, other = (
        site.open(user=user, line=f"HELLO 3; CLIENT TRACKING ON {options}; GET k") for user in ("shop", "other")
    )
    site.change(change)
    assert None in invalidated(site, shop) and invalidated(site, other) == []
    site.admin("SELECT 1; SET k 1")
    assert invalidated(site, other) == ["k"]
