"""Compares the machines with what the operator has asked for. Each function yields the differences."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from kubeboot.components.network import backend_switch, cni_config, packet_rules
from kubeboot.engine.journal import STATE_DIR
from tests.fakes.datacentre import cilium, pod_network, pods
from tests.fakes.datacentre.cilium_chart import OPERATOR_LABELS
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.programs import Haproxy
from tests.model import facts
from tests.model.commands import CONTROL_PLANE, LB
from tests.model.estate import Estate
from tests.model.truth import Cluster

_VACANCY = "/var/lib/kubeboot-cluster-state"
"""With this file, `up` would replace the cluster by an empty one after a loss of its data."""


def differences(estate: Estate, cluster: Cluster) -> Iterator[str]:
    yield from _facts(estate, cluster)
    if not estate.is_calm(cluster):
        return
    serving = {each.machine.name for each in estate.api_servers(cluster)}
    yield from (f"{name} serves no API" for name in cluster.having(CONTROL_PLANE) if name not in serving)
    for name in cluster.having(CONTROL_PLANE):
        if estate.centre[name].content(_VACANCY):
            yield f"{name} still records that it has no cluster"
    for compare in (
        (_members, _load_balancers, _cilium if cluster.has_cilium else _flannel) if serving else ()
    ):
        yield from compare(estate, cluster)


def is_reset(machine: Machine) -> bool:
    has_files = STATE_DIR in machine.dirs or machine.content("/etc/kubernetes/kubelet.conf")
    return not (machine.programs or has_files or cilium.leftovers(machine))


def _facts(estate: Estate, cluster: Cluster) -> Iterator[str]:
    for name in estate.running(cluster.without(*cluster.in_transit)):
        for fact, wanted in cluster.wanted.items():
            if name in cluster.owners_etcd and fact.home is not facts.Home.DATA:
                continue
            for value in fact.read(estate.centre[name]):
                if value not in wanted and (name, fact, value) not in cluster.behind:
                    yield f"on {name}, `{fact.name}` is {value}, but {set(wanted)} was requested"


def _members(estate: Estate, cluster: Cluster) -> Iterator[str]:
    store = estate.api_servers(cluster)[0].store
    for kind, found, wanted in (
        ("Node", set(store.tables["nodes"]), set(cluster.nodes)),
        ("etcd member", {each.get("name", "") for each in store.members.values()}, set(cluster.etcd_members)),
    ):
        yield from (f"the {kind} {name} is missing" for name in sorted(wanted - found))
        yield from (
            f"the {kind} {name} should be gone" for name in sorted(found - wanted - cluster.stale_nodes)
        )
    for name in cluster.nodes:
        if estate.centre.cluster_of(name) is not store:
            yield f"{name} does not reach its cluster"
        elif node := store.get("nodes", name):
            if node["spec"].get("unschedulable"):
                yield f"{name} is still cordoned"
            if store.get("validatingadmissionpolicies", f"kubeboot-removed-{name}"):
                yield f"the member {name} is blocked"


def _load_balancers(estate: Estate, cluster: Cluster) -> Iterator[str]:
    """Every haproxy can use every API server, so that none of them is a single point of failure."""
    for name, role in cluster.members.items():
        machine = estate.centre[name]
        if role == LB and not machine.running(Haproxy):
            yield f"{name} runs no haproxy"
        for haproxy in machine.running(Haproxy):
            reached = [machine.reach(each) for each in haproxy.servers]
            for server in estate.api_servers(cluster):
                if server not in reached:
                    yield f"the haproxy of {name} cannot use {server.machine.name}"


def _flannel(estate: Estate, cluster: Cluster) -> Iterator[str]:
    encryption = facts.ENCRYPTION.fact
    behind = {each.machine for each in cluster.behind if each.fact == encryption}
    nodes = [estate.centre[name] for name in cluster.nodes if name not in behind]
    for source, target in itertools.permutations(nodes, 2):
        carrier = pod_network.carrier(source, target)
        if not carrier or (carrier.name == "wireguard") not in cluster.wanted[encryption]:
            yield f"{source.name} does not reach the pods of {target.name} through the requested tunnel"
    for node in nodes:
        if node.rule_table or backend_switch.NFT_TABLE in node.nft:
            yield f"{node.name} still has the temporary rules of a switch"
        runs_gate = b"KUBEBOOT_GATE_UNSETTLED" in (node.read(packet_rules.UNIT_FILE) or b"")
        if runs_gate and b"kubeboot-policy-gate" not in (node.read(cni_config.PATH) or b""):
            yield f"new pods on {node.name} do not wait for their NetworkPolicies"


def _cilium(estate: Estate, cluster: Cluster) -> Iterator[str]:
    store, nodes = estate.api_servers(cluster)[0].store, [estate.centre[name] for name in cluster.nodes]
    yield from (f"Cilium does not work on {each.name}" for each in nodes if not cilium.works(each))
    for source, target in itertools.permutations(nodes, 2):
        if not cilium.delivers(source, target):
            yield f"{source.name} does not reach the pods of {target.name}"
    for name in store.tables["daemonsets"]:
        if any(each in name for each in ("kube-proxy", "flannel", "network-policies")):
            yield f"{name} runs beside Cilium"
    if not cluster.stale_nodes and cluster.wanted[facts.CILIUM_IS_HANDED_OVER] == {False}:
        operators = pods.selected(store, "kube-system", {"matchLabels": OPERATOR_LABELS})
        if (found := list(map(pods.is_ready, operators))) != [True] * len(cluster.having(CONTROL_PLANE)[:2]):
            yield f"the readiness of Cilium's operators is {found}"
