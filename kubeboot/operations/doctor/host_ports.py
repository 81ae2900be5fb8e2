"""Finds the pods whose host ports have lost their packet rules.

The CNI plugin portmap writes these rules once, before a pod's containers start, and nothing restores them.
It uses iptables if the machine has it, and otherwise a table of its own in nftables.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.workloads import replicas
from kubeboot.config import cri
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.doctor import probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding
from kubeboot.preflight.other_clusters import CNI_DIR

_NFT_TABLE = "cni_hostport"
_NFT_RULE = re.compile(r"(\w+) dport (\d+) dnat to \[?([0-9a-f.:]+)\]?:\d+")
_IPTABLES_ENTRY = re.compile(r"PREROUTING .*-j CNI-HOSTPORT-DNAT$")
_IPTABLES_RULE = re.compile(
    r"CNI-DN-.* -p (\w+) .*--dport (\d+) -j DNAT --to-destination \[?([0-9a-f.:]+)\]?:\d+"
)


class _Mapping(NamedTuple):
    """A host port, and the pod address to which it leads."""

    protocol: str
    port: str
    address: str


def lost_rules(context: DoctorContext) -> Iterable[Finding]:
    """Check that each host port of this Node's pods has a rule, in each of the pod's IP families."""
    if not _uses_portmap(context):
        return ()
    return probes.confirmed(lambda: tuple(_find(context)))  # The API learns of a pod's new address late.


def _uses_portmap(context: DoctorContext) -> bool:
    """A runtime uses only the first CNI configuration. CRI-O forwards host ports without the plugin."""
    host = context.host
    if host.cri_socket().endswith(cri.CRIO_ENDPOINT.rpartition("/")[2]):
        return False
    if context.spec.networking.traits.uses_bridge:
        return True
    names = [name for name in host.listdir(CNI_DIR) if name.endswith((".conf", ".conflist", ".json"))]
    return bool(names) and b'"portmap"' in (host.read(f"{CNI_DIR}/{min(names)}") or b"")


def _find(context: DoctorContext) -> Iterator[Finding]:
    host = context.host
    listed = context.list_objects("Pod", fields=f"spec.nodeName={context.name}")
    pods = [pod for pod in listed if any(_needed(pod))]
    if not pods or host.facts().uid != 0:  # To other users, iptables shows no rules.
        return
    running = {(each.namespace, each.pod) for each in host.containers() if each.pid}
    written = frozenset(_written(host))
    for pod in pods:
        lost = [mapping for mapping in _needed(pod) if mapping not in written]
        if lost and (pod["metadata"]["namespace"], pod["metadata"]["name"]) in running:
            yield _finding(pod, lost)


def _needed(pod: Object) -> Iterator[_Mapping]:
    """Yield the mappings of a running pod. The kubelet ignores the host ports of init containers."""
    spec, status = pod["spec"], pod.get("status", {})
    if spec.get("hostNetwork") or status.get("phase") != "Running" or "deletionTimestamp" in pod["metadata"]:
        return
    ports = (port for container in spec.get("containers", ()) for port in container.get("ports", ()))
    for port in (port for port in ports if port.get("hostPort")):
        for address in object_status.pod_addresses(pod):
            if not port.get("hostIP") or (":" in port["hostIP"]) == (":" in address):
                yield _Mapping(port.get("protocol", "TCP").lower(), str(port["hostPort"]), address)


def _written(host: HostView) -> Iterator[_Mapping]:
    tables = (table for table in host.iptables() if any(map(_IPTABLES_ENTRY.match, table.rules)))
    matches = [_IPTABLES_RULE.match(rule) for table in tables for rule in table.rules]
    if any(name == _NFT_TABLE for _, name in host.nft_tables()):
        matches += [_NFT_RULE.search(rule.text) for rule in host.nft_rules() if rule.table == _NFT_TABLE]
    return (_Mapping(*match.groups()) for match in matches if match)


def _finding(pod: Object, lost: Iterable[_Mapping]) -> Finding:
    replica = replicas.replica_of(pod)
    ports = shortened(f"{each.port}/{each.protocol} to {each.address}" for each in lost)
    return Finding(
        f"HostPortRules-{replica.namespace}/{replica.name}",
        f"the pod {replica.full_name} has no packet rules for its host ports ({ports}): a firewall restart "
        "or a flush removes them, and only a new pod gets them again"
        + ("; recreating the pod deletes its emptyDir volumes" if replica.has_local_data else ""),
        _recreation(pod, replica),
    )


def _recreation(pod: Object, replica: replicas.Replica) -> str:
    """Return how to recreate the pod. One without a controller is saved first, in case it is refused."""
    kubectl, name = f"kubectl -n {arg(replica.namespace)}", replica.name
    if replicas.MIRROR in pod["metadata"].get("annotations", {}):
        return f"move the pod's manifest out of {MANIFEST_DIR}, and move it back when the pod has stopped"
    if replica.is_owned:
        return f"{kubectl} delete pod {arg(name)}"
    return (
        f"{kubectl} get pod {arg(name)} -o yaml > pod-{arg(name)}.yaml && kubectl replace --force -f "
        f"pod-{arg(name)}.yaml"
    )
