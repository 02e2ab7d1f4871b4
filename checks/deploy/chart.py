"""The Helm chart on a real kube-apiserver: its pods form a cluster, and its autoscaler scales it with the chart's rights.

    python -m checks.deploy.chart [--steps STEP,…] [--tls] [--ipv6] [--zones] [--logs DIRECTORY]

It needs root, and scripts/deploy-tools. harness/kube.py says what is real, and what stands in for the kubelet. The namespace
admits only pods that meet the standard "restricted". A client writes all the time (deployed_writer.py), and no write may be lost.
"""

from __future__ import annotations

import argparse
import base64
import json
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import boto3
from harness import machines
from harness.kube import ZONES, ControlPlane, Kubelet
from harness.machines import Site, check, run
from harness.servers import BenchmarkError, run_to_the_end, until
from moto.server import ThreadedMotoServer

from checks.deploy.deployed_writer import PATIENCE_S, DeployedWriter

CHART = machines.ROOT / "deploy" / "helm" / "ringwise"
STEPS = ("evict", "grow", "roll_back", "shrink", "roll", "processes", "scale_processes", "back_up")
NAMESPACE = "shop"
POLL_S = 0.5
CORE, APPS = f"/api/v1/namespaces/{NAMESPACE}", f"/apis/apps/v1/namespaces/{NAMESPACE}"
HASTE = {"interval-s": 1, "grow-after-s": 2, "shrink-after-s": 2, "cool-down-s": 2, "node-cores": 100}


