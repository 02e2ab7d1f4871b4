"""Cursors as a JavaScript client keeps them, in a double: a whole number below 2^53 comes back as it was, and others do not."""

from __future__ import annotations

import pytest
from tests.server.differential import redis as redis
from tests.server.http_client import Http, told
from tests.server.like_redis import FORMS, beside_redis, in_form
from tests.server.racing import Racing
from tests.server.redis_client import Client

MEMBERS = [b"member:%d" % n for n in range(520)]
SAFE_MAX = 2**53 - 1  # Number.MAX_SAFE_INTEGER


def rounded(cursor: bytes | str) -> str:
    """The cursor that the client sends back."""
    assert int(cursor) <= SAFE_MAX
    return str(int(float(cursor)))


def scan_all(client: Client, *scan: str, step: int = 1) -> list[bytes]:
    """Every name, with what belongs to it left out."""
    names: list[bytes] = []
    cursor = "0"
    while True:
        reply, page = client(scan[0], *scan[1:], cursor, "COUNT", "7")
        names += page[::step]
        cursor = rounded(reply)
        if cursor == "0":
            return names


@pytest.mark.parametrize(("add", "scan", "step"), [("SADD", "SSCAN", 1), ("HSET", "HSCAN", 2), ("ZADD", "ZSCAN", 2)])
def test_members_survive_a_cursor_that_went_through_a_double(add: str, scan: str, step: int) -> None:
    client = Client(protocol=2)
    for member in MEMBERS:
        client(add, "k", *((b"1", member) if add == "ZADD" else (member, b"1")[:step]))
    assert sorted(scan_all(client, scan, "k", step=step)) == sorted(MEMBERS)


def test_a_large_collection_comes_in_pages_of_the_size_that_count_says() -> None:
    client = Client(protocol=2)
    members = [b"%d" % number for number in range(20_000)]
    client("SADD", "k", *members)
    found: list[bytes] = []
    cursor, pages = b"0", 0
    while not pages or cursor != b"0":
        cursor, page = client("SSCAN", "k", cursor, "COUNT", "100")
        found += page
        pages += 1
    assert sorted(found) == sorted(members) and pages == 200


def test_keys_survive_a_cursor_that_went_through_a_double() -> None:
    client = Client(protocol=2)
    for member in MEMBERS:
        client("SET", member, "v")
    assert sorted(scan_all(client, "SCAN")) == sorted(MEMBERS)


def test_the_http_listing_survives_a_cursor_that_went_through_a_double() -> None:
    http = Http()
    for member in MEMBERS:
        http("PUT", f"/api/v1/kv/{member.decode()}", b"v")
    keys: list[str] = []
    cursor = "0"
    while True:
        page = told(http("GET", f"/api/v1/kv?limit=7&cursor={cursor}"))
        keys += [each["key"] for each in page["keys"]]
        if page["cursor"] is None:
            break
        cursor = rounded(page["cursor"])
    assert sorted(keys) == sorted(member.decode() for member in MEMBERS)


def test_hscan_can_leave_the_values_out():
    client = Racing().client()
    assert client("HSET k f v; HSCAN k 0 NOVALUES") == ["0", ["f"]]
    assert client("SADD s m; SSCAN s 0 NOVALUES") == "-ERR syntax error"


def test_small_collections_come_in_one_page_and_in_the_order_of_redis(redis):
    with beside_redis(redis, "tagged") as expect_same:
        expect_same("ZADD $two 1 i1 2 i2; ZADD $z " + " ".join(f"{n % 7} m{n}" for n in range(128)))
        expect_same("SADD $few 10 9 -3; SADD $s " + " ".join(map(str, range(-12, 500))))
        expect_same("HSET $h " + " ".join(f"f{n:03} v" for n in range(200)))
        for form in FORMS:
            expect_same(in_form(form, "ZSCAN $two 0", "ZSCAN $z 0 COUNT 1 MATCH *1", "SSCAN $few 0"))
        expect_same("ZSCAN $z 0; SSCAN $s 0; HSCAN $h 0; SMEMBERS $s; SINTER $s $few; SUNION $s $few; SDIFF $s $few")


def test_a_scan_goes_on_when_its_collection_has_become_small():
    client = Client(protocol=2)
    client("SADD", "k", *MEMBERS[:129])
    cursor, first = client("SSCAN", "k", "0")
    client("SREM", "k", first[0])
    assert sorted(first + client("SSCAN", "k", cursor, "COUNT", "200")[1]) == sorted(MEMBERS[:129])
