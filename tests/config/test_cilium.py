"""The settings of `podNetwork: cilium`, and the values for its chart."""

from __future__ import annotations

import json
from typing import Any

import pytest

from kubeboot.config import cilium, cilium_values, derived, existing_cluster, loader, new_cluster
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.spec import ClusterSpec
from tests.config.support import load

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
DUAL = {"podSubnet": "10.8.0.0/16,fd00:8::/56", "serviceSubnet": "10.96.0.0/12,fd00:96::/112"}
OWN = {"description": {"title": "mine", "question": {"ask": "Well?", "path": "/"}}, "objects": ""}


def cluster(values: dict[str, Any] | None = None, /, **fields: Any) -> ClusterSpec:
    start = {"networking": {"podNetwork": "cilium"}, "addons": {"cilium": {"values": values or {}}}}
    document = derived.deep_merge(start, fields)
    return new_cluster.with_defaults(load(HEAD + "".join(map(line, document.items()))).spec)


def line(field: tuple[str, object]) -> str:
    return f"{field[0]}: {json.dumps(field[1])}\n"


def refusal(values: dict[str, Any] | None = None, /, **fields: Any) -> str:
    with pytest.raises(ConfigProblems) as caught:
        cluster(values, **fields)
    (problem,) = caught.value.problems
    return str(problem)


def test_one_word_replaces_flannel_kube_proxy_and_the_policy_enforcer() -> None:
    spec = cluster()
    assert not spec.networking.kube_proxy
    assert spec.network_policies.enforced and not spec.runs_policy_enforcer
    values = cilium_values.effective(spec)
    assert (values["kubeProxyReplacement"], values["ipam"]["mode"]) == (True, "kubernetes")
    assert (values["k8sServiceHost"], values["k8sServicePort"]) == ("127.0.0.1", 8443)
    assert (values["hubble"]["enabled"], values["envoy"]["enabled"]) == (False, False)
    assert values["operator"]["nodeSelector"] == {"node-role.kubernetes.io/control-plane": ""}
    assert values["operator"]["setNodeTaints"] is False


@pytest.mark.parametrize(
    ("fields", "path", "value"),
    [
        ({"loadBalancer": {"port": 9443}}, "k8sServicePort", 9443),
        ({"networking": DUAL}, "ipv6.enabled", True),
        (
            {"networking": {"podSubnet": "fd00:8::/56", "serviceSubnet": "fd00:96::/112"}},
            "ipv4.enabled",
            False,
        ),
        ({"networking": {"dnsDomain": "k8s.test"}}, "hubble.peerService.clusterDomain", "k8s.test"),
        ({"networking": {"mtu": 1350}}, "MTU", 1400),
        ({"networkPolicies": {"enforced": False}}, "k8sNetworkPolicy.enabled", False),
        (
            {"apiServer": {"extraArgs": [{"name": "service-node-port-range", "value": "20000+99"}]}},
            "nodePort.range",
            "20000,20099",
        ),
    ],
)
def test_the_clusters_settings_reach_the_chart(fields: dict[str, Any], path: str, value: object) -> None:
    assert derived.value_at(cilium_values.effective(cluster(**fields)), path) == value


def test_the_users_values_win_over_kubeboots_defaults() -> None:
    given = {"hubble": {"enabled": True}, "operator": {"tolerations": []}, "bpf": {"masquerade": True}}
    values = cilium_values.effective(cluster(given))
    assert values["hubble"]["enabled"] and values["bpf"] == {"masquerade": True}
    assert values["operator"]["tolerations"] == [] and values["operator"]["nodeSelector"]


@pytest.mark.parametrize("fields", [{}, {"networking": {**DUAL, "mtu": 1400}}], ids=["default", "dual"])
def test_each_dictated_value_may_be_repeated_and_is_otherwise_refused_by_name(fields: dict[str, Any]) -> None:
    for each in cilium_values.dictated(cluster(**fields)):
        cluster(cilium_values.nested({each.path: each.value}), **fields)
        other = not each.value if isinstance(each.value, bool) else "other"
        assert f"addons.cilium.values.{each.path}:" in refusal(
            cilium_values.nested({each.path: other}), **fields
        )


def test_the_effective_values_are_accepted_as_the_users_own() -> None:
    values = cilium_values.effective(cluster(networking=DUAL))
    assert cilium_values.effective(cluster(values, networking=DUAL)) == values


