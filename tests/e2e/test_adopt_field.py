"""Three cloned control planes without workers, with flannel's release manifest, MetalLB and many edits.

These tests run in order on the same machines. The fourth machine is a client outside the cluster.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import yaml
from lablib import build, lock

from kubeboot.components.node.node_registration import NO_EXTERNAL_BALANCER
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from tests.e2e.support import adoption, image_archive, kubeadm_cluster
from tests.e2e.support.adoption import edit, without_failed_requests
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import ADMIN, kubectl, versions
from tests.e2e.support.on_machine import NAMES
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.workstation import kubeboot
from tests.fakes import flannel_release

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=0, balancers=1),
]

CLIENT = "lb-1"
FLANNEL = "/etc/bench/flannel.yaml"
SYSTEM = ("-n", "kube-system")
EDIT_MACHINE = """set -e
cd /usr/lib/systemd/system
sed -i 's/^Restart=always/&\\nLimitNOFILE=4321\\nEnvironment=GOGC=90/' kubelet.service
sed -i 's/^ExecStart=.*EXTRA_ARGS$/& --max-pods=44/' kubelet.service.d/10-kubeadm.conf
echo 'serializeImagePulls: true' >>/var/lib/kubelet/config.yaml
systemctl daemon-reload
systemctl restart kubelet
chown -R 990:990 /var/lib/etcd
"""
DNS_OPTIONS = {"options": [{"name": "ndots", "value": "2"}]}


def address(lab: Lab) -> str:
    """Return the address that MetalLB announces."""
    return lab["cp-1"].address.rpartition(".")[0] + ".200"


def read(cp: Machine, *arguments: str) -> Any:
    return json.loads(kubectl(cp, "get", *arguments, "-o", "json"))


def install_metallb(lab: Lab, directory: Path) -> None:
    """Install MetalLB with kubectl. By default, it does not announce from Nodes with the exclusion label."""
    images = addons.shipped()["metallb"].description.images
    programs = build.executables(lock.load(addons=True), *(f"metallb-{name}" for name in images))
    for name, image in images.items():
        archive = image_archive.write(image, programs[f"metallb-{name}"], directory)
        for machine in NAMES:
            lab[machine].run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=archive)
    spec = ClusterSpec(addons={"metallb": {"addresses": [f"{address(lab)}/32"]}})
    items = objects.load(addons.find(spec, "metallb"), spec, {})
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": items}).replace("kubeboot", "owner")
    apply = ("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-")
    eventually("MetalLB", 120, lambda: lab["cp-1"].run(*apply, stdin=text.encode(), check=False).code == 0)
    kubectl(
        lab["cp-1"], "-n", "metallb-system", "rollout", "status", "daemonset,deployment", "--timeout=240s"
    )


@pytest.fixture(scope="module")
def hosts(lab: Lab, cp: Machine, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the cluster and return its inventory."""

    def before_init() -> None:
        release = flannel_release.build(cp.run("cat", FLANNEL).out)
        cp.run("tee", FLANNEL, stdin=yaml.safe_dump_all(release).encode())
        for name in NAMES[1:]:
            lab[name].run("tee", "/etc/machine-id", stdin=cp.run("cat", "/etc/machine-id").out.encode())
            lab[name].run("systemctl", "restart", "systemd-journald")

    kubeadm_cluster.make(lab, OLD, before_init=before_init)
    kubectl(cp, "taint", "nodes", "--all", "node-role.kubernetes.io/control-plane-")
    kubectl(cp, "label", "nodes", "--all", f"{NO_EXTERNAL_BALANCER}-")
    return adoption.without(lab, tmp_path_factory.mktemp("inventory"), CLIENT)


def test_an_unedited_kubeadm_and_flannel_cluster_has_only_the_expected_differences(
    lab: Lab, hosts: Path
) -> None:
    plan = adoption.preview(lab, inventory=hosts)
    assert adoption.errors(plan) == set()
    assert not {"PodNetwork", "KubeProxy", "KubeletDiffers"} & {each["name"] for each in plan["findings"]}
    assert "patches" not in plan["configuration"] and plan["changes"]


