"""Long commands beside other clients: nobody sees a part of one, and none hides a plain SET."""

from urllib.parse import quote

import pytest
from tests.server.racing import Racing, says

from ringwise.core.consensus.racing_sets import RacingSets

APPENDS = "EVAL " + quote("for _ = 1, 1100 do redis.call('APPEND', KEYS[1], 'x') end") + " 1 k"


@pytest.mark.parametrize("count", [501, 2_500])
@pytest.mark.parametrize(
    ("add", "remove", "length"),
    [
        ("HSET k {0} {0}", "HDEL k", "HLEN k"),
        ("SADD k {0}", "SREM k", "SCARD k"),
        ("ZADD k 1 {0}", "ZREM k", "ZCARD k"),
    ],
)
def test_a_command_on_many_members_is_atomic(add, remove, length, count):
    cluster, members = Racing(5), [f"m{number}" for number in range(count)]
    command, key, each = add.split(maxsplit=2)
    lines = " ".join([command, key, *map(each.format, members)]), " ".join([remove, *members])
    history = cluster.race([says(*lines), says(*[length] * 30), says(*[length] * 30)], cluster.owners)
    assert [each.reply for each in history[:2]] == [count, count]
    assert {each.reply for each in history[2:]} <= {0, count}


class Ahead(Racing):
    def begin(self, node):
        node.begin(self.wall_ms + 2_000 * (node.member.name == "n1"), self.now_ms)


def after_a_race(seed):
    cluster = Ahead(3, seed)
    assert cluster.client(cluster.nodes[0])("SET k old") == "OK"
    cluster.run()
    history = cluster.race(
        [says(APPENDS), says(*["GET k"] * (seed % 2), "SET k new")], cluster.rng.sample(cluster.nodes, 2)
    )
    assert (history[0].reply, history[-1].reply) == (None, "OK")
    return cluster.client()("GETRANGE k 0 2")


def test_a_long_script_hides_no_set_while_a_clock_is_ahead(monkeypatch):
    assert {*map(after_a_race, range(16))} == {"new"}
    monkeypatch.setattr(RacingSets, "raise_set", lambda *_: None)
    assert "old" in map(after_a_race, range(16))


@pytest.mark.parametrize("line", ["LTRIM k 2500 -1", "LREM k 0 a"])
def test_the_removal_of_thousands_of_elements_is_atomic(line):
    cluster = Racing(5)
    assert cluster.client()("RPUSH k" + " a" * 2_500 + " b") == 2_501
    history = cluster.race([says(line), says(*["LLEN k"] * 30), says(*["LLEN k"] * 30)], cluster.owners)
    assert {each.reply for each in history[1:]} <= {2_501, 1} and cluster.client()("LRANGE k 0 -1") == ["b"]
