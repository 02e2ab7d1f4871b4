"""A long reply leaves in pieces, while its client reads, and nothing comes between them."""

import random
import tracemalloc

import pytest
from tests.server.fake import Connection, FakeNode
from tests.server.racing import Grouped, encoded, parsed

from ringwise.server.execute.plan import READS_AT_ONCE
from ringwise.wire.replies import PIECE_BYTES, Pieces, encode

VALUE = "0123456789" * 100_000


@pytest.fixture
def connection():
    connection = Connection(FakeNode())
    connection.run("SET", "k", VALUE)
    return connection


def amid_a_reply(connection, line):
    """The client stops reading after the first bytes of the value. Returns what it has got."""
    connection.session.receive(encoded(line))
    while b"0123" not in connection.output:
        connection.node.end_turn()
        connection._later.pop(0)()
    connection.session.pause_writing()
    return connection.settle()


@pytest.mark.parametrize("seed", range(10))
def test_the_pieces_are_short_and_make_the_same_array(seed):
    rng, protocol = random.Random(seed), 2 + seed % 2
    choices = [None, b"", b"abc", *(rng.randbytes(PIECE_BYTES + more) for more in (-9, 0, 1, 3 * PIECE_BYTES))]
    strings = rng.choices(choices, [seed**3] * 3 + [1] * 4, k=4 * seed**3)
    pieces = list(Pieces.of_strings(len(strings), strings, protocol).left)
    assert b"".join(pieces) == encode(strings, protocol)
    assert all(0 < len(piece) < 2.1 * PIECE_BYTES for piece in pieces)


def test_ten_replies_of_30_mb_take_the_memory_of_a_few_values(connection):
    sizes = []
    connection.session.client.transport.write = lambda data: sizes.append(len(data))
    tracemalloc.start()
    try:
        connection.send(encoded("MGET" + " k" * 30) * 10)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert sum(sizes) == 10 * len(encode([VALUE] * 30, 2))
    assert max(sizes) <= PIECE_BYTES and peak < 5_000_000


def test_a_reply_waits_for_its_client_and_keeps_its_values_and_its_place(connection):
    connection.run("SET", "brief", "v", "PX", "10")
    first = amid_a_reply(connection, "PING; MGET k absent k brief; ECHO next; SET k own; GET k; QUIT")
    assert len(first) < 2 * PIECE_BYTES
    Connection(connection.node).run("SET", "k", "other")
    connection.node.now.wall_ms += 1_000
    connection.session.resume_writing()
    assert parsed(first + connection.settle()) == ["PONG", [VALUE, None, VALUE, "v"], "next", "OK", "own", "OK"]
    assert connection.is_closed


@pytest.mark.parametrize("behind", ["", "; BLPOP empty 0"])
def test_no_message_comes_between_the_pieces(connection, behind):
    first = amid_a_reply(connection, "MGET k k" + behind)
    connection.session.client.replies.push(b"+message\r\n")
    connection.session.resume_writing()
    assert parsed(first + connection.settle()) == [[VALUE, VALUE], "message"]


def test_a_skipped_reply_stays_unsent(connection):
    assert connection.send(encoded("CLIENT REPLY SKIP; MGET k k; PING")) == b"+PONG\r\n"


def test_the_slow_log_has_it_once(connection):
    connection.run("CONFIG", "SET", "slowlog-log-slower-than", "0")
    connection.session.client.clients.slow_log.next_turn(0)
    connection.run("MGET", "k", "k")
    assert connection.run("SLOWLOG", "GET").count(b"MGET") == 1


def test_very_many_keys_are_read_in_parts():
    connection = Connection(FakeNode(delay=True))
    connection.send(encoded("MGET " + " ".join(map(str, range(2_500))) + "; SET 2499 later"))
    assert len(connection.node.waiting) == READS_AT_ONCE
    assert parsed(connection.finish()) == [[None] * 2_500, "OK"]


@pytest.mark.parametrize("kind", ["tagged", "grouped"])
def test_it_is_the_same_in_steps_and_transactions(kind):
    cluster = Grouped(kind)
    cluster.ask(f"SET {{k}}a {VALUE} EX 1000")
    for node in (cluster.owners[0], cluster.others[0]):
        for other in ("{k}b", "b"):
            line, values = f"MGET {{k}}a {other} {{k}}a {{k}}a", [VALUE, None, VALUE, VALUE]
            assert cluster.ask(line, node) == values
            assert cluster.ask(f"MULTI; {line}; DEL {{k}}b; EXEC", node) == [values, 0]
        assert cluster.ask("EVAL return#redis.call('mget',KEYS[1])[1] 1 {k}a", node) == len(VALUE)
