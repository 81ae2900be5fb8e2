"""kubeadm documents as input: every field that has a meaning in kubeboot is translated."""

from __future__ import annotations

import datetime
from collections.abc import Mapping

import pytest

from kubeboot.config import phases, yaml_document
from kubeboot.config.kubeadm import kubeadm_documents
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import Argument, ClusterSpec, HostPathMount, Taint, Variable
from kubeboot.plans import init
from tests.config.support import kubeadm_document, load
from tests.fakes.source import FakeSource

PIN = f"sha256:{'1f' * 32}"


def test_cluster_configuration() -> None:
    found = load(
        kubeadm_document(
            "ClusterConfiguration",
            clusterName="example",
            kubernetesVersion="v1.36.8",
            controlPlaneEndpoint="10.100.0.1:6443",
            imageRepository="mirror.example.org/k8s",
            encryptionAlgorithm="RSA-3072",
            certificateValidityPeriod="4380h0m0s",
            caCertificateValidityPeriod="43800h",
            certificatesDir="/etc/kubernetes/pki",
            networking={
                "serviceSubnet": "10.96.0.0/16",
                "podSubnet": "10.245.0.0/16",
                "dnsDomain": "corp.local",
            },
            apiServer={
                "certSANs": ["10.100.1.1", "api.example.org"],
                "extraArgs": [{"name": "v", "value": "2"}, {"name": "v", "value": "3"}],
                "extraEnvs": [{"name": "A", "value": "b"}],
                "extraVolumes": [
                    {"name": "a", "hostPath": "/a", "mountPath": "/b"},
                    {"name": "c", "hostPath": "/c", "mountPath": "/d", "readOnly": True, "pathType": "File"},
                ],
            },
            controllerManager={"extraArgs": [{"name": "node-cidr-mask-size", "value": "24"}]},
            scheduler={"extraEnvs": [{"name": "C", "value": "d"}]},
            etcd={
                "local": {
                    "dataDir": "/data/etcd",
                    "serverCertSANs": ["etcd.example.org"],
                    "peerCertSANs": ["10.100.0.1"],
                    "extraArgs": [{"name": "quota-backend-bytes", "value": "8589934592"}],
                    "extraEnvs": [{"name": "E", "value": "f"}],
                }
            },
        )
    )
    spec = found.spec
    assert (spec.cluster_name, spec.kubernetes_version, spec.control_plane_endpoint) == (
        "example", "v1.36.8", "10.100.0.1:6443",
    )  # fmt: skip
    assert (spec.networking.service_subnet, spec.networking.pod_subnet) == ("10.96.0.0/16", "10.245.0.0/16")
    assert spec.networking.dns_domain == "corp.local"
    assert spec.artifacts.image_repository == "mirror.example.org/k8s"
    assert (spec.certificates.algorithm, spec.certificates.validity_days) == ("RSA-3072", 182)
    assert spec.certificates.ca_validity_days == 1825
    assert spec.api_server.cert_sans == ("10.100.1.1", "api.example.org")
    assert spec.api_server.extra_args == (Argument(name="v", value="2"), Argument(name="v", value="3"))
    assert spec.api_server.extra_envs == (Variable(name="A", value="b"),)
    assert spec.api_server.extra_volumes == (
        HostPathMount(name="a", host_path="/a", mount_path="/b", read_only=False),
        HostPathMount(name="c", host_path="/c", mount_path="/d", read_only=True, path_type="File"),
    )
    assert spec.controller_manager.extra_args == (Argument(name="node-cidr-mask-size", value="24"),)
    assert spec.scheduler.extra_envs == (Variable(name="C", value="d"),)
    assert (spec.etcd.data_dir, spec.etcd.server_cert_sans) == ("/data/etcd", ("etcd.example.org",))
    assert (spec.etcd.peer_cert_sans, spec.etcd.extra_envs) == (
        ("10.100.0.1",),
        (Variable(name="E", value="f"),),
    )
    assert found.warnings == ("<stdin>:8: certificateValidityPeriod: rounded down to 182 days",)


