"""The pods and Services of `kubeboot verify`, and what their probes experience."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from tests.fakes.datacentre import cilium, pod_probe
from tests.fakes.datacentre.store import Store, name_of

if TYPE_CHECKING:
    from tests.fakes.datacentre.centre import DataCentre


def _is_own(obj: Any) -> bool:
    return bool(obj["metadata"].get("namespace", "").startswith("kubeboot-verify-"))


def complete(obj: Any, service_ranges: str, revision: int) -> None:
    """Give a new Service its addresses, and schedule a new pod."""
    spec = obj.get("spec")
    if _is_own(obj) and obj["kind"] == "Service":
        number = 11 + revision % 240  # a restore raises the revision beyond any range; DNS has address 10
        spec["clusterIPs"] = [str(ipaddress.ip_network(each)[number]) for each in service_ranges.split(",")]
        spec["ports"][0]["nodePort"] = 30000 + number
    elif _is_own(obj) and obj["kind"] == "Pod" and "nodeName" not in spec:
        required = spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        spec["nodeName"] = required["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]


def status(pod: Any, node: Any) -> dict[str, Any]:
    """Return what a test pod adds to the status of a running pod."""
    if not _is_own(pod):
        return {}
    role = pod["metadata"]["labels"]["role"]
    if role == "volume":
        return {"phase": "Succeeded"}
    return {"podIPs": [{"ip": each} for each in pod_probe.addresses(node, 240 + (role == "server"))]}


def execute(centre: DataCentre, store: Store, pod: Any, command: Sequence[str]) -> str:
    """Return the output of `probe.pl run`. Only packets to pods are followed."""
    machines = {
        kubelet.node: each
        for each in centre.machines.values()
        if (kubelet := each.programs.get("kubelet"))
        and (server := kubelet.server())
        and server.store is store
    }
    source, pods = machines[pod["spec"]["nodeName"]], store.list("pods")
    nodes = {ip["ip"]: each["spec"]["nodeName"] for each in pods for ip in each["status"].get("podIPs", ())}
    enforcing = {each["spec"].get("nodeName") for each in pods if "/kube-network-policies-" in name_of(each)}
    enforcing |= {
        name for name, each in machines.items() if (own := cilium.datapath_of(each)) and own.enforces
    }
    has_policy = store.get("networkpolicies", f"{pod['metadata']['namespace']}/probe")

    def result(kind: str, address: str, *_: str) -> str:
        if kind == "denied":
            return "ok" if has_policy and nodes[address] in enforcing else "the connection was accepted"
        target = machines.get(nodes[address]) if address in nodes else source
        is_linked = target is source or (target and pod_probe.has_tunnel(source, target))
        return "ok" if is_linked and all(map(pod_probe.forwards, (source, target))) else "no response"

    return "".join(f"{index} {result(*probe.split(','))}\n" for index, probe in enumerate(command[5:]))
