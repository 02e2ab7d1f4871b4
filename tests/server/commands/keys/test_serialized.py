"""DUMP and RESTORE."""

import random
import tracemalloc
from dataclasses import replace
from itertools import count
from struct import pack
from urllib.parse import quote

import lzf
import pytest
import redis
from checks.fuzzing.fuzz import mutate
from checks.fuzzing.rdb_samples import PAYLOADS, VALUES, payload_of, repaired
from tests.server.racing import Racing
from tests.server.rdb_servers import LATER_MS, PADDED, newest, server  # noqa: F401
from tests.server.terminals import SharedCluster

from ringwise.core.data.rdb.packed import encode_listpack
from ringwise.core.data.rdb.primitives import encode_number, encode_string, encode_time
from ringwise.server.commands.keys import serialized

TEXT = quote(payload_of(0, b"\x03new"))
HUGE = encode_number(2**62)


def client_of(nodes=1):
    return Racing(nodes).client()


def compressed(data):
    packed = lzf.compress(data)
    return b"\xc3" + encode_number(len(packed)) + encode_number(len(data)) + packed


def expect_unchanged(payloads, judge):
    """Redis makes the same of each payload, whether or not it has gone through Ringwise."""
    ask = client_of(4)
    for key, payload in payloads.items():
        judge.do("RESTORE", key, 0, payload)
    wanted = judge.contents(times=True)
    for key, payload in payloads.items():
        assert ask(f"RESTORE {quote(key)} 0 {quote(payload)}") == "OK"
        judge.do("RESTORE", key, 0, ask(f"DUMP {quote(key)}").encode("latin-1"), "REPLACE")
    assert judge.contents(times=True) == wanted
    return ask


def test_the_payloads_of_real_servers_go_in_and_out(server, newest):  # noqa: F811
    server.fill()
    payloads = {key: server.do("DUMP", key) for key in server.do("KEYS", "*")}
    server.do("FLUSHALL")
    if is_valkey := server.name == "valkey-9.1":  # it and Redis have different types for these
        expiring = payloads.pop(b"expiring:small"), payloads.pop(b"expiring:large")
    ask = expect_unchanged(payloads, server if is_valkey else newest)
    for payload in expiring if is_valkey else ():
        assert ask(f"RESTORE h 0 {quote(payload)} REPLACE; HPEXPIRETIME h FIELDS 2 13 12") == [LATER_MS + 13, -1]
    assert ask("PFADD sparse new; PFCOUNT sparse") == 11
    assert ask("XREADGROUP GROUP g ann COUNT 1 STREAMS stream >")[0][1][0][1] == ["f", "551"]
    assert server.do("RESTORE", "old", 0, ask("DUMP zset:large").encode("latin-1")) == b"OK"


def test_a_server_refuses_a_stream_that_it_could_misread(server):  # noqa: F811
    server.do("XADD", "s", "1-1", "f", PADDED)
    payload = client_of()(f"RESTORE s 0 {quote(server.do('DUMP', 's'))}; DUMP s").encode("latin-1")
    if server.name == "redis-8.8":
        server.do("RESTORE", "t", 0, payload)
        assert server.do("XRANGE", "t", "-", "+") == [[b"1-1", [b"f", PADDED]]]
    else:
        with pytest.raises(redis.ResponseError, match="version"):
            server.do("RESTORE", "t", 0, payload)


def test_the_samples_of_the_fuzzer_mean_what_they_mean_to_redis(newest):  # noqa: F811
    expect_unchanged({str(code): payload_of(code, value) for code, value in VALUES.items()}, newest)


def test_options_have_the_replies_and_effects_of_redis(newest):  # noqa: F811
    ask, payload = client_of(), payload_of(0, b"\x03new")
    options = (
        "",
        "replace",
        "REPLACE ABSTTL",
        "FREQ 256",
        "IDLETIME -1",
        "FREQ 1 IDLETIME 1",
        "IDLETIME 5",
        "FREQ x",
        "no",
    )
    for first in "DEL k", "SET k old EX 9000":
        for ttl, option in ((ttl, option) for ttl in (0, -1, "x", 900_000, LATER_MS) for option in options):
            newest.do(*first.split())
            try:
                wanted = newest.do("RESTORE", "k", ttl, payload, *option.split()).decode()
            except redis.ResponseError as error:
                wanted = str(error)
            assert ask(f"{first}; RESTORE k {ttl} {quote(payload)} {option}").endswith(wanted)
            read = "EXPIRETIME" if "ABSTTL" in option and wanted == "OK" else "TTL"
            ours, theirs = ask(f"{read} k"), newest.do(read, "k")
            assert ours == pytest.approx(theirs, abs=600 if theirs > 0 else 0), (ttl, option)


@pytest.mark.parametrize(("code", "expiry", "version"), [(4, b"", 15), (4, b"", 81), (22, b"\xff" * 8, 81)])
def test_a_payload_of_a_later_version_is_taken(code, expiry, version):
    payload = quote(payload_of(code, b"\x01\x01f\x01v" + expiry, version))
    assert client_of()(f"RESTORE k 0 {payload}; HGET k f") == "v"


