"""Realistic clusters: one with every customization that is kept, and one with all that are refused."""

from __future__ import annotations

import json

import pytest

from kubeboot.base import errors, printable, yaml_text
from kubeboot.cli.commands import adopt as command
from kubeboot.components.kubelet import certificate, kubelet_service
from kubeboot.components.network import packet_rules
from kubeboot.components.network.cni_config import SUBNET_FILE
from kubeboot.components.node.node_registration import NO_EXTERNAL_BALANCER
from kubeboot.fleet.discovery import record
from kubeboot.host.model import Link, Process
from kubeboot.operations.adopt.comparison import requested
from kubeboot.operations.adopt.preview import AdoptionPlan
from tests.every import every
from tests.fakes.kubeadm_site import COMPONENTS, DROP_IN, KubeadmSite
from tests.fakes.world import empty_database
from tests.operations.adopt.edits import get, manifest_path, put, read_kubelet, read_manifest

pytestmark = [pytest.mark.sim, pytest.mark.slow]

DEFAULT, SYSCONFIG = kubelet_service.ENVIRONMENT_FILES
DNS_POD = ("spec", "template", "spec")
DNS_EDITS = {
    ("containers", "coredns", "image"): "registry.k8s.io/coredns/coredns:v1.99.0",
    ("hostNetwork",): True,
    ("dnsConfig",): {"searches": ["corp.example"]},
}


def test_a_plain_cluster_has_only_intended_changes() -> None:
    """The scheduler and etcd have the probes of kubeadm 1.33, whose ports have no names."""
    site = KubeadmSite()
    for component in ("kube-scheduler", "etcd"):
        with site.editing_file("cp-1", manifest_path(component)) as pod:
            container = pod["spec"]["containers"][0]
            [port] = container.pop("ports")
            for probe in ("livenessProbe", "readinessProbe", "startupProbe"):
                container[probe]["httpGet"]["port"] = port["containerPort"]
    plan = site.preview()
    assert plan.findings == () and "patches" not in plan.configuration
    text = printable.render(command._plan_text(plan))
    assert (
        "#   a registry that hangs does not block other pulls:\n#     kubelet configuration (cp-1, w-1): "
        in text
    )
    assert yaml_text.load(text) == plan.configuration


def clone(site: KubeadmSite) -> None:
    site.machine_id = "template"
    for name in site.hosts:
        with site.editing("Node", name) as node:
            node["status"]["nodeInfo"]["machineID"] = site.machine_id


@pytest.fixture(scope="module")
def adopted() -> KubeadmSite:
    """Return a cluster whose adoption was interrupted at the first kubelet's files, and then resumed."""
    site = KubeadmSite()
    clone(site)
    with site.editing("Node", "cp-1") as node:
        del node["metadata"]["labels"][NO_EXTERNAL_BALANCER]
    with site.editing("ConfigMap", "kubelet-config") as config:
        config["data"]["kubelet"] += "serverTLSBootstrap: true\n"
    for name in site.hosts:
        site.write(name, kubelet_service.CONFIG, config["data"]["kubelet"])
        site.write(
            name, DROP_IN, site.text(name, DROP_IN).replace(" $KUBELET_EXTRA", " --v=3 $KUBELET_EXTRA")
        )
        site.write(name, DEFAULT, "KUBELET_EXTRA_ARGS=--cloud-provider=external")
        site.write(name, kubelet_service.FLAGS, f'KUBELET_KUBEADM_ARGS="--provider-id=cloud://{name}"')
    with site.editing_file("w-1", kubelet_service.CONFIG) as config:
        config |= {"evictionHard": {"memory.available": "1Gi"}, "serializeImagePulls": True}
    with site.editing("Deployment", "coredns") as deployment:
        for path, value in DNS_EDITS.items():
            put(deployment, (*DNS_POD, *path), value)
    with site.editing("Service", "kube-dns") as service:
        service["spec"]["type"] = "LoadBalancer"
    site.hosts["cp-1"].write("/var/lib/etcd/member/snap/db", empty_database(), 0o600, "etcd:etcd")
    site.restart_kubelets()
    site.hosts["cp-1"].process_table[77] = Process(77, "flanneld", cmdline=("flanneld", "--iface=eth0"))
    site.hosts["w-1"].fail_at(kubelet_service.FLAGS)
    with pytest.raises(AssertionError, match="injected"):
        site.adopt()
    site.hosts["w-1"].faults.clear()
    site.adopt()
    assert "edited outside of kubeboot" not in str(site.events)
    return site


def test_clones_keep_their_own_nodes(adopted: KubeadmSite) -> None:
    for name in adopted.hosts:
        assert f"--hostname-override={name}" in adopted.kubelet_command(name)


