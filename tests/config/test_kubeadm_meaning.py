"""Files that kubeadm accepts mean the same to kubeboot. tests/e2e/programs uses them too."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.config import derived, layers, loader, versions
from kubeboot.config.problems import ConfigProblems
from tests.cli.support import run
from tests.config.support import load
from tests.every import every

INIT3, CLUSTER3, JOIN3, INIT, CLUSTER, JOIN = (
    f"\n---\napiVersion: kubeadm.k8s.io/v1beta{version}\nkind: {kind}Configuration\n"
    for version in (3, 4)
    for kind in ("Init", "Cluster", "Join")
)
PROXY = "\n---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n"
DISCOVERY = f"""discovery:
  bootstrapToken:
    token: abcdef.0123456789abcdef
    apiServerEndpoint: 192.0.2.1:6443
    caCertHashes: ["sha256:{"1f" * 32}"]
"""
DOCKER = "unix:///var/run/cri-dockerd.sock"


def flags(**values: str) -> list[dict[str, str]]:
    return [{"name": name, "value": value} for name, value in values.items()]


CASES: list[tuple[str, str, Mapping[str, Any]]] = [
    (
        CLUSTER3,
        "apiServer: {timeoutForControlPlane: 4m, extraArgs: {v: '2', profiling: 'false'}}",
        {"apiServer.extraArgs": flags(profiling="false", v="2")},
    ),
    (
        CLUSTER3,
        "etcd: {local: {dataDir: '', imageTag: '', extraArgs: {metrics: basic}}}",
        {"etcd": {"extraArgs": flags(metrics="basic")}},
    ),
    (
        CLUSTER3,
        "scheduler: {extraArgs: &a {v: '2'}}\ncontrollerManager: {extraArgs: {<<: *a, vmodule: }}",
        {"controllerManager.extraArgs": flags(v="2", vmodule="")},
    ),
    (CLUSTER3, "featureGates: {PublicKeysECDSA: true}", {"certificates.algorithm": "ECDSA-P256"}),
    (
        CLUSTER3,
        "controlPlaneEndpoint: ''\ncertificatesDir: /etc/kubernetes/pki/",
        {"controlPlaneEndpoint": None},
    ),
    (CLUSTER3, "networking: {podSubnet: 10.50.0.1/16}", {"networking.podSubnet": "10.50.0.0/16"}),
    (
        CLUSTER,
        "networking:\n  podSubnet: 10.50.0.0/16,fd00:10:0::/56\n  serviceSubnet: 10.96.0.0/16,FD00:96::0/112",
        {"networking.podSubnet": "10.50.0.0/16,fd00:10::/56"},
    ),
    (CLUSTER, "clusterName: 2024-01-31\nfeatureGates: {}", {"clusterName": "2024-01-31"}),
    (CLUSTER, "controlPlaneEndpoint: 2001:db8::1", {"controlPlaneEndpoint": "[2001:db8::1]:6443"}),
    (CLUSTER, "scheduler: {extraEnvs: [{name: A}]}", {"scheduler.extraEnvs": flags(A="")}),
    (CLUSTER, "proxy: {disabled: y}", {"networking.kubeProxy": False}),
    (CLUSTER, "dns: {disabled: true}", {"dns.managed": False}),
    (INIT3, "skipPhases: [addon/kube-proxy]", {"networking.kubeProxy": False}),
    (INIT3, "localAPIEndpoint: {advertiseAddress: 0.0.0.0, bindPort: 0}", {"node": None, "apiServer": None}),
    (INIT3, f"nodeRegistration: {{criSocket: '{DOCKER}', name: ''}}", {"node": {"criSocket": DOCKER}}),
    (
        INIT3,
        "nodeRegistration:\n"
        "  kubeletExtraArgs: {node-labels: 'a=b, c=d', root-dir: /var/lib/kubelet, v: '2'}",
        {"node": {"labels": {"a": "b", "c": "d"}, "kubeletExtraArgs": flags(v="2")}},
    ),
    (
        INIT3,
        "nodeRegistration:\n  kubeletExtraArgs: {register-with-taints: 'b:NoSchedule'}\n"
        "  taints: [{key: a, effect: NoSchedule, timeAdded: null}]",
        {"node.taints": [{"key": key, "effect": "NoSchedule"} for key in "ab"]},
    ),
    (INIT, "bootstrapTokens: [{ttl: 24h0m0s, usages: [authentication, signing]}]", {}),
    (INIT, "timeouts: {etcdAPICall: 120s}\nnodeRegistration: {imagePullSerial: true}", {}),
    (INIT, "patches: {directory: patches}", {"patches.directory": str(Path("patches").resolve())}),
    (
        PROXY,
        "mode: iptables\nconntrack: {maxPerCore: 32768, tcpCloseWaitTimeout: 1h0m0s}",
        {"kubeProxy": {"mode": "iptables", "conntrack": {}}},
    ),
]
LABELS = [
    (CLUSTER, "kubernetesVersion: stable-1.35", {"kubernetesVersion": versions.RELEASES[35].version}),
    (CLUSTER3, "kubernetesVersion: stable", {"kubernetesVersion": None}),
]
"""kubeadm needs internet access for these."""


@every(("head", "text", "wanted"), [*CASES, *LABELS])
def test_a_file_is_migrated_without_a_warning(head: str, text: str, wanted: Mapping[str, Any]) -> None:
    ran = run("config", "migrate", "-", stdin=head + text)
    assert ran.code == 0 and "warning" not in ran.err, ran.err
    assert {field: derived.value_at(yaml_text.load(ran.out), field) for field in wanted} == wanted


def test_migrate_warns_about_flannel_unless_the_pod_network_is_chosen() -> None:
    text = CLUSTER + "proxy: {disabled: true}"
    assert "installs flannel" in run("config", "migrate", "-", stdin=text).err
    own = "\n---\n{apiVersion: kubeboot.io/v1alpha1, kind: Cluster, networking: {podNetwork: none}}"
    assert run("config", "migrate", "-", stdin=text + own).err == ""


def test_on_an_existing_cluster_a_disabled_addon_only_skips_its_phase() -> None:
    texts = [("file", f"{CLUSTER}proxy: {{disabled: true}}\ndns: {{disabled: true}}")]
    loaded = loader.load(loader.Sources(texts=texts), layers.CREATE)
    assert loaded.spec.model_fields_set.isdisjoint({"networking", "dns"})
    assert loaded.run.skip_phases == ("proxy", "dns")


def test_the_order_of_documents_does_not_matter() -> None:
    documents = [
        INIT3 + "nodeRegistration: {name: first}\nlocalAPIEndpoint: {advertiseAddress: 192.0.2.1}",
        CLUSTER3
        + "networking: {podSubnet: 10.50.0.0/16}\napiServer: {extraArgs: {advertise-address: 192.0.2.1}}",
        PROXY + "clusterCIDR: 10.60.0.0/16",
        JOIN3 + DISCOVERY + "nodeRegistration: {name: second}",
        INIT.replace("Init", "Reset"),
    ]
    for ordered in (documents, documents[::-1]):
        loaded = load("".join(ordered))
        assert (loaded.spec.node.name, loaded.spec.networking.pod_subnet) == ("first", "10.50.0.0/16")
        assert len(loaded.warnings) == 3


def test_two_addresses_for_one_machine_are_reported() -> None:
    text = "nodeRegistration: {kubeletExtraArgs: {node-ip: 192.0.2.2}}\n"
    text += "localAPIEndpoint: {advertiseAddress: 192.0.2.1}"
    [warning] = load(INIT3 + text).warnings
    assert "kubeletExtraArgs.node-ip has no effect" in warning


def test_a_problem_names_the_line_and_field_of_v1beta3() -> None:
    with pytest.raises(ConfigProblems) as caught:
        load(INIT3 + "nodeRegistration:\n  kubeletExtraArgs:\n    wrong: a\n    node-labels: a=b\n")
    assert str(caught.value.output).startswith("<stdin>:7: nodeRegistration.kubeletExtraArgs.wrong: ")
