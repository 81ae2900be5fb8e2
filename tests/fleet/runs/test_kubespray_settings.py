"""kubespray's variables configure a new cluster, and change nothing in an existing one."""

from __future__ import annotations

import dataclasses
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.config import cri
from kubeboot.config.spec import ClusterSpec, Networking, NodeOptions
from kubeboot.engine.events import Notice
from kubeboot.fleet.discovery import topology
from kubeboot.fleet.runs import kubespray_settings
from kubeboot.host.model import Facts
from kubeboot.inventory import ansible
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects.cluster import cluster_spec
from kubeboot.plans.settings import Request
from tests.cli.support import run
from tests.every import every
from tests.fakes.commands import quiet
from tests.fakes.host import FakeHost
from tests.fakes.site import Site
from tests.inventory.test_kubespray import inventory_with

pytestmark = pytest.mark.sim


def test_the_variables_configure_a_new_cluster_and_have_no_effect_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def use(**variables: Any) -> None:
        translated = inventory_with(**variables).kubespray
        monkeypatch.setattr(
            "tests.fakes.site.Inventory", lambda *given: Inventory(*given, kubespray=translated)
        )

    site = Site()
    use(kube_network_plugin="cilium", kube_pods_subnet="10.50.0.0/16")
    assert site.up({}).failed == ()
    assert cluster_spec(site.api).networking == Networking(
        pod_network="none",
        pod_subnet="10.50.0.0/16",
        restrict_ports=True,
        restrict_metrics=True,
        restrict_vxlan=True,
    )
    use(
        kube_network_plugin="cilium",
        kube_version="v1.20.0",
        supplementary_addresses_in_ssl_keys=["a"],
        dns_domain="{{ a }}",
    )
    assert site.plan({}).failed == ()
    assert set(site.differences()) <= {("w-1", "node/address")}, "the approver sets this on real machines"
    said = [event.message for event in site.events if isinstance(event, Notice)]
    assert [text.split()[0] for text in said if "has no effect" in text] == [
        "kube_version",
        "supplementary_addresses_in_ssl_keys",
    ]


def test_an_unusable_value_is_refused_unless_it_is_overridden() -> None:
    inventory = inventory_with(kube_version="v1.20.0", kube_network_plugin="calico")
    with pytest.raises(errors.ConfigInvalid) as caught:
        kubespray_settings.for_new_cluster(Request(ClusterSpec()), inventory, quiet)
    assert "hosts.ini: kube_version (kubernetesVersion): `v1.20.0` is not" in str(caught.value.output)
    spec = ClusterSpec(kubernetes_version="v1.36.8", networking=Networking(dns_domain="a"))
    spec = kubespray_settings.for_new_cluster(Request(spec), inventory, quiet).spec
    assert (spec.kubernetes_version, spec.networking) == (
        "v1.36.8",
        Networking(pod_network="none", dns_domain="a"),
    )


@every(
    ("is_new", "is_node", "has_socket", "is_used"),
    [
        (True, False, False, True),
        (False, False, True, True),
        (False, False, False, False),
        (False, True, True, False),
    ],
)
def test_an_existing_node_keeps_its_container_runtime(
    is_new: bool, is_node: bool, has_socket: bool, is_used: bool
) -> None:
    host, entry = FakeHost(), inventory_with(container_manager="docker").machines[1]
    if has_socket:
        host.write(cri.socket_path(cri.DOCKER_ENDPOINT), b"", 0o600)
    machine = mock.Mock(entry=entry, facts=Facts("w-1", joined=is_node), view=lambda: host)
    found = kubespray_settings.with_runtime(machine, ClusterSpec(), is_new_cluster=is_new)
    assert found == dataclasses.replace(
        entry, node=NodeOptions(cri_socket=cri.DOCKER_ENDPOINT if is_used else None)
    )


def test_translated_and_ignored_variables_are_printed_before_the_first_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        ansible, "read", lambda _: inventory_with(kube_network_plugin="cilium", kubelet_max_pods=9)
    )
    said = run("plan", "-i", "hosts.ini", "--skip-phases", "unknown").err
    assert "kube_network_plugin -> networking.podNetwork: none" in said
    assert said.count("warning:") == said.count("kubelet_max_pods: use kubelet.maxPods") == 1


def test_a_disabled_feature_is_named_only_in_verbose_output(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ansible, "read", lambda _: inventory_with(metallb_enabled=False))
    command = ("plan", "-i", "hosts.ini", "--skip-phases", "unknown")
    said = run(*command).err
    assert "-v lists them" in said and "metallb" not in said and "warning:" not in said
    assert "metallb_enabled" in run(*command, "-v").err


def test_the_hint_for_a_worker_with_etcd_suggests_making_it_a_control_plane() -> None:
    machines = (
        Machine("a", frozenset({"control_plane", "etcd"})),
        Machine("c", frozenset({"etcd", "worker"})),
    )
    with pytest.raises(errors.ConfigInvalid) as caught:
        topology.require_etcd_roles(ClusterSpec(), Inventory("hosts.ini", machines))
    assert str(caught.value.hint).startswith("put c into kube_control_plane too")
