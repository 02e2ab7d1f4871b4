"""A reply with many members leaves in pieces, through any node. One that has to be whole is limited."""

import json

import pytest
from tests.server.fake import Connection
from tests.server.http_client import Http
from tests.server.racing import Grouped, encoded, parsed

from ringwise.core.data.collections.tree import Tree
from ringwise.server.execute import long_replies

NAMES = [f"{number:0>2000}" for number in range(150)]
PAIRS = [part for name in NAMES for part in (name, "1")]
ENTRIES = [[f"{at}-0", ["f", name]] for at, name in enumerate(NAMES, 1)]
FILL = "; ".join(
    [
        f"MULTI; HSET {{k}}h {' '.join(PAIRS)}; SADD {{k}}s {' '.join(NAMES)}; ZADD {{k}}z {' '.join(PAIRS[::-1])}",
        f"RPUSH {{k}}l {' '.join(NAMES)}",
        *(f"XADD {{k}}x {id_} f {name}" for id_, (_, name) in ENTRIES),
        "EXEC",
    ]
)
REPLIES = {
    "HGETALL {k}h": PAIRS,
    "HKEYS {k}h": NAMES,
    "HVALS {k}h": ["1"] * 150,
    "SMEMBERS {k}s": NAMES,
    "LRANGE {k}l 0 -1": NAMES,
    "ZRANGE {k}z 0 -1 WITHSCORES": PAIRS,
    "ZREVRANGEBYSCORE {k}z 1 1 LIMIT 3 140": NAMES[::-1][3:143],
    "XRANGE {k}x - +": ENTRIES,
    "XREVRANGE {k}x + - COUNT 99": ENTRIES[::-1][:99],
    "XREAD BLOCK 0 STREAMS {k}x {k}x 0 149": [["{k}x", ENTRIES], ["{k}x", ENTRIES[-1:]]],
    "XREAD STREAMS {k}x {k}y 1 0": [["{k}x", ENTRIES[1:]]],
}


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(long_replies, "PIECE_ELEMENTS", 40)


def filled(kind="tagged"):
    """The cluster, the first owner, and a node without a copy."""
    cluster = Grouped(kind, 4)
    cluster.client()(FILL)
    cluster.until(lambda: not any(each.peers.has_pending(each.peers.last_id) for each in cluster.nodes))
    node = cluster.nodes[0]
    owners = node.topology.serving[node.select("1" if cluster.selects else "0").bucket.slot_of(b"k")]
    return cluster, cluster.by_id[owners[0]], next(each for each in cluster.nodes if each.id not in owners)


def begin(cluster, node, line):
    """Returns the client and its pieces, when the first one has come."""
    client, pieces = cluster.client(node), []
    client.session.client.transport.write = pieces.append
    client._later.append(lambda: client.session.receive(encoded(line + "; PING")))
    cluster.until(lambda: pieces)
    return client, pieces


def end(cluster, pieces):
    cluster.until(lambda: pieces[-1].endswith(b"+PONG\r\n"))
    return parsed(b"".join(pieces))[:-1]


@pytest.mark.parametrize("kind", ["tagged", "grouped"])
def test_it_comes_in_pieces_and_is_the_same_in_transactions(kind):
    cluster, *nodes = filled(kind)
    for node in nodes:
        for line, expected in REPLIES.items():
            _, pieces = begin(cluster, node, line)
            (reply,) = end(cluster, pieces)
            assert (sorted(reply) == sorted(expected)) if line[0] in "HS" else (reply == expected), line
            assert max(map(len, pieces)) < 100_000, line
        for second in ("LLEN {k}l", "DEL {k}none", "DEL other"):
            assert cluster.client(node)(f"MULTI; LRANGE {{k}}l 0 -1; {second}; EXEC")[0] == NAMES
        assert cluster.client(node)("EVAL return#redis.call('hgetall',KEYS[1]) 1 {k}h") == 300
        assert set(cluster.client(node)("ZRANDMEMBER {k}z -1001 WITHSCORES")[1::2]) == {"1"}
        assert json.loads(cluster.client(node)("RW.GET {k}l")[1][0][1]) == NAMES
    assert not any(node.kept_replies.kept for node in cluster.nodes)


def test_resp3_gets_maps_and_pairs():
    cluster, _, other = filled()
    _, pieces = begin(cluster, other, "HELLO 3; HGETALL {k}h; ZRANGE {k}z 0 -1 WITHSCORES")
    assert end(cluster, pieces)[1:] == [dict.fromkeys(NAMES, "1"), [[name, 1.0] for name in NAMES]]


@pytest.mark.parametrize("ending", ["reads on", "leaves", "loses the owner"])
def test_the_owner_keeps_the_state_while_a_slow_client_wants_it(ending):
    cluster, owner, other = filled()
    client, pieces = begin(cluster, other, "LRANGE {k}l 0 -1")
    client.session.pause_writing()
    assert cluster.ask("DEL {k}l", other) == 1
    if ending == "leaves":
        client.session.closed()
    for _ in range(40):
        cluster.pass_time(300)
    assert len(pieces) == 1 and bool(owner.kept_replies.kept) == (ending != "leaves")
    client.session.resume_writing()
    if ending == "reads on":
        assert end(cluster, pieces) == [NAMES]
    elif ending == "loses the owner":
        cluster.split(owner)
        cluster.until(lambda: client.is_closed)
        assert len(pieces) == 1


def test_a_reply_that_has_to_be_whole_is_refused_before_it_is_read(monkeypatch):
    cluster, *nodes = filled()
    monkeypatch.setattr(long_replies, "REPLY_BYTES_MAX", 200_000)
    leaf_at, leaves = Tree.leaf_at, []
    monkeypatch.setattr(Tree, "leaf_at", lambda *given: leaves.append(1) or leaf_at(*given))
    for node in nodes:
        for line in (
            "RW.GET {k}l",
            "RW.XDUMP {k}x",
            "SRANDMEMBER {k}s 140",
            "XINFO STREAM {k}x FULL COUNT 0",
            "MULTI; SMEMBERS {k}s; DEL {k}s; EXEC",
            "MULTI; HVALS {k}h; HLEN {k}h; EXEC",
            "MULTI; ZRANGE {k}z 0 -1; GET other; EXEC",
            "EVAL return#redis.call('xrange',KEYS[1],'-','+') 1 {k}x",
        ):
            leaves.clear()
            assert " 200000 " in str(cluster.ask(line, node)) and len(leaves) < 10, line
        assert " 200000 " in cluster.ask("MULTI; LRANGE {k}l 1 -1; GET other; EXEC", node)
        assert cluster.ask("MULTI; LRANGE {k}l 0 79; GET other; EXEC", node)[0] == NAMES[:80]
        assert 0 < len(cluster.ask("SSCAN {k}s 0 COUNT 999", node)[1]) < 10
        assert len(cluster.ask("SMEMBERS {k}s", node)) == 150


def test_http_lists_a_large_collection_without_its_pages(monkeypatch):
    http = Http()
    Connection(http.node).run("RPUSH", "k", *NAMES)
    answer = http("GET", "/api/v1/kv/k")
    assert (found := json.loads(answer.body))["value"] == NAMES
    monkeypatch.delattr(Tree, "runs")
    monkeypatch.setattr(long_replies, "REPLY_BYTES_MAX", 200_000)
    assert json.loads(http("GET", "/api/v1/kv").body)["keys"][0]["version"] == found["version"]
    assert http("GET", "/api/v1/kv/k").status == 413
    assert http("DELETE", "/api/v1/kv/k", If_Match=answer.headers["ETag"]).status == 204
