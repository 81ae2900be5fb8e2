"""Reads what a cluster offers to the tests: its Nodes, their images, its name servers and its gateway."""

from __future__ import annotations

import dataclasses
import ipaddress
import math
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import clocks
from kubeboot.components.network import providers
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import cluster, object_status
from kubeboot.kube.objects.endpoint_slices import ready_endpoints
from kubeboot.operations.verify.model import Endpoint
from kubeboot.pki.addresses import is_ip

GATEWAY_API, GATEWAY, GATEWAY_NAMESPACE = "gateway.networking.k8s.io/v1", "contour", "projectcontour"
DNS_PORT = 53


@dataclasses.dataclass(frozen=True)
class Perl:
    """A way to run Perl in a pod: an image, and the machine's directories that are mounted over it."""

    image: str
    directories: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Node:
    """A Node. `perls` are in the order in which they are tried, and `problem` says why it is not Ready."""

    name: str
    addresses: tuple[str, ...]
    platform: str = ""
    perls: tuple[Perl, ...] = ()
    is_tainted: bool = False
    problem: str = ""


@dataclasses.dataclass(frozen=True)
class Survey:
    """A cluster before its tests."""

    spec: ClusterSpec
    version: str
    nodes: tuple[Node, ...]
    api_service: Endpoint
    api_servers: tuple[Endpoint, ...]
    gateway: Endpoint | None
    api_uptime: float
    """Seconds since an API server last started."""

    @property
    def families(self) -> tuple[int, ...]:
        subnets = self.spec.networking.service_ranges
        return tuple(ipaddress.ip_network(each.strip(), strict=False).version for each in subnets)

    @property
    def network(self) -> str:
        """A description of the pod network."""
        name = providers.of(self.spec).describe()
        return f"{name}, {' and '.join(f'IPv{each}' for each in self.families)}"

    def serves_node_ports(self, address: str) -> bool:
        """Return whether kube-proxy is configured to open NodePorts on this address of a Node."""
        ranges = self.spec.kube_proxy.get("nodePortAddresses")
        if not isinstance(ranges, list | tuple) or not ranges or not all("/" in str(each) for each in ranges):
            return True
        networks = (ipaddress.ip_network(str(each), strict=False) for each in ranges)
        return is_ip(address) and any(ipaddress.ip_address(address) in each for each in networks)


def read(api: Client) -> Survey:
    """Read the cluster. Nothing is changed."""
    with ThreadPoolExecutor(8, thread_name_prefix="api") as pool:
        spec, version = pool.submit(cluster.cluster_spec, api), pool.submit(api.version)
        nodes, servers = pool.submit(_read_nodes, api), pool.submit(cluster.control_planes, api)
        gateway, uptime = pool.submit(_read_gateway, api), pool.submit(_read_api_uptime, api)
        service = pool.submit(api.get, "v1", "Service", "kubernetes", "default")
    settings = spec.result()
    names = {address: node.name for node in nodes.result() for address in node.addresses}
    return Survey(
        settings,
        version.result(),
        nodes.result(),
        Endpoint("the API's Service", cluster_addresses(service.result()), 443),
        tuple(
            Endpoint("the API server", (each,), port, names.get(each, "")) for each, port in servers.result()
        ),
        gateway.result(),
        uptime.result(),
    )


def read_name_servers(api: ApiView) -> tuple[Endpoint, ...]:
    """Return the ready pods behind the Service kube-dns."""
    slices = api.list(
        "discovery.k8s.io/v1", "EndpointSlice", KUBE_SYSTEM, "kubernetes.io/service-name=kube-dns"
    )
    return tuple(
        Endpoint("the DNS pod", tuple(each["addresses"]), port["port"], each.get("nodeName", ""))
        for part in slices
        for port in part.get("ports") or ()
        if port.get("protocol") == "UDP"
        for each in ready_endpoints(part)
    )


def cluster_addresses(service: Object | None) -> tuple[str, ...]:
    return tuple(service["spec"].get("clusterIPs", ())) if service else ()


def _read_gateway(api: ApiView) -> Endpoint | None:
    service = api.get("v1", "Service", "envoy", GATEWAY_NAMESPACE)
    if service is None or api.get(GATEWAY_API, "Gateway", GATEWAY, GATEWAY_NAMESPACE) is None:
        return None
    return Endpoint("the gateway", cluster_addresses(service), 80)


def _read_api_uptime(api: Client) -> float:
    starts = [
        started
        for pod in api.list("v1", "Pod", KUBE_SYSTEM, "component=kube-apiserver")
        for each in pod.get("status", {}).get("containerStatuses", ())
        if (started := clocks.seconds_of(each["state"].get("running", {}).get("startedAt"))) is not None
    ]
    return max(now - max(starts), 0.0) if starts and (now := api.clock()) else math.inf


def _read_nodes(api: ApiView) -> tuple[Node, ...]:
    def placed_image(pod: Object) -> tuple[str, str]:
        return pod["spec"].get("nodeName", ""), pod["spec"]["containers"][0]["image"]

    running: dict[str, list[str]] = {}
    for name, image in api.list("v1", "Pod", KUBE_SYSTEM, fields="status.phase=Running", keep=placed_image):
        running.setdefault(name, []).append(image)
    return tuple(
        api.list("v1", "Node", keep=lambda obj: _node(obj, running.get(obj["metadata"]["name"], ())))
    )


def _node(obj: Object, running: Sequence[str]) -> Node:
    status = obj.get("status", {})
    info = status.get("nodeInfo", {})
    facts = (info.get(key) for key in ("osImage", "kernelVersion", "architecture", "containerRuntimeVersion"))
    # A Node lists only its 50 largest images, and up to 30 seconds late.
    listed = [name for image in status.get("images") or () for name in image.get("names") or ()]
    is_linux = info.get("operatingSystem") == "linux"
    why = object_status.condition_message(obj, "Ready") or "its kubelet has not reported"
    return Node(
        obj["metadata"]["name"],
        cluster.node_addresses(obj),
        ", ".join(filter(None, facts)),
        tuple(_perls(running, listed, info.get("architecture", ""))) if is_linux else (),
        any(taint["effect"] != "PreferNoSchedule" for taint in obj.get("spec", {}).get("taints") or ()),
        "" if object_status.is_ready(obj) else f"the Node is not Ready: {why}",
    )


def _perls(running: Sequence[str], listed: Sequence[str], architecture: str) -> Iterator[Perl]:
    """haproxy's image is based on Debian, and so has Perl. Any system image can run the machine's Perl."""

    def named(name: str, images: Sequence[str]) -> list[str]:
        return [each for each in images if re.search(rf"(^|/){name}:[^/]+$", each)]

    yield from map(Perl, named("haproxy", running)[:1])
    directories = ("usr", "lib", "lib64") if architecture == "amd64" else ("usr", "lib")
    for image in (*named("pause", listed), *named("kube-proxy", running), *running)[:1]:
        yield Perl(image, directories)
