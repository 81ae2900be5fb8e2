"""What must be true of the network of a cluster whose plan is empty."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from kubeboot.components.network import flannel_backends, handover, restricted_ports
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import parse_spec
from kubeboot.kube.records.addon_records import Record
from tests.fakes.datacentre import pod_network
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.store import Store


def stored_spec(store: Store) -> ClusterSpec:
    data = store.get("configmaps", f"kube-system/{configmaps.KUBEBOOT}")["data"]
    return parse_spec(data[configmaps.KUBEBOOT_KEY], "the cluster")


def violations(store: Store, nodes: list[Machine]) -> Iterator[str]:
    """Yield where the machines and the cluster's objects differ from its network settings."""
    spec = stored_spec(store)
    backend = flannel_backends.of(spec)
    for source, target in itertools.permutations(nodes, 2):
        if pod_network.carrier(source, target) != backend:
            yield f"{source.name} does not reach the pods of {target.name} through {backend.title}"
    for node in nodes:
        for link in node.link_table.keys() & flannel_backends.other(backend).links:
            yield f"{node.name} still has {link}"
        if node.rule_table or handover.NFT_TABLE in node.nft:
            yield f"{node.name} still has the temporary rules of a switch"
        if (restricted_ports.TABLE in node.nft) != bool(spec.networking.restrict_ports):
            yield f"the ports of {node.name} do not match restrictPorts: {spec.networking.restrict_ports}"
    gateway = store.get("configmaps", "kube-system/kubeboot-addon-gateway")
    is_wanted = bool(gateway and Record.from_object(gateway).options.get("nodeAddresses"))
    if bool(store.get("services", "projectcontour/envoy-nodes")) != is_wanted:
        yield f"the gateway's Services do not match nodeAddresses: {is_wanted}"
