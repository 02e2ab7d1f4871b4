"""The provider `kubernetes`: the replicas of a StatefulSet, through the official client.

* Each pod runs one member with the name of the pod, or several that advertise it as their host.
* Kubernetes stops the last pod first, so that one is drained.
* The process of a drained node ends, and the kubelet restarts it. It ends again at once, and opens no port.
* The volume of a drained node cannot join again (T4). So its claim is deleted, and no pod is added while an old claim exists.
* Each patch names the version that was read. So it fails if somebody else has changed the StatefulSet since.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec
from kubernetes import client
from kubernetes.client.exceptions import ApiException, NotFoundException
from kubernetes.config.config_exception import ConfigException
from kubernetes.config.incluster_config import load_incluster_config
from kubernetes.config.kube_config import load_kube_config
from urllib3.exceptions import HTTPError

from ringwise.admin.autoscaling.provider import Drain, Inventory, Provider, decode_drain
from ringwise.runtime.settings import StartError

ANNOTATION = "ringwise/drain"
TIMEOUT_S = 10.0


def connect() -> client.ApiClient:
    """Logs in with the settings of kubectl, or else with this pod's service account. Raises StartError if neither exists."""
    try:
        load_kube_config()  # type: ignore[no-untyped-call]
    except ConfigException as error:
        try:
            load_incluster_config()  # type: ignore[no-untyped-call]
        except ConfigException:
            raise StartError(f"this is no pod of Kubernetes, and KUBECONFIG names no cluster: {error}") from error
    return client.ApiClient()


@contextmanager
def _api_errors() -> Iterator[None]:
    try:
        yield
    except ApiException as error:
        reason = error.reason
        with suppress(msgspec.DecodeError, KeyError, TypeError):  # a proxy may answer in another form
            reason = msgspec.json.decode(error.body or "")["message"]
        raise StartError(f"Kubernetes answers {error.status}: {reason}") from error
    except HTTPError as error:
        raise StartError(f"Kubernetes does not answer: {error}") from error


class StatefulSetProvider(Provider):
    """Adds and removes nodes by scaling a StatefulSet. It keeps the note of a drain as an annotation of the StatefulSet."""

    def __init__(self, api: client.ApiClient, namespace: str, name: str) -> None:
        self._apps = client.AppsV1Api(api)
        self._core = client.CoreV1Api(api)
        self._namespace = namespace
        self._name = name
        self._set: Any = None  # the StatefulSet as it was last read

    @_api_errors()
    def inventory(self) -> Inventory:
        self._set = self._apps.read_namespaced_stateful_set(self._name, self._namespace, _request_timeout=TIMEOUT_S)
        note = (self._set.metadata.annotations or {}).get(ANNOTATION, "")
        return Inventory(self._pods(), decode_drain(note, f"the annotation {ANNOTATION}"))

    @_api_errors()
    def add(self, count: int) -> None:
        pods = self._pods(more=count)
        for claim in self._claims(pods[-count:]):
            with suppress(NotFoundException):
                self._core.read_namespaced_persistent_volume_claim(claim, self._namespace, _request_timeout=TIMEOUT_S)
                raise StartError(f"a new pod needs an empty volume, but the claim {claim} still exists")
        self._patch(len(pods), {ANNOTATION: None})

    @_api_errors()
    def note_drain(self, drain: Drain) -> None:
        self._patch(len(self._pods()), {ANNOTATION: msgspec.json.encode(drain).decode()})

    @_api_errors()
    def release(self, node: str) -> None:
        pods = self._pods()
        if node in pods[:-1]:
            raise StartError(
                f"{node} has left, but is not the last pod: delete its claim and the pod, so it joins anew"
            )
        if node in pods:
            self._patch(len(pods) - 1, {})
        for claim in self._claims([node]):  # Kubernetes keeps a deleted claim until its pod has stopped
            with suppress(NotFoundException):
                self._core.delete_namespaced_persistent_volume_claim(claim, self._namespace, _request_timeout=TIMEOUT_S)
        self.inventory()  # Kubernetes has updated the status meanwhile, and with it the version
        self._patch(len(self._pods()), {ANNOTATION: None})

    def _pods(self, more: int = 0) -> list[str]:
        spec = self._set.spec
        first = (spec.ordinals and spec.ordinals.start) or 0
        return [f"{self._name}-{first + number}" for number in range(spec.replicas + more)]

    def _claims(self, pods: list[str]) -> list[str]:
        return [f"{each.metadata.name}-{pod}" for pod in pods for each in self._set.spec.volume_claim_templates or ()]

    def _patch(self, replicas: int, annotations: dict[str, str | None]) -> None:
        """Sets the number of replicas and these annotations of the StatefulSet. The value None deletes an annotation."""
        metadata = {"resourceVersion": self._set.metadata.resource_version, "annotations": annotations}
        self._set = self._apps.patch_namespaced_stateful_set(
            self._name,
            self._namespace,
            {"metadata": metadata, "spec": {"replicas": replicas}},
            _content_type="application/merge-patch+json",
            _request_timeout=TIMEOUT_S,
        )