@pytest.mark.parametrize(
    ("values", "fields", "words"),
    [
        ({"ipam": {"operator": {"clusterPoolIPv4PodCIDRList": ["10.0.0.0/8"]}}}, {}, "networking.podSubnet"),
        ({"ipv4NativeRoutingCIDR": "10.244.0.0/17"}, {}, "does not contain the pod range 10.244.0.0/16"),
        ({"ipv4NativeRoutingCIDR": "fd00::/8"}, {}, "does not contain the pod range"),
        ({"policyEnforcementMode": "never"}, {}, "networkPolicies.enforced"),
        ({}, {"networking": {"encryption": "wireguard"}}, "type: wireguard}` in addons.cilium.values"),
        ({}, {"networking": {"ciliumPorts": {"vxlan": 70000}}}, "at most 65535"),
        ({}, {"networking": {"kubeProxy": True}}, "podNetwork: none"),
        ({}, {"loadBalancer": {"mode": "external"}, "controlPlaneEndpoint": "k8s.test"}, "use `local`"),
        ({}, {"loadBalancer": {"mode": "machines"}, "controlPlaneEndpoint": "k8s.test"}, "use `local`"),
        ({}, {"networkPolicies": {"whenDown": "allow"}}, "only to kube-network-policies"),
        ({}, {"addons": {"gateway": {"nodeAddresses": True}}}, "metallb"),
        ({}, {"addons": {"cilium": {"enabled": False}}}, "addons.cilium.managed: false"),
        ({}, {"addons": {"cilium": {"version": 1.21}}}, "not a complete version"),
        ({}, {"addons": {"cilium": {"version": "../1.21.0"}}}, "not a complete version"),
        ({}, {"addons": {"cilium": {"hubble": {"enabled": True}}}}, "below `values`"),
        ({}, {"addonTemplates": {"inline": {"cilium": OWN}}}, "move its values"),
    ],
)
def test_a_contradiction_is_refused_with_the_alternative(
    values: dict[str, Any], fields: dict[str, Any], words: str
) -> None:
    assert words in refusal(values, **fields)


@pytest.mark.parametrize(
    ("values", "ports"),
    [
        ({}, {"vxlan": 8472, "health": 4240}),
        ({"tunnelProtocol": "geneve", "healthChecking": False}, {"geneve": 6081}),
        ({"tunnelPort": 4789, "clusterHealthPort": 4241}, {"vxlan": 4789, "health": 4241}),
        ({"routingMode": "native", "hubble": {"enabled": True}}, {"health": 4240, "hubble": 4244}),
        (
            {"encryption": {"enabled": True, "type": "wireguard"}},
            {"vxlan": 8472, "wireguard": 51871, "health": 4240},
        ),
    ],
)
def test_the_ports_follow_the_values(values: dict[str, Any], ports: dict[str, int]) -> None:
    """The numbers are those of Cilium's system requirements."""
    spec = cluster(values)
    found = cilium_values.ports(cilium_values.effective(spec))
    assert cilium.ports(existing_cluster.with_networking(spec, cilium_ports=found)) == ports


def test_an_imported_addon_may_have_the_name_in_a_cluster_with_another_network() -> None:
    text = "networking: {podNetwork: none}\naddons: {cilium: {}}\n"
    spec = load(HEAD + text + line(("addonTemplates", {"inline": {"cilium": OWN}}))).spec
    assert not cilium.is_used(spec) and spec.networking.kube_proxy


def test_the_values_of_an_existing_cluster_can_change_without_repeating_its_network() -> None:
    text = HEAD + "addons: {cilium: {values: {debug: {enabled: true}}}}\n"
    with pytest.raises(ConfigProblems) as caught:
        load(text)
    assert "podNetwork: cilium" in str(caught.value.problems[0])
    sources = loader.Sources(files=["-"], read=lambda _: [("-", text, None)])
    asked = loader.load(sources, loader.Purpose(cluster_may_exist=True)).spec
    merged = existing_cluster.apply_changes(cluster({"l7Proxy": False}), asked)
    assert cilium.given_values(merged) == {"l7Proxy": False, "debug": {"enabled": True}}


@pytest.mark.parametrize("removal", ["addons: null", "addons: {cilium: null}"])
def test_removing_the_addon_only_resets_its_options(removal: str) -> None:
    merged = existing_cluster.apply_changes(cluster({"l7Proxy": False}), load(f"{HEAD}{removal}\n").spec)
    assert merged.addons == {"cilium": {}}
