"""Subnets, ports and name servers in the configuration are accepted only if the components can use them."""

from __future__ import annotations

import ipaddress

import pytest

from kubeboot.config import node_cidrs
from kubeboot.config import spec as config_spec
from kubeboot.config.problems import ConfigProblems
from tests.config.support import load

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"


def problems(text: str) -> list[str]:
    """Return each refused field with its error message."""
    try:
        load(HEAD + text)
    except ConfigProblems as refused:
        return [f"{'.'.join(map(str, p.path))}: {p.message}" for p in refused.problems]
    return []


def masks(subnet: str, **flags: str) -> str:
    arguments = "".join(
        f"  - {{name: {name.replace('_', '-')}, value: '{value}'}}\n" for name, value in flags.items()
    )
    return f"networking: {{podSubnet: {subnet}}}\ncontrollerManager:\n  extraArgs:\n{arguments}"


def spec(text: str) -> config_spec.ClusterSpec:
    return load(HEAD + text).spec


@pytest.mark.parametrize(
    ("text", "first"),
    [
        (masks("10.244.0.0/24", node_cidr_mask_size="23"), "is smaller than the /23 of one node"),
        (masks("10.244.0.0/25", node_cidr_mask_size_ipv4="24"), "is smaller than the /24 of one node"),
        (masks("16.0.0.0/8", node_cidr_mask_size="25"), "is too large"),
        (masks("10.244.0.0/16", node_cidr_mask_size="x"), "controllerManager.extraArgs.0"),
        (masks("10.244.0.0/16", node_cidr_mask_size="31"), "--node-cidr-mask-size=31: "),
        (
            masks("10.244.0.0/16", node_cidr_mask_size="24", node_cidr_mask_size_ipv4="25"),
            "--node-cidr-mask-size-ipv4=25: ",
        ),
        (masks("10.244.0.0/16", node_cidr_mask_size_ipv6="64"), "--node-cidr-mask-size-ipv6: "),
    ],
)
def test_mask_sizes_that_the_controller_manager_refuses_are_refused(text: str, first: str) -> None:
    (problem,) = problems(text)
    assert first in problem


@pytest.mark.parametrize(
    ("text", "prefix", "nodes"),
    [
        ("clusterName: a\n", 24, 256),
        (masks("10.244.0.0/25", node_cidr_mask_size_ipv4="27"), 27, 4),
        (masks("10.244.0.0/22", node_cidr_mask_size="26"), 26, 16),
        (masks("10.244.0.0/20", node_cidr_mask_size="22"), 22, 4),
        (masks("10.244.0.0/20", node_cidr_mask_size="0", node_cidr_mask_size_ipv4="25"), 25, 32),
    ],
)
def test_the_node_cidr_size_follows_the_controller_manager_flags(text: str, prefix: int, nodes: int) -> None:
    found = spec(text)
    assert node_cidrs.node_prefix_length(found, 4) == prefix
    pods = ipaddress.ip_network(found.networking.pod_subnet)
    assert node_cidrs.max_nodes(found, pods) == nodes


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (
            "loadBalancer: {port: 6442}",
            "loadBalancer.port: the API server and haproxy cannot both use port 6443",
        ),
        ("loadBalancer: {port: 10255}", "loadBalancer.port: port 10256 is used by kube-proxy's health check"),
        ("loadBalancer: {port: 65535}", "loadBalancer.port: 65535 is the last port"),
        ("loadBalancer: {port: 65536}", "loadBalancer.port: 65536 is not between 1 and 65535"),
        ("loadBalancer: {port: 30443}", "loadBalancer.port: port 30443 is in the range of NodePorts"),
        ("apiServer: {bindPort: 31000}", "apiServer.bindPort: port 31000 is in the range of NodePorts"),
        ("kubelet: {readOnlyPort: 8444}", "kubelet.readOnlyPort: port 8444 is used by haproxy"),
        ("apiServer: {bindPort: 22}", "apiServer.bindPort: port 22 is used by sshd"),
        (
            "apiServer: {bindPort: 8444}",
            "apiServer.bindPort: the API server and haproxy cannot both use port 8444",
        ),
    ],
)
def test_a_conflicting_or_invalid_port_is_refused(text: str, problem: str) -> None:
    (found,) = problems(text)
    assert found.startswith(problem)


@pytest.mark.parametrize(
    "text",
    [
        "loadBalancer: {port: 9443}",
        "loadBalancer: {port: 30443}\n"
        "apiServer: {extraArgs: [{name: service-node-port-range, value: 31000-32000}]}",
        "apiServer: {extraArgs: [{name: service-node-port-range, value: 1-65535}]}",
        "controlPlaneEndpoint: a.b\nloadBalancer: {mode: external, port: 30443}",
    ],
)
def test_a_custom_port_without_a_conflict_is_accepted(text: str) -> None:
    assert problems(text) == []


@pytest.mark.parametrize(
    "server",
    [
        "127.0.0.53",
        "127.0.0.1:5353",
        "::1",
        "0.0.0.0",  # noqa: S104
        "10.96.0.10",
        "224.0.0.251",
        "fe80::1",
    ],
)
def test_a_name_server_that_pods_cannot_use_is_refused(server: str) -> None:
    (problem,) = problems(f"dns: {{upstream: ['{server}']}}")
    assert problem.startswith(f"dns.upstream.0: `{server}` ")


def test_a_name_server_outside_the_clusters_service_subnet_is_accepted() -> None:
    servers = "dns: {upstream: [10.96.0.10, '10.0.0.53:5353', 'fd00::1']}\n"
    text = f"{servers}networking: {{serviceSubnet: 10.97.0.0/16}}"
    assert problems(text) == []


@pytest.mark.parametrize(
    ("corefile", "fits"),
    [
        ("a.b {\n  # was: {\n  forward . 10.0.0.1 # }\n}\n", True),
        ('a.b {\n  template IN A {\n    answer "{{ .Name }} {"\n  }\n}\n', True),
        ("a.b {\n  bind {$ADDRESS}\n}\n", True),
        ("a.b {\n  # }\n", False),
        ("a.b{\n}\n", False),
        ("} a.b {", False),
    ],
)
def test_corefile_braces_are_matched_as_coredns_matches_them(corefile: str, fits: bool) -> None:
    indented = "".join(f"    {line}\n" for line in corefile.splitlines())
    assert (problems(f"dns:\n  extraCorefile: |\n{indented}") == []) is fits


@pytest.mark.parametrize("host", ["index.docker.io", "registry-1.docker.io"])
def test_aliases_of_docker_hub_are_refused_as_registry_hosts(host: str) -> None:
    (problem,) = problems(f"registries: [{{host: {host}, mirrors: ['https://a.b']}}]")
    assert problem.startswith(f"registries.0.host: `{host}` is Docker Hub")
