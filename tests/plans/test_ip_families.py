"""Dual-stack and IPv6-only clusters: the plans of init, join and up, from a machine's facts to its files."""

from __future__ import annotations

import dataclasses
import subprocess
from collections.abc import Mapping
from typing import Any

import pytest
import yaml

from kubeboot.base import templating, yaml_text
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.kubelet import config as kubelet_config
from kubeboot.components.load_balancer import haproxy, keepalived
from kubeboot.components.network import firewall, flannel, kube_proxy
from kubeboot.components.node import kernel
from kubeboot.components.node.node_registration import MarkNode
from kubeboot.config import syntax
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec, LoadBalancer, Networking, NodeOptions, VirtualIp
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan
from kubeboot.host.model import Facts, Nic
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.pki import sealed
from kubeboot.plans import init, join, node_settings, up
from tests.fakes.source import FakeSource

IPV4 = ClusterSpec()
DUAL_STACK = ClusterSpec(
    networking=Networking(
        pod_subnet="10.244.0.0/16,fd00:244::/56", service_subnet="10.96.0.0/12,fd00:96::/112"
    )
)
IPV6 = ClusterSpec(networking=Networking(pod_subnet="fd00:244::/56", service_subnet="fd00:96::/112"))
FAMILIES = {"IPv4": IPV4, "dual stack": DUAL_STACK, "IPv6": IPV6}


def machine(spec: ClusterSpec, number: int, role: Role, **facts: Any) -> NodeSettings:
    """Return the settings of a machine with a hypervisor's NAT interface and an address of each family."""
    nics = (
        Nic("eth0", ("10.0.2.15/24",)),
        Nic("eth1", (f"192.168.56.{number}/24", f"fd00:56::{number}/64")),
    )
    found = Facts(f"{role[0]}-{number}", nics=nics, default_nic="eth0", default_source="10.0.2.15")
    return node_settings.derive(spec, dataclasses.replace(found, **facts), role)


def plans(spec: ClusterSpec) -> Mapping[str, Plan]:
    source, first = FakeSource(), machine(spec, 11, "control_plane")
    second, worker = machine(spec, 12, "control_plane"), machine(spec, 21, "worker")
    kubelet = yaml_text.dump(kubelet_config.kubelet_config(spec))
    cluster = ClusterFacts(b"", spec, kubelet, ((first.address, 6443),), "v1.37.3")
    shared = dict.fromkeys(sealed.FILES.values(), b"x")
    return {
        "init": init.plan(spec, first, source, ()),
        "join of a control plane": join.plan_control_plane(
            spec, second, source, cluster, shared, has_api_server=False
        ),
        "join of a worker": join.plan_worker(spec, worker, source, cluster),
        "up: first control plane": up.plan_first_control_plane(spec, first, source, {}),
        "up: control plane": up.plan_control_plane(
            spec, second, source, cluster, shared, lead=True, has_api_server=False
        ),
        "up: worker": up.plan_worker(spec, worker, source, cluster),
    }


@pytest.mark.parametrize("family", FAMILIES)
def test_every_plan_exists(family: str) -> None:
    spec = FAMILIES[family]
    assert all_rules.check(spec) == []
    for name, plan in plans(spec).items():
        steps = {step.id for step in plan.steps}
        assert engine_plan.topological_order(engine_plan.predecessors(plan)), name
        assert steps >= {"kubelet/flags", "load-balancer/config"}, name


@pytest.mark.parametrize(
    ("family", "node_ip", "binds"),
    [
        ("IPv4", "192.168.56.11", "bind *:8443"),
        ("dual stack", "192.168.56.11,fd00:56::11", "bind :::8443 v4v6"),
        ("IPv6", "fd00:56::11", "bind :::8443 v4v6"),
    ],
)
def test_a_control_plane_has_an_address_of_each_family(family: str, node_ip: str, binds: str) -> None:
    spec = FAMILIES[family]
    node = machine(spec, 11, "control_plane")
    assert f" --node-ip={node_ip} " in kubelet_config.flags_env(node)
    assert binds in haproxy.config(spec, node)
    flags = dict(control_plane_pods.api_server_flags(spec, node))
    assert flags["advertise-address"] == node_ip.partition(",")[0]
    assert flags["service-cluster-ip-range"] == spec.networking.service_subnet
    assert (
        dict(control_plane_pods.controller_manager_flags(spec))["cluster-cidr"] == spec.networking.pod_subnet
    )
    own, _ = kubelet_config.parse_flags(kubelet_config.flags_env(node))
    assert (own["node-ip"], own.get("ipv6-node-ip", "")) == (node.address, node.ipv6_address)


