"""The table of built-in addons, from which plans, image lists and --skip-phases are derived.

A new addon is a row here, its template, and its image in artifacts/lock.yaml.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot.artifacts.api import Catalog
from kubeboot.base import templating, yaml_text
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane.control_plane_pods import READY, SCHEDULER
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes
from kubeboot.components.network import (
    coredns,
    flannel,
    flannel_backends,
    kube_proxy,
    missing_enforcer,
    network_policies,
)
from kubeboot.components.upgrade.held_pods import ReplaceHeldPods
from kubeboot.config import memory
from kubeboot.config.node import NodeSettings
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import ClusterSpec, Patches
from kubeboot.engine.step import CLUSTER, Step, StepRef
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.selectors import label_selector
from kubeboot.migrations.artifacts import LATER_IMAGES
from kubeboot.steps import waits
from kubeboot.steps.objects import EnsureObject, object_steps

IN_KUBE_SYSTEM = (READY, "cluster/namespace-kube-system")
"""An API server reports that it is ready before it has created its namespaces."""
WORKLOADS = ("DaemonSet", "Deployment")
_MOUNTED = ("ConfigMap", "ServiceAccount")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Addon:
    """API objects from a template, and the pods that they run on the cluster's nodes.

    `phase`: the name for --skip-phases and the prefix of the step ids. `image`: the image's name in the lock.
    `values`: the template's variables other than `image`. `is_used`: whether a cluster uses the addon.
    `requires`: what the pods need in addition to the template's own ConfigMaps and ServiceAccounts.
    `waits`: whether a step waits until the pods are Ready, which takes about `seconds`.
    `steps`: additional steps. `after`: steps that the pods must not delay.
    `workload`: the class of the workload's step. `unused`: the steps for a cluster without the addon.
    `is_go`: whether the program is written in Go, so that `saveMemory` applies to it.
    """

    name: str
    phase: str
    image: str
    template: str
    values: Callable[[ClusterSpec], Mapping[str, object]] = lambda spec: {}
    is_used: Callable[[ClusterSpec], bool] = lambda spec: True
    requires: tuple[StepRef, ...] = (kube_proxy.ROOT_CA,)
    is_go: bool = True
    waits: bool = True
    seconds: float = 3.0
    steps: Callable[[ClusterSpec, NodeSettings], tuple[Step, ...]] = lambda spec, node: ()
    after: tuple[StepRef, ...] = ()
    workload: type[EnsureObject] = EnsureObject
    unused: Callable[[ClusterSpec, NodeSettings], tuple[Step, ...]] = lambda spec, node: ()

    def objects(self, spec: ClusterSpec, image: str) -> tuple[Object, ...]:
        """Return the addon's objects with the user's patches applied."""
        objects = yaml_text.load_all(templating.template(self.template, image=image, **self.values(spec)))
        variables = memory.node_variables(spec) if self.is_go else ()
        return tuple(
            user_patches.apply(obj, user_patches.for_target(spec, f"{self.image}{obj['kind'].lower()}"))
            for obj in (_with_variables(each, variables) for each in objects)
        )


def _with_variables(obj: Object, variables: memory.Variables) -> Object:
    if obj["kind"] not in WORKLOADS or not variables:
        return obj
    workload = copy.deepcopy(obj)
    for container in workload["spec"]["template"]["spec"]["containers"]:
        container.setdefault("env", []).extend({"name": name, "value": value} for name, value in variables)
    return workload


ADDONS = (
    Addon(
        name="kube-proxy",
        phase="proxy",
        image="kube-proxy",
        template="kube-proxy/objects.yaml.j2",
        values=kube_proxy.values,
        is_used=lambda spec: spec.networking.kube_proxy,
        seconds=2.0,
        steps=kube_proxy.steps,
        unused=kube_proxy.steps,
    ),
    Addon(
        name="flannel",
        phase="network",
        image="flannel",
        template="flannel/objects.yaml.j2",
        values=flannel.values,
        is_used=flannel_backends.is_used,
        requires=flannel.REQUIRES,
        steps=flannel.steps,
        workload=flannel.EnsureDaemonSet,
    ),
    Addon(
        name="CoreDNS",
        phase="dns",
        image="coredns",
        template="coredns/objects.yaml.j2",
        values=coredns.values,
        is_used=lambda spec: spec.dns.managed,
        waits=False,
        steps=coredns.steps,
    ),
    Addon(
        name="haproxy on nodes that joined with kubeadm",
        phase="load-balancer",
        image="haproxy",
        template="haproxy/objects.yaml.j2",
        values=haproxy_kubeadm_nodes.values,
        is_used=haproxy_kubeadm_nodes.is_used,
        requires=(haproxy_kubeadm_nodes.SERVER,),
        is_go=False,
        waits=False,
        steps=haproxy_kubeadm_nodes.steps,
    ),
    Addon(
        name=network_policies.NAME,
        phase=network_policies.PHASE,
        image=network_policies.NAME,
        template="network-policies/objects.yaml.j2",
        values=network_policies.values,
        is_used=network_policies.is_used,
        waits=False,
        after=(coredns.ANSWERS,),
        workload=network_policies.EnsureEnforcer,
        unused=network_policies.removal_steps,
    ),
)
IMAGES = tuple(addon.image for addon in ADDONS)
PHASES = tuple(addon.phase for addon in ADDONS)


@functools.cache
def daemon_sets() -> frozenset[tuple[str, str]]:
    """Return the namespace and name of each built-in DaemonSet. These namespaces may also hold others."""
    spec = ClusterSpec()
    objects = (obj for addon in ADDONS for obj in addon.objects(spec, image=""))
    return frozenset(
        (obj["metadata"]["namespace"], obj["metadata"]["name"])
        for obj in objects
        if obj["kind"] == "DaemonSet"
    )


def steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> tuple[Step, ...]:
    """Return the steps of all addons, for the first control plane."""
    return tuple(step for addon in ADDONS for step in addon_steps(addon, spec, node, catalog))


def addon_steps(addon: Addon, spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> tuple[Step, ...]:
    """Apply the addon's objects and wait for its pods. The workload is applied once its pods can start."""
    if not addon.is_used(spec):
        return addon.unused(spec, node)
    if addon.image in LATER_IMAGES and not catalog.has_image(addon.image):
        return (missing_enforcer.step(),)
    if not spec.dns.managed:
        addon = dataclasses.replace(addon, after=tuple(ref for ref in addon.after if ref != coredns.ANSWERS))
    applied = addon.objects(spec, catalog.image(addon.image).name)
    ids = [f"{addon.phase}/{obj['kind'].lower()}-{obj['metadata']['name']}" for obj in applied]
    mounted = (ref for ref, obj in zip(ids, applied, strict=True) if obj["kind"] in _MOUNTED)
    images = (f"images/{addon.image}", "images/pause", cluster_description.STEP_ID)
    before_pods = (*mounted, *addon.requires, *images)
    has_namespace = any(obj["kind"] == "Namespace" for obj in applied)
    requires = (READY,) if has_namespace else IN_KUBE_SYSTEM
    plain = applied
    if user_patches.for_target(spec, f"{addon.image}deployment"):
        plain = addon.objects(spec.model_copy(update={"patches": Patches()}), catalog.image(addon.image).name)
    return (
        *_object_steps(addon, applied, plain, requires, before_pods),
        *addon.steps(spec, node),
        *(
            _replace_held_pods(addon, ref, obj)
            for ref, obj in zip(ids, applied, strict=True)
            if obj["kind"] == "DaemonSet"
        ),
        *(
            _wait_for_pods(addon, node, ref, obj)
            for ref, obj in zip(ids, applied, strict=True)
            if obj["kind"] in WORKLOADS and addon.waits
        ),
    )


