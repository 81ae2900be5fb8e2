"""Addresses and ports that the addons `metallb` and `gateway` would take from their owners."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.config.addon_addresses import containing_range
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.model import Listener, Nic
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.preflight import addon_addresses
from kubeboot.preflight.model import ClusterToJoin, PreflightContext
from tests.fakes.host import FakeHost
from tests.preflight.seeds import FIT

OTHER = NodeInfo("cp-2", addresses=("10.0.0.12", "fd00::12"))
NICS = (Nic("eth1", ("203.0.113.5/32",)), Nic("kube-ipvs0", ("10.0.0.200/32",)))


def context(addons: dict[str, Any], role: Role = "control_plane", **more: Any) -> PreflightContext:
    spec = ClusterSpec(addons=addons, load_balancer={"virtual_ip": {"address": "10.0.0.10"}})
    node, facts = NodeSettings("cp-1", "10.0.0.11", role), dataclasses.replace(FIT, nics=NICS)
    return PreflightContext(spec, node, facts, FakeHost(), **more)


@pytest.mark.parametrize(
    ("entry", "inside", "outside"),
    [
        ("10.0.0.8/30", "10.0.0.11", "10.0.0.12"),
        ("10.0.0.200/24", "10.0.0.11", "fd00::1"),
        ("10.0.0.9 - 10.0.0.11", "10.0.0.11", "10.0.0.100"),
        ("fd00::/120", "fd00:0::ff", "fd00::100"),
        ("::1-fd00::12", "fd00::12", "10.0.0.11"),
    ],
)
def test_a_pool_has_ranges_and_cidrs_of_either_family(entry: str, inside: str, outside: str) -> None:
    options = {"addresses": ["a-b-c", 5, entry]}
    assert (containing_range(options, inside), containing_range(options, outside)) == (entry, None)


@pytest.mark.parametrize(
    ("entry", "situation", "levels"),
    [
        ("10.0.0.11/32", {}, ["warning"]),
        ("10.0.0.11/32", {"planned_nodes": 2}, ["error"]),
        ("10.0.0.11/32", {"existing": ClusterToJoin((OTHER,))}, ["error"]),
        ("10.0.0.11/32", {"role": "etcd"}, ["error"]),
        ("10.0.0.10/32", {"existing": ClusterToJoin((OTHER,))}, ["error"]),
        ("fd00::/64", {"cluster": ClusterToJoin((OTHER,))}, ["error"]),
        (
            "10.0.0.99/32",
            {"existing": ClusterToJoin((NodeInfo("cp-1", addresses=("10.0.0.99",)), OTHER))},
            [],
        ),
        ("203.0.113.5/32", {"existing": ClusterToJoin((OTHER,))}, ["warning"]),
        ("10.0.0.200/32", {"existing": ClusterToJoin((OTHER,))}, []),
    ],
)
def test_a_used_address_in_the_pool(entry: str, situation: dict[str, Any], levels: list[str]) -> None:
    found = addon_addresses.pool(context({"metallb": {"addresses": [entry]}}, **situation))
    assert [finding.level for finding in found] == levels


def test_a_joining_machine_checks_the_clusters_pool_unless_the_run_disables_it() -> None:
    cluster = ClusterToJoin((OTHER,), addons={"metallb": {"addresses": ["10.0.0.12/32"]}})
    [finding] = addon_addresses.pool(context({}, "worker", cluster=cluster))
    assert "10.0.0.12/32 contains 10.0.0.12 (cp-2)" in finding.message
    assert not [*addon_addresses.pool(context({"metallb": {"enabled": False}}, "worker", cluster=cluster))]


@pytest.mark.parametrize(
    ("options", "address", "names"),
    [
        ({"nodeAddresses": True}, "::", ["Port-443"]),
        ({"nodeAddresses": True}, "::ffff:127.0.0.1", []),
        ({"nodeAddresses": True, "nodes": {"kubernetes.io/hostname": "cp-1"}}, "10.0.0.11", ["Port-443"]),
        ({"nodeAddresses": True, "nodes": {"edge": True}}, "::", []),
        ({}, "::", []),
    ],
)
def test_a_listener_on_a_port_of_the_gateway(options: dict[str, Any], address: str, names: list[str]) -> None:
    machine = context({"gateway": options})
    machine.host.listener_table.append(Listener("tcp", address, 443, 77, "nginx"))
    assert [finding.name for finding in addon_addresses.gateway_ports(machine)] == names


@pytest.mark.parametrize(
    ("entry", "peers", "level"),
    [("10.0.0.12/32", 1, "error"), ("10.0.0.12/32", 2, "warning"), ("10.0.0.11-10.0.0.12", 2, "error")],
)
def test_a_join_fails_only_if_it_adds_a_conflict(entry: str, peers: int, level: str) -> None:
    cluster = ClusterToJoin((OTHER, NodeInfo("cp-3"))[:peers], addons={"metallb": {"addresses": [entry]}})
    assert [each.level for each in addon_addresses.pool(context({}, "worker", cluster=cluster))] == [level]
