"""What the ledger lets a read show."""

import pytest
import redis
from harness.ledger import Key, Ledger, NotingClient
from harness.servers import BenchmarkError


def test_a_key_allows_what_was_acknowledged_and_what_may_have_come_after() -> None:
    key = Key()
    assert key.allows(None) and not key.allows("1")
    key.doubt("1", 1.0)
    assert key.allows(None) and key.allows("1")
    key.acknowledge("2", 2.0)
    assert key.allows("2") and not key.allows("1") and not key.allows(None)
    key.acknowledge(None, 3.0)
    assert key.allows(None) and not key.allows("2")


def test_an_appended_key_has_every_acknowledged_token_once_and_perhaps_those_in_doubt() -> None:
    key = Key(appended=True)
    key.acknowledge("1,", 1.0)
    key.doubt("2,", 2.0)
    key.acknowledge("3,", 3.0)
    assert key.allows("1,3,") and key.allows("1,2,3,") and key.allows("1,3,2,")
    for wrong in ("1,", "3,1,", "1,1,3,", "1,2,2,3,", "1,3,4,", None):
        assert not key.allows(wrong)


class Scripted:
    """A client that gives these replies, and raises those that are errors."""

    def __init__(self, *replies):
        self._replies = iter(replies)

    def execute_command(self, *_):
        if isinstance(reply := next(self._replies), Exception):
            raise reply
        return reply


@pytest.mark.parametrize(
    ("error", "may_be_applied"),
    [
        (redis.ResponseError("UNKNOWN the owner is silent"), True),
        (redis.TimeoutError("Timeout reading from socket"), True),
        (redis.ResponseError("NOQUORUM 1 of 2"), False),
        (redis.ConnectionError("Error 111 connecting to 127.0.0.1:1"), False),
    ],
)
def test_a_failed_write_may_be_seen_only_if_its_outcome_is_unknown(error, may_be_applied):
    ledger = Ledger()
    client = NotingClient(ledger, Scripted(error, "new", error))
    assert not client.write("write", "new", "SET", "k", "new")
    client.read("k")
    client.increment("n")
    assert (not ledger.wrong) == ledger.counters["n"].allows("1") == may_be_applied
    assert len(ledger.failed()) == 2


def test_a_node_that_keeps_refusing_reads_fails_the_check():
    ledger, refusal = Ledger(members={("HMGET", "h"): {"f": Key(acknowledged="1")}}), redis.ResponseError("NOQUORUM")
    assert not ledger.lost(Scripted(refusal, ["1"]), patience_s=60)
    with pytest.raises(BenchmarkError, match="NOQUORUM"):
        ledger.lost(Scripted(refusal, ["1"]))
