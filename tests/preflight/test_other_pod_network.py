"""If kubeboot installs no pod network, another one is not a fault, but leftovers of a cluster still are."""

from __future__ import annotations

import pytest

from kubeboot.config.spec import ClusterSpec, Networking, NetworkPolicies
from kubeboot.host.model import Chain, Link, Listener
from tests.preflight import seeds
from tests.preflight.seeds import KERNEL, Seed, Stage, all_of, facts, host, put

pytestmark = pytest.mark.sim

OTHER = ClusterSpec(
    networking=Networking(pod_network="none", kube_proxy=False, pod_subnet="10.9.0.0/16"),
    network_policies=NetworkPolicies(enforced=False),
)
ROUTE = "eth0\t0002090A\t150200C0\t0003\t0\t0\t0\t00FFFFFF\n"
"""A route to the pods of another machine."""


def found(spec: ClusterSpec, seed: Seed) -> set[str]:
    stage = Stage(seeds.fit())
    stage.spec = spec
    seed(stage)
    return {finding.name for finding in stage.findings()}


def an_own_network(stage: Stage) -> None:
    routes = stage.host.files["/proc/net/route"].data.decode()
    all_of(
        put("/etc/cni/net.d/10-calico.conflist", "{}"),
        put("/var/lib/calico/nodename", "cp-1"),
        put("/var/lib/cni/networks/own/10.9.1.2", ""),
        put("/proc/net/route", routes + ROUTE),
        host(lambda h: h.link_table.update({"cali0123456789a": Link("cali0123456789a")})),
        host(lambda h: h.chains.append(Chain("ip", "filter", "cali-FORWARD"))),
        host(lambda h: h.listener_table.append(Listener("udp", "192.0.2.11", 8472, 7, "cilium-agent"))),
        host(lambda h: h.listener_table.append(Listener("tcp", "192.0.2.11", 10256, 7, "cilium-agent"))),
    )(stage)


def test_another_pod_network_is_accepted_only_if_kubeboot_installs_none() -> None:
    assert found(OTHER, an_own_network) == set()
    with_flannel = ClusterSpec(networking=Networking(pod_subnet="10.9.0.0/16"))
    assert found(with_flannel, an_own_network) >= {
        "CNIConfig-10-calico.conflist", "Leftover-var-lib-calico", "CNIState", "RouteOverlap",
        "Link-cali0123456789a", "IptablesChains", "Port-8472", "Port-10256",
    }  # fmt: skip


def test_leftovers_of_another_kubelet_are_still_reported() -> None:
    chains = host(lambda h: h.chains.append(Chain("ip", "nat", "KUBE-SERVICES")))
    assert found(OTHER, chains) == {"IptablesChains"}
    assert found(OTHER, put("/etc/kubernetes/kubelet.conf")) == {"ForeignCluster"}


def test_a_pod_subnet_that_overlaps_the_machines_network_is_reported() -> None:
    spec = OTHER.model_copy(
        update={"networking": OTHER.networking.model_copy(update={"pod_subnet": "192.0.2.0/24"})}
    )
    assert "CIDROverlap" in found(spec, lambda stage: None)


def test_kernel_requirements_depend_on_the_kube_proxy_mode() -> None:
    old = facts(kernel=f"5.10.0-{KERNEL.partition('-')[2]}")
    networking = Networking(pod_network="none")
    by_iptables = OTHER.model_copy(update={"networking": networking, "kube_proxy": {"mode": "iptables"}})
    by_nftables = OTHER.model_copy(update={"networking": networking})
    assert "KernelVersion" not in found(by_iptables, old)
    assert "KernelVersion" in found(by_nftables, old)
    assert "KernelModule-xt_statistic" in found(by_iptables, lambda stage: None)
    assert found(by_nftables, lambda stage: None) == set()
