"""Quotas of buckets (S11), and what is counted by bucket."""

from urllib.parse import quote

import pytest
from msgspec import structs
from tests.server.http_client import Http
from tests.server.terminals import SharedCluster

from ringwise.core.cluster import bucket_rules

VALUE = "v" * 100_000
KEYS = [f"big{number}" for number in range(12)]


def is_full(site):
    return [node.select("shop").bucket.is_full for node in site.nodes]


@pytest.fixture
def site():
    site = SharedCluster(5)
    site.change("RW.BUCKET CREATE shop QUOTA_MB 1")
    site.shop = site.open(site.nodes[3], line="SELECT shop; SET {t}a 1; SET {t}b 1; RPUSH queue x y; SET n 1")
    for key in KEYS:
        assert site.shop(f"SET {key} {VALUE}") == "OK"
    site.until(lambda: all(is_full(site)))
    return site


def test_a_full_bucket_refuses_growth_on_every_node_and_all_else_goes_on(site):
    site.admin("SET outside 1")
    for node in site.nodes:
        shop = site.open(node, line="SELECT shop")
        for line in (
            "SET k v",
            "INCR n",
            "HSET h f v",
            "RW.AT one RPUSH queue z",
            "MSET a 1 b 2",
            "COPY n m",
            "RW.PUT k v",
        ):
            assert shop(line).startswith("-OOM"), line
        assert shop.all("GET n; EXPIRE n 9000; DEL absent; SELECT 1; SET k v") == ["1", 1, 0, "OK", "OK"]
    assert site.shop("LPOP queue") == "x"
    assert site.admin("RW.AT local_quorum MOVE outside shop").startswith("-OOM") and site.admin("GET outside") == "1"
    assert site.shop("RW.AT local_quorum MOVE n 0") == 1
    assert Http(site.nodes[0])("PUT", "/api/v1/buckets/shop/kv/k", b"v").status == 507


@pytest.mark.parametrize("remedy", [f"DEL {' '.join(KEYS[:6])}", "RW.BUCKET SET shop QUOTA_MB 5", "FLUSHDB"])
def test_a_full_bucket_gets_room_again(site, remedy):
    assert "bucket_full" in site.shop("INFO ringwise")
    site.shop(remedy)
    site.until(lambda: not any(is_full(site)))
    site.wait(6_000)
    assert site.shop("SET k v") == "OK" and "bucket_full" not in site.shop("INFO ringwise")


def test_no_part_of_a_transaction_runs(site):
    assert site.shop("MULTI; DEL {t}a; SET {t}c 1; EXEC").startswith("-EXECABORT")
    assert site.admin("MULTI; SET k 1; SELECT shop; SET k 1; EXEC").startswith("-EXECABORT")
    script, library = quote("#!lua\nreturn 1"), quote("#!lua name=lib\nredis.register_function('f', function() end)")
    digest = site.shop(f"FUNCTION LOAD {library}; SCRIPT LOAD {script}")
    for line in (f"EVAL {script}", f"EVALSHA {digest}", "FCALL f"):
        assert site.shop(f"MULTI; DEL {{t}}a; {line} 1 {{t}}b; EXEC").startswith("-EXECABORT"), line
    assert site.shop("EXISTS {t}a") == 1 and site.admin("EXISTS k") == 0
    assert site.shop("MULTI; DEL {t}a; GET {t}b; EXEC") == [1, "1"]


@pytest.mark.parametrize("keys", ["{t}a {t}b", "{t}a n"])
def test_a_script_is_refused_before_its_first_write_or_runs_to_its_end(site, keys):
    def run(text):
        return site.shop(f"EVAL {quote(text)} 2 {keys}")

    grows, deletes = "return redis.call('incr', KEYS[2])", "redis.call('del', KEYS[1])"
    assert run(grows).startswith("-OOM") and run(f"#!lua\n{deletes}").startswith("-OOM")
    assert run("#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])") == "1"
    assert run(f"#!lua flags=allow-oom\n{grows}") == 2
    assert run(f"{deletes} {grows}") == 3


def test_another_member_counts_when_the_first_is_gone(site):
    site.die(0)
    site.wait(10_000)
    site.shop(f"DEL {' '.join(KEYS)}")
    site.until(lambda: not any(is_full(site)))


def test_keys_bytes_and_requests_are_counted_by_bucket(site):
    site.wait(6_000)
    rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in site.shop("RW.BUCKET USAGE")]
    [shop] = [row for row in rows if row["keys"]]
    assert (shop["bucket"], shop["keys"], shop["full"]) == ("shop", 16, 1)
    assert 1_200_000 < shop["bytes"] < 1_210_000 and 16 <= shop["requests"] <= 18


def test_the_names_of_keys_count():
    site = SharedCluster()
    site.change("RW.BUCKET CREATE shop QUOTA_MB 1")
    site.admin("SELECT shop; MSET " + " ".join(f"{number:016000} v" for number in range(70)))
    site.until(lambda: all(is_full(site)))
    assert site.admin("SET k v").startswith("-OOM")


def test_each_of_a_hundred_quotas_is_checked_within_five_seconds():
    site, names = SharedCluster(), [f"team{number}" for number in range(100)]

    def with_quotas(document):
        for name in names:
            document = bucket_rules.create(document, name, bucket_rules.Settings(quota_mb=1))
        return structs.replace(document, epoch=document.epoch - len(names) + 1)

    site.nodes[0].topology_requests.change_buckets(with_quotas, lambda _: None)
    site.wait(1_000)
    filled = names[::33]
    for name in filled:
        assert site.admin(f"SELECT {name}; SET k {'v' * 2**20}") == "OK"
    site.wait(5_000)
    assert all({bucket.label for bucket in node.quotas.full} == set(filled) for node in site.nodes)