@pytest.fixture(scope="module")
def url(lab: Lab, cp: Machine, hosts: Path, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Apply the manual edits to the cluster, and return the URL of a LoadBalancer Service."""
    lab["cp-2"].run("sh", "-c", EDIT_MACHINE)
    for name in NAMES:
        edit(lab[name], "/etc/kubernetes/manifests/kube-scheduler.yaml", "Threshold: 8", "Threshold: 17")
    kubectl(cp, "label", "namespace", "default", "team=shop")
    dns = {"spec": {"template": {"spec": {"dnsConfig": DNS_OPTIONS}}}}
    kubectl(cp, *SYSTEM, "patch", "deployment", "coredns", "--patch", json.dumps(dns))
    kubectl(cp, *SYSTEM, "patch", "service", "kube-dns", "--patch", '{"spec": {"type": "NodePort"}}')
    install_metallb(lab, tmp_path_factory.mktemp("images"))
    adoption.deploy(cp)
    kubectl(cp, "create", "poddisruptionbudget", "web", "--selector=app=web", "--min-available=1")
    kubectl(cp, "patch", "service", "web", "--patch", '{"spec": {"type": "LoadBalancer"}}')
    return f"http://{address(lab)}/"


def require_kept(lab: Lab) -> None:
    cp = lab["cp-1"]
    nodes = read(cp, "nodes")["items"]
    assert len({node["status"]["nodeInfo"]["machineID"] for node in nodes}) == 1
    assert [node["status"]["addresses"][0]["address"] for node in nodes] == [
        lab[name].address for name in NAMES
    ]
    assert [node["status"]["capacity"]["pods"] for node in nodes] == ["110", "44", "110"]
    assert not any(
        NO_EXTERNAL_BALANCER in node["metadata"]["labels"] or "taints" in node["spec"] for node in nodes
    )
    unit = lab["cp-2"].run("systemctl", "show", "kubelet", "-pLimitNOFILE,Environment").out
    assert "LimitNOFILE=4321" in unit and "GOGC=90" in unit
    assert '"serializeImagePulls":true' in kubectl(cp, "get", "--raw", "/api/v1/nodes/cp-2/proxy/configz")
    scheduler = read(cp, *SYSTEM, "pod", "kube-scheduler-cp-3")["spec"]["containers"][0]
    assert scheduler["livenessProbe"]["failureThreshold"] == 17
    assert read(cp, "namespace", "default")["metadata"]["labels"]["team"] == "shop"
    assert read(cp, *SYSTEM, "deployment", "coredns")["spec"]["template"]["spec"]["dnsConfig"] == DNS_OPTIONS
    assert read(cp, *SYSTEM, "service", "kube-dns")["spec"]["type"] == "NodePort"
    flannel = read(cp, "-n", "kube-flannel", "daemonset", "kube-flannel-ds")["spec"]
    assert flannel["selector"]["matchLabels"] == {"app": "flannel", "k8s-app": "flannel"}
    assert "kubeboot.io/inputs" in flannel["template"]["metadata"]["annotations"]
    assert "flannel" not in cp.run("nft", "list", "tables").out


def test_the_cluster_is_adopted_without_a_failed_request(
    lab: Lab, cp: Machine, hosts: Path, url: str
) -> None:
    before = adoption.started(cp)
    with without_failed_requests(lab[CLIENT], url):
        kubeboot(lab, "adopt", inventory=hosts)
    assert adoption.started(cp) == before
    require_kept(lab)
    adoption.require_nothing_left(lab, "cp-2", inventory=hosts)


def test_the_cluster_is_upgraded_without_a_failed_request(
    lab: Lab, cp: Machine, hosts: Path, url: str
) -> None:
    with without_failed_requests(lab[CLIENT], url):
        kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts)
    assert set(versions(lab).values()) == {NEW}
    require_kept(lab)
    kubeboot(lab, "plan", inventory=hosts)
    await_health(cp)