class Release:
    """Each method of STEPS does something to the release `ringwise`."""

    def __init__(self, site: Site, *, tls: bool, zones: bool) -> None:
        self._site = site
        self._plane = plane = ControlPlane(site)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        self._values: dict[str, Any] = {"listen": "::" if site.ipv6 else "0.0.0.0", "options": {"hints-max": 2_000_000}}
        self._values["zones"] = {"enabled": zones, "podsHaveLabel": True}
        login = self._make_certificate() if tls else {}
        plane.helm("lint", "--strict", CHART)
        self._apply()
        self._secret = plane.call("GET", f"{CORE}/secrets/ringwise")["data"]
        self._kubelet = Kubelet(site, plane, NAMESPACE)
        password = base64.b64decode(self._secret["password"]).decode()
        self.writer = DeployedWriter(
            site.stack, lambda: [(each.address, 7379) for each in self._nodes()], password=password, **login
        )

    def stop(self) -> None:
        self._kubelet.stop()

    def evict(self) -> str:
        """As `kubectl drain` does. The pod comes back at another address."""
        budget = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/ringwise"
        self._until(lambda: self._plane.call("GET", budget)["status"]["disruptionsAllowed"] == 1, "one may go")
        before = self._kubelet.ready()["ringwise-0"]
        answers = [
            self._plane.ask("POST", f"{CORE}/pods/{pod}/eviction", {"metadata": {"name": pod}})[0]
            for pod in ("ringwise-0", "ringwise-1")
        ]
        check(answers == [201, 429], f"the budget lets only one pod go: {answers}")
        self._until(lambda: self._kubelet.ready().get("ringwise-0", before) is not before, "the pod is back")
        return "the budget refused a second pod"

    def grow(self) -> str:
        self._values["autoscaler"] = {"enabled": True, "max": 4, "options": {**HASTE, "node-requests": 1}}
        self._apply()
        self._until(lambda: len(self._nodes()) == 4, "the autoscaler has added a pod")
        token = self._plane.token_of(NAMESPACE, "ringwise-autoscaler")
        for method, path in (
            ("GET", "secrets/ringwise"),
            ("DELETE", "persistentvolumeclaims/data-ringwise-0?dryRun=All"),
        ):
            check(self._plane.ask(method, f"{CORE}/{path}", token=token)[0] == 403, f"it may not {method} {path}")
        return "the autoscaler may not read secrets, or delete the volume of a seed"

    def roll_back(self) -> str:
        """To the revision before the autoscaler, which has three replicas. Later steps show that upgrades still work."""
        pods = self._nodes()
        try:
            outcome = self._plane.helm("rollback", "ringwise", "1", "--namespace", NAMESPACE, "--force-conflicts")
        except BenchmarkError as refusal:
            outcome = str(refusal)
        check(self._replicas() == 4 and self._nodes() == pods, "a rollback stops no node that has data")
        check("without draining" in outcome, f"Helm says why: {outcome}")
        scale = f"{APPS}/statefulsets/ringwise/scale"
        check(self._plane.ask("PATCH", scale, {"spec": {"replicas": 3}})[0] == 422, "nor does kubectl scale")
        return "the rollback was refused"

    def shrink(self) -> str:
        pods = self._kubelet.ready()
        self._values["autoscaler"]["options"]["node-requests"] = 1_000_000
        self._apply()
        check(self._replicas() == 4, "an upgrade keeps the replicas that the autoscaler has set")
        claim = f"{CORE}/persistentvolumeclaims/data-ringwise-3"
        self._until(lambda: self._plane.ask("GET", claim)[0] == 404, "the claim of the drained pod is gone")
        check(all(each in pods.values() for each in self._nodes()), "no other pod was restarted")
        return "the claim of the drained pod is gone"

    def roll(self) -> None:
        """A new option restarts one pod after another."""
        self._values["options"]["sync"] = "batch"
        self._roll_out()

    def processes(self) -> str:
        """Each pod gets a second process, and keeps its first member."""
        self._values |= {"processes": 2, "autoscaler": {"enabled": False}, "replicas": self._replicas()}
        self._roll_out()
        return "each pod has two members"

    def scale_processes(self) -> str:
        """Comes after `processes`. The drained pod is restarted until the autoscaler stops it, and must not join again."""
        self.grow()
        self.shrink()
        return "a pod with two members was added and drained"

    def _roll_out(self) -> None:
        before = self._nodes()
        self._apply()
        self._until(lambda: len({*self._nodes()} - {*before}) == len(before), "all pods are new")

    def back_up(self) -> str:
        """The CronJob sends a backup to an S3 server of this process."""
        server = ThreadedMotoServer(machines.BRIDGE, 0, verbose=False)
        server.start()
        self._site.stack.callback(server.stop)
        url = "http://{}:{}".format(*server.get_host_and_port())
        s3 = boto3.client("s3", "us-east-1", endpoint_url=url, aws_access_key_id="key", aws_secret_access_key="secret")
        s3.create_bucket(Bucket="vault")
        login = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
        self._plane.call("POST", f"{CORE}/secrets", {"metadata": {"name": "vault"}, "stringData": login})
        self._values["backup"] = {
            "url": "s3://vault/shop",
            "schedule": "* * * * *",
            "incremental": True,
            "keepDaily": 7,
            "existingSecret": "vault",
            "env": {"AWS_ENDPOINT_URL": url, "AWS_REGION": "us-east-1"},
        }
        self._apply()
        jobs = f"/apis/batch/v1/namespaces/{NAMESPACE}/jobs"
        self._until(
            lambda: any(job["status"].get("succeeded") for job in self._plane.call("GET", jobs)["items"]),
            "a job has succeeded",
        )
        saved = s3.list_objects_v2(Bucket="vault", Prefix="shop/").get("Contents", [])
        summaries = [each["Key"] for each in saved if each["Key"].endswith(".json")]
        check(summaries and not any("partial" in each for each in summaries), f"the store has a whole backup: {saved}")
        return f"the store has {summaries[0]}, and {sum(each['Size'] for each in saved):,} bytes"

    def verify(self) -> str:
        self._until(lambda: len(self._nodes()) == self._replicas(), "all pods are ready")
        self.writer.wait_for_writes(1)
        self._until(self._is_content, "status, in a pod, is content")
        pods = self._plane.call("GET", f"{APPS}/statefulsets/ringwise")["spec"]["template"]["spec"]
        zones_min = pods["topologySpreadConstraints"][0].get("minDomains")
        check(zones_min == (3 if self._values["zones"]["enabled"] else None), f"pods need three zones: {zones_min}")
        check(self._plane.call("GET", f"{CORE}/secrets/ringwise")["data"] == self._secret, "the passwords are the same")
        return f"{self._replicas()} pods, {self.writer.verify()}"

    def _is_content(self) -> bool:
        if self.writer.ask((self._nodes()[0].address, 7379), "RW.MEMBERS", "STATUS")["changing"]:
            return False
        status = json.loads(self._nodes()[0].run("ringwise", "status", "--json", codes=(0, 3)))
        names = [f"ringwise-{number}" for number in range(self._replicas())]
        names += [f"n{number + 1}" for number in range(len(names) * (self._values.get("processes", 1) - 1))]
        ring = json.loads(self._nodes()[0].run("ringwise", "ring", "--json"))
        racks = {each["rack"] for each in ring["members"] if each["rack"]}
        check(racks == set(ZONES if self._values["zones"]["enabled"] else ()), f"the racks are the zones: {racks}")
        return {each["name"] for each in status["members"]} == set(names) and not (
            status["attention"] or status["change"]
        )

    def _nodes(self) -> list[machines.Machine]:
        return [machine for name, machine in self._kubelet.ready().items() if "autoscaler" not in name]

    def _replicas(self) -> int:
        return self._plane.call("GET", f"{APPS}/statefulsets/ringwise")["spec"]["replicas"]

    def _apply(self) -> None:
        values = self._site.directory / "values.json"
        values.write_text(json.dumps(self._values))
        self._plane.helm("upgrade", "--install", "ringwise", CHART, "--namespace", NAMESPACE, "--values", values)

    def _make_certificate(self) -> dict[str, Any]:
        """Returns the arguments for a client."""
        directory, domain = self._site.directory / "tls", f"{NAMESPACE}.svc.cluster.local"
        hosts = f"--host=ringwise.{domain}", f"--host=*.ringwise-nodes.{domain}"
        run(sys.executable, "-m", "ringwise.cli", "certs", directory, *hosts)
        files = {"tls.crt": "node.pem", "tls.key": "node-key.pem", "ca.crt": "ca.pem"}
        data = {key: (directory / name).read_text() for key, name in files.items()}
        self._plane.call("POST", f"{CORE}/secrets", {"metadata": {"name": "certificate"}, "stringData": data})
        self._values["tls"] = {"existingSecret": "certificate"}
        return {"ssl": True, "ssl_ca_certs": str(directory / "ca.pem"), "ssl_check_hostname": False}

    def _until(self, done: Callable[[], bool], what: str) -> None:
        def is_done() -> bool:
            if self._kubelet.error is not None:
                raise self._kubelet.error
            time.sleep(POLL_S)
            return done()

        until(is_done, what, PATIENCE_S)


def work(options: argparse.Namespace) -> None:
    if not options.installed:
        machines.install()
    with ExitStack() as stack:
        release = Release(Site(stack, options.logs, ipv6=options.ipv6), tls=options.tls, zones=options.zones)
        try:
            print(f"{'install':<8} {release.verify()}", flush=True)
            for step in options.steps:
                remark = getattr(release, step)()
                print(f"{step:<8} {release.verify()}" + (f"; {remark}" if remark else ""), flush=True)
        finally:
            release.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=lambda text: text.split(","), default=STEPS, help=",".join(STEPS))
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--ipv6", action="store_true", help="the names of pods have only IPv6 addresses")
    parser.add_argument("--zones", action="store_true", help="the zone of each pod is its rack")
    parser.add_argument("--logs", type=Path)
    parser.add_argument("--installed", action="store_true", help="use the installation of the last run")
    options = parser.parse_args()
    if not {*options.steps} <= {*STEPS}:
        parser.error("there is no such step")
    return run_to_the_end(lambda: work(options))


if __name__ == "__main__":
    sys.exit(main())
