"""`python -m checks.load.hostile` in small; and its ledger finds whatever is missing or wrong."""

from __future__ import annotations

from pathlib import Path

from harness.ledger import Increments, Key, Ledger
from tests.cluster.conftest import Cluster, run_program


def test_more_clients_than_files_are_refused_and_cost_the_others_nothing(tmp_path: Path) -> None:
    """Bounds of time are none here: it judges errors, what is lost, and whether each node survives."""
    options = ["--quick", "--scenes", "connections", "--seconds", "2", "--slowest-max-ms", "0"]
    told, _ = run_program("checks.load.hostile", tmp_path / "figures.json", *options)
    (result,) = told["results"]
    assert result["failures"] == result["lost"] == []
    assert result["errors"] == result["bystander_errors"] == {}
    assert result["refusals"] and result["kept"] > 100


def test_the_ledger_finds_every_sort_of_loss(shared: Cluster) -> None:
    ledger = Ledger(value_bytes=10)
    ledger.key("ledger:k").acknowledge("1.", 1.0)
    for reader, key, name, value in (
        ("HMGET", "ledger:h", "f", "1"),
        ("SMISMEMBER", "ledger:s", "m", "1"),
        ("ZMSCORE", "ledger:z", "m", "5"),
    ):
        ledger.members[reader, key] = {name: Key(acknowledged=value, written_s=1.0)}
    with shared.client(1) as client, shared.client(2) as other:
        client.set("ledger:k", "1.xxxxxxxx")
        client.hset("ledger:h", "f", "1")
        client.sadd("ledger:s", "m")
        client.zadd("ledger:z", {"m": 5})
        assert not ledger.lost(other)
        client.set("ledger:k", "1.xx")
        client.hset("ledger:h", "f", "0")
        client.srem("ledger:s", "m")
        client.zadd("ledger:z", {"m": 4})
        assert len(ledger.lost(other)) == 4
        client.delete("ledger:k", "ledger:h", "ledger:s", "ledger:z")
        assert len(ledger.lost(other)) == 4
        counted = Ledger(counters={"ledger:n": Increments(acknowledged=1)})
        assert counted.lost(other) and client.incr("ledger:n") and not counted.lost(other)
    assert ledger.acknowledged() == 4
