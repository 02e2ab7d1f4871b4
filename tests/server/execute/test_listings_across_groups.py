"""R17: KEYS in a script is serializable with the agreed steps that create and delete keys meanwhile."""

from itertools import count, takewhile
from urllib.parse import quote

import pytest
from tests.server.racing import Racing, says

from ringwise.core.consensus.phantoms import PatternWatch


def script(source):
    return f"EVAL {quote(source)} 0"


COUNT = script("return #redis.call('KEYS', 'token:*')")


def counts_of_a_moving_token(seed):
    cluster = Racing(5, seed)
    cluster.client()("SET token:0 x")
    moves = says(*[f"RENAME token:{number} token:{number + 1}" for number in range(20)])
    history = cluster.race([moves, says(*[COUNT] * 6), says(*[COUNT] * 6)])
    cluster.run()
    assert not any(node.steps.acceptor.phantoms.watches for node in cluster.nodes)
    return {each.reply for each in history if each.line == COUNT}


def seats_taken(seed):
    take = "if #redis.call('KEYS', 'seat:*') >= 2 then return 0 end return redis.call('INCR', 'seat:{}')"
    return sum(each.reply for each in Racing(5, seed).race([says(script(take.format(n))) for n in range(5)]))


@pytest.mark.parametrize(("run", "right"), [(counts_of_a_moving_token, {1}), (seats_taken, 2)])
def test_a_script_sees_no_phantom(run, right, monkeypatch):
    assert [run(seed) for seed in range(3)] == [right] * 3
    monkeypatch.setattr(PatternWatch, "note", lambda *_: None)
    assert any(run(seed) != right for seed in range(12))


def test_a_script_ends_although_others_create_matching_keys_without_a_pause():
    cluster, listed = Racing(5), []

    def creates(client):
        for number in takewhile(lambda _: not listed, count()):
            assert (yield f"APPEND token:{client}:{number} x") == 1 and number < 150

    def lists():
        listed.append((yield script("return redis.call('KEYS', 'token:*')")))

    cluster.race([lists(), *map(creates, range(4))])
    for client in range(4):
        numbers = sorted(int(key.split(":")[2]) for key in listed[0] if key.startswith(f"token:{client}:"))
        assert numbers == [*range(len(numbers))] != []


def test_a_script_lists_a_linearizable_key_that_has_expired_and_that_it_holds():
    cluster = Racing(5)
    cluster.client()("SET token:a x NX PX 5; SET token:b x NX")
    end_ms = cluster.now_ms + 50
    cluster.until(lambda: cluster.now_ms > end_ms)
    assert cluster.client()(
        script("return redis.call('MGET', 'token:a', 'token:b')[2] and redis.call('KEYS', '*')")
    ) == ["token:b"]
