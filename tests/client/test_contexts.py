"""`seen`, `keep_ttl` and `compare_and_set`, and contexts through the client and REST, on five real nodes."""

from __future__ import annotations

import json
import random
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any

import pytest
from tests.client.both import Connect
from tests.client.real_nodes import addresses
from tests.cluster.conftest import until

from ringwise import Client
from ringwise.client import ContextOvertaken

from .conftest import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("cluster")]
JSON = "application/json"
BRIEF_S = 0.02


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("five"), nodes=5) as cluster:
        yield cluster


@pytest.fixture
def key() -> str:
    return uuid.uuid4().hex


def values(kv: Client, key: str) -> set[str]:
    reply = kv.get(key)
    return set() if reply is None else {each.value.decode() for each in reply.siblings}


@pytest.mark.parametrize("before", [None, "deleted", "expired"])
def test_two_first_writes_both_survive(five: Cluster, connect: Connect, key: str, before: str | None) -> None:
    phone, laptop = connect(addresses(five)), connect(addresses(five)[::-1])
    if before == "deleted":
        phone.put(key, "old")
        phone.delete(key)
    elif before == "expired":
        phone.put(key, "old", ttl=BRIEF_S)
    until(lambda: phone.get(key) is None and laptop.get(key) is None, "a missing key")
    assert phone.put(key, "apples", seen=None).context is not None
    assert laptop.put(key, "pears", seen=None).siblings >= 1
    laptop.delete(key, seen=None)
    assert values(phone, key) == {"apples", "pears"}
    with pytest.raises(ContextOvertaken):
        phone.put(key, "figs", seen=None, if_current=True)
    assert "old" not in repr(phone.execute("RW.EXPLAIN", key)), "dead values do not pile up"


def test_a_write_keeps_the_time_to_live_that_the_key_has_by_then(five: Cluster, connect: Connect, key: str) -> None:
    kv = connect(addresses(five))
    kv.put(key, "first", ttl=1000)
    reply = kv.get(key)
    kv.expire(key, 5000)
    kv.put(key, "second", seen=reply, keep_ttl=True)
    assert 4000 < kv.ttl(key) < 5100
    kv.persist(key)
    kv.put(key, "third", keep_ttl=True)
    assert kv.ttl(key) is None
    kv.delete(key)
    kv.put(key, "late", seen=reply, keep_ttl=True)
    assert 0 < kv.ttl(key) <= 1001, "a session that has ended meanwhile does not become permanent"


def test_compare_and_set_takes_the_options_of_put(five: Cluster, connect: Connect, key: str) -> None:
    kv = connect(addresses(five))
    assert kv.compare_and_set(key, "{}", None, content_type=JSON, flags=1, ttl=1000)
    first = kv.get(key)
    assert kv.compare_and_set(key, "[]", first, content_type=JSON, flags=2, keep_ttl=True)
    for flags, reply in enumerate((first, kv.get(key)), 1):
        assert (reply.content_type, reply.flags) == (JSON, flags) and 0 < reply.ttl < 1100
    assert not kv.compare_and_set(key, "0", first) and not kv.compare_and_set(key, "0", None)
    with pytest.raises(ContextOvertaken):
        kv.put(key, "0", seen=first)


def test_one_of_many_creates_a_key(five: Cluster, key: str) -> None:
    def create(address: str) -> bool:
        with Client(address, timeout=60) as kv:
            return kv.compare_and_set(key, address, None)

    with ThreadPoolExecutor(5) as threads, Client(addresses(five)) as kv:
        for _ in range(3):
            assert sum(threads.map(create, addresses(five))) == 1
            kv.delete(key)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"seen": b"token"}, TypeError),
        ({"seen": None, "context": b"token"}, ValueError),
        ({"ttl": 1, "keep_ttl": True}, ValueError),
    ],
)
def test_a_mistaken_call_sends_nothing(options: dict[str, Any], error: type[Exception]) -> None:
    with Client("127.0.0.1:1") as kv, pytest.raises(error):
        kv.put("k", "v", **options)


# -- the property


