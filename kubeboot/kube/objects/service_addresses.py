"""The addresses at which clients outside the cluster reach a Service."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.cluster import node_addresses
from kubeboot.kube.objects.endpoint_slices import ready_endpoints

_SCHEMES = ("http", "https")

PROVIDE_ADDRESSES = (
    "without a cloud, the addon metallb provides addresses: kubeboot addon enable metallb"
    " --set addresses=FIRST-LAST, with free addresses of the Nodes' network"
)


def outside_addresses(api: ApiView, namespace: str, name: str) -> tuple[str, ...]:
    """Return the Service's load balancer addresses, or else the node ports on the Nodes with its pods."""
    service = api.get("v1", "Service", name, namespace)
    if service is None:
        return ()
    ports = service["spec"].get("ports") or ()
    given = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    if given:
        return tuple(
            _address(each.get("ip") or each["hostname"], port, "port") for each in given for port in ports
        )
    hosts = tuple(_hosts(api, service))
    return tuple(_address(host, port, "nodePort") for host in hosts for port in ports if "nodePort" in port)


def _hosts(api: ApiView, service: Object) -> Iterator[str]:
    """Return the addresses of the Nodes on which a pod of the Service is ready."""
    meta = service["metadata"]
    label = f"kubernetes.io/service-name={meta['name']}"
    slices = api.list("discovery.k8s.io/v1", "EndpointSlice", meta["namespace"], label)
    ready = {endpoint.get("nodeName") for each in slices for endpoint in ready_endpoints(each)}
    for node in api.list("v1", "Node"):
        if node["metadata"]["name"] in ready:
            yield from node_addresses(node)


def _address(host: str, port: Mapping[str, Any], field: str) -> str:
    """`https://10.0.0.5`, or `10.0.0.5:5432` where the port's name is no scheme."""
    name, number = port.get("name"), port[field]
    host = f"[{host}]" if ":" in host else host
    if name not in _SCHEMES:
        return f"{host}:{number}"
    return (
        f"{name}://{host}"
        if (name, number) in (("http", 80), ("https", 443))
        else f"{name}://{host}:{number}"
    )


def is_balanced(service: Object) -> bool:
    """Return whether the default provider of load balancers has given the Service an address."""
    given = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress")
    return bool(given) and not service["spec"].get("loadBalancerClass")


def pending(services: Iterable[Object], cluster: ClusterSpec) -> Iterator[tuple[str, str]]:
    """Yield the namespace and name of each Service that still needs an address from the default provider."""
    replaced = addons.replaced_services(cluster)
    for service in services:
        spec, namespace, name = service["spec"], service["metadata"]["namespace"], service["metadata"]["name"]
        has_other = (
            spec.get("externalIPs") or spec.get("loadBalancerClass") or f"{namespace}/{name}" in replaced
        )
        if spec.get("type") == "LoadBalancer" and not has_other and not is_balanced(service):
            yield namespace, name
