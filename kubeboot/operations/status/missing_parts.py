"""Finds objects and static pods that the cluster's configuration describes but that do not exist."""

from __future__ import annotations

import dataclasses
import datetime
import functools
from collections.abc import Container, Iterable, Iterator

from kubeboot.base import clocks, errors, read_only
from kubeboot.base.quoting import arg
from kubeboot.components.cluster import addons
from kubeboot.components.network import providers
from kubeboot.components.network.flannel import POLICY_KEYS
from kubeboot.components.network.network_policies import GATE_KEYS
from kubeboot.components.optional_addons.controller_move import has_substitute
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap.rbac import KUBE_PUBLIC, KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object
from kubeboot.kube.objects import cluster, configmaps, object_status
from kubeboot.kube.records import addon_records
from kubeboot.migrations.artifacts import LATER_IMAGES
from kubeboot.steps import waits
from kubeboot.steps.objects import object_key

Key = tuple[str, str, str, str | None]

_SETTINGS: Key = ("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM)
_KUBEADM: Key = ("v1", "ConfigMap", configmaps.KUBEADM, KUBE_SYSTEM)
_FOR_JOINING: tuple[Key, ...] = (
    _KUBEADM,
    ("v1", "ConfigMap", configmaps.KUBELET, KUBE_SYSTEM),
    ("v1", "ConfigMap", configmaps.CLUSTER_INFO, KUBE_PUBLIC),
)
_ADDON_KINDS = (*addons.WORKLOADS, "StatefulSet", "Service")
_MIRROR_DELAY = datetime.timedelta(minutes=2)
"""A static pod that started before the API server gets its mirror pod only at the kubelet's next resync."""
_SCHEDULING_DELAY = datetime.timedelta(seconds=30)
_RERUN = "run `sudo kubeboot init` on a control plane, or `kubeboot up`"


@dataclasses.dataclass(frozen=True)
class MissingPart:
    """An object that does not exist, or a workload without pods."""

    kind: str
    name: str
    problem: str
    hint: str = _RERUN
    node: str = ""


def request(api: ApiView) -> None:
    """Start the reads of `find` that do not depend on the configuration."""
    _request(api, (_SETTINGS, *_FOR_JOINING))
    read_only.ahead(
        lambda: _request(api, (key for _, key in _addon_objects(api))), lambda: _control_planes(api)
    )


def _request(api: ApiView, keys: Iterable[Key]) -> None:
    read_only.ahead(*(functools.partial(api.get, *key) for key in keys))


def _control_planes(api: ApiView) -> Iterable[Object]:
    return api.list("v1", "Node", labels=cluster.CONTROL_PLANE_LABEL, keep=cluster.without_images)


def find(api: ApiView, pods: Container[str], at: datetime.datetime) -> tuple[MissingPart, ...]:
    """Return all missing parts; none if the configuration is unreadable. `pods` has the system pod names."""
    try:
        settings = api.get(*_SETTINGS)
        if settings is None:
            return tuple(_absent(api, [_SETTINGS])) if api.get(*_KUBEADM) else ()
        spec = cluster.parse_spec((settings.get("data") or {}).get(configmaps.KUBEBOOT_KEY, ""), _SETTINGS[2])
        of_addons = (
            key for name, key in _addon_objects(api) if api.get(*key) or not has_substitute(api, name, key)
        )
        keys = (*_FOR_JOINING, *_system_objects(api, spec), *of_addons)
        absent = tuple(_absent(api, keys))
        named = {(part.kind, part.name) for part in absent}
        network = (part for part in _network_agents(api, spec, at) if (part.kind, part.name) not in named)
        return (*absent, *network, *_static_pods(api, spec, pods, at))
    except (ApiAccessDenied, errors.ConfigInvalid):
        return ()


def _system_objects(api: ApiView, spec: ClusterSpec) -> Iterator[Key]:
    """Yield the system objects. A cluster lacks an addon entirely if its bundle lacked the image.

    A cluster is healthy without flannel's policy and the gate's role. `doctor` names these protections.
    """
    used, protections = [], {*POLICY_KEYS, *GATE_KEYS}
    for addon in (each for each in addons.ADDONS if each.is_used(spec)):
        keys = [key for key in map(object_key, addon.objects(spec, "")) if key not in protections]
        _request(api, keys)
        used.append((addon, keys))
    for addon, keys in used:
        if addon.image not in LATER_IMAGES or any(api.get(*key) for key in keys):
            yield from keys


def _addon_objects(api: ApiView) -> Iterator[tuple[str, addon_records.ObjectKey]]:
    managed = addon_records.read_managed(api)
    return ((each.name, key) for each in managed for key in each.objects if key.kind in _ADDON_KINDS)


def _absent(api: ApiView, keys: Iterable[Key]) -> Iterator[MissingPart]:
    for key in keys:
        _, kind, name, namespace = key
        live, subject = api.get(*key), f"{kind} {namespace}/{name}" if namespace else f"{kind} {name}"
        if live is None:
            yield MissingPart(kind, name, f"{subject} does not exist")
        elif (kind, name) == ("Deployment", "coredns") and live["spec"].get("replicas") == 0:
            yield MissingPart(kind, name, f"{subject} is scaled to zero")


def _network_agents(api: ApiView, spec: ClusterSpec, at: datetime.datetime) -> Iterator[MissingPart]:
    """These are also needed after a hand-over. Pods that exist but are not ready are reported as pods."""
    if (agent := providers.of(spec).agent) is None:
        return
    hint = _RERUN
    if spec.networking.traits.addon in addon_records.read_unmanaged(api):
        hint = "restore it with the tool to which the pod network was handed over"
    namespace = agent.namespace
    operator = api.get("apps/v1", "Deployment", agent.operator, namespace)
    subject = f"Deployment {namespace}/{agent.operator}"
    if operator is None:
        yield MissingPart("Deployment", agent.operator, f"{subject} does not exist", hint)
    elif operator["spec"].get("replicas") == 0:
        scale = f"kubectl -n {arg(namespace)} scale deployment {arg(agent.operator)} --replicas 1"
        yield MissingPart("Deployment", agent.operator, f"{subject} is scaled to zero", scale)
    subject = f"DaemonSet {namespace}/{agent.daemon_set}"
    if (agents := api.get("apps/v1", "DaemonSet", agent.daemon_set, namespace)) is None:
        yield MissingPart("DaemonSet", agent.daemon_set, f"{subject} does not exist", hint)
        return
    placed = set(api.list("v1", "Pod", namespace, agent.labels, keep=lambda pod: pod["spec"].get("nodeName")))
    hint = (
        f"`kubectl -n {arg(namespace)} describe daemonset {arg(agent.daemon_set)}` shows any rejection; "
        "its node selector, affinity and tolerations must admit every Node"
    )
    for node in api.list("v1", "Node", keep=cluster.without_images):
        name = node["metadata"]["name"]
        is_up = object_status.is_ready(node) or waits.lacks_network(node)
        if is_up and name not in placed and min(_age(node, at), _age(agents, at)) > _SCHEDULING_DELAY:
            problem = f"{name} has no pod of {agent.title}, so no pod can start there"
            yield MissingPart("Pod", f"{agent.daemon_set}-on-{name}", problem, hint, name)


def _age(obj: Object, at: datetime.datetime) -> datetime.timedelta:
    return at - (clocks.parse(obj["metadata"]["creationTimestamp"]) or at)


def _static_pods(
    api: ApiView, spec: ClusterSpec, pods: Container[str], at: datetime.datetime
) -> Iterator[MissingPart]:
    early = ("kube-apiserver", *(("etcd",) if spec.etcd.external is None else ()))
    for node in _control_planes(api):
        name, since = node["metadata"]["name"], _ready_since(node)
        if since is None:
            continue
        for pod in (
            "kube-controller-manager",
            "kube-scheduler",
            *(early if at - since > _MIRROR_DELAY else ()),
        ):
            if f"{pod}-{name}" not in pods:
                hint = f"run `sudo kubeboot init` on {name}, or `kubeboot up`"
                problem = f"the control plane {name} has no {pod} pod"
                yield MissingPart("Pod", f"{pod}-{name}", problem, hint, name)


def _ready_since(node: Object) -> datetime.datetime | None:
    conditions = node["status"].get("conditions") or ()
    times = (c.get("lastTransitionTime") for c in conditions if (c["type"], c["status"]) == ("Ready", "True"))
    return next(filter(None, map(clocks.parse, times)), None)
