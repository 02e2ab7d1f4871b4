"""The autoscaler with the official client of Kubernetes, against a scripted API server and a scripted cluster."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
from kubernetes import client

from ringwise.admin.autoscaling.autoscaler import Autoscaler
from ringwise.admin.autoscaling.observer import Observation
from ringwise.admin.autoscaling.policy import Limits, Policy, Resources
from ringwise.admin.autoscaling.stateful_set import StatefulSetProvider
from ringwise.runtime.settings import StartError

SET = "/apis/apps/v1/namespaces/shop/statefulsets/kv"
CLAIMS = "/api/v1/namespaces/shop/persistentvolumeclaims/"
PODS = [f"kv-{number}" for number in range(4)]
BUSY = dict.fromkeys(PODS, Resources(85, 0, 0))


class World:
    """A StatefulSet of four pods, and the idle cluster that they run."""

    api: client.ApiClient

    def __init__(self) -> None:
        self.replicas, self.version = 4, 1
        self.annotations: dict[str, str] = {}
        self.claims = {f"data-{pod}" for pod in PODS}
        self.requests_left = 1000  # then the API server fails
        self.leaving: list[str] = []
        usage = dict.fromkeys(PODS, Resources(0, 0, 0))
        self.state = Observation("c", 7, False, [3, {"eu": 2, "us": 5}], PODS, [], dict.fromkeys(PODS, "eu"), usage)

    def answer(self, method: str, path: str, body: Any) -> tuple[int, object]:
        self.requests_left -= 1
        if self.requests_left < 0:
            return 500, {"message": "etcd is down"}
        if (claim := path.removeprefix(CLAIMS)) in self.claims:
            if method == "DELETE":
                self.claims.remove(claim)
            return 200, {"metadata": {"name": claim}}
        if path != SET:
            return 404, {"message": "not found"}
        if method == "PATCH":
            if body["metadata"]["resourceVersion"] != str(self.version):
                return 409, {"message": "the object has been modified"}
            merged = self.annotations | body["metadata"]["annotations"]
            self.annotations = {name: value for name, value in merged.items() if value is not None}
            self.replicas, self.version = body["spec"]["replicas"], self.version + 1
        templates = [{"metadata": {"name": "data"}}]
        return 200, {
            "metadata": {"resourceVersion": str(self.version), "annotations": self.annotations},
            "spec": {"replicas": self.replicas, "selector": {}, "template": {}, "volumeClaimTemplates": templates},
        }

    def observe(self) -> Observation:
        return self.state

    def leave(self, name: str) -> None:
        assert self.annotations, "the note comes first"
        self.leaving.append(name)
        self.update(changing=True)

    leave_machine = leave

    def update(self, **changes: Any) -> None:
        self.state = replace(self.state, **changes)

    def end_drain(self) -> None:
        self.update(changing=False, epoch=9, members=PODS[:3])

    def run_round(self, **options: Any) -> str:
        """Each round has a new autoscaler, as after a crash."""
        policy = Policy(Limits(3, 12, Resources(100, 1, 1), 0, 0, 0), 0)
        return str(Autoscaler(self, StatefulSetProvider(self.api, "shop", "kv"), policy, **options).run_round(0))


@pytest.fixture
def world() -> Iterator[World]:
    world = World()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
            status, reply = world.answer(self.command, self.path, body)
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode())

        do_PATCH = do_DELETE = do_GET  # noqa: N815

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        world.api = client.ApiClient(client.Configuration(host=f"http://127.0.0.1:{server.server_port}"))
        yield world
        server.shutdown()


def test_pods_are_added_once(world: World) -> None:
    world.update(usage=BUSY)
    assert world.run_round().startswith("add 2 nodes")
    assert world.run_round() == "wait: these nodes have not joined yet: kv-4, kv-5"
    assert world.replicas == 6


def test_a_pod_that_healing_has_given_up_stops_growth_only_for_the_delay(world: World) -> None:
    world.update(usage=BUSY, members=PODS[1:], heal_after_s=600)
    policy = Policy(Limits(3, 12, Resources(100, 1, 1), 0, 0, 0), 0)
    autoscaler = Autoscaler(world, StatefulSetProvider(world.api, "shop", "kv"), policy)
    for now_s in (0, 599):
        assert str(autoscaler.run_round(now_s)) == "wait: these nodes have not joined yet: kv-0"
    assert autoscaler.run_round(600).action.startswith("add")
    assert autoscaler.run_round(601).action == "wait"


def test_a_fourth_pod_in_three_zones_does_not_hide_the_load_of_two_others(world: World) -> None:
    halved = dict.fromkeys((PODS[0], PODS[3]), Resources(43, 0, 0))
    world.update(usage=BUSY | halved, racks=dict(zip(PODS, "abca", strict=True)))
    assert world.run_round().startswith("add 2 nodes")


def test_no_pod_gets_an_old_volume(world: World) -> None:
    world.update(usage=BUSY)
    world.claims.add("data-kv-4")
    assert "data-kv-4 still exists" in world.run_round() and world.replicas == 4


@pytest.mark.parametrize("requests", range(5))
def test_a_pod_is_drained_before_it_stops_wherever_the_autoscaler_fails(world: World, requests: int) -> None:
    assert world.run_round().startswith("drain kv-3")
    assert "under way" in world.run_round()
    assert (world.leaving, world.replicas, len(world.claims)) == (["kv-3"], 4, 4)
    world.end_drain()
    world.requests_left = requests
    assert world.run_round() == "wait: Kubernetes answers 500: etcd is down"
    world.requests_left = 1000
    assert world.run_round().startswith("release kv-3")
    assert (world.replicas, world.annotations, world.claims) == (3, {}, {f"data-{pod}" for pod in PODS[:3]})
    assert "--min is 3" in world.run_round()


@pytest.mark.parametrize("doubt", [{"cluster": "other"}, {"epoch": 6}, {"members": PODS}, {"changing": True}])
def test_a_volume_stays_unless_its_node_has_certainly_left(world: World, doubt: dict[str, object]) -> None:
    world.run_round()
    world.end_drain()
    world.update(**doubt)
    world.run_round()
    assert (world.replicas, len(world.claims)) == (4, 4)


@pytest.mark.parametrize("late", [{"n7": "elsewhere"}, {"n9": "kv-3.kv-nodes"}], ids=["moved", "joined again"])
def test_the_processes_of_a_pod_leave_together_and_its_volume_stays_while_it_has_any(world: World, late: dict) -> None:
    def run_on(machines: dict[str, str], requests: int = 0, **more: Any) -> str:
        usage = dict.fromkeys(machines, Resources(requests, 0, 0))
        world.update(members=[*machines], machines=machines, usage=usage, datacenters=dict.fromkeys(machines, "eu"))
        world.update(**more)
        return world.run_round()

    staying = {f"n{number}": f"kv-{number // 2}.kv-nodes" for number in range(6)}
    everybody = staying | dict.fromkeys(("n6", "n7"), "kv-3.kv-nodes")
    assert (
        run_on(everybody, 60) == "wait: the cluster has the right size (4 nodes use 60% of their capacity for requests)"
    )
    assert run_on(everybody).startswith("drain kv-3") and world.leaving == ["kv-3.kv-nodes"]
    assert run_on(staying | late, 60, changing=False, epoch=9).startswith("wait") and len(world.claims) == 4
    assert run_on(staying).startswith("release kv-3")
    assert (world.replicas, world.claims) == (3, {f"data-{pod}" for pod in PODS[:3]})


def test_changes_by_hand_are_not_overwritten(world: World) -> None:
    provider = StatefulSetProvider(world.api, "shop", "kv")
    provider.inventory()
    world.run_round()
    with pytest.raises(StartError, match="409"):
        provider.add(1)
    world.end_drain()
    world.replicas = 5
    assert "not the last pod" in world.run_round() and world.replicas == 5


def test_a_dry_run_changes_nothing(world: World) -> None:
    assert world.run_round(dry_run=True).startswith("would drain kv-3: the load would be below 50%")
    assert world.version == 1 and not world.leaving
    idle = world.state.usage
    world.update(usage=BUSY)
    assert world.run_round(dry_run=True).startswith("would add 2 nodes")
    world.update(usage=idle)
    world.run_round()
    world.end_drain()
    assert world.run_round(dry_run=True).startswith("would release kv-3")
    assert (world.replicas, len(world.claims)) == (4, 4)


def test_only_the_named_data_centre_counts(world: World) -> None:
    state = world.state
    world.update(members=[*PODS, "far"], down=["far"], datacenters=state.datacenters | {"far": "us"})
    assert "does not run these members: far" in world.run_round(datacenter="us")
    assert "while a member is down (far)" in world.run_round(datacenter="eu")
    world.update(down=[], usage=state.usage | {"far": Resources(999, 0, 0)})
    assert "name one with --datacenter" in world.run_round()
    assert "has the data centres eu, us" in world.run_round(datacenter="asia")
    world.update(copies=[3, {"eu": 4}])
    assert "keys have 4 copies" in world.run_round(datacenter="eu")
    world.update(copies=state.copies)
    assert world.run_round(datacenter="eu").startswith("drain kv-3")