def test_a_control_plane_remains_a_target_of_external_load_balancers(adopted: KubeadmSite) -> None:
    assert NO_EXTERNAL_BALANCER not in adopted.find("Node", "cp-1")["metadata"]["labels"]


def test_flannel_keeps_its_selector_and_its_iptables_rules(adopted: KubeadmSite) -> None:
    spec = adopted.find("DaemonSet", "kube-flannel-ds")["spec"]
    assert spec["selector"]["matchLabels"] == {"app": "flannel", "k8s-app": "flannel"}
    assert "kubeboot.io/inputs" in spec["template"]["metadata"]["annotations"]
    assert not json.loads(adopted.find("ConfigMap", "kube-flannel-cfg")["data"]["net-conf.json"])[
        "EnableNFTables"
    ]
    assert "flannel-ipv4" not in adopted.text("w-1", packet_rules.UNIT_FILE)


def test_a_flannel_with_an_iface_flag_is_not_mistaken_for_a_moved_one(adopted: KubeadmSite) -> None:
    assert ("kill", "77") not in adopted.hosts["cp-1"].changes


def test_kubelets_in_a_cloud_keep_requesting_their_serving_certificates(adopted: KubeadmSite) -> None:
    for name in adopted.hosts:
        config = read_kubelet(adopted, name)
        assert config["serverTLSBootstrap"] and "tlsCertFile" not in config


def test_flags_that_all_kubelets_have_are_stored_for_new_machines(adopted: KubeadmSite) -> None:
    stored = record.read_node_options(adopted.api).kubelet_extra_args
    assert {each.name: each.value for each in stored} == {"cloud-provider": "external", "v": "3"}
    assert {"--provider-id=cloud://w-1", "--v=3"} <= {*adopted.kubelet_command("w-1")}


def test_a_drop_in_unsets_the_values_that_the_kubelet_would_otherwise_merge_in(adopted: KubeadmSite) -> None:
    kept = yaml_text.load(adopted.text("w-1", kubelet_service.ADOPTED_CONFIG))
    assert kept["evictionHard"]["nodefs.available"] is None and kept["maxParallelImagePulls"] is None


def test_coredns_keeps_its_edits(adopted: KubeadmSite) -> None:
    pod = get(adopted.find("Deployment", "coredns"), DNS_POD)
    assert {path: get(pod, path) for path in DNS_EDITS} == DNS_EDITS
    assert adopted.find("Service", "kube-dns")["spec"]["type"] == "LoadBalancer"


def test_only_the_pod_with_files_of_another_user_keeps_its_capabilities(adopted: KubeadmSite) -> None:
    contexts = {
        name: read_manifest(adopted, name)["spec"]["containers"][0]["securityContext"] for name in COMPONENTS
    }
    assert [name for name, context in contexts.items() if "capabilities" not in context] == ["etcd"]


def test_the_plan_after_the_adoption_has_no_changes(adopted: KubeadmSite) -> None:
    adopted.plan({})
    assert adopted.differences() == {}


def test_a_file_that_differs_only_in_its_permissions_is_an_intended_change(adopted: KubeadmSite) -> None:
    site, path = KubeadmSite(), "/etc/kubernetes/resolv.conf"
    site.hosts["w-1"].write(path, adopted.text("w-1", path).encode(), 0o666, "990:991")
    plan = site.preview()
    assert plan.findings == ()
    assert {each.field for each in plan.changes} >= {f"{path}.permissions.mode", f"{path}.permissions.owner"}


@pytest.mark.parametrize(("bridge", "is_stale"), [("10.244.7.1/24", False), ("10.244.2.1/24", True)])
def test_a_dry_run_warns_if_a_stale_pod_cidr_will_restart_pods(bridge: str, is_stale: bool) -> None:
    site = KubeadmSite()
    site.write("w-1", SUBNET_FILE, "FLANNEL_SUBNET=10.244.7.1/24\n")
    site.hosts["w-1"].link_table["cni0"] = Link("cni0", addresses=(bridge,))
    with site.editing("Node", "w-1") as node:
        node["spec"]["podCIDRs"] = ["10.244.7.0/24"]
    found = [(each.name, each.host, each.level) for each in site.preview().findings]
    assert found == ([("StalePodCIDR", "w-1", "warning")] if is_stale else [])