def test_init_configuration() -> None:
    found = load(
        kubeadm_document(
            "InitConfiguration",
            bootstrapTokens=[{"token": "9a08jv.c0izixklcxtmnze7", "ttl": "2h0m0s"}],
            localAPIEndpoint={"advertiseAddress": "10.200.0.1", "bindPort": 7443},
            nodeRegistration={
                "name": "cp-1",
                "criSocket": "unix:///var/run/containerd/containerd.sock",
                "imagePullPolicy": "IfNotPresent",
                "taints": [{"key": "a", "value": "b", "effect": "NoSchedule"}],
                "ignorePreflightErrors": ["Swap", "NumCPU"],
                "kubeletExtraArgs": [
                    {"name": "node-labels", "value": "disk=ssd,zone=a"},
                    {"name": "v", "value": "5"},
                ],
            },
            skipPhases=["addon/kube-proxy", "show-join-command"],
            dryRun=True,
        )
    )
    assert (found.spec.node.name, found.spec.node.advertise_address) == ("cp-1", "10.200.0.1")
    assert found.spec.api_server.bind_port == 7443
    assert found.spec.node.taints == (Taint(key="a", value="b", effect="NoSchedule"),)
    assert found.spec.node.labels == {"disk": "ssd", "zone": "a"}
    assert found.run.token is not None
    assert found.run.token.value == "9a08jv.c0izixklcxtmnze7"
    assert "c0izixklcxtmnze7" not in repr(found)
    assert found.run.token_ttl == datetime.timedelta(hours=2)
    assert found.run.ignore_preflight_errors == ("Swap", "NumCPU")
    assert found.run.skip_phases == ("addon/kube-proxy", "show-join-command")
    assert found.run.dry_run
    assert found.spec.node.kubelet_extra_args == (Argument(name="v", value="5"),)
    assert found.warnings == ()


def test_an_empty_list_of_taints_means_no_taints_and_null_means_the_defaults() -> None:
    assert load(kubeadm_document("InitConfiguration", nodeRegistration={"taints": []})).spec.node.taints == ()
    assert (
        load(kubeadm_document("InitConfiguration", nodeRegistration={"taints": None})).spec.node.taints
        is None
    )


def test_node_ip_of_the_kubelet_is_the_machines_address() -> None:
    registration = {"kubeletExtraArgs": [{"name": "node-ip", "value": "192.168.56.11"}]}
    found = load(kubeadm_document("InitConfiguration", nodeRegistration=registration))
    assert (found.spec.node.advertise_address, found.warnings) == ("192.168.56.11", ())


def test_node_ip_may_have_an_address_of_each_family() -> None:
    registration = {"kubeletExtraArgs": [{"name": "node-ip", "value": "192.168.56.11,fd00:56::11"}]}
    ranges = {"podSubnet": "10.244.0.0/16,fd00:244::/56", "serviceSubnet": "10.96.0.0/12,fd00:96::/112"}
    init = kubeadm_document("InitConfiguration", nodeRegistration=registration)
    found = load(f"{init}---\n{kubeadm_document('ClusterConfiguration', networking=ranges)}")
    node = found.spec.node
    assert (node.advertise_address, node.ipv6_address) == ("192.168.56.11", "fd00:56::11")
    assert (found.spec.networking.pod_subnet, found.warnings) == (ranges["podSubnet"], ())


def test_a_token_ttl_of_zero_is_accepted() -> None:
    for ttl in ("0", "0s"):
        found = load(
            kubeadm_document(
                "InitConfiguration", bootstrapTokens=[{"token": "abcdef.0123456789abcdef", "ttl": ttl}]
            )
        )
        assert found.run.token_ttl == datetime.timedelta(0)


def test_join_configuration() -> None:
    found = load(
        kubeadm_document(
            "JoinConfiguration",
            discovery={
                "bootstrapToken": {
                    "apiServerEndpoint": "10.0.0.11:6443",
                    "token": "abcdef.0123456789abcdef",
                    "caCertHashes": [PIN],
                    "unsafeSkipCAVerification": False,
                },
                "tlsBootstrapToken": "zzzzzz.0123456789abcdef",
            },
            caCertPath="/etc/kubernetes/pki/ca.crt",
            nodeRegistration={"name": "w-1"},
        )
    )
    assert (found.run.endpoint, found.run.ca_pins, found.warnings) == ("10.0.0.11:6443", (PIN,), ())
    assert found.run.token is not None
    assert found.run.token.value == "abcdef.0123456789abcdef"


