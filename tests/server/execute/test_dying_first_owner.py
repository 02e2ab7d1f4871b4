"""R19: the clients of other nodes get the same replies as ever while the first owner of their keys dies."""

from urllib.parse import quote

import pytest
from tests.server.fake import Connection
from tests.server.racing import Grouped, encoded, parsed

POP = quote("return redis.call('LPOP', KEYS[1])")
# Each command depends on one before it, mostly by way of a key that it does not name.
POP_OTHER = quote("return redis.call('LPOP', ARGV[1])")
DECIDING = [
    ("LPOP {k}a", "1"),
    (f"EVAL {POP_OTHER} 1 {{k}}c {{k}}a", "2"),
    ("LPOP {k}a", "3"),
    ("LPOP {k}a", "4"),
    ("LMOVE {k}a {k}b LEFT RIGHT", "5"),
    ("SET {k}lock mine NX", "OK"),
    (f"EVAL {POP} 1 {{k}}b", "5"),
    ("BLPOP {k}a 1", None),
    ("LLEN {k}a", 1),
]
ORDINARY = [
    ("INCR {k}n", 1),
    ("SET {k}s v PX 100000", "OK"),
    ("HSET {k}h f v", 1),
    ("EXPIRE {k}h 100", 1),
    ("MGET {k}n {k}s", ["1", "v"]),
    ("MSET {k}x 1 {k}y 2", "OK"),
    ("DEL {k}x {k}y", 2),
    ("INCR k", 1),
    ("INCR k", 2),
    ("RPUSH {k}a 8", 8),
    ("GET {k}n", "1"),
]


def replies_while_it_dies(cluster, steps, turns, is_at_owner):
    """None if the pipeline has ended within so many turns."""
    cluster.ask("RPUSH {k}a 1 2 3 4 5 6 7")
    bucket = cluster.nodes[0].buckets.find("1" if cluster.selects else "0")
    first, *others = cluster.nodes[0].topology.serving[bucket.slot_of(b"k")]
    node = [each for each in cluster.nodes if each.id != first and (each.id in others) == is_at_owner][turns % 2]
    client = Connection(node)
    client._later = cluster.due.setdefault(node.id, [])
    client.session.receive(encoded(cluster.line(";".join([cluster.selects or "PING", *(line for line, _ in steps)]))))
    cluster.step(node)
    for _ in range(turns):
        cluster.advance()
    if len(parsed(client.output)) > len(steps):
        return None
    cluster.die(cluster.nodes.index(cluster.by_id[first]))
    cluster.until(lambda: len(parsed(client.output)) > len(steps))
    return parsed(client.output)[1:]


@pytest.mark.parametrize("kind", ["tagged", "grouped"])
def test_a_pipeline_of_pops_keeps_its_jobs_and_its_order(kind):
    turns = 0
    while replies := replies_while_it_dies(cluster := Grouped(kind, 5, turns), DECIDING, turns, is_at_owner=False):
        assert replies == [reply or [cluster.line("{k}a"), "6"] for _, reply in DECIDING], turns
        turns += 5
    assert turns > 20


def test_a_repeated_step_does_not_overtake_a_repeated_set():
    steps = [("LPOP {k}a", "1"), ("SET {k}s v", "OK"), ("GETDEL {k}s", "v")]
    assert replies_while_it_dies(Grouped("tagged"), steps, 0, is_at_owner=False) == [reply for _, reply in steps]


@pytest.mark.parametrize("kind", ["tagged", "grouped"])
@pytest.mark.parametrize("letters", ["Ex", "KEA"])
def test_key_events_cost_the_clients_of_other_owners_no_outcome(kind, letters):
    def with_subscribers(seed):
        cluster = Grouped(kind, 3, seed)
        cluster.ask(f"CONFIG SET notify-keyspace-events {letters}")
        for node in cluster.nodes:
            (subscriber := cluster.client(node))("PSUBSCRIBE __keyevent@*__:*")
            subscriber.session.client.transport.write = lambda _message: None
        return cluster

    turns = 0
    while replies := replies_while_it_dies(with_subscribers(turns), ORDINARY, turns, is_at_owner=True):
        assert replies == [reply for _, reply in ORDINARY], turns
        turns += 1
    assert turns > 10
