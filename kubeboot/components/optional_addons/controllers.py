"""The controllers of built-in addons whose tokens have power over the cluster run on the control planes.

A kubelet can request the token of every pod on its Node, but it cannot give its Node the selected label.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.config import addons, pools
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Placement
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, ApiView, Object
from kubeboot.kube.objects import object_status, resources
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.kube.objects.names import full_name, shortened
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import LABEL, ObjectKey
from kubeboot.steps.objects import ApiStep, repeat_on_conflict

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
    yield from pool_taints(spec, (host.placement for host in spec.hosts if host.role == "control-plane"))


def pool_taints(spec: ClusterSpec, placements: Iterable[Placement]) -> Iterator[Taint]:
    """Yield the taints that pools give to every control plane, and to those with these placements."""
    for placement in (Placement(), *placements):
        for name in filter(spec.pools.__contains__, pools.names("control_plane", placement)):
            yield from ((taint.key, taint.effect) for taint in spec.pools[name].taints)


def read_taints(api: ApiView) -> Iterator[Taint]:
    """Yield the taints of the control planes, including those that this run's configuration does not list."""
    for spec in api.list("v1", "Node", labels=CONTROL_PLANE_LABEL, keep=lambda node: node.get("spec") or {}):
        yield from ((taint["key"], taint["effect"]) for taint in spec.get("taints") or ())


def has_room(api: ApiView, controller: Object) -> bool:
    """Return False if every control plane is cordoned or too full for one more pod of the controller."""
    needed = resources.requests(controller["spec"]["template"]["spec"])
    nodes = api.list("v1", "Node", labels=CONTROL_PLANE_LABEL)
    usable = (node for node in nodes if not (node.get("spec") or {}).get("unschedulable"))
    return not nodes or any(
        not resources.lacking(node, [needed, *_requests_on(api, node)]) for node in usable
    )


def _requests_on(api: ApiView, node: Object) -> Iterator[resources.Amounts]:
    pods = api.list("v1", "Pod", fields=f"spec.nodeName={node['metadata']['name']}")
    return (resources.requests(pod["spec"]) for pod in pods if not object_status.has_ended(pod))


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


class TolerateTaints(ApiStep):
    """The existing controllers tolerate a control plane's taints, which the addons' steps may not know.

    Those of an addon that is handed over stay as they are, although they still have its label.
    """

    taints: frozenset[Taint]

    def _check(self, view: View) -> Check:
        names, left = (
            shortened([full_name(each) for each in self._intolerant(view.api, managed=managed)])
            for managed in (True, False)
        )
        warning = left and (
            f"these controllers are handed over, and do not tolerate a control plane's taints: {left}; add"
            " the tolerations with the tool that manages them"
        )
        return Drift(f"add tolerations to {names}", "change", warning=warning) if names else Ok(warning)

    def _intolerant(self, api: ApiView, *, managed: bool = True) -> Iterator[Object]:
        for live in api.list("apps/v1", "Deployment", labels=LABEL):
            addon = live["metadata"]["labels"][LABEL]
            is_ours = addon in addons.shipped() and is_controller(live)
            if is_ours and tolerated(live) != tolerated(tolerating(live, self.taints)):
                record = addon_records.read(api, addon)
                if (record is not None and record.is_managed) == managed:
                    yield live

    def apply(self, target: Target, values: Values) -> None:
        """Retry on conflicts, because the tolerations are a single list, and machines join concurrently."""
        repeat_on_conflict(lambda: self._patch(target.api))

    def _patch(self, api: Api) -> None:
        for live in self._intolerant(api):
            key, version = ObjectKey.of(live), live["metadata"]["resourceVersion"]
            pod = {"tolerations": _tolerations(tolerating(live, self.taints))}
            patch = {"metadata": {"resourceVersion": version}, "spec": {"template": {"spec": pod}}}
            api.patch_merge(key.api_version, key.kind, key.name, patch, key.namespace)


def toleration_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the step for a control plane that has other taints than the standard one."""
    taints = frozenset((key, effect) for key, _, effect in node.all_taints) - {STANDARD_TAINT}
    step = TolerateTaints(
        id="node/tolerations",
        title=f"Let the addons' controllers run on {node.name}",
        on=node.name,
        requires=frozenset({"node/registered"}),
        after=frozenset({f"{CLUSTER}:addons/"}),
        taints=taints,
    )
    return (step,) if taints else ()