@dataclass
class Read:
    values: set[str]
    handle: Any  # what the write needs of it


class ThroughClient:
    def __init__(self, stack: ExitStack, cluster: Cluster, node: int) -> None:
        self.kv = stack.enter_context(Client(addresses(cluster)[node], timeout=60))

    def read(self, key: str) -> Read:
        reply = self.kv.get(key)
        return Read(set() if reply is None else {each.value.decode() for each in reply.siblings}, reply)

    def put(self, key: str, value: str, read: Read, ttl: float | None) -> None:
        self.kv.put(key, value, seen=read.handle, ttl=ttl)

    def delete(self, key: str, read: Read) -> None:
        self.kv.delete(key, seen=read.handle)


class ThroughRest:
    def __init__(self, stack: ExitStack, cluster: Cluster, node: int) -> None:
        self.connection = HTTPConnection("127.0.0.1", cluster.port + 1000 + node, timeout=60)
        stack.callback(self.connection.close)

    def ask(self, method: str, key: str, body: object, statuses: set[int]) -> Any:
        self.connection.request(method, f"/api/v1/kv/{key}", body and json.dumps(body), {"Content-Type": JSON})
        answer = self.connection.getresponse()
        text = answer.read()
        assert answer.status in statuses, text
        return text and json.loads(text)

    def read(self, key: str) -> Read:
        found = self.ask("GET", key, None, {200, 300, 404})
        return Read({each["value"] for each in found.get("siblings", [found]) if "value" in each}, found["context"])

    def put(self, key: str, value: str, read: Read, ttl: float | None) -> None:
        self.ask("PUT", key, {"value": value, "context": read.handle, "ttl": ttl}, {200})

    def delete(self, key: str, read: Read) -> None:
        self.ask("DELETE", key, {"context": read.handle}, {204})


def use(user: ThroughClient | ThroughRest, keys: list[str], seed: str) -> tuple[dict[str, str], set[str]]:
    """Reads, and writes with recent or old reads. Returns the key of each lasting value, and the values seen by a write."""
    rng = random.Random(seed)
    reads = {key: [user.read(key)] for key in keys}
    written, seen = {}, set()
    for number in range(12):
        key = rng.choice(keys)
        if rng.random() < 0.6:
            reads[key].append(user.read(key))
        read = rng.choice(reads[key][-2:])
        seen |= read.values
        ttl = rng.choice([None, None, 1000, BRIEF_S])
        if rng.random() < 0.4:
            user.delete(key, read)
        elif ttl == BRIEF_S:
            user.put(key, f"brief {seed} {number}", read, ttl)
        else:
            user.put(key, value := f"{seed} {number}", read, ttl)
            written[value] = key
    return written, seen


@pytest.mark.parametrize("seed", range(2))
def test_no_value_is_lost_that_its_successor_had_not_seen(five: Cluster, key: str, seed: int) -> None:
    keys = [f"{key}:{number}" for number in range(12)]
    living: dict[str, str] = {}
    with ExitStack() as stack, ThreadPoolExecutor(6) as threads:
        users = [kind(stack, five, node % 5) for node, kind in enumerate([ThroughClient, ThroughRest] * 3)]
        kv = users[0].kv
        for turn in range(5):
            seeds = [f"{seed}.{turn}.{number}" for number in range(len(users))]
            outcomes = list(threads.map(use, users, [keys] * len(users), seeds))
            seen = set().union(*(each for _, each in outcomes))
            living |= {value: name for written, _ in outcomes for value, name in written.items()}
            living = {value: name for value, name in living.items() if value not in seen}
            until(lambda: not any("brief" in value for name in keys for value in values(kv, name)), "the expiries")
            for name in keys:
                expected = {value for value, own in living.items() if own == name}
                assert users[0].read(name).values == users[1].read(name).values == expected
                shown = kv.execute("GET", name)
                assert shown.decode() in expected if expected else shown is None
            assert {each.decode() for each in kv.scan(key)} == set(living.values())
        exported = five.command("export", "-", "--port", str(five.port))
        assert living and all(json.dumps(value) in exported for value in living)
