"""Dedicated etcd and load balancer machines, and their effect on the cluster configuration."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd, LoadBalancer
from kubeboot.fleet.discovery import topology
from kubeboot.inventory.model import Inventory, Machine

ELSEWHERE = ExternalEtcd(endpoints=("https://192.0.2.9:2379",))


def inventory(**roles: str) -> Inventory:
    return Inventory(
        "hosts",
        tuple(
            Machine(name, frozenset(said.split("+")), address=f"192.0.2.{n}")  # type: ignore[arg-type]
            for n, (name, said) in enumerate(roles.items(), 1)
        ),
    )


def test_without_dedicated_machines_the_configuration_is_unchanged() -> None:
    spec = ClusterSpec()
    assert topology.with_inventory_roles(spec, inventory(cp="control_plane+etcd+worker", w="worker")) is spec


def test_load_balancer_machines_set_the_mode_and_the_first_is_the_default_endpoint() -> None:
    made = topology.with_inventory_roles(ClusterSpec(), inventory(cp="control_plane", lb="load_balancer"))
    assert made.load_balancer.mode == "machines" and made.control_plane_endpoint == "192.0.2.2:8443"
    named = ClusterSpec(control_plane_endpoint="k8s.example.org:443")
    made = topology.with_inventory_roles(named, inventory(cp="control_plane", lb="load_balancer"))
    assert made.control_plane_endpoint == "k8s.example.org:443"


@pytest.mark.parametrize(
    ("spec", "roles", "why"),
    [
        (
            {},
            {"cp": "control_plane", "e": "etcd+worker"},
            "e: a dedicated etcd or load balancer machine cannot have",
        ),
        ({}, {"cp": "control_plane", "l": "load_balancer+worker"}, "l: a dedicated"),
        (
            {},
            {"cp": "control_plane+etcd", "e": "etcd"},
            r"both on control planes \(cp\) and on dedicated machines",
        ),
        ({"etcd": Etcd(external=ELSEWHERE)}, {"cp": "control_plane", "e": "etcd"}, "etcd.external"),
        (
            {"load_balancer": LoadBalancer(mode="local")},
            {"cp": "control_plane", "l": "load_balancer"},
            "mode to `local`",
        ),
    ],
)
def test_conflicting_roles_and_settings_are_refused(
    spec: dict[str, Any], roles: dict[str, str], why: str
) -> None:
    with pytest.raises(errors.ConfigInvalid, match=why) as raised:
        machines = inventory(**roles)
        topology.require_etcd_roles(topology.with_inventory_roles(ClusterSpec(**spec), machines), machines)
    assert raised.value.reason == "KB_FLEET_ROLE"


def test_existing_urls_keep_their_order() -> None:
    assert topology.in_existing_order(("b", "a", "gone"), ("a", "b", "new")) == ("b", "a", "new")
