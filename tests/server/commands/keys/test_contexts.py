"""A write with a context never replaces or hides a value that the context has not seen (V6)."""

import random

import pytest
from tests.core.nodes import Heard
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.key_events import Listener, rest, with_events

from ringwise.core.cluster.formats import Format
from ringwise.core.consistency import QUORUM
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.remainder import DeadState
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE

NODES = "abcde"


def fields(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


class Cluster(Scene):
    def __init__(self):
        super().__init__(len(NODES), FAST)

    def ask(self, line, name="a"):
        replies = []
        self._client(name, line, replies.append)
        self.run()
        self.until(lambda: replies)
        return replies[0]

    def context(self, name="a"):
        return fields(self.ask("RW.GET k", name))["context"]

    def siblings(self, name="a"):
        return [fields(each)["value"] for each in fields(self.ask("RW.GET k", name))["siblings"]]

    def shown(self, name="a"):
        """What GET shows, after a check that all other readers agree."""
        value, siblings = self.ask("GET k", name), self.siblings(name)
        assert value == next(iter(siblings), None)
        assert self.ask("EXISTS k", name) == len(self.ask("KEYS k", name)) == (value is not None)
        assert all(each in repr(self.ask("RW.DUMP k", name)) for each in siblings), "an export has them all"
        return value

    def record(self, name="a"):
        node = self.node(name)
        return node.store.records[node.bucket.row_key(b"k")]


@pytest.fixture
def cluster():
    return Cluster()


@pytest.mark.parametrize("name", "ad")
def test_a_deletion_with_an_older_context_leaves_the_newer_value(cluster, name):
    cluster.ask("SET k old")
    context = cluster.context()
    cluster.ask("SET k newer", "b")
    reply = fields(cluster.ask(f"RW.DEL k CONTEXT {context}", name))
    assert cluster.shown(name) == "newer" and cluster.ask("DBSIZE") == 1
    assert (reply["siblings"], reply["context"]) == (1, None), "a context would cover the value that has stayed"
    assert cluster.ask("APPEND k !") == 6 and cluster.shown() == "newer!"


def test_a_deletion_leaves_an_older_value_from_the_other_side_of_a_partition(cluster):
    cluster.command("cut", "cd")
    cluster.command("tick", "3000")
    assert cluster.ask("SET k older", "c") == "OK"
    cluster.command("tick", "100")
    cluster.ask("SET k seen")
    cluster.ask(f"RW.DEL k CONTEXT {cluster.context()}")
    assert cluster.siblings() == []
    for line in ("heal", "tick 3000", "settle"):
        cluster.command(*line.split())
    assert [cluster.shown(name) for name in "ac"] == ["older", "older"]


FIELDS = " ".join(f"field{number} {number}" for number in range(300))
MEMBERS = " ".join(f"{number} member{number}" for number in range(300))


@pytest.mark.parametrize("name", "cd")
@pytest.mark.parametrize(
    ("first", "later", "read", "left"),
    [
        ("PING", "INCRBY k 6", "GET k", "6"),
        ("PING", "HINCRBY k f 6", "HGET k f", "6"),
        ("SET k 5", "INCR k", "GET k", "6"),
        ("INCRBY k 5", "INCR k", "GET k", "6"),
        ("HSET k f 5", "HINCRBY k f 1", "HGET k f", "6"),
        pytest.param(f"HSET k f 5 {FIELDS}", "HINCRBY k f 1", "HGET k f", "6", id="large hash"),
        pytest.param(f"ZADD k 5 m {MEMBERS}", "ZINCRBY k 1 m", "ZSCORE k m", "6", id="large sorted set"),
        ("SADD k a", "SADD k b", "SCARD k", 2),
        ("RPUSH k a", "RPUSH k b", "LRANGE k 0 -1", ["a", "b"]),
        ("PFADD k a", "PFADD k b", "PFCOUNT k", 2),
    ],
)
def test_a_counter_or_collection_that_has_changed_stays_whole(cluster, name, first, later, read, left):
    cluster.ask(first)
    context = cluster.context()
    cluster.ask(later, "b")
    assert cluster.ask(f"RW.PUT k mine CONTEXT {context}", name).startswith("-OVERTAKEN")
    for _ in range(3):
        reply = fields(cluster.ask(f"RW.DEL k CONTEXT {context}", name))
        assert (reply["siblings"], reply["context"]) == (1, None)
    assert cluster.ask(read) == cluster.ask(read, "e") == left
    assert (
        len([each for each in versions.living_versions(cluster.record()) if each.content_type == MEMBER_TOMBSTONE]) == 1
    )
    cluster.ask(f"RW.DEL k CONTEXT {cluster.context()}", name)
    assert cluster.shown() is None
    assert cluster.ask("INCR k") == 1
    assert fields(cluster.ask(f"RW.PUT k mine CONTEXT {cluster.context()}", name))["siblings"] == 1


def test_a_new_counter_does_not_inherit_the_expiry_of_a_deleted_value(cluster):
    cluster.ask("SET k 1")
    context = cluster.context()
    cluster.ask("EXPIRE k 5")
    cluster.ask(f"RW.DEL k CONTEXT {context}")
    assert (cluster.ask("INCR k"), cluster.ask("TTL k")) == (1, -1)


def test_a_deletion_with_a_condition_leaves_a_value_from_the_other_side_of_a_partition(cluster):
    cluster.ask("SET k seen")
    cluster.command("cut", "cd")
    cluster.command("tick", "3000")
    cluster.ask("SET k unseen", "c")
    cluster.command("tick", "2000")
    deletion = Write(b"", tombstone=True, context=versions.context_of(cluster.record()), if_current=True)
    cluster.begin(node := cluster.node("a"))
    node.write(b"k", deletion, QUORUM, heard := Heard(), 0)
    cluster.until(lambda: heard.outcomes)
    assert cluster.siblings() == []
    for line in ("heal", "tick 3000", "settle"):
        cluster.command(*line.split())
    assert cluster.shown() == "unseen"


@pytest.mark.parametrize(
    "writes", [("SET k lasting", "brief CONTEXT none PX 100"), ("SET k brief PX 100", "lasting CONTEXT none")]
)
def test_a_renewal_does_not_bring_back_an_expired_sibling(cluster, writes):
    cluster.ask(writes[0])
    cluster.ask(f"RW.PUT k {writes[1]}")
    assert len(cluster.siblings()) == 2
    cluster.command("tick", "200")
    assert cluster.ask("EXPIRE k 100") == 1 and cluster.siblings() == ["lasting"]


def test_the_record_of_a_deletion_is_collected(cluster):
    cluster.ask("SET k v")
    cluster.ask(f"RW.DEL k CONTEXT {cluster.context()}")
    assert reading.is_dead(cluster.record(), cluster.wall_ms + 1)


@pytest.mark.parametrize("name", "ad")
@pytest.mark.parametrize(("write", "left"), [("RW.PUT k mine", "mine"), ("RW.DEL k", None)])
def test_a_linearizable_key_refuses_a_write_that_has_not_seen_its_value(cluster, name, write, left):
    cluster.ask("SET k old NX")
    context = cluster.context()
    cluster.ask("SET k newer", "b")
    assert cluster.ask(f"{write} CONTEXT {context}", name).startswith("-OVERTAKEN")
    assert cluster.shown() == "newer"
    assert "siblings" in cluster.ask(f"{write} CONTEXT {cluster.context()}", name)
    assert cluster.shown() == left
    assert "siblings" in cluster.ask(f"RW.PUT k again CONTEXT {cluster.context()}", name)


@pytest.mark.parametrize("condition", ["", "NX"])
def test_where_the_last_write_wins_a_deletion_does_too(cluster, condition):
    assert "lww" in cluster.ask("RW.BUCKET SET 0 POLICY lww")
    cluster.ask(f"SET k old {condition}")
    context = cluster.context()
    cluster.ask("SET k newer")
    cluster.ask(f"RW.DEL k CONTEXT {context}")
    assert cluster.shown() is None


def test_subscribers_hear_of_no_deletion_if_a_value_stays():
    cluster = with_events()
    listener, client = Listener(cluster, cluster.nodes[0]), cluster.client()
    client("SET k old")
    context = fields(client("RW.GET k"))["context"]
    client("SET k newer")
    client(f"RW.DEL k CONTEXT {context}")
    client(f"RW.DEL k CONTEXT {fields(client('RW.GET k'))['context']}")
    client("SADD k a")
    client("RW.DEL k CONTEXT none")
    rest(cluster, 100)
    assert listener.events() == ["k set", "k set", "k del", "k sadd"]


@pytest.mark.parametrize("lifetime", ["", "EX 60"])
def test_a_value_that_expires_does_not_end_one_that_it_has_not_seen(cluster, lifetime):
    cluster.ask(f"SET k lasting {lifetime}")
    cluster.ask("RW.PUT k brief CONTEXT none PX 500 FLAGS 7", "d")
    assert cluster.shown() == "lasting" and cluster.siblings() == ["lasting", "brief"]
    assert [fields(each)["flags"] for each in fields(cluster.ask("RW.GET k"))["siblings"]] == [0, 7]
    cluster.command("tick", "600")
    assert cluster.shown() == "lasting" and cluster.ask("DBSIZE") == 1


def test_a_later_expiry_does_not_change_which_value_is_shown(cluster):
    cluster.ask("SET k lasting EX 60")
    assert fields(cluster.ask("RW.PUT k brief CONTEXT none EX 5"))["siblings"] == 2
    for line in ("EXPIRE k 100", "PERSIST k", "EXPIRE k 1"):
        assert cluster.ask(line) == 1 and cluster.shown() == "lasting"


def test_the_newer_value_is_shown_if_it_lives_as_long(cluster):
    cluster.ask("SET k first EX 5")
    cluster.ask("RW.PUT k second CONTEXT none EX 5")
    assert cluster.shown() == "second"


@pytest.mark.parametrize("change", ["GET k", "INCR k", "APPEND k 1", "EXPIRE k 100"])
def test_clients_see_only_their_own_flags(cluster, change):
    cluster.ask("RW.PUT k 1 CONTEXT none EX 60 FLAGS 4294967295")
    cluster.ask(change)
    cluster.ask("COPY k {k}2")
    for line in ("RW.GET k", "RW.GET {k}2", "RW.DUMP k", "RW.EXPLAIN k"):
        reply = repr(cluster.ask(line))
        assert "4294967295" in reply and str(2**33 - 1) not in reply


def test_no_value_is_marked_while_a_member_could_show_the_mark(cluster):
    cluster.node("a").topology.format = Format.YIELDING_VALUES - 1
    cluster.ask("RW.PUT k v CONTEXT none EX 60")
    assert versions.newest(cluster.record()).flags == 0


@pytest.mark.parametrize(("write", "shown"), [("RW.PUT k brief CONTEXT none", b"older"), ("SET k brief", None)])
def test_the_remainder_of_a_value_hides_what_the_value_would(cluster, write, shown):
    cluster.ask(f"{write} PX 100")
    dots = DotSource(b"remain", b"0000")
    older = DotSource(b"absent", b"0000").put(b"", b"older", 1)
    later_ms = cluster.wall_ms + 200
    for record in (cluster.record(), DeadState.of(cluster.record(), later_ms).remainder(dots)):
        assert reading.value_of(versions.merge(record, older), later_ms) == shown


@pytest.mark.parametrize("seed", range(4))
def test_through_partitions_a_value_stays_until_it_expires_or_a_writer_has_seen_it(cluster, seed):
    rng = random.Random(seed)
    reads, expiries_ms = [("none", [])], {}
    for step in range(60):
        name, choice = rng.choice(NODES), rng.random()
        if step % 20 == 5:
            cluster.command("cut", rng.choice(["cd", "ae"]))
            cluster.command("tick", "3000")
        elif choice < 0.35:
            reply = fields(cluster.ask("RW.GET k", name))
            reads.append((reply["context"], [fields(each)["value"] for each in reply["siblings"]]))
        else:
            context, seen = rng.choice(reads[-4:])
            ttl_ms = rng.choice([0, 0, 205, 60_005])
            put = f"RW.PUT k v{step} CONTEXT {context}" + f" PX {ttl_ms}" * bool(ttl_ms)
            began_ms = cluster.wall_ms
            assert "siblings" in cluster.ask(put if choice < 0.8 else f"RW.DEL k CONTEXT {context}", name)
            expiries_ms = {value: ms for value, ms in expiries_ms.items() if value not in seen}
            if choice < 0.8:
                expiries_ms[f"v{step}"] = began_ms + ttl_ms if ttl_ms else float("inf")
        if step % 20 == 19:
            for line in ("heal", "tick 3000", "settle"):
                cluster.command(*line.split())
            living = {value for value, ms in expiries_ms.items() if ms > cluster.wall_ms}
            assert set(cluster.siblings(name)) == living
            assert (cluster.shown(name) is None) == (not living)