def _object_steps(
    addon: Addon,
    applied: Sequence[Object],
    plain: Sequence[Object],
    requires: Iterable[StepRef],
    before_pods: Iterable[StepRef],
) -> Iterator[Step]:
    workload, classes = dict.fromkeys(WORKLOADS, before_pods), dict.fromkeys(WORKLOADS, addon.workload)
    steps = object_steps(applied, addon.phase, requires, workload, classes)
    for obj, step in zip(plain, steps, strict=True):
        can_be_patched = f"{addon.image}{obj['kind'].lower()}" == user_patches.COREDNS
        if can_be_patched and isinstance(step, EnsureObject):
            step = dataclasses.replace(step, unpatched=obj)
        step = dataclasses.replace(step, after=frozenset(addon.after if obj["kind"] in WORKLOADS else ()))
        yield from network_policies.with_step_for_dns(step)


def _replace_held_pods(addon: Addon, workload: StepRef, obj: Object) -> Step:
    return ReplaceHeldPods(
        id=f"{addon.phase}/held-pods",
        title=f"Replace outdated pods of {addon.name}",
        on=CLUSTER,
        requires=frozenset({workload}),
        daemon_sets=frozenset({(obj["metadata"]["namespace"], obj["metadata"]["name"])}),
    )


def _wait_for_pods(addon: Addon, node: NodeSettings, workload: StepRef, obj: Object) -> Step:
    """Wait for the pod on this node (DaemonSet) or for any pod (Deployment)."""
    on = node.name if obj["kind"] == "DaemonSet" else ""
    return waits.Await(
        id=f"{addon.phase}/ready",
        title=f"Wait for {addon.name} on {on}" if on else f"Wait for {addon.name}",
        on=node.name,
        requires=frozenset({f"{CLUSTER}:{workload}", SCHEDULER}),
        condition=waits.PodReadyOn(on, obj["metadata"]["namespace"], label_selector(obj)),
        cost=addon.seconds,
    )
