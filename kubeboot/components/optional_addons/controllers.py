"""The controllers of built-in addons whose tokens have power over the cluster run on the control planes.

A kubelet can request the token of every pod on its Node, but it cannot give its Node the selected label.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL

Taint = tuple[str, str]
"""(key, effect)."""

NODE_SELECTOR = {"kubernetes.io/os": "linux", CONTROL_PLANE_LABEL: ""}
STANDARD_TAINT = (CONTROL_PLANE_LABEL, "NoSchedule")
_OF_CONTROLLERS = ("node.kubernetes.io/", "node.cloudprovider.kubernetes.io/")
"""The prefixes of the taints that stand for a Node's state, such as a cordon."""


def is_controller(obj: Object) -> bool:
    """Return whether the object is a Deployment whose pods run only on control planes."""
    return obj["kind"] == "Deployment" and selects_control_planes(obj["spec"]["template"])


def selects_control_planes(pod: Object) -> bool:
    """Return whether a pod, or a template of pods, can run only on control planes."""
    return CONTROL_PLANE_LABEL in ((pod.get("spec") or {}).get("nodeSelector") or {})


def configured_taints(spec: ClusterSpec) -> Iterator[Taint]:
    """Yield the standard taint, and those that the configuration gives to control planes."""
    yield STANDARD_TAINT
    for machine in (spec.node, *(host.node for host in spec.hosts if host.role == "control-plane")):
        yield from ((taint.key, taint.effect) for taint in machine.taints or ())


def tolerated(controller: Object) -> set[Taint]:
    """Return the taints that `tolerating` has added."""
    return {(each["key"], each["effect"]) for each in _tolerations(controller) if _is_added(each)}


def tolerating(controller: Object, taints: Iterable[Taint]) -> Object:
    """Return the controller with tolerations for these taints too, whatever their values are."""
    wanted = sorted({*tolerated(controller), *taints})
    added = ({"key": key, "operator": "Exists", "effect": effect} for key, effect in wanted)
    own = (each for each in _tolerations(controller) if not _is_added(each))
    spec, template = controller["spec"], controller["spec"]["template"]
    pod = {**template["spec"], "tolerations": [*own, *filter(_is_added, added)]}
    return {**controller, "spec": {**spec, "template": {**template, "spec": pod}}}


def _tolerations(controller: Object) -> list[Object]:
    return list(controller["spec"]["template"]["spec"].get("tolerations") or ())


def _is_added(toleration: Object) -> bool:
    has_form = toleration.keys() == {"key", "operator", "effect"} and toleration["operator"] == "Exists"
    return has_form and not toleration["key"].startswith(_OF_CONTROLLERS)
