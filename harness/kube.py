"""A real control plane of Kubernetes on a `Site`, and a stand-in for the kubelet, which runs each pod on a machine.

etcd, kube-apiserver and kube-controller-manager are the real programs (scripts/deploy-tools). So admission, rights, StatefulSets,
CronJobs, claims and disruption budgets are real. Images, scheduling, volumes, name service and probes are those of `Kubelet`.
"""

from __future__ import annotations

import base64
import json
import re
import secrets
import signal
import ssl
import threading
import time
import urllib.error
import urllib.request
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from harness.machines import BRIDGE, TOOLS, Machine, Site, image_variables, run
from harness.servers import BenchmarkError, Process, wait_until_ready

PORT = 6443
START_S = 240.0
TICK_S = 1.0
RESTART_S = 10.0  # the kubelet's first back-off
ZONES = ("a", "b", "c")  # Each has one Node, and the pods of a StatefulSet go to them in turn.
ZONE_LABEL = "topology.kubernetes.io/zone"
CONTROLLERS = (
    "statefulset,deployment,replicaset,cronjob,job,disruption,serviceaccount,root-ca-cert-publisher,pvc-protection"
)


def fetch(request: urllib.request.Request | str, tls: ssl.SSLContext, timeout_s: float) -> tuple[int, bytes]:
    """Status and body; raises OSError."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    try:
        with opener.open(request, timeout=timeout_s) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()


class ControlPlane:
    def __init__(self, site: Site) -> None:
        self._site, self._token = site, secrets.token_hex(16)
        self._directory = directory = site.volume()
        self.authority = directory / "apiserver.crt"
        self._config = directory / "kubeconfig"
        (directory / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")
        form = serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        (directory / "key").write_bytes(ec.generate_private_key(ec.SECP256R1()).private_bytes(*form))
        cluster = {"server": f"https://{BRIDGE}:{PORT}", "certificate-authority": str(self.authority)}
        config = {
            "clusters": [{"name": "site", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "site", "context": {"cluster": "site", "user": "admin"}}],
            "current-context": "site",
        }
        self._config.write_text(json.dumps(config))
        self._config.chmod(0o600)
        self._start("etcd", data_dir=directory / "etcd")
        server = self._start(
            "kube-apiserver",
            etcd_servers="http://127.0.0.1:2379",
            bind_address=BRIDGE,
            advertise_address=BRIDGE,
            secure_port=PORT,
            cert_dir=directory,
            token_auth_file=directory / "tokens",
            authorization_mode="RBAC",
            service_account_issuer="https://kubernetes.default.svc",
            service_account_key_file=directory / "key",
            service_account_signing_key_file=directory / "key",
            service_cluster_ip_range="10.96.0.0/24",
            feature_gates="PodTopologyLabelsAdmission=true",
        )
        wait_until_ready(lambda: self.ask("GET", "/readyz")[0] == 200, server, "kube-apiserver", START_S)
        options = {"kubeconfig": self._config, "root_ca_file": self.authority, "controllers": CONTROLLERS}
        self._start("kube-controller-manager", **options, secure_port=0, leader_elect="false")

    def start_scheduler(self) -> None:
        """Starts the real scheduler, and the controller that binds claims to volumes. `Kubelet` works without them."""
        options = {"kubeconfig": self._config, "secure_port": 0, "leader_elect": "false"}
        self._start("kube-scheduler", **options)
        self._start("kube-controller-manager", **options, controllers="persistentvolume-binder", log="volume-binder")

    def ask(self, method: str, path: str, body: object = None, token: str = "") -> tuple[int, bytes]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {token or self._token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://{BRIDGE}:{PORT}{path}", data, headers, method=method)
        return fetch(request, self._tls, 60)

    def call(self, method: str, path: str, body: object = None) -> Any:
        status, answer = self.ask(method, path, body)
        if status >= 300:
            raise BenchmarkError(f"{method} {path}: {status} {answer.decode()}")
        return json.loads(answer)

    def token_of(self, namespace: str, account: str) -> str:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        return self.call("POST", path, {"spec": {}})["status"]["token"]

    def helm(self, *words: str | Path) -> str:
        return run(TOOLS / "helm", *words, env={"KUBECONFIG": str(self._config), "HOME": str(self._directory)})

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        """Raises OSError until the server has made its certificate."""
        return ssl.create_default_context(cafile=self.authority)

    def _start(self, program: str, log: str = "", **options: object) -> Process:
        words = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        process = Process(["env", "-i", str(TOOLS / program), *words], self._site.logs / f"{log or program}.log")
        self._site.stack.callback(process.popen.wait)
        self._site.stack.callback(process.popen.kill)
        return process


@dataclass
class Pod:
    machine: Machine
    command: list[str]
    started_s: float = 0.0
    probe_s: float = 0.0
    is_ready: bool = False
    is_stopping: bool = False
    has_started: bool = False  # its startup probe has passed
    failures: int = 0  # of its liveness probe, in a row


class Kubelet:
    """Runs the pods of one namespace, in a thread. Each new pod gets an address that none had before."""

    def __init__(self, site: Site, plane: ControlPlane, namespace: str) -> None:
        self.error: BaseException | None = None
        self._site, self._plane, self._namespace = site, plane, namespace
        self._api = f"/api/v1/namespaces/{namespace}"
        self._pods: dict[str, Pod] = {}  # by uid
        self._claims: dict[str, Path] = {}  # by uid
        self._numbers = count(1)
        self._unchecked = ssl.create_default_context()  # as the kubelet, it checks no certificate
        self._unchecked.check_hostname, self._unchecked.verify_mode = False, ssl.CERT_NONE
        for zone in ZONES:
            plane.call("POST", "/api/v1/nodes", {"metadata": {"name": zone, "labels": {ZONE_LABEL: zone}}})
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def stop(self) -> None:
        """Call it before the site ends."""
        self._stop.set()
        self._thread.join()

    def ready(self) -> dict[str, Machine]:
        """By the name of the pod."""
        pods = self._pods.copy().values()
        return {pod.machine.name: pod.machine for pod in pods if pod.is_ready and not pod.is_stopping}

    def _run(self) -> None:
        try:
            while not self._stop.wait(TICK_S):
                pods = self._plane.call("GET", f"{self._api}/pods")["items"]
                for pod in pods:
                    self._tend(pod)
                self._publish_names([pod for pod in pods if pod["metadata"]["uid"] in self._pods])
        except Exception as error:
            self.error = error

    def _tend(self, described: Any) -> None:
        metadata, now_s = described["metadata"], time.monotonic()
        path, pod = f"{self._api}/pods/{metadata['name']}", self._pods.get(metadata["uid"])
        if "deletionTimestamp" in metadata:
            if pod is None or pod.machine.process is None or pod.machine.process.popen.poll() is not None:
                self._pods.pop(metadata["uid"], None)
                self._plane.ask("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}})
            elif not pod.is_stopping:
                pod.is_stopping = True
                pod.machine.process.popen.send_signal(signal.SIGTERM)
        elif pod is None:
            index = int(metadata["labels"].get("apps.kubernetes.io/pod-index", 0))
            target = {"kind": "Node", "name": ZONES[index % len(ZONES)]}
            self._plane.call("POST", f"{path}/binding", {"metadata": {"name": metadata["name"]}, "target": target})
            self._pods[metadata["uid"]] = self._prepare(self._plane.call("GET", path))
        elif pod.machine.process is not None and described["spec"]["restartPolicy"] == "Never":
            if (code := pod.machine.process.popen.poll()) not in (None, 0):
                raise BenchmarkError(f"{pod.machine.name} has ended with {code}:\n{pod.machine.process.tail()}")
            if code == 0:
                self._plane.ask("PATCH", f"{path}/status", {"status": {"phase": "Succeeded"}})
        elif pod.machine.process is None or pod.machine.process.popen.poll() is not None:
            if pod.machine.process is not None and "Traceback" in (log := pod.machine.process.log.read_text()):
                raise BenchmarkError(f"{pod.machine.name} has crashed:\n{log[-1500:]}")
            self._report(path, pod, False)
            if now_s - pod.started_s > RESTART_S:
                pod.started_s, pod.has_started = now_s, False
                pod.machine.start(pod.command)
        elif now_s >= pod.probe_s:
            pod.probe_s = now_s + 2
            container = described["spec"]["containers"][0]
            pod.has_started = pod.has_started or self._probe(pod, container, "startupProbe")
            if pod.has_started:
                pod.failures = 0 if self._probe(pod, container, "livenessProbe") else pod.failures + 1
                if pod.failures and pod.failures >= container["livenessProbe"]["failureThreshold"]:
                    raise BenchmarkError(f"the liveness probe of {pod.machine.name} fails")
                self._report(path, pod, self._probe(pod, container, "readinessProbe"))

    def _prepare(self, described: Any) -> Pod:
        name, spec = described["metadata"]["name"], described["spec"]
        (container,) = spec["containers"]
        variables = {**image_variables(), "KUBERNETES_SERVICE_HOST": BRIDGE, "KUBERNETES_SERVICE_PORT": str(PORT)}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)

        for each in container.get("envFrom", ()):
            variables |= {key: value.decode() for key, value in self._secret(each["secretRef"]["name"]).items()}
        labels = described["metadata"]["labels"]
        fields = described["metadata"] | {f"labels['{label}']": value for label, value in labels.items()}
        for each in container.get("env", ()):
            is_field = "valueFrom" in each
            field = each["valueFrom"]["fieldRef"]["fieldPath"].removeprefix("metadata.") if is_field else ""
            variables[each["name"]] = fields[field] if is_field else expand(each["value"])
        volumes = {volume["name"]: self._volume(volume, spec) for volume in spec["volumes"]}
        machine = Machine(self._site, name, next(self._numbers))
        machine.variables = variables
        machine.mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        for each in spec.get("initContainers", ()):
            machine.run(*each["command"])
        return Pod(machine, ["ringwise", *map(expand, container["args"])])

    def _volume(self, volume: Any, spec: Any) -> Path:
        if "persistentVolumeClaim" in volume:
            path = f"{self._api}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}"
            uid = self._plane.call("GET", path)["metadata"]["uid"]
            self._claims[uid] = self._claims.get(uid) or self._site.volume()
            return self._claims[uid]
        files: dict[str, bytes] = {}
        for source in volume.get("projected", {}).get("sources", ()):
            if "secret" in source:
                files |= self._secret(source["secret"]["name"])
            elif "serviceAccountToken" in source:
                files["token"] = self._plane.token_of(self._namespace, spec["serviceAccountName"]).encode()
                files["ca.crt"] = self._plane.authority.read_bytes()
        return self._site.volume(files)

    def _secret(self, name: str) -> dict[str, bytes]:
        data = self._plane.call("GET", f"{self._api}/secrets/{name}")["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def _probe(self, pod: Pod, container: Any, kind: str) -> bool:
        if kind not in container:
            return True
        get, host = container[kind]["httpGet"], pod.machine.address
        (port,) = (each["containerPort"] for each in container["ports"] if each["name"] == get["port"])
        url = f"{get['scheme'].lower()}://{f'[{host}]' if ':' in host else host}:{port}{get['path']}"
        with suppress(OSError):
            return fetch(url, self._unchecked, container[kind]["timeoutSeconds"])[0] == 200
        return False

    def _report(self, path: str, pod: Pod, is_ready: bool) -> None:
        if is_ready != pod.is_ready:
            pod.is_ready = is_ready
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
            self._plane.ask("PATCH", f"{path}/status", {"status": {"phase": "Running", "conditions": conditions}})

    def _publish_names(self, pods: list[Any]) -> None:
        """A service has the address of one of its pods. A headless one also names each of them."""
        names: dict[str, str] = {}
        for service in self._plane.call("GET", f"{self._api}/services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            domain = f"{name}.{self._namespace}.svc.cluster.local"
            for described in pods:
                pod = self._pods[described["metadata"]["uid"]]
                is_selected = spec["selector"].items() <= described["metadata"]["labels"].items()
                if is_selected and (pod.is_ready or spec.get("publishNotReadyAddresses")):
                    names.setdefault(domain, pod.machine.address)
                    if spec["clusterIP"] == "None" and described["spec"].get("subdomain") == name:
                        names[f"{described['spec']['hostname']}.{domain}"] = pod.machine.address
        self._site.set_names(names)
