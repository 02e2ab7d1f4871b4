"""SORT and SORT_RO."""

import random
from itertools import product

import pytest
from tests.server.differential import redis as redis
from tests.server.like_redis import FORMS, KINDS, beside_redis, in_form
from tests.server.terminals import SharedCluster

from ringwise.server.commands.collections import optional_store, sort

NUMBERS = range(1, 13)
OPTIONS = "ASC, desc, ALPHA, LIMIT 2 3, LIMIT -1 4, LIMIT 9 -1, LIMIT 50 1, LIMIT 1 0, GET #, GET store, STORE $out"
PATTERNS = "BY $w*, BY $h*->f, GET $w*, GET $h*->f, GET $h*, GET $w*->f, GET $h*->none, GET $h*->"


def fill(send, rng):
    numbers = " ".join(map(str, rng.sample(NUMBERS, len(NUMBERS))))
    send(f"RPUSH $k {numbers} 3; SADD $set {numbers}; ZADD $zset {numbers}; RPUSH $words b a; SET $text 1")
    for number, weight in zip(NUMBERS[:-1], rng.sample(range(10, 99), 11), strict=True):
        send(f"SET $w{number} {weight}; HSET $h{number} f {109 - weight}")


@pytest.mark.parametrize("kind", KINDS)
def test_the_replies_and_events_are_those_of_redis(redis, kind, monkeypatch):
    monkeypatch.setattr(sort, "KEYS_AT_ONCE", 5)
    rng = random.Random(kind)
    with beside_redis(redis, kind) as expect_same:
        fill(expect_same, rng)
        for form in FORMS * 30:
            key, options = rng.choice(["$k", "$set", "$zset"]), f"{OPTIONS}, {PATTERNS}".split(", ")
            options += ["BY nosort"] * 2 if key != "$set" else []
            line = " ".join([rng.choice(["SORT", "SORT", "SORT_RO"]), key, *rng.sample(options, rng.randint(0, 4))])
            before, after = rng.choice([("SET $w3 1", "SET $w3 999"), ("RPUSH $k 5", "RPOP $k"), (f"TYPE {key}",) * 2])
            expect_same(f"{in_form(form, before, line, after)}; LRANGE $out 0 -1")
        for line in ("$words", "$text", "$h1", "$none", "$k LIMIT 1", "$k LIMIT a 1", "$k BY", "$k other", "$words BY $w*",
                     "$set BY nosort DESC STORE $out", "$none STORE $out", "$k STORE $k", "$k BY $w* STORE $k"):  # fmt: skip
            expect_same(f"SORT {line}; LRANGE $out 0 -1; LRANGE $k 0 -1")


@pytest.mark.parametrize("keys", ["~k ~out ~$k", "~k ~out ~$k ~w*", "~k ~$k %W~*", "~k ~out ~$k (+get %R~*)"])
def test_patterns_need_the_right_to_read_all_keys(keys):
    site = SharedCluster()
    site.admin("RPUSH k 1; SET w1 SECRET")
    site.add_user("web", f"+@all {keys}")
    web = site.open(user="web")
    options = "BY w*", "get w*", "GET w* STORE out", "BY nosort GET w*->f", "BY get GET w*", "LIMIT 0 1 GET # GET *"
    for form, name, option in product(FORMS, ("SORT", "sort_ro"), options):
        told = str(web.all(in_form(form, "LLEN k", f"{name} k ALPHA {option}", "LLEN k")))
        assert "No permissions to access a key" in told and "SECRET" not in told, (form, name, option)
    assert web("SORT k BY nosort GET #") == ["1"] and not site.admin("EXISTS out")
    site.add_user("web", "+@all %R~*")
    assert web("SORT k GET w*") == ["SECRET"] and web("SORT k GET w* STORE out").startswith("-NOPERM")


def test_memory_is_bounded_and_a_refused_store_changes_nothing(monkeypatch):
    ask = SharedCluster().admin
    ask(f"RPUSH k {' '.join(map(str, range(50)))}; RPUSH one 1; SET w1 {'x' * 1000}; SET out old")
    monkeypatch.setattr(optional_store, "REPLY_BYTES_MAX", 1000)
    for line in ("SORT k", "SORT k STORE out", "SORT one GET w* STORE out"):
        assert "more than 1000 bytes in memory" in ask(line)
    assert ask("SORT k BY nosort DESC LIMIT 1 2") == ["48", "47"]
    assert ask("GET out") == "old"
