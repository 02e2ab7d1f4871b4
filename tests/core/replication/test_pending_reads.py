"""R21: once a part of a transaction has been seen, a later read of a majority sees the rest."""

import pytest
from tests.core.replacing import FAST
from tests.core.transactions.bank import Bank
from tests.core.transcript import Scene
from tests.server.racing import Racing, says, script

from ringwise.core.local.pending_rows import PendingRows


def torn_reads(nodes, keys, level, seeds):
    for seed in seeds:
        cluster, torn = Racing(nodes, seed), []
        writers = cluster.start([says(*["MULTI; INCR {}; INCR {}; EXEC".format(*keys)] * 8)])

        def reader(order, cluster=cluster, writers=writers, torn=torn):
            seen = 0
            while cluster.busy.intersection(writers):
                for key in order:
                    count = int((yield f"RW.AT {level} GET {key}") or 0)
                    torn += [(key, seen, count)] * (count < seen)
                    seen = count

        cluster.race(reader(keys if at % 2 else keys[::-1]) for at in range(nodes))
        yield from torn


@pytest.mark.parametrize("level", ["strong", "quorum"])
@pytest.mark.parametrize("keys", [("x", "y"), ("{k}x", "{k}y")])
@pytest.mark.parametrize("nodes", [3, 7])
def test_a_reader_never_falls_behind_what_it_has_seen(nodes, keys, level):
    assert [*torn_reads(nodes, keys, level, range(2))] == []


def test_it_does_if_owners_keep_quiet_about_pending_changes(monkeypatch):
    monkeypatch.setattr(PendingRows, "has", lambda *_: False)
    assert any(torn_reads(7, ("x", "y"), "strong", range(10)))


COPY = "local value = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[2], value) return value"


@pytest.mark.parametrize("write", ["SET", "GETSET"])
def test_the_holder_makes_readers_wait_before_its_voter_has_answered(write):
    scene = Scene(3, FAST)
    lines = (
        "a> MSET k old j none",
        "hold a>b",
        f"b> {script(COPY, 'k', 'j')}",
        f"a> RW.AT strong {write} k new",
        "tick 40",
    )
    assert len([each for line in lines for each in scene.command(*line.split())]) == 2
    assert scene.command("b>", "RW.AT strong GET j") + scene.command("tick", 40) == []
    assert scene.command("deliver") + scene.command("tick", 200) in (
        ["b< none", "b< new"],
        ["b< old"] * 2,
        ["b< new"] * 2,
    )


def test_an_intent_guards_the_keys_of_its_group_that_were_only_read():
    bank = Bank()
    bank.command("a>", "SET {k}r old")
    coordinator = bank.lock_only_k(script("redis.call('INCR', KEYS[3]) " + COPY, "{k}r", bank.other, "k"))
    assert bank.command("a>", "RW.AT strong SET {k}r new") == []
    assert {*bank.command("deliver")} == {"a< OK", f"{coordinator}< old"}


@pytest.mark.parametrize("level", ["strong", "quorum"])
@pytest.mark.parametrize(("change", "count"), [("INCR", 2), ("DEL", 0)])
def test_a_listing_shows_no_half(change, count, level):
    bank = Bank()
    keys, coordinator = ["{k}n", f"{{{bank.other}}}n"], bank.roles["the coordinator"]
    bank.command("a>", "; ".join(f"INCR {key}" for key in keys) if count == 0 else "PING")
    bank.send(coordinator, f"MULTI; {change} {keys[0]}; {change} {keys[1]}; EXEC")
    while not any(bank.node(name).steps.acceptor.pending_slots() for name in "abc"):
        bank.hop()
    bank.command("hold", f"{coordinator}>{bank.other_owners}")
    assert bank.command("a>", "EXISTS", keys[0]) == [f"a< {count // 2}"]
    output = bank.command("a>", f"RW.AT {level} KEYS *n") + bank.command("deliver")
    assert len(output) == 2 and "".join(output).count("}n") == count