@pytest.fixture(scope="module")
def refused() -> AdoptionPlan:
    site = KubeadmSite()
    site.write("w-1", DEFAULT, "KUBELET_EXTRA_ARGS=--max-pods=43")
    site.write("w-1", SYSCONFIG, "KUBELET_EXTRA_ARGS=")
    flags = "--root-dir=/data --cloud-provider=external $KUBELET_EXTRA_ARGS"
    site.write("w-1", DROP_IN, site.text("w-1", DROP_IN).replace("$KUBELET_EXTRA_ARGS", flags))
    site.write("w-1", DROP_IN, site.text("w-1", DROP_IN).replace("=/usr/bin/", "=/usr/bin/nice /usr/bin/"))
    site.write("w-1", "/etc/kubernetes/resolv.conf", "nameserver 192.0.2.53\n")
    command = f"ExecStart=\nExecStart=/opt/kubelet --config={kubelet_service.CONFIG}"
    site.write("cp-1", "/etc/systemd/system/kubelet.service.d/20-own.conf", f"[Service]\n{command}\n")
    site.restart_kubelets()
    with site.editing_file("w-1", kubelet_service.CONFIG) as config:
        config["imageGCLowThresholdPercent"] = 99
    worker = site.hosts["w-1"]
    worker.later_changes.add((worker.unit(kubelet_service.UNIT).pid, kubelet_service.CONFIG))
    worker.set_sysctl("net.bridge.bridge-nf-call-iptables", "0")
    with site.editing_file("cp-1", manifest_path("kube-apiserver")) as pod:
        pod["spec"]["containers"][0]["image"] = "registry.k8s.io/kube-apiserver:v1.38.0"
        pod["spec"]["containers"][0]["command"].remove("--enable-bootstrap-token-auth=true")
    with site.editing_file("cp-1", manifest_path("etcd")) as pod:
        pod["spec"]["securityContext"]["runAsUser"] = 990
    with site.editing("DaemonSet", "kube-flannel-ds") as flannel:
        flannel["spec"]["template"]["spec"]["containers"][0]["args"].remove("--ip-masq")
    site.api.delete(
        "rbac.authorization.k8s.io/v1", "ClusterRoleBinding", "kubeadm:node-autoapprove-bootstrap"
    )
    site.api.denied = frozenset({"kubeboot-local-lb"})
    return site.preview(
        {
            "scheduler": {"extraArgs": [{"name": "v", "value": "2"}]},
            "kubelet": {"maxPods": 99},
            "loadBalancer": {"port": 9443},
        }
    )


@every(
    ("name", "words"),
    [
        (
            "KubeletFlags",
            f"--max-pods: 43 -> (not set) write the current flags as --NAME=VALUE into {SYSCONFIG}",
        ),
        ("KubeletPath", "--root-dir=/data"),
        ("KubeletCommand", "20-own.conf sets ExecStart"),
        ("KubeletCommand", "through /usr/bin/nice"),
        ("KubeletSetting", "imageGC"),
        ("ControlPlaneImage", "v1.38.0 -> registry.k8s.io/kube-apiserver:v1.37.3"),
        ("Manifest-kube-apiserver", "--enable-bootstrap-token-auth: (not set) -> true"),
        ("ControlPlaneUser", "etcd runs as user 990"),
        ("File--etc-kubernetes-resolv.conf", "move yours"),
        ("Sysctl-net.bridge.bridge-nf-call-iptables", "0 -> 1"),
        ("DeletedObject", "kubeadm:node-autoapprove-bootstrap"),
        ("ObjectRefused", "webhook denied"),
    ],
)
def test_a_customization_that_cannot_be_kept_is_an_error(
    refused: AdoptionPlan, name: str, words: str
) -> None:
    found = [
        f"{each.message} {each.hint}"
        for each in refused.findings
        if (each.name, each.level) == (name, "error")
    ]
    assert any(words in text for text in found), refused.findings


def test_another_pod_network_keeps_its_reverse_path_filter(refused: AdoptionPlan) -> None:
    assert any(each.name == "PodNetwork" and "--ip-masq" in each.message for each in refused.findings)
    assert not [each for each in refused.changes if "rp_filter" in each.field]


def test_a_kubelet_in_a_cloud_does_not_start_requesting_serving_certificates(refused: AdoptionPlan) -> None:
    assert not [
        each for each in refused.changes if each.field == "serverTLSBootstrap" and "w-1" in each.machines
    ]


def test_changes_requested_by_the_configuration_are_listed_as_requested(refused: AdoptionPlan) -> None:
    assert {each.summary for each in refused.changes if each.reason == requested.REASON} == {
        "--v=2",
        "maxPods=99",
    }


def test_two_machines_for_one_node_cannot_be_ignored() -> None:
    site = KubeadmSite()
    clone(site)
    site.write("cp-1", certificate.CURRENT_LINK, site.text("w-1", certificate.CURRENT_LINK))
    before = site.state()
    with pytest.raises(errors.PreflightFailed) as refusal:
        site.adopt(ignore_preflight=frozenset({"all"}))
    assert "[ERROR DuplicateNode] cp-1 and w-1" in str(refusal.value.output) and site.state() == before