REFUSED = {
    "checksum are wrong": PAYLOADS[0][:-1],
    "RDB version 5": payload_of(0, b"\x01v", 5),
    "type 29 (a hash with a template) is unknown": payload_of(29, b"", 15),
    "type 24 is unknown": payload_of(24, b"", 81),
    "type 99 is unknown": payload_of(99, b""),
    "the type array is not supported": payload_of(28, b"\0\0"),
    "items are announced": payload_of(1, HUGE),
    "is announced": payload_of(0, HUGE),
    "impossible length": payload_of(0, b"\xc3\x01" + HUGE + b"a"),
    "is empty": payload_of(2, b"\0"),
    "comes twice": payload_of(2, b"\x02\x01a\x01a"),
    "no number": payload_of(5, b"\x01\x01a" + pack("<d", float("nan"))),
    "other data follow": payload_of(0, b"\x01vv"),
    "20000000 bytes": payload_of(0, compressed(bytes(20_000_000))),
    "at most 3000 members": payload_of(18, b"\x3f" + (b"\x02" + compressed(encode_listpack([1] * 2000))) * 63),
}


@pytest.mark.parametrize("problem", REFUSED)
def test_a_refused_payload_changes_nothing_and_takes_little_memory(problem, monkeypatch):
    monkeypatch.setattr(serialized, "MEMBERS_MAX", 3000)
    monkeypatch.setattr("tests.server.racing.unquote_to_bytes", lambda w: REFUSED[problem] if w == "P" else w.encode())
    ask = client_of()
    before = ask("SET k old EX 9000; RW.DUMP k")
    tracemalloc.start()
    try:
        assert problem in ask("RESTORE k 0 P REPLACE")
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()
    assert ask("RW.DUMP k") == before


def test_a_mutated_payload_is_refused_without_a_change_or_makes_a_sound_key():
    ask, rng, accepted = client_of(), random.Random(0), 0
    for _ in range(500):
        payload = repaired(mutate(rng.choice(PAYLOADS), PAYLOADS, rng))
        reply = ask(f"SET k old; RESTORE k 0 {quote(payload)} REPLACE")
        if reply != "OK":
            assert reply.startswith(("-ERR Bad data", "-ERR DUMP", "-ERR the type")) and ask("GET k") == "old"
        elif dumped := ask("DUMP k"):
            accepted += 1
            assert ask(f"RESTORE k 0 {quote(dumped, encoding='latin-1')} REPLACE; DUMP k") == dumped
    assert accepted > 50


@pytest.mark.parametrize("code", [21, 24])
def test_a_value_that_exceeds_the_limit_at_any_of_its_writes_changes_nothing(code):
    ask = client_of()
    (node,) = ask.cluster.nodes
    for limit in count(20, 10):
        node.config = replace(node.config, collection_bytes_max=limit)
        if (reply := ask(f"SET k old; RESTORE k 0 {quote(payload_of(code, VALUES[code]))} REPLACE")) == "OK":
            break
        assert "limit" in reply and ask("GET k") == "old"
    assert limit > 20


def test_a_hash_whose_fields_have_all_expired_is_absent():
    payload = payload_of(24, encode_time(1) + b"\x01\x01\x01f\x01v")
    assert client_of()(f"SET k v; RESTORE k 0 {quote(payload)} REPLACE; EXISTS k") == 0


@pytest.mark.parametrize("rules", ["", "GROUPED yes", "TTL 900", "W linearizable R linearizable"])
def test_they_work_in_scripts_and_transactions_of_each_kind_of_bucket(rules):
    ask = client_of(5)
    assert ask(f"RW.BUCKET CREATE b {rules}; SELECT b") == "OK"
    many = payload_of(2, encode_number(2500) + b"".join(encode_string(b"%d" % at) for at in range(2500)))
    script = quote("return redis.call('restore', KEYS[2], 0, redis.call('dump', KEYS[1]), 'replace')")
    assert ask(f"MULTI; RESTORE a 0 {quote(many)}; RESTORE b 0 {TEXT}; GET b; EXEC") == ["OK", "OK", "new"]
    assert ask(f"EVAL {script} 2 a b") == "OK"
    assert ask("SCARD b") == 2500 and (ask("TTL b") > 0) == ("TTL" in rules)


def test_a_counter_and_a_large_string_are_dumped_as_strings():
    ask = client_of()
    for line, value in ("INCR k; INCR k", b"2"), ("SETRANGE k 300000 x", b"2" + bytes(299_999) + b"x"):
        assert ask(f"{line}; DUMP k").encode("latin-1") == payload_of(0, encode_string(value), 9)


def test_key_events():
    site = SharedCluster()
    site.change("CONFIG SET notify-keyspace-events KA")
    listener = site.open(line="SUBSCRIBE __keyspace@0__:k")
    site.wait(300)
    site.admin(f"RESTORE k 0 {TEXT}; RESTORE k 0 {TEXT}; RESTORE k 1 {TEXT} REPLACE ABSTTL")
    site.wait(300)
    assert [each[-1] for each in listener.replies if each[0] == "message"] == ["restore", "del"]
