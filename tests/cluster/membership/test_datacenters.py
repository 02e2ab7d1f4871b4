"""Six real nodes in two data centres."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import redis
from tests.cluster.conftest import Cluster, run_program

from ringwise import Client


def test_an_outage_and_a_cut_lose_nothing(tmp_path: Path) -> None:
    figures, _ = run_program("bench.datacenters", tmp_path / "figures.json", "--short")
    assert 1 < figures["a write crosses once"]["crossings"] <= 1.5  # It is 3 without a relay.
    assert figures["a write crosses once"]["ms of one write at each_quorum"] >= 80
    assert figures["the network is cut"]["acknowledged writes"] > 0


def test_clients_need_only_their_own_data_centre(tmp_path: Path) -> None:
    with Cluster(tmp_path, "--datacenters", "2", nodes=6) as cluster:
        us = cluster.port + 3
        with cluster.client(4) as plain, redis.RedisCluster("127.0.0.1", us) as routed:
            assert {node.port for node in routed.get_nodes()} == {us + 3000 + number for number in range(3)}
            plain.set("first", 1)
            assert (plain.wait(1, 0), plain.wait(5, 0)) == (1, 5)
            with Client([f"127.0.0.1:{us}"], spread_reads=True) as client, cluster.client(1) as far:
                assert all(client.get("first") for _ in range(600))
                assert "first" not in str(far.execute_command("RW.HOT"))
            cluster.kill(1, 2, 3)
            for number in range(50):
                routed.hset(f"hash:{number}", "field", "value")
            assert len(list(routed.scan_iter("hash:*"))) == len(plain.keys("hash:*")) == 50
            with pytest.raises(redis.ResponseError, match="NOQUORUM"):
                plain.set("lock", 1, nx=True)
            assert plain.set("lock", 1)
        with Client([f"127.0.0.1:{us}"]) as client:
            assert client.counter("visits").increment(2) == 2
        assert "ringwise remove --datacenter eu" in cluster.command("status", "--port", str(us), code=3)
        cluster.command("ring", "--port", str(us))
        explained = cluster.command("explain", "first", "--port", str(us))
        assert re.search(r"GET at local_quorum: .?1", explained) and "GET at quorum: refused" in explained
