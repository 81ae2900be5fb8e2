"""The addresses of the DNS pods, and the replies that a pod's network namespace gets."""

from __future__ import annotations

import functools
import ipaddress
import zlib
from typing import TYPE_CHECKING, Any

from kubeboot.components.network import cni_config
from kubeboot.host.pod_packets import PodProbe, PodReplies
from tests.fakes.datacentre import cilium, pod_network
from tests.fakes.datacentre.store import Store, name_of
from tests.fakes.dns import answer

if TYPE_CHECKING:
    from tests.fakes.datacentre.machine import Machine


def dns_addresses(pod: Any, node: Any) -> dict[str, Any]:
    """Return the addresses for the status of a DNS pod."""
    found = addresses(node, 2 + zlib.crc32(name_of(pod).encode()) % 200) if _is_dns(pod) else ()
    return {"podIP": found[0], "podIPs": [{"ip": each} for each in found]} if found else {}


def publish_endpoints(store: Store) -> None:
    if store.get("services", "kube-system/kube-dns"):
        pods = [{"ip": pod["status"]["podIP"], "nodeName": pod["spec"]["nodeName"]} for pod in _pods(store)]
        meta = {"name": "kube-dns", "namespace": "kube-system"}
        store.ensure("v1", "Endpoints", meta, subsets=[{"addresses": pods}])


def send(source: Machine, probe: PodProbe) -> PodReplies:
    kubelet = source.programs.get("kubelet")
    server = kubelet and kubelet.server()
    node = server and server.store.get("nodes", kubelet.node)
    if not node or (probe.plugin and cni_config.SUBNET_FILE not in source.files):
        return PodReplies(obstacle="flannel has not started")
    if probe.process and not cilium.works(source):
        return PodReplies(obstacle=f"{probe.process} does not run")
    if not forwards(source):
        return PodReplies(addresses(node, 250))
    store, is_followed = server.store, probe.plugin or cilium.datapath_of(source)
    reached = {
        each.programs["kubelet"].node: each
        for each in source.centre.machines.values()
        if "kubelet" in each.programs and (each is source or not is_followed or has_tunnel(source, each))
    }
    is_isolated = any(
        each["metadata"]["namespace"] == "kube-system" for each in store.list("networkpolicies")
    )
    servers = {
        entry["ip"]
        for pod in _pods(store)
        if (machine := reached.get(pod["spec"]["nodeName"])) and forwards(machine) and not is_isolated
        for entry in pod["status"]["podIPs"]
    }
    if servers and (service := store.get("services", "kube-system/kube-dns")):
        servers.add(service["spec"]["clusterIP"])
    tunnels = {
        each for peer in store.list("nodes") if name_of(peer) in reached for each in addresses(peer, 0)
    }
    return PodReplies(
        addresses(node, 250),
        {each: answer("10.96.0.1") for each in probe.name_servers if each in servers},
        tuple(each for each in probe.kubelets if each in tunnels),
        addresses(node, 0 if probe.process else 251) if probe.neighbour else (),
    )


def forwards(machine: Machine) -> bool:
    opened = {
        (each.family, each.table) for each in machine.chains if each.name.lower().startswith("kubeboot")
    }
    closed = (each for each in machine.chains if (each.hook, each.policy) == ("forward", "drop"))
    return machine.is_active("kubeboot-docker-forwarding.service") or all(
        (each.family, each.table) in opened for each in closed
    )


def has_tunnel(one: Machine, other: Machine) -> bool:
    if cilium.datapath_of(one):
        return cilium.delivers(one, other) and cilium.delivers(other, one)
    return bool(pod_network.carrier(one, other) and pod_network.carrier(other, one))


def _is_dns(pod: Any) -> bool:
    return bool(pod["metadata"].get("labels", {}).get("k8s-app") == "kube-dns")


def _pods(store: Store) -> list[Any]:
    return [pod for pod in store.list("pods") if _is_dns(pod) and "podIPs" in pod.get("status", {})]


def addresses(node: Any, number: int) -> tuple[str, ...]:
    ranges = node["spec"].get("podCIDRs") or filter(None, [node["spec"].get("podCIDR")])
    return tuple(_address(each, number) for each in ranges)


@functools.cache
def _address(network: str, number: int) -> str:
    return str(ipaddress.ip_network(network)[number])
