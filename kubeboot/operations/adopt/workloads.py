"""Finds pods that an adoption would terminate, since a starting kubelet readmits each pod and haproxy."""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Any

from kubeboot.base.quoting import arg
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes
from kubeboot.config import versions
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import resources
from kubeboot.kube.objects.names import full_name, shortened
from kubeboot.kube.objects.selectors import selects_labels, selects_node
from kubeboot.operations.adopt.steps import held_endpoints
from kubeboot.preflight.model import Finding

_ENDED = ("Succeeded", "Failed")


@dataclasses.dataclass(frozen=True)
class _Pod:
    name: str
    node: str
    """Empty for a pod that has terminated or is not scheduled yet."""
    requests: resources.Amounts
    labels: Mapping[str, str]
    """The labels that the pod's Node must have."""
    terms: Sequence[Mapping[str, Any]]
    """The terms of the pod's required node affinity."""
    ports: frozenset[int]
    """The pod's TCP host ports."""

    def fits(self, node: Object) -> bool:
        labels = node["metadata"].get("labels") or {}
        has_labels = selects_labels({"matchLabels": self.labels}, labels)
        return has_labels and (not self.terms or selects_node(self.terms, node))


def find_problems(
    api: ApiView,
    nodes: Iterable[Object],
    added: Mapping[str, Sequence[tuple[str, str]]],
    ports: Set[int] = frozenset(),
) -> Iterator[Finding]:
    """Yield the findings for the pods on these Nodes.

    `added` has the requests of the static pod that each Node gets, and `ports` has that pod's ports.
    """
    pods: dict[str, list[_Pod]] = defaultdict(list)
    for pod in api.list("v1", "Pod", keep=_read_pod):
        pods[pod.node].append(pod)
    for service, used in api.list("v1", "Service", keep=_node_ports) if added else ():
        if used & ports:
            yield _port_finding(f"Service {service}", used & ports)
    for node in nodes:
        name = str(node["metadata"]["name"])
        if misfits := [pod.name for pod in pods[name] if not pod.fits(node)]:
            yield Finding(
                "PodAffinity",
                f"Node {name} no longer has the labels required by {shortened(misfits)}, and the kubelet "
                "terminates such pods when it restarts",
                f"restore the labels (`kubectl label node {arg(name)} KEY=VALUE`), or move the pods first",
            )
        if name in added and (users := [pod for pod in pods[name] if pod.ports & ports]):
            yield _port_finding(
                f"{shortened(pod.name for pod in users)} on Node {name}", users[0].ports & ports
            )
        needed = [pod.requests for pod in pods[name]]
        needed += [resources.amounts(dict(added[name]), pods=1)] if name in added else []
        if lacking := resources.lacking(node, needed):
            beside = ", together with haproxy," if name in added else ""
            yield Finding(
                "NodeFull",
                f"the pods on Node {name}{beside} request more {' and '.join(lacking)} than the Node has, so "
                "the kubelet would terminate one of them",
                "move a pod elsewhere, or lower its requests; "
                f"`kubectl describe node {arg(name)}` lists them",
            )


def _port_finding(user: str, ports: Set[int]) -> Finding:
    """Report a port conflict. Such a port is a NAT rule, so it does not show up as a listener."""
    return Finding(
        "HostPort",
        f"the host port {' and '.join(map(str, sorted(ports)))}, which haproxy needs, is used by {user}",
        "choose another port with `loadBalancer: {port: …}` in --config FILE; it cannot be changed later",
    )


def _node_ports(service: Object) -> tuple[str, set[int]]:
    ports = service.get("spec", {}).get("ports") or ()
    return full_name(service), {
        each.get("nodePort", 0) for each in ports if each.get("protocol", "TCP") == "TCP"
    }


def _host_ports(pod: Object) -> frozenset[int]:
    """Return the pod's host ports. kubeboot's DaemonSet is ignored, as it stops before the static pod."""
    if (pod["metadata"].get("labels") or {}).get("k8s-app") == haproxy_kubeadm_nodes.NAME:
        return frozenset()
    containers = (*pod["spec"]["containers"], *(pod["spec"].get("initContainers") or ()))
    ports = (port for each in containers for port in each.get("ports") or ())
    return frozenset(each.get("hostPort", 0) for each in ports if each.get("protocol", "TCP") == "TCP")


def _read_pod(pod: Object) -> _Pod:
    spec = pod["spec"]
    affinity = (spec.get("affinity") or {}).get("nodeAffinity") or {}
    required = affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or {}
    return _Pod(
        full_name(pod),
        "" if pod.get("status", {}).get("phase") in _ENDED else spec.get("nodeName", ""),
        resources.requests(spec),
        spec.get("nodeSelector") or {},
        required.get("nodeSelectorTerms") or (),
        _host_ports(pod),
    )


def find_lone_services(api: ApiView, nodes: Iterable[str], version: str) -> Iterator[Finding]:
    """Report the Services that are modified briefly because all of their pods are on one of these Nodes."""
    if not versions.resets_readiness(version):
        return
    services = held_endpoints.read_services(api)
    by_node = (held_endpoints.read_probed_pods(api, (node,)) for node in nodes)
    if lone := sorted({each.name for pods in by_node for each in services if each.depends_on(pods)}):
        yield Finding(
            "ServiceOnOneNode",
            f"a restarted {version} kubelet reports its pods as not ready until it has probed them, and "
            f"these Services depend on a single Node: {', '.join(lone)}",
            "no action is needed; kubeboot briefly sets `publishNotReadyAddresses` to keep their endpoints",
            "warning",
        )
