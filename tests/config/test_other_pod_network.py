"""The configuration of clusters whose pod network or kube-proxy is not installed by kubeboot."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.config import endpoint, existing_cluster, new_cluster
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.spec import ClusterSpec, Networking, NetworkPolicies
from kubeboot.kube.objects import cluster, configmaps
from tests.config.support import kubeadm_document, load

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
OWN = HEAD + "networking: {podNetwork: none}\n"


def problem(text: str) -> str:
    with pytest.raises(ConfigProblems) as caught:
        load(text)
    return str(caught.value.output)


def test_only_flannel_has_a_pod_subnet_by_default() -> None:
    assert load(HEAD).spec.networking.pod_ranges == ("10.244.0.0/16",)
    assert load(OWN).spec.networking.pod_ranges == ()
    assert load(
        HEAD + "networking: {podNetwork: none, podSubnet: 10.9.0.0/16}"
    ).spec.networking.pod_ranges == ("10.9.0.0/16",)
    assert "podSubnet: `` is not an address range" in problem(HEAD + 'networking: {podSubnet: ""}')
    assert "`calico` is not one of `flannel`, `cilium` or `none`" in problem(
        HEAD + "networking: {podNetwork: calico}"
    )


def test_a_new_cluster_with_another_pod_network_enforces_policies_only_on_request() -> None:
    assert not new_cluster.with_defaults(load(OWN).spec).network_policies.enforced
    wanted = load(OWN + "networkPolicies: {enforced: true}").spec
    assert new_cluster.with_defaults(wanted).network_policies.enforced
    assert new_cluster.with_defaults(ClusterSpec()).network_policies.enforced


def test_skipping_the_proxy_phase_on_a_new_cluster_is_recorded_in_the_configuration() -> None:
    document = kubeadm_document("ClusterConfiguration", proxy={"disabled": True})
    loaded = load(document)
    assert loaded.run.skip_phases == ("proxy",)
    assert not new_cluster.with_defaults(loaded.spec, loaded.run.skip_phases).networking.kube_proxy
    said = load(HEAD + "networking: {kubeProxy: true}").spec
    assert new_cluster.with_defaults(said, {"proxy"}).networking.kube_proxy


def test_the_kube_proxy_mode_in_a_kubeadm_document_is_used() -> None:
    document = kubeadm_document("KubeProxyConfiguration", mode="iptables")
    loaded = load(f"{OWN}---\n{document}")
    assert (loaded.spec.kube_proxy, loaded.warnings) == ({"mode": "iptables"}, ())
    loaded = load(document)
    assert (loaded.spec.kube_proxy, loaded.warnings) == ({"mode": "iptables"}, ())
    assert load(HEAD + "kubeProxy: {mode: iptables}").spec.kube_proxy == {"mode": "iptables"}
    assert "kubeProxy.mode: cannot be changed" in problem(HEAD + "kubeProxy: {mode: ipvs}")


@pytest.mark.parametrize(
    ("settings", "is_valid"),
    [
        ("nodePortAddresses: [primary]", True),
        ("nodePortAddresses: [10.0.0.0/24]", True),
        ("nodePortAddresses: []", False),
        ("nodePortAddresses: [all]", False),
        ("nodePortAddresses: [0.0.0.0/0]", False),
        ("nodePortAddresses: [localhost], iptables: {localhostNodePorts: false}", True),
    ],
)
def test_kube_proxy_settings_that_need_route_localnet_are_refused(settings: str, is_valid: bool) -> None:
    text = f"{OWN}kubeProxy: {{mode: iptables, {settings}}}"
    if is_valid:
        load(text)
    else:
        assert "route_localnet" in problem(text)


def test_pod_network_and_kube_proxy_cannot_be_changed_in_an_existing_cluster() -> None:
    existing = load(HEAD + "networking: {podNetwork: none, kubeProxy: false}").spec
    assert existing_cluster.apply_changes(existing, ClusterSpec()).networking == existing.networking
    for said in (Networking(pod_network="flannel"), Networking(kube_proxy=True)):
        with pytest.raises(errors.ConfigInvalid) as caught:
            existing_cluster.apply_changes(existing, ClusterSpec(networking=said))
        assert caught.value.reason == "KB_IMMUTABLE"
    with pytest.raises(errors.ConfigInvalid, match=r"podSubnet .* it is none, not 10\.9\.0\.0/16"):
        existing_cluster.apply_changes(existing, ClusterSpec(networking=Networking(pod_subnet="10.9.0.0/16")))


def test_pod_network_and_kube_proxy_are_stored() -> None:
    other = load(HEAD + "networking: {podNetwork: none, kubeProxy: false}").spec
    text = configmaps.kubeboot_config(other, "k8s.example.org:8443")["data"][configmaps.KUBEBOOT_KEY]
    assert cluster.parse_spec(text, "it").networking == other.networking
    kubeadm = configmaps.cluster_configuration(other, "k8s.example.org:8443")["networking"]
    assert kubeadm == {"serviceSubnet": "10.96.0.0/12", "dnsDomain": "cluster.local"}


def test_components_that_are_not_installed_need_no_image() -> None:
    other = ClusterSpec(
        networking=Networking(pod_network="none", kube_proxy=False),
        network_policies=NetworkPolicies(enforced=False),
    )
    assert endpoint.unused_components(other) == {"flannel", "cni-flannel", "kube-proxy"}
    assert endpoint.unused_components(ClusterSpec()) == frozenset()
