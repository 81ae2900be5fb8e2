"""The step that waits, and conditions on API objects."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable
from typing import ClassVar

from kubeboot.base import errors
from kubeboot.engine.step import Check, Condition, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiUnavailable, ApiView, NoApiServer, Object
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, NoEtcdMember
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.steps import restarts


class Await(Step):
    """Waits for a condition and changes nothing."""

    condition: Condition
    converges: ClassVar[bool] = False
    is_wait: ClassVar[bool] = True

    def __post_init__(self) -> None:
        object.__setattr__(self, "settle", self.condition)

    def check(self, view: View, values: Values) -> Check:
        waiting = Drift(f"wait for {self.condition.sentence}", "create")
        if any(values.get(key) is None for key in self.consumes):
            return waiting
        try:
            return Ok() if self.condition.unmet_reason(view, values) is None else waiting
        except (NoApiServer, NoEtcdMember):
            return waiting
        except (ApiUnavailable, EtcdUnavailable) as error:
            return Later("etcd" if isinstance(error, EtcdUnavailable) else "the API server", error)

    def apply(self, target: Target, values: Values) -> None:
        """Nothing to change: the engine waits for the condition.

        It also calls this if the check got no answer, so a subclass changes only what its own reads justify.
        """


@dataclasses.dataclass(frozen=True)
class Relaxed:
    """A condition with the words and the deadline of another one. A subclass decides when it is met."""

    condition: Condition

    @property
    def sentence(self) -> str:
        return self.condition.sentence

    @property
    def deadline(self) -> float:
        return self.condition.deadline

    def explain(self, view: View) -> str:
        return self.condition.explain(view)


# Conditions on API objects.

_LINES = 15
_NO_NETWORK = re.compile(r"NetworkPluginNotReady|cni plugin not initialized")
_GENERATION = "deprecated.daemonset.template.generation"


@dataclasses.dataclass(frozen=True)
class _NodeCondition:
    """A condition of the Node `name`, which belongs to the step's machine."""

    name: str
    deadline: float = 120.0

    def unmet_reason(self, view: View, values: Values) -> str | None:
        node = view.api.get("v1", "Node", self.name)
        return f"Node {self.name} does not exist yet" if node is None else self.check_node(node, view)

    def check_node(self, node: Object, view: View) -> str | None:
        """Return None if the Node meets the condition, else its state."""
        raise NotImplementedError

    def explain(self, view: View) -> str:
        return view.host.journal_tail(restarts.KUBELET_UNIT, _LINES)

    def give_up(self, view: View) -> errors.KubebootError | None:
        return restarts.unit_crash_error(view.host, restarts.KUBELET_UNIT)


@dataclasses.dataclass(frozen=True)
class NodeRegistered(_NodeCondition):
    """The kubelet has created its Node."""

    @property
    def sentence(self) -> str:
        return f"the kubelet to register {self.name}"

    def check_node(self, node: Object, view: View) -> str | None:
        return None


@dataclasses.dataclass(frozen=True)
class NodeHasPodCidr(_NodeCondition):
    """kube-controller-manager has assigned a pod subnet to the Node."""

    @property
    def sentence(self) -> str:
        return f"{self.name} to get its pod network range"

    def check_node(self, node: Object, view: View) -> str | None:
        return None if node.get("spec", {}).get("podCIDR") else f"{self.name} has no podCIDR yet"

    def explain(self, view: View) -> str:
        return "kube-controller-manager assigns the range: check its log, and whether the pod subnet is full"


@dataclasses.dataclass(frozen=True)
class NodeReady(_NodeCondition):
    """The Node is Ready, according to a report from the kubelet that is running now."""

    deadline: float = 240.0

    @property
    def sentence(self) -> str:
        return f"{self.name} to be Ready"

    def check_node(self, node: Object, view: View) -> str | None:
        if not object_status.is_ready(node):
            return (
                object_status.condition_message(node, "Ready")
                or f"{self.name} has not reported its status yet"
            )
        return restarts.stale_status_reason(view.host, node)


