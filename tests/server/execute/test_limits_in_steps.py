"""A limit that Redis lacks refuses a whole step, and a full collection takes the changes that add nothing to it (R12)."""

from dataclasses import replace
from urllib.parse import quote

import pytest
from tests.server.fake import Connection, FakeNode
from tests.server.racing import Grouped, encoded, parsed

LIMITS = {"collection_bytes_max": 8_000, "key_bytes_max": 100, "value_bytes_max": 100_000}
JOB = "j" * 1_000
ABORTED = "-EXECABORT Transaction discarded because a command met a limit: "
STOPPED = "-ERR the script was stopped at a limit and has changed nothing: "
OVER_A_LIMIT = {
    "the list would": f"LPUSH {{k}}queue {JOB}",
    "the set would": f"SADD {{k}}x {JOB * 8}",
    "the hash would": f"HSET {{k}}x f {JOB * 9}",
    "the stream would": f"XADD {{k}}x * f {JOB * 8}",
    "the key has": f"SET {{k}}{JOB} v",
    "string exceeds maximum allowed size": "SETRANGE {k}x 100000 v",
    "a channel has": f"PUBLISH {JOB * 20} m",
}


def script(text, keys="{k}due"):
    return f"EVAL {quote(text)} 1 {keys}"


@pytest.fixture(params=["tagged", "grouped"])
def cluster(request):
    """A job is due, and the queue is full."""
    cluster = Grouped(request.param)
    for node in cluster.nodes:
        for each in (node, cluster.client(node).session.client.node):
            each.config = replace(each.config, **LIMITS)
    assert cluster.ask("ZADD {k}due 1 job; RPUSH {k}queue" + f" {JOB}" * 7) == 7
    return cluster


def test_no_job_is_lost_at_any_limit(cluster):
    for node in (cluster.owners[0], cluster.others[0]):
        for reason, line in OVER_A_LIMIT.items():
            transaction = f"MULTI; ZREM {{k}}due job; {line}; SET {{k}}done 1; EXEC"
            assert cluster.ask(transaction, node).startswith(ABORTED + reason)
            assert cluster.ask(f"WATCH {{k}}due; {transaction}", node).startswith(ABORTED + reason)
            for call in ("redis.call(", "redis.pcall(", "pcall(redis.call, "):
                moves = script(f"redis.call('ZREM', KEYS[1], 'job') {call}unpack(ARGV)) return 1")
                assert cluster.ask(f"{moves} {line}", node).startswith(STOPPED + reason)
            assert cluster.ask("MULTI; ZCARD {k}due; LLEN {k}queue; EXISTS {k}done {k}x; EXEC") == [1, 7, 0]


def test_the_limit_of_a_script_refuses_its_transaction(cluster):
    too_deep = script("local t = {} for i = 1, 200 do t = {t} end return t")
    assert cluster.ask(f"MULTI; ZREM {{k}}due job; {too_deep}; EXEC").startswith(ABORTED)
    assert cluster.ask("ZCARD {k}due") == 1


def test_an_error_that_redis_has_too_leaves_the_other_commands_alone(cluster):
    removed, pushed = cluster.ask("MULTI; ZREM {k}due job; INCR {k}queue; EXEC")
    assert (removed, pushed[:10], cluster.ask("ZCARD {k}due")) == (1, "-WRONGTYPE", 0)


def test_a_move_into_a_full_list_keeps_its_element(cluster):
    assert cluster.ask(f"RPUSH {{k}}x {JOB}; LMOVE {{k}}x {{k}}queue LEFT LEFT").startswith("-ERR the list would")
    assert cluster.ask("LLEN {k}x") == 1


def test_a_refused_step_sends_no_message_and_no_event(cluster):
    cluster.ask("CONFIG SET notify-keyspace-events EA")
    cluster.run()
    subscriber, heard = cluster.client(), []
    subscriber("PSUBSCRIBE *")
    subscriber.session.client.transport.write = lambda data: heard.extend(each[2] for each in parsed(data))
    assert cluster.ask(f"MULTI; ZREM {{k}}due job; PUBLISH news m; LPUSH {{k}}queue {JOB}; EXEC").startswith(ABORTED)
    cluster.ask("SET {k}done 1")
    cluster.until(lambda: heard)
    assert [channel[-4:] for channel in heard] == [":set"]


def test_refused_steps_among_others_on_one_key_undo_only_themselves(cluster):
    refused, taken = cluster.racing([f"MULTI; RPUSH k no; RPUSH k {JOB * 8}; EXEC", "RPUSH k yes"] * 4, 5)
    assert all(reply.startswith(ABORTED) for reply in refused)
    assert sorted(taken) == list(range(1, 21)) and cluster.ask("LRANGE k 0 -1") == ["yes"] * 20


def test_a_lock_stays_as_it_is(cluster):
    cluster.ask("SET k mine NX")
    assert cluster.ask("MULTI; DEL k; SETRANGE k 100000 v; EXEC").startswith(ABORTED)
    assert cluster.ask("GET k") == "mine"


def filled(addition):
    """Returns a client, and how many members fit."""
    node = FakeNode()
    node.config = replace(node.config, **LIMITS)

    def ask(line):
        return parsed(Connection(node).send(encoded(line)))[-1]

    return ask, next(count for count in range(1_000) if "the limit is" in str(ask(addition.format(count))))


@pytest.mark.parametrize(
    ("addition", "increment"), [("ZADD k 1 m{}", "ZINCRBY k 2 m{}"), ("HSET k m{} 1", "HINCRBY k m{} 2")]
)
def test_the_members_of_a_full_collection_can_change(addition, increment):
    ask, count = filled(addition)
    for total in (3, 5):
        assert {int(ask(increment.format(number))) for number in range(20)} == {total}
    assert ask(addition.format(30)) == 0
    assert all("the limit is" in ask(each.format(count)) for each in (addition, increment))


def test_a_field_of_a_full_hash_cannot_grow():
    ask, _ = filled("HSET k m{} 1")
    assert "the limit is" in ask(f"HSET k m0 {JOB}")


def test_a_full_stream_does_not_wait_for_a_whole_block_to_trim():
    ask, count = filled(f"XADD k * f {JOB}")
    assert "the limit is" in ask(f"XADD k MAXLEN ~ {count + 1} * f {JOB}")
    ids = [ask(f"XADD k MAXLEN ~ {count} * f {JOB}") for _ in range(150)]
    assert [entry[0] for entry in ask("XRANGE k - +")] == ids[-count:]