def test_kubelet_and_proxy_documents_become_sections_of_the_cluster_configuration() -> None:
    found = load(
        "---\n".join(
            [
                kubeadm_document(
                    "KubeletConfiguration", cgroupDriver="systemd", clusterDomain="corp.local", maxPods=200
                ),
                kubeadm_document(
                    "KubeProxyConfiguration",
                    mode="ipvs",
                    clusterCIDR="10.50.0.0/16",
                    iptables={"masqueradeAll": True},
                ),
            ]
        )
    )
    assert (found.spec.networking.dns_domain, found.spec.networking.pod_subnet) == (
        "corp.local",
        "10.50.0.0/16",
    )
    assert [w.split(": ", 1)[1] for w in found.warnings] == [
        "mode has no effect: kube-proxy runs in nftables mode"
    ]
    assert found.spec.kubelet == {"cgroupDriver": "systemd", "maxPods": 200}
    assert found.spec.kube_proxy == {"iptables": {"masqueradeAll": True}}
    assert load(kubeadm_document("KubeProxyConfiguration", mode="nftables")).warnings == ()


def test_skipped_phases_accumulate_across_documents() -> None:
    found = load(
        kubeadm_document("InitConfiguration", skipPhases=["preflight"])
        + "---\n"
        + kubeadm_document("ClusterConfiguration", dns={"disabled": True})
    )
    assert found.run.skip_phases == ("preflight", "dns")


def test_a_join_configuration_can_describe_a_control_plane() -> None:
    found = load(
        kubeadm_document(
            "JoinConfiguration",
            controlPlane={
                "localAPIEndpoint": {"advertiseAddress": "10.100.0.2"}, "certificateKey": "1f" * 32,
            },
            discovery={"bootstrapToken": {"apiServerEndpoint": "10.100.0.1:6443"}},
        )
    )  # fmt: skip
    assert found.run.control_plane and found.run.certificate_key is not None
    assert (found.run.certificate_key.value, found.spec.node.advertise_address) == ("1f" * 32, "10.100.0.2")
    assert "1f1f" not in repr(found)
    assert not load(kubeadm_document("JoinConfiguration")).run.control_plane


def test_disabled_addons_become_skipped_phases() -> None:
    found = load(kubeadm_document("ClusterConfiguration", dns={"disabled": True}, proxy={"disabled": True}))
    assert found.run.skip_phases == ("dns", "proxy")
    assert load(kubeadm_document("ClusterConfiguration", dns={"disabled": False})).run.skip_phases == ()


def test_a_translated_value_keeps_its_file_line_and_field() -> None:
    version = kubeadm_documents.API_VERSION
    text = f"apiVersion: {version}\nkind: ClusterConfiguration\nnetworking:\n\n  podSubnet: x\n"
    (doc,), _ = yaml_document.parse(text, "c.yaml")
    moved = kubeadm_documents.translate(doc, "ClusterConfiguration").layer.origins[
        ("networking", "podSubnet")
    ]
    assert (str(moved), moved.field) == ("c.yaml:5", "networking.podSubnet")


@pytest.mark.parametrize(("port", "endpoint"), [({}, 6443), ({"bindPort": 7443}, 7443)])
def test_a_kubeadm_endpoint_without_a_port_gets_the_api_server_port(
    port: Mapping[str, int], endpoint: int
) -> None:
    cluster = kubeadm_document("ClusterConfiguration", controlPlaneEndpoint="lb.example.org")
    init = kubeadm_document("InitConfiguration", localAPIEndpoint=dict(port))
    assert load(f"{cluster}---\n{init}").spec.control_plane_endpoint == f"lb.example.org:{endpoint}"
    own = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\ncontrolPlaneEndpoint: lb.example.org\n"
    assert load(own).spec.control_plane_endpoint == "lb.example.org"


def test_kubeadm_phases_map_to_steps_of_the_init_plan() -> None:
    """The steps that kubeadm's phase names stand for exist in the init plan, and can be skipped."""
    node = NodeSettings("cp-1", "192.0.2.11", "control_plane")
    whole = init.plan(ClusterSpec(), node, FakeSource(), ())
    steps = {step.id for step in whole.steps} | {"token/bootstrap"}
    assert all(name in steps or any(s.startswith(f"{name}/") for s in steps) for name in phases.KUBEADM_STEPS)
    for name, step in (
        ("control-plane/apiserver", "control-plane/kube-apiserver"),
        ("etcd/local", "etcd/manifest"),
        ("certs/ca", "pki/ca"),
        ("certs/all", "pki/sa"),
        ("control-plane-join", "node/mark"),
    ):
        found, problems = phases.resolve([name])
        assert not problems
        assert step in whole.without(found, strict=True).skipped
