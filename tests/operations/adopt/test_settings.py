"""Reading the settings of a kubeadm cluster as a kubeboot configuration."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.components.network import coredns
from kubeboot.components.node import kernel
from kubeboot.config import existing_cluster
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects.cluster import NOT_KUBEBOOT
from kubeboot.operations.adopt import network_addons, settings
from tests.fakes.api import FakeApi

KUBEADM = {
    "apiVersion": "kubeadm.k8s.io/v1beta4",
    "kind": "ClusterConfiguration",
    "apiServer": {"extraArgs": [{"name": "v", "value": "3"}]},
    "caCertificateValidityPeriod": "87600h0m0s",
    "certificateValidityPeriod": "8760h0m0s",
    "certificatesDir": "/etc/kubernetes/pki",
    "clusterName": "kubernetes",
    "controllerManager": {},
    "dns": {},
    "encryptionAlgorithm": "RSA-2048",
    "etcd": {"local": {"dataDir": "/var/lib/etcd"}},
    "imageRepository": "registry.k8s.io",
    "kubernetesVersion": "v1.36.8",
    "networking": {"dnsDomain": "cluster.local", "serviceSubnet": "10.96.0.0/12"},
    "proxy": {},
    "scheduler": {},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "cgroupDriver": "systemd",
    "clusterDNS": ["10.96.0.10"],
    "clusterDomain": "cluster.local",
    "containerRuntimeEndpoint": "unix:///var/run/containerd/containerd.sock",
    "maxPods": 50,
    "syncFrequency": "0s",
}
PROXY = {
    "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
    "kind": "KubeProxyConfiguration",
    "bindAddress": "0.0.0.0",  # noqa: S104 - kubeadm writes it
    "clientConnection": {"burst": 0, "kubeconfig": "/var/lib/kube-proxy/kubeconfig.conf", "qps": 0},
    "conntrack": {"maxPerCore": None, "tcpBeLiberal": False},
    "iptables": {"masqueradeAll": False, "syncPeriod": "0s"},
    "mode": "",
    "nodePortAddresses": None,
}
SUBNET = {"dnsDomain": "cluster.local", "podSubnet": "10.42.0.0/16", "serviceSubnet": "10.96.0.0/12"}
FLANNEL = '{"Network": "10.42.0.0/16", "Backend": {"Type": "%s"}}'


def config_map(name: str, key: str, text: str, namespace: str = "kube-system") -> dict[str, Any]:
    meta = {"name": name, "namespace": namespace}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": {key: text}}


def workload(kind: str, name: str, namespace: str, replicas: int = 2) -> dict[str, Any]:
    meta = {"name": name, "namespace": namespace}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": meta, "spec": {"replicas": replicas}}


def cluster(
    kubeadm: dict[str, Any] | None = None, mode: str = "", backend: str = "", corefile: str = ""
) -> FakeApi:
    """Return an API with the objects that kubeadm creates, and with flannel if `backend` is set."""
    api = FakeApi(
        config_map("kubeadm-config", "ClusterConfiguration", yaml_text.dump({**KUBEADM, **(kubeadm or {})})),
        config_map("kubelet-config", "kubelet", yaml_text.dump(KUBELET)),
        config_map("kube-proxy", "config.conf", yaml_text.dump({**PROXY, "mode": mode})),
        config_map("coredns", "Corefile", corefile or coredns.corefile(ClusterSpec())),
        workload("Deployment", "coredns", "kube-system"),
        workload("DaemonSet", "kube-proxy", "kube-system"),
    )
    if backend:
        api.put(config_map("kube-flannel-cfg", "net-conf.json", FLANNEL % backend, "kube-flannel"))
        api.put(workload("DaemonSet", "kube-flannel-ds", "kube-flannel"))
    return api


def test_a_cluster_with_flannel_keeps_its_ranges_and_kube_proxys_mode() -> None:
    spec = settings.read_spec(cluster({"networking": SUBNET}, backend="vxlan"))
    assert (spec.networking.pod_network, spec.networking.pod_subnet) == ("flannel", "10.42.0.0/16")
    assert spec.kubernetes_version == "v1.36.8" and spec.certificates.algorithm == "RSA-2048"
    assert spec.api_server.extra_args == (), "the manifests say which flags there are"
    assert spec.kubelet == {"maxPods": 50}
    assert spec.kube_proxy == {
        "mode": "iptables",
        "nodePortAddresses": [],
        "iptables": {"localhostNodePorts": True},
    }
    assert not spec.network_policies.enforced
    assert [str(problem) for problem in all_rules.check(spec)] == []


@pytest.mark.parametrize("backend", ["", "host-gw", "wireguard"])
def test_any_other_pod_network_stays_user_managed(backend: str) -> None:
    spec = settings.read_spec(cluster(backend=backend))
    assert (spec.networking.pod_network, spec.networking.pod_subnet) == ("none", "")
    assert [str(problem) for problem in all_rules.check(spec)] == []


def test_a_kube_proxy_in_ipvs_mode_stays_user_managed() -> None:
    spec = settings.read_spec(cluster(mode="ipvs"))
    assert settings.proxy_difference(cluster(mode="ipvs"), spec) == "kube-proxy runs in ipvs mode"
    assert not spec.networking.kube_proxy and spec.kube_proxy == {}


def test_name_servers_and_server_blocks_of_the_corefile_are_kept() -> None:
    asked = ClusterSpec.model_validate(
        {"dns": {"upstream": ("1.1.1.1", "8.8.8.8"), "extra_corefile": "x.org {\n}"}}
    )
    found = settings.read_spec(cluster(corefile=coredns.corefile(asked)))
    assert (found.dns.upstream, found.dns.extra_corefile) == (("1.1.1.1", "8.8.8.8"), "x.org {\n}")
    assert coredns.corefile(found).strip() == coredns.corefile(asked).strip()


def test_without_the_kubeadm_config_configmap_nothing_is_guessed() -> None:
    with pytest.raises(errors.Unreachable, match="kubeadm-config") as told:
        settings.read_spec(FakeApi())
    assert told.value.reason == NOT_KUBEBOOT


def test_a_cluster_with_ml_dsa_keys_is_refused() -> None:
    """kubeadm 1.38 can create them, but kubeboot cannot renew them."""
    with pytest.raises(errors.ConfigInvalid) as told:
        settings.read_spec(cluster({"encryptionAlgorithm": "ML-DSA-65"}))
    assert all(
        word in f"{told.value.message}{told.value.output}" for word in ("encryptionAlgorithm", "ML-DSA-65")
    )


def test_any_other_corefile_is_kept_verbatim() -> None:
    edited = coredns.corefile(ClusterSpec()).replace("    ready\n", "    ready\n    log\n")
    for text in (edited, "first.org {\n}\n" + coredns.corefile(ClusterSpec())):
        found = settings.read_spec(cluster(corefile=text))
        assert coredns.corefile(found) == text
        assert [str(problem) for problem in all_rules.check(found)] == []


def test_machine_specific_kubelet_settings_are_left_out_of_the_cluster_settings() -> None:
    api = cluster()
    own = {
        "cgroupDriver": "cgroupfs",
        "clusterDNS": ["169.254.20.10"],
        "resolvConf": "/run/systemd/resolve/resolv.conf",
    }
    api.put(config_map("kubelet-config", "kubelet", yaml_text.dump({**KUBELET, **own})))
    assert settings.read_spec(api).kubelet == {"maxPods": 50}


@pytest.mark.parametrize(
    ("network", "why"),
    [
        ('{"Network": "10.42.0.0/16", "EnableNFTables": false, "Backend": {"Type": "vxlan"}}', None),
        ('{"Network": "10.42.0.0/16", "Backend": {"Type": "vxlan", "Port": 4789}}', "Backend"),
        ('{"Network": "10.0.0.0/8", "Backend": {"Type": "vxlan"}}', "Network"),
        ("[]", "not valid"),
    ],
)
def test_flannel_with_other_settings_stays_user_managed(network: str, why: str | None) -> None:
    api = cluster({"networking": SUBNET}, backend="vxlan")
    api.put(config_map("kube-flannel-cfg", "net-conf.json", network, "kube-flannel"))
    found = network_addons.flannel_difference(api, "10.42.0.0/16")
    assert found is None if why is None else why in str(found)
    assert settings.read_spec(api).networking.traits.is_managed is (why is None)


def test_flannel_on_a_different_network_than_the_nodes_stays_user_managed() -> None:
    api = cluster({"networking": SUBNET}, backend="vxlan")
    meta = {"name": "w-1", "annotations": {"flannel.alpha.coreos.com/public-ip": "10.9.0.2"}}
    status = {"addresses": [{"type": "InternalIP", "address": "10.0.0.2"}]}
    api.put({"apiVersion": "v1", "kind": "Node", "metadata": meta, "status": status})
    assert "flannel uses 10.9.0.2 on w-1" in str(network_addons.flannel_difference(api, "10.42.0.0/16"))


def test_a_kube_proxy_that_kubeboot_cannot_run_stays_user_managed() -> None:
    api = cluster()
    api.put(config_map("kube-proxy", "config.conf", yaml_text.dump({**PROXY, "conntrack": {"min": 900_000}})))
    assert not settings.read_spec(api).networking.kube_proxy
    assert "conntrack.min" in str(settings.proxy_difference(api, ClusterSpec()))
    api, placed = cluster(), workload("DaemonSet", "kube-proxy", "kube-system")
    placed["metadata"]["labels"] = {"app.kubernetes.io/managed-by": "Helm"}
    api.put(placed)
    assert not settings.read_spec(api).networking.kube_proxy


def test_node_ports_on_the_loopback_address_get_their_sysctl() -> None:
    assert kernel.LOOPBACK in kernel.settings(settings.read_spec(cluster()), 2)
    assert kernel.LOOPBACK not in kernel.settings(settings.read_spec(cluster(mode="nftables")), 2)


def test_the_user_may_keep_managing_flannel_and_kube_proxy_but_not_opt_in_later() -> None:
    asked = existing_cluster.from_data({"networking": {"podNetwork": "none", "kubeProxy": False}})
    found = settings.read_spec(cluster({"networking": SUBNET}, backend="vxlan"))
    chosen = existing_cluster.apply_changes(existing_cluster.with_adoption_choices(found, asked), asked)
    assert (chosen.networking.pod_network, chosen.networking.pod_subnet) == ("none", "10.42.0.0/16")
    assert (chosen.networking.kube_proxy, chosen.kube_proxy) == (False, {})
    asked = existing_cluster.from_data({"networking": {"podNetwork": "flannel"}})
    with pytest.raises(errors.ConfigInvalid, match="podNetwork"):
        existing_cluster.apply_changes(existing_cluster.with_adoption_choices(chosen, asked), asked)