def test_certificates_name_both_addresses_and_both_services() -> None:
    plan = plans(DUAL_STACK)["init"]
    names = {step.id: step.profile.names for step in plan.steps if hasattr(step, "profile")}
    own = {"192.168.56.11", "fd00:56::11"}
    servers = ("pki/apiserver", "pki/kubelet-server", "pki/etcd-server", "pki/etcd-peer")
    assert all(own <= set(names[server]) for server in servers)
    assert {"10.96.0.1", "fd00:96::1"} <= set(names["pki/apiserver"])


def test_a_workers_addresses_are_recorded_as_labels_for_its_serving_certificate() -> None:
    assert kubelet_config.address_labels(machine(DUAL_STACK, 21, "worker")) == (
        ("kubeboot.node-restriction.kubernetes.io/address", "192.168.56.21"),
        (
            "kubeboot.node-restriction.kubernetes.io/ipv6-address",
            "fd00-0056-0000-0000-0000-0000-0000-0021",
        ),
    )


@pytest.mark.parametrize(("addresses", "ipv6"), [("192.0.2.1,fd00::1", "fd00::1"), ("192.0.2.1", "")])
def test_flannel_gets_an_ipv6_address_only_if_the_node_reports_one(addresses: str, ipv6: str) -> None:
    text = templating.template("flannel/objects.yaml.j2", image="x", **flannel.values(DUAL_STACK))
    daemon_set = next(obj for obj in yaml.safe_load_all(text) if obj["kind"] == "DaemonSet")
    command = daemon_set["spec"]["template"]["spec"]["containers"][0]["command"]
    argv = [word.replace("exec /opt/bin/flanneld", "echo") for word in (*command, "--ip-masq")]
    printed = subprocess.check_output(argv, env={"NODE_IP": "192.0.2.1", "NODE_IPS": addresses}, text=True)
    assert printed.split() == ["--ip-masq", f"--public-ipv6={ipv6}"]


def test_flannel_uses_the_nodes_own_ipv6_address() -> None:
    templates = {
        family: templating.template("flannel/objects.yaml.j2", image="x", **flannel.values(spec))
        for family, spec in FAMILIES.items()
    }
    assert {family for family, text in templates.items() if "--public-ipv6" in text} == {"dual stack"}
    assert not flannel.first_pod_steps(DUAL_STACK, machine(DUAL_STACK, 11, "control_plane"))


def test_kube_proxy_listens_in_the_first_family() -> None:
    addresses = {
        family: yaml_text.load(dict(kube_proxy.values(spec)["files"])["config.conf"])["healthzBindAddress"]  # type: ignore[call-overload]
        for family, spec in FAMILIES.items()
    }
    assert addresses == {"IPv4": "0.0.0.0:10256", "dual stack": "0.0.0.0:10256", "IPv6": "[::]:10256"}


def test_firewalls_let_neighbour_discovery_through_where_there_is_ipv6() -> None:
    scripts = {
        family: firewall.script(spec, machine(spec, 21, "worker")) for family, spec in FAMILIES.items()
    }
    assert {family for family, text in scripts.items() if "icmpv6" in text} == {"dual stack", "IPv6"}


def test_an_ipv6_virtual_ip_has_a_128_bit_prefix() -> None:
    balancer = LoadBalancer(virtual_ip=VirtualIp(address="fd00:56::100"))
    spec = IPV6.model_copy(update={"load_balancer": balancer})
    assert all_rules.check(spec) == []
    assert "fd00:56::100/128 dev eth1" in keepalived.config(spec, machine(spec, 11, "control_plane"))


def test_router_advertisements_are_accepted_before_forwarding_is_enabled() -> None:
    node = machine(DUAL_STACK, 11, "control_plane", advertised_links=("eth1",))
    steps = {step.id: step for step in kernel.steps(DUAL_STACK, node)}
    forwarding = steps["kernel/sysctl-net.ipv6.conf.all.forwarding"]
    assert "kernel/sysctl-net.ipv6.conf.eth1.accept_ra" in forwarding.requires
    assert kernel.router_settings(IPV4, node) == ()


def test_a_machine_may_choose_among_its_ipv6_addresses() -> None:
    chosen = DUAL_STACK.model_copy(update={"node": NodeOptions(ipv6_address="fd00:56::7")})
    assert all_rules.check(chosen) == []
    assert machine(chosen, 11, "worker").ipv6_address == "fd00:56::7"


@pytest.mark.parametrize("family", FAMILIES)
def test_up_records_addresses_as_valid_labels(family: str) -> None:
    plan = plans(FAMILIES[family])["up: worker"]
    (step,) = (step for step in plan.steps if isinstance(step, MarkNode) and step.id == "node/address")
    assert step.labels
    assert all(syntax.check_label_value(value) is None for _, value in step.labels)
