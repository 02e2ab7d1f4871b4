"""The real kube-scheduler places the pods of the Helm chart, while zones fail, lack machines or have tainted ones.

    python -m checks.deploy.chart_zones [--only CASE,…] [--ways WAY,…] [--chart DIRECTORY] [--logs DIRECTORY]

It needs root, scripts/deploy-tools and the history of this clone. No container runs: machines and volumes are objects of the
API, and a pod is ready as soon as it has a live machine. Each volume belongs to a zone, as the disks of a cloud do.

Each case runs by `helm upgrade`, and by `helm template`, which renders the chart without the cluster, as for Argo CD.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import Any

from harness.kube import ZONE_LABEL, ControlPlane
from harness.machines import ROOT, Site, check
from harness.servers import BenchmarkError, run_to_the_end, until

CHART = "deploy/helm/ringwise"
EARLIER_RELEASE = "c63fd7a3"  # The chart of 0.8.0 compared the numbers of all pods in the zones.
PATIENCE_S, POLL_S = 60.0, 0.2
VOLUMES_IN_A_ZONE = 9
UNREACHABLE = [{"key": "node.kubernetes.io/unreachable", "effect": effect} for effect in ("NoSchedule", "NoExecute")]
CORDONED = [{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]
DEDICATED = [{"key": "gpu", "effect": "NoSchedule"}]
WAYS = "upgrade", "template"
EVEN = {"a": 2, "b": 2, "c": 2}


class Region:
    """A namespace with the release `ringwise`, and machines and volumes that only this release uses."""

    def __init__(self, plane: ControlPlane, name: str, directory: Path, chart: Path, *, by_template: bool) -> None:
        self.by_template = by_template
        self._plane, self._name, self._directory, self._chart = plane, name, directory, chart
        self._pods = f"/api/v1/namespaces/{name}/pods"
        self._set = f"/apis/apps/v1/namespaces/{name}/statefulsets/ringwise"
        self._machines: dict[str, list[str]] = {}  # by zone
        self._dead: set[str] = set()
        plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
        disks = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        plane.call("POST", "/apis/storage.k8s.io/v1/storageclasses", {"metadata": {"name": name}, **disks})

    def add_machines(self, zones: str, count: int = 3, cores: int = 4) -> None:
        """Adds so many machines to each of the zones, whose names are letters."""
        for zone in zones:
            if zone not in self._machines:
                self._add_volumes(zone, ZONE_LABEL, zone)
            machines = self._machines.setdefault(zone, [])
            for _ in range(count):
                name = f"{self._name}-{zone}{len(machines)}"
                self._add_machine(name, {ZONE_LABEL: zone}, cores)
                machines.append(name)

    def add_machine_without_zone(self) -> None:
        name = f"{self._name}-nowhere"
        self._add_machine(name, {}, cores=4)
        self._add_volumes("nowhere", "kubernetes.io/hostname", name)

    def taint(self, zone: str, taints: list[dict[str, str]]) -> None:
        for name in self._machines[zone]:
            self._set_taints(name, taints)

    def fail(self, zone: str) -> None:
        """Does what the controller of nodes does after five minutes. The pods stay, because no kubelet confirms their end."""
        self._dead.add(zone)
        self.taint(zone, UNREACHABLE)
        for pod in self.pods_in(zone):
            self._plane.call("DELETE", f"{self._pods}/{pod}")

    def mend(self, zone: str) -> None:
        self._dead.remove(zone)
        self.taint(zone, [])

    def apply(self, replicas: int, *, chart: Path | None = None, **zones: object) -> None:
        """Installs or upgrades the release."""
        values = {
            "replicas": replicas,
            "nodeSelector": {"region": self._name},
            "storage": {"className": self._name},
            "zones": {"enabled": True, "podsHaveLabel": True, **zones},
        }
        file = self._directory / "values.json"
        file.write_text(json.dumps(values))
        chart, options = chart or self._chart, ("--namespace", self._name, "--values", file)
        if self.by_template:
            chart = self._chart_of(self._plane.helm("template", "ringwise", chart, *options))
        self._plane.helm("upgrade", "--install", "ringwise", chart, *options)

    def earlier_chart(self) -> Path:
        archive = subprocess.run(["git", "archive", EARLIER_RELEASE, CHART], cwd=ROOT, capture_output=True, check=True)
        subprocess.run(["tar", "-x", "-C", self._directory], input=archive.stdout, check=True)
        return self._directory / CHART

    def tie(self, zones: str) -> None:
        """Gives the pods their volumes in these zones, as an earlier run of the scheduler may have done."""
        for number, zone in enumerate(zones):
            spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
            spec |= {"storageClassName": self._name, "volumeName": f"{self._name}-{zone}{number}"}
            claim = {"metadata": {"name": f"data-ringwise-{number}"}, "spec": spec}
            self._plane.call("POST", f"/api/v1/namespaces/{self._name}/persistentvolumeclaims", claim)

    def pods_in(self, zone: str) -> list[str]:
        return [name for name, pod in self._tend().items() if _zone_of(pod) == zone]

    def recreate(self, name: str) -> None:
        """Deletes a pod, and waits until its successor runs in the same zone."""
        before = self._plane.call("DELETE", f"{self._pods}/{name}")

        def is_back(pods: Mapping[str, Any]) -> bool:
            is_new = name in pods and pods[name]["metadata"]["uid"] != before["metadata"]["uid"]
            return is_new and _zone_of(pods[name]) == _zone_of(before)

        self._until(is_back, f"{name} is back in zone {_zone_of(before)}")

    def expect(self, counts: Mapping[str, int] | None = None, *, pending: int = 0) -> Counter[str]:
        """Waits until the scheduler has refused so many pods, and all others run the latest template. Returns them by zone."""

        def is_settled(pods: Mapping[str, Any]) -> bool:
            described = self._plane.call("GET", self._set)
            status, replicas = described["status"], described["spec"]["replicas"]
            is_seen = status.get("observedGeneration") == described["metadata"]["generation"]
            running = [pod for pod in pods.values() if _zone_of(pod) and "deletionTimestamp" not in pod["metadata"]]
            revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in running}
            is_latest = is_seen and revisions == {status["updateRevision"]}
            return is_latest and len(running) == replicas - pending and len(_refusals(pods)) == pending

        self._until(is_settled, f"all but {pending} pods run")
        found = Counter(filter(None, map(_zone_of, self._tend().values())))
        check(counts is None or found == counts, f"the zones have {counts} pods: {dict(found)}")
        return found

    def generation(self) -> int:
        """Returns a number that rises with each change of the StatefulSet."""
        return self._plane.call("GET", self._set)["metadata"]["generation"]

    def _until(self, done: Callable[[Mapping[str, Any]], bool], what: str) -> None:
        def is_done() -> bool:
            time.sleep(POLL_S)
            return done(self._tend())

        try:
            until(is_done, what, PATIENCE_S)
        except BenchmarkError as error:
            raise BenchmarkError(f"{error}; the scheduler refuses {_refusals(self._tend())}") from error

    def _tend(self) -> dict[str, Any]:
        """Does the work of the kubelets on live machines. Returns the pods by their names."""
        pods = {pod["metadata"]["name"]: pod for pod in self._plane.call("GET", self._pods)["items"]}
        for name, pod in pods.items():
            if not _zone_of(pod) or _zone_of(pod) in self._dead:
                continue
            if "deletionTimestamp" in pod["metadata"]:
                at_once = {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}}
                self._plane.ask("DELETE", f"{self._pods}/{name}", at_once)
            elif pod["status"]["phase"] != "Running":  # The early time saves the wait of `minReadySeconds`.
                ready = {"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}
                status = {"phase": "Running", "conditions": [ready]}
                self._plane.ask("PATCH", f"{self._pods}/{name}/status", {"status": status})
        return pods

    def _set_taints(self, machine: str, taints: list[dict[str, str]]) -> None:
        self._plane.call("PATCH", f"/api/v1/nodes/{machine}", {"spec": {"taints": taints}})

    def _add_machine(self, name: str, labels: dict[str, str], cores: int) -> None:
        labels = {**labels, "kubernetes.io/hostname": name, "region": self._name}
        status = {"capacity": {"cpu": cores, "memory": f"{2 * cores}Gi", "pods": 100}}
        self._plane.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        self._set_taints(name, [])  # The API server taints a new machine as not ready.

    def _add_volumes(self, zone: str, label: str, value: str) -> None:
        """Adds volumes for the machines that have this value of the label."""
        in_zone = {"matchExpressions": [{"key": label, "operator": "In", "values": [value]}]}
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": self._name,
            "local": {"path": "/disk"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [in_zone]}},
        }
        for number in range(VOLUMES_IN_A_ZONE):
            volume = {"metadata": {"name": f"{self._name}-{zone}{number}"}, "spec": spec}
            self._plane.call("POST", "/api/v1/persistentvolumes", volume)

    def _chart_of(self, manifests: str) -> Path:
        """Returns a chart that only applies these manifests."""
        chart = self._directory / "rendered"
        (chart / "templates").mkdir(parents=True, exist_ok=True)
        (chart / "Chart.yaml").write_text("{apiVersion: v2, name: rendered, version: 1.0.0}")
        (chart / "templates" / "all.yaml").write_text(manifests)
        return chart


def _zone_of(pod: Any) -> str:
    """Returns the zone of its machine, which the API server copies to a pod, or nothing while it is pending."""
    return pod["metadata"]["labels"].get(ZONE_LABEL, "")


def _refusals(pods: Mapping[str, Any]) -> dict[str, str]:
    return {
        name: condition["message"]
        for name, pod in pods.items()
        for condition in pod["status"].get("conditions", ())
        if condition.get("reason") == "Unschedulable"
    }


def _survive_outage(region: Region) -> None:
    region.fail("c")
    for pod in (*region.pods_in("a"), *region.pods_in("b")):
        region.recreate(pod)
    region.mend("c")
    region.expect(EVEN)


def outage(region: Region) -> None:
    """The pods of two zones come back while the third is down."""
    region.add_machines("abc")
    region.apply(6)
    region.expect(EVEN)
    _survive_outage(region)


def tainted(region: Region) -> None:
    """A tainted machine in a fourth zone blocks no pod, and a machine without a zone gets none."""
    region.add_machines("abc")
    region.add_machine_without_zone()
    region.add_machines("d", 1)
    region.taint("d", DEDICATED)
    region.apply(6)
    region.expect(EVEN)


def cordoned(region: Region) -> None:
    """All machines are cordoned, and the pods move to new ones, a zone after another."""
    region.add_machines("abc", 2)
    region.apply(6)
    region.expect(EVEN)
    for zone in "abc":
        region.taint(zone, CORDONED)
    region.add_machines("abc", 2)
    for zone in "abc":
        for pod in region.pods_in(zone):
            region.recreate(pod)


def uneven(region: Region) -> None:
    """The pods spread evenly, also as their number grows, although one zone has many more and much larger machines."""
    region.add_machines("a", 9, cores=64)
    region.add_machines("bc", cores=1)
    for each in (1, 2, 3):
        region.apply(3 * each)
        region.expect(dict.fromkeys("abc", each))


def late(region: Region) -> None:
    """While only two zones have machines, a pod waits for the third, also through an upgrade. A template needs a value."""
    named = {"separatePods": [0, 1, 2]} if region.by_template else {}
    region.add_machines("ab")
    region.apply(4, **named)
    region.expect(pending=1)
    region.apply(4, **named)
    region.expect(pending=1)
    region.add_machines("c")
    check(len(region.expect()) == 3, "three zones have pods")


def least(region: Region) -> None:
    """With `zones.min`, pods wait for the third zone, also by a template."""
    region.add_machines("ab")
    region.apply(6, min=3)
    region.expect(pending=2 if region.by_template else 1)
    region.add_machines("c")
    check(len(region.expect()) == 3, "three zones have pods")


def upgrade(region: Region) -> None:
    """The chart of 0.8.0 is upgraded, although its first pods share a zone. A further upgrade restarts nothing."""
    advised = {"min": 3} if region.by_template else {}  # by the manual of 0.8.0
    region.add_machines("abc")
    region.tie("aabcbc")
    region.apply(6, chart=region.earlier_chart(), **advised)
    region.expect(EVEN)
    region.apply(6, **advised)
    region.expect(EVEN)
    generation = region.generation()
    region.apply(6, **advised)
    check(region.generation() == generation, "the same values give the same StatefulSet")
    _survive_outage(region)


def narrow(region: Region) -> None:
    """A release in two zones is upgraded, and its next pod goes to a new zone."""
    region.add_machines("ab")
    region.apply(4, chart=region.earlier_chart(), min=None if region.by_template else 2)
    region.expect({"a": 2, "b": 2})
    region.apply(4)
    region.expect({"a": 2, "b": 2})
    region.add_machines("c")
    region.apply(6)
    region.expect(EVEN)


CASES = {case.__name__: case for case in (outage, tainted, cordoned, uneven, late, least, upgrade, narrow)}


def work(options: argparse.Namespace) -> None:
    with ExitStack() as stack:
        site = Site(stack, options.logs)
        plane = ControlPlane(site)
        plane.start_scheduler()
        for name, way in product(options.only, options.ways):
            CASES[name](Region(plane, f"{name}-{way}", site.volume(), options.chart, by_template=way == "template"))
            print(f"{name:<9} by {way:<9} {CASES[name].__doc__}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=lambda text: text.split(","), default=[*CASES], help=",".join(CASES))
    parser.add_argument("--ways", type=lambda text: text.split(","), default=WAYS, help=",".join(WAYS))
    parser.add_argument("--chart", type=Path, default=ROOT / CHART)
    parser.add_argument("--logs", type=Path)
    options = parser.parse_args()
    if not {*options.only} <= {*CASES}:
        parser.error("there is no such case")
    if not {*options.ways} <= {*WAYS}:
        parser.error("there is no such way")
    return run_to_the_end(lambda: work(options))


if __name__ == "__main__":
    sys.exit(main())
