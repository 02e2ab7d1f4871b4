"""`ringwise autoscale` with real processes."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.cluster.conftest import Cluster, run_program, until

from ringwise.admin.autoscaling.observer import Observer
from ringwise.admin.node_client import CallError, Credentials, NodeClient


def test_a_node_comes_and_goes_with_the_load_although_the_autoscaler_is_killed(tmp_path: Path) -> None:
    """The benchmark fails if a request fails or a write is lost. It judges no rates."""
    figures, printed = run_program("checks.membership.autoscale", tmp_path / "figures.json", "--short")
    assert [nodes for _, nodes, _, _ in figures["rows"]] == [3, 3, 4, 3]
    assert figures["served"] and figures["directories"] == ["n1", "n2", "n3"]
    assert printed.index("add 1 node") < printed.index("drain n4") < printed.index("release n4")


def test_the_observer_goes_on_without_its_first_node(cluster: Cluster) -> None:
    cluster.command("put", "key", "value", "--port", str(cluster.port))
    observer = Observer(NodeClient("127.0.0.1", cluster.port, Credentials()))
    state = observer.observe()
    assert state.copies[0] == 3 and {*state.datacenters.values()} == {"default"} and not state.usage
    cluster.kill(1)
    until(lambda: observer.observe().down == ["n1"], "n1 to be down")
    until(lambda: sum(each.disk_bytes > 0 for each in observer.observe().usage.values()) == 2, "two measured nodes")
    cluster.kill(2, 3)
    with pytest.raises(CallError):
        observer.observe()
