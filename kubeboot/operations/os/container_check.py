"""A test pod that proves that a Node can still start containers. Running pods do not prove that."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.base.quoting import arg
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, Object
from kubeboot.steps import restarts

_UNCHECKED = "kubeboot could not check whether the machine can start containers: {}"
_SECURITY = {
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "runAsNonRoot": True,
    "runAsUser": 65535,
    "seccompProfile": {"type": "RuntimeDefault"},
}


def _key(node: str) -> tuple[str, str, str, str]:
    return ("v1", "Pod", f"kubeboot-test-{node}", KUBE_SYSTEM)


def _build_pod(view: View, node: str) -> Object | str:
    """Return the pod, or the reason why none can be created. It runs the sandbox image, so nothing is pulled.

    Its owner is the Node, so that a leftover of an interrupted run does not count as an unmanaged pod.
    """
    images = [each.name for each in view.host.images() if each.name.rpartition(":")[0].endswith("pause")]
    if not images:
        return "it has no pause image"
    uid = (view.api.get("v1", "Node", node) or {}).get("metadata", {}).get("uid", "")
    owner = {"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid}
    container = {"name": "test", "image": images[0], "imagePullPolicy": "IfNotPresent"}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": _key(node)[2], "namespace": KUBE_SYSTEM, "ownerReferences": [owner]},
        "spec": {
            "nodeName": node,
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "tolerations": [{"operator": "Exists"}],
            "containers": [{**container, "securityContext": _SECURITY}],
        },
    }
    try:
        view.api.dry_run(pod)
    except (ApiError, ApiAccessDenied) as error:
        return f"the cluster does not admit a test pod: {error.message}"
    return pod


class StartPod(Step):
    """Creates the test pod on the step's Node, or warns if that is not possible."""

    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        pod = _build_pod(view, self.on)
        return Drift("start a test pod", warning=_UNCHECKED.format(pod) if isinstance(pod, str) else "")

    def apply(self, target: Target, values: Values) -> None:
        if not isinstance(pod := _build_pod(target.view, self.on), str):
            target.api.apply(pod)


@dataclasses.dataclass(frozen=True)
class PodRuns:
    """The test pod's container runs, unless the API server or the kubelet has not admitted the pod."""

    node: str
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"{self.node} to start a test container"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        pod = view.api.get(*_key(self.node))
        if pod is None:
            return None if isinstance(_build_pod(view, self.node), str) else "its pod was deleted"
        status = pod.get("status") or {}
        if _rejection(pod):
            return None
        for container in status.get("containerStatuses") or ():
            state = container.get("state") or {}
            if stopped := state.get("waiting") or state.get("terminated"):
                events = f"see `kubectl -n {KUBE_SYSTEM} describe pod {arg(pod['metadata']['name'])}`"
                return str(stopped.get("message") or f"{stopped.get('reason')}; {events}")
        return None if status.get("phase") == "Running" else "its pod is Pending"

    def explain(self, view: View) -> str:
        return view.host.journal_tail(restarts.KUBELET_UNIT)


def _rejection(pod: Object) -> str:
    """Return why the kubelet has rejected the pod. Otherwise a pod that always restarts does not fail."""
    status = pod.get("status") or {}
    return str(status.get("message", "the test pod was rejected")) if status.get("phase") == "Failed" else ""


class DeletePod(Step):
    """The step's Node has no test pod."""

    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        pod = view.api.get(*_key(self.on))
        if pod is None:
            return Ok()
        reason = _rejection(pod)
        return Drift("delete the test pod", "remove", warning=reason and _UNCHECKED.format(reason))

    def apply(self, target: Target, values: Values) -> None:
        target.api.delete(*_key(self.on), now=True)
