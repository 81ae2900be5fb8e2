"""The findings about restricted ports, and about rules that bypass the cluster's tables."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.components.network.restricted_ports import TABLE, UNIT
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.host.model import Chain
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.operations.doctor import packet_filters
from kubeboot.operations.doctor.context import DoctorContext
from tests.fakes.host import FakeHost
from tests.preflight import seeds

pytestmark = pytest.mark.sim

NODE = {
    "metadata": {"name": "cp-1", "annotations": {"flannel.alpha.coreos.com/public-ipv6": "2001:db8::11"}},
    "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.11"}]},
}


def context(host: FakeHost, *, restrict: bool | None = True, may_list: bool = True) -> DoctorContext:
    api = mock.Mock()
    api.get.return_value, api.list.return_value = NODE, [NODE]
    api.list.side_effect = None if may_list else ApiAccessDenied("nodes is forbidden", status=403)
    spec = ClusterSpec(networking=Networking(restrict_ports=restrict))
    return DoctorContext("cp-1", "192.0.2.11", spec, host, api, mock.Mock(problem=None))


@pytest.fixture
def host() -> FakeHost:
    host = FakeHost("cp-1")
    seeds.run(UNIT)(seeds.Stage(host))
    host.nft.append(TABLE)
    host.nft_sets |= {(*TABLE, "nodes4"): ("192.0.2.11",), (*TABLE, "nodes6"): ("2001:db8::11",)}
    return host


def test_a_stopped_service_and_a_missing_table_are_reported(host: FakeHost) -> None:
    assert not list(packet_filters.restricted_ports(context(host)))
    host.stop(UNIT)
    [stale] = packet_filters.restricted_ports(context(host))
    host.delete_nft_table(*TABLE)
    [missing] = packet_filters.restricted_ports(context(host))
    assert "does not follow" in stale.message and "is missing" in missing.message
    assert missing.hint.endswith(f"systemctl restart {UNIT}")


@pytest.mark.parametrize("restrict", [None, False, True])
def test_a_machine_without_the_service_needs_it_only_if_the_setting_is_on(restrict: bool | None) -> None:
    found = packet_filters.restricted_ports(context(FakeHost(), restrict=restrict))
    assert [finding.hint for finding in found] == (["sudo kubeboot init"] if restrict else [])


@pytest.mark.parametrize("may_list", [False, True])
def test_an_address_without_a_node_is_reported_if_all_nodes_are_known(host: FakeHost, may_list: bool) -> None:
    host.nft_sets[*TABLE, "nodes6"] += ("2001:db8::99",)
    found = packet_filters.restricted_ports(context(host, may_list=may_list))
    assert [finding.name for finding in found] == (["RestrictedPorts-2001:db8::99"] if may_list else [])


def test_accept_rules_are_reported_only_in_the_clusters_own_tables(host: FakeHost) -> None:
    host.chains.append(Chain("inet", "filter", "kubeboot-input"))
    assert not list(packet_filters.bypassed_tables(context(host)))
    host.chains.append(Chain("inet", "kube-network-policies", "kubeboot-input"))
    [finding] = packet_filters.bypassed_tables(context(host))
    assert "kube-network-policies" in finding.message and finding.hint == "sudo kubeboot init --open-firewall"