@dataclasses.dataclass(frozen=True)
class NodeReadyOrWithoutNetwork(NodeReady):
    """The Node is Ready, or lacks only a pod network that kubeboot does not manage.

    If a control plane has a pod network, it is given `patience` seconds to reach this Node.
    """

    patience: float = 60.0

    def check_node(self, node: Object, view: View) -> str | None:
        reason = super().check_node(node, view)
        if reason is None or not lacks_network(node):
            return reason
        if stale := restarts.stale_status_reason(view.host, node):
            return stale
        start = restarts.start_time(view.host, restarts.KUBELET_UNIT)
        is_new = start is not None and restarts.now(view.host) - start < self.patience
        planes = (
            view.api.list("v1", "Node", labels=CONTROL_PLANE_LABEL, keep=object_status.is_ready)
            if is_new
            else ()
        )
        return reason if any(planes) else None


@dataclasses.dataclass(frozen=True)
class ObjectExists:
    """A controller has created this object."""

    api_version: str
    kind: str
    name: str
    namespace: str | None = None
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        where = f" in {self.namespace}" if self.namespace else ""
        return f"{self.kind} {self.name}{where}"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        obj = view.api.get(self.api_version, self.kind, self.name, self.namespace)
        return None if obj is not None else "it does not exist yet"

    def explain(self, view: View) -> str:
        return "kube-controller-manager creates this object: check its log"


@dataclasses.dataclass(frozen=True)
class PodReadyOn:
    """A DaemonSet has a Ready pod on this node, and a Ready pod with its current template on any node.

    A DaemonSet replaces its pods node by node, and stops at the first that does not become Ready. So a pod of
    the current template that is Ready anywhere shows that the template works.
    """

    node: str
    """Any node, if empty."""
    namespace: str
    labels: str
    deadline: float = 240.0

    @property
    def sentence(self) -> str:
        where = f" on {self.node}" if self.node else ""
        return f"a pod {self.namespace}/{self.labels}{where} to be Ready"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        pods = view.api.list("v1", "Pod", self.namespace, self.labels)
        current = [pod for pod in pods if is_current(view, pod)]
        on_node = self._on_node(pods)
        if any(map(object_status.is_ready, on_node)) and any(map(object_status.is_ready, current)):
            return None
        if old := next((pod for pod in on_node if pod["metadata"].get("deletionTimestamp")), None):
            return f"the previous pod, {old['metadata']['name']}, is still terminating"
        return next(
            (
                object_status.condition_message(pod, "Ready") or "it is not Ready"
                for pod in (*on_node, *current)
                if not object_status.is_ready(pod)
            ),
            "it still has the previous template" if on_node else "it does not exist yet",
        )

    def explain(self, view: View) -> str:
        pods = self._on_node(view.api.list("v1", "Pod", self.namespace, self.labels))
        found = (condition for pod in pods for condition in object_status.conditions(pod))
        return "\n".join(f"{condition['type']}: {condition.get('message', '')}" for condition in found)

    def _on_node(self, pods: Iterable[Object]) -> list[Object]:
        return [pod for pod in pods if self.node in ("", pod.get("spec", {}).get("nodeName"))]


def is_current(view: View, pod: Object) -> bool:
    """Return whether a DaemonSet's pod was created from the DaemonSet's current template."""
    meta = pod["metadata"]
    owner = next((ref for ref in meta.get("ownerReferences") or () if ref["kind"] == "DaemonSet"), None)
    daemon_set = view.api.get("apps/v1", "DaemonSet", owner["name"], meta["namespace"]) if owner else None
    return daemon_set is None or has_template_of(pod, daemon_set)


def has_template_of(pod: Object, daemon_set: Object) -> bool:
    """Return whether the pod was created from this DaemonSet's current template."""
    generation = (daemon_set["metadata"].get("annotations") or {}).get(_GENERATION)
    labels = pod["metadata"].get("labels") or {}
    return generation is None or labels.get("pod-template-generation") == generation


def lacks_network(node: Object) -> bool:
    """Return whether a Node is not Ready because its machine has no pod network."""
    message = object_status.condition_message(node, "Ready") or ""
    return not object_status.is_ready(node) and _NO_NETWORK.search(message) is not None


def count_silent_nodes(api: ApiView) -> int:
    """Return how many Nodes are not Ready, usually because they are off. DaemonSets still count them."""
    return sum(not ready for ready in api.list("v1", "Node", keep=object_status.is_ready))
