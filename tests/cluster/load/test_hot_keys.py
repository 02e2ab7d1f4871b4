"""A hot key on real nodes: every node serves its reads, and reports it."""

from __future__ import annotations

import json
import re
from urllib.request import urlopen

from tests.cluster.conftest import Cluster

from ringwise import Client


def test_reads_of_a_hot_key_reach_all_nodes_and_each_reports_it(cluster: Cluster) -> None:
    with Client(f"127.0.0.1:{cluster.port}", spread_reads=True, timeout=30) as client:
        client.put("celebrity", "news")
        for node in (1, 2, 3):
            assert all(client.get("celebrity") for _ in range(1500))
            with cluster.client(node) as redis:
                assert redis.info("ringwise")["hottest_key_percent"] > 30
            with urlopen(f"http://127.0.0.1:{cluster.port + 999 + node}/metrics") as page:
                (share,) = re.findall(rb"^ringwise_hottest_key_share_ratio (.*)", page.read(), re.MULTILINE)
            assert float(share) > 0.3
    with cluster.client(1) as redis:
        pipeline = redis.pipeline(transaction=False)
        for _ in range(10_000):
            pipeline.get("celebrity")
        pipeline.execute()
        assert redis.info("ringwise")["hot_key0"]["key"] == "celebrity"
    with urlopen(f"http://127.0.0.1:{cluster.port + 1000}/metrics") as page:
        assert b'ringwise_hot_key_share_ratio{bucket="0",key="celebrity",kind="reads"}' in page.read()
    hottest = json.loads(cluster.command("hot", "--json", "--port", str(cluster.port)))[0]
    assert (hottest["key"], hottest["kind"]) == ("celebrity", "reads")
