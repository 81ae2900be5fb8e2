"""Adopt, use and upgrade a manually customized kubeadm cluster of one control plane and two workers.

The first attempts to adopt it are refused. These tests run in order on the same machines; the third worker
joins later.
"""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path

import pytest
import yaml

from tests.bench import machines
from tests.e2e.support import adoption, kubeadm_cluster
from tests.e2e.support.adoption import edit, without_failed_requests
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import ADMIN, kubectl, versions
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=3)]

DOMAIN = "lab.example"
LATE = "worker-3"
KUBELET = "/var/lib/kubelet/config.yaml"
ETCD = "/etc/kubernetes/manifests/etcd.yaml"
POD = """
apiVersion: v1
kind: Pod
metadata: {name: %s}
spec:
  %s
  terminationGracePeriodSeconds: 0
  containers: [{name: web, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent, %s}]
"""
RUNTIME = "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: own}, handler: own}"
HOSTS = "    hosts {\n       192.0.2.7 printer.example\n       fallthrough\n    }\n"
MOVE_DATA = """set -e
mv /etc/kubernetes/manifests/etcd.yaml /root/
while pgrep -x etcd >/dev/null; do sleep 0.2; done
mkdir -m 700 /var/lib/etcd-restored && mv /var/lib/etcd/member /var/lib/etcd-restored/
sed -i 's,^      path: /var/lib/etcd$,&-restored,' /root/etcd.yaml
mv /root/etcd.yaml /etc/kubernetes/manifests/
"""
"""Reproduces a restore as in the Kubernetes documentation: only the volume's host path changes."""


def node(name: str) -> str:
    return f"{name}.{DOMAIN}"


def run_pod(cp: Machine, name: str, field: str, container: str = "") -> None:
    kubectl(cp, "apply", "-f", "-", stdin=(POD % (name, field, container)).encode())
    kubectl(cp, "wait", "--for=condition=Ready", f"pod/{name}", "--timeout=120s")


def answers(cp: Machine) -> bool:
    return cp.run("kubectl", "--kubeconfig", ADMIN, "get", "--raw", "/readyz", check=False).code == 0


@pytest.fixture(scope="module")
def hosts(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the cluster and return its inventory."""
    make_cluster(lab)
    return adoption.without(lab, tmp_path_factory.mktemp("inventory"), LATE)


def make_cluster(lab: Lab) -> None:
    """Create a kubeadm cluster with the customizations that administrators add over time."""
    cp = lab["cp-1"]
    first = dataclasses.replace(lab, machines=tuple(each for each in lab.machines if each.name != LATE))
    kubeadm_cluster.make(first, OLD, domain=DOMAIN)
    cp.run("sh", "-c", MOVE_DATA)
    eventually("the API", 180, lambda: answers(cp))
    lab["worker-1"].run("tee", "-a", KUBELET, stdin=b"maxPods: 42\n")
    lab["worker-2"].run("tee", "/etc/default/kubelet", stdin=b"KUBELET_EXTRA_ARGS=--max-pods=43\n")
    for name in ("worker-1", "worker-2"):
        lab[name].run("systemctl", "restart", "kubelet")
        lab[name].run(
            "ctr", "-n", "k8s.io", "images", "rm", kubeadm_cluster.read_catalog(OLD).image("haproxy").name
        )
    corefile = kubectl(
        cp, "-n", "kube-system", "get", "configmap", "coredns", "-o", "jsonpath={.data.Corefile}"
    )
    patch = json.dumps({"data": {"Corefile": corefile.replace("    ready\n", f"    ready\n{HOSTS}")}})
    kubectl(cp, "-n", "kube-system", "patch", "configmap", "coredns", "--patch", patch)
    kubectl(cp, "-n", "kube-system", "set", "resources", "deployment/coredns", "--limits=memory=300Mi")
    kubectl(cp, "apply", "-f", "-", stdin=RUNTIME.encode())
    adoption.deploy(cp)
    kubeadm_cluster.wait_until_ready(machines.of(lab.name)["cp-1"])


def test_all_blocking_findings_are_reported_at_once(lab: Lab, cp: Machine, hosts: Path) -> None:
    kubectl(cp, "label", "node", node("worker-1"), "disk=fast")
    run_pod(cp, "picky", "nodeSelector: {disk: fast}")
    kubectl(cp, "label", "node", node("worker-1"), "disk-")
    described = kubectl(cp, "describe", "node", node("worker-2")).partition("Allocated resources")[2]
    used = int(described.partition("cpu")[2].split()[0].removesuffix("m"))
    cpus = int(kubectl(cp, "get", "node", node("worker-2"), "-o", "jsonpath={.status.allocatable.cpu}"))
    run_pod(
        cp,
        "greedy",
        f"nodeName: {node('worker-2')}",
        f"resources: {{requests: {{cpu: {cpus * 1000 - used}m}}}}",
    )
    edit(lab["worker-1"], KUBELET, "cgroupDriver: systemd", "cgroupDriver: cgroupfs")
    crio = b"[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n"
    lab["worker-2"].run("tee", "/etc/systemd/system/crio.service", stdin=crio)
    lab["worker-2"].run("systemctl", "enable", "crio.service")
    before = adoption.files(lab)

    assert adoption.errors(adoption.preview(lab, inventory=hosts)) == {
        ("PodAffinity", ""),
        ("NodeFull", ""),
        ("CgroupDriver", "worker-1"),
        ("Service-crio", "worker-2"),
    }
    refused = kubeboot(lab, "adopt", inventory=hosts, code=3).err
    assert refused.count("fix: ") == 4 and "kubeadm reset" not in refused
    assert adoption.files(lab) == before

    kubectl(cp, "delete", "pod", "picky", "greedy")
    edit(lab["worker-1"], KUBELET, "cgroupDriver: cgroupfs", "cgroupDriver: systemd")
    lab["worker-2"].run("sh", "-c", "systemctl disable crio.service; rm /etc/systemd/system/crio.service")


def test_adoption_is_refused_without_the_ca_key(lab: Lab, cp: Machine, hosts: Path) -> None:
    cp.run("mv", "/etc/kubernetes/pki/ca.key", "/root/")
    refused = kubeboot(lab, "adopt", inventory=hosts, code=4).err
    cp.run("mv", "/root/ca.key", "/etc/kubernetes/pki/")
    assert "KB_CA_KEY_MISSING" in refused and "cp-1 lacks ca.key" in refused


def test_the_cluster_is_adopted_without_a_failed_request(lab: Lab, cp: Machine, hosts: Path) -> None:
    run_pod(cp, "ported", f"nodeName: {node('worker-1')}", "ports: [{containerPort: 80, hostPort: 8080}]")
    before = adoption.started(cp)
    host_port = f"http://{lab['worker-1'].address}:8080/"
    with without_failed_requests(lab["worker-2"]), without_failed_requests(cp, host_port):
        kubeboot(lab, "adopt", inventory=hosts)
    assert adoption.started(cp) == before
    adoption.require_nothing_left(lab, "cp-1", "worker-1", "worker-2", inventory=hosts)


def test_a_container_that_is_killed_starts_again(cp: Machine, hosts: Path) -> None:
    kubectl(cp, "exec", "ported", "--", "kill", "1")
    count = ("get", "pod", "ported", "-o", "jsonpath={.status.containerStatuses[0]['restartCount', 'ready']}")
    eventually("its restart", 120, lambda: kubectl(cp, *count) == "1 true")
    kubectl(cp, "delete", "pod", "ported")


def require_kept(lab: Lab) -> None:
    """Assert that all customizations from the fixture are present and working."""
    cp = lab["cp-1"]
    pods = kubectl(cp, "get", "nodes", node("worker-1"), node("worker-2"), "-o", "jsonpath={..capacity.pods}")
    assert pods.split() == ["42", "43"]
    limit = kubectl(
        cp, "-n", "kube-system", "get", "deployment", "coredns", "-o", "jsonpath={..limits.memory}"
    )
    assert limit == "300Mi"
    assert "--data-dir=/var/lib/etcd-restored" in cp.run("cat", ETCD).out
    assert cp.run("ls", "/var/lib/etcd").out == ""
    for name in ("worker-1", "worker-2"):
        run_pod(cp, name, f"nodeName: {node(name)}\n  runtimeClassName: own")
        assert "192.0.2.7" in kubectl(cp, "exec", name, "--", "nslookup", "-type=a", "printer.example.")
        kubectl(cp, "delete", "pod", name)


def test_customizations_are_preserved(lab: Lab, hosts: Path) -> None:
    require_kept(lab)
    assert "It works" in lab["worker-1"].run("curl", "-sm5", f"http://127.0.0.1:{adoption.WEB_PORT}").out
    assert all(version.startswith("containerd://1.6") for version in runtimes(lab["cp-1"]))


def runtimes(cp: Machine) -> list[str]:
    return kubectl(cp, "get", "nodes", "-o", "jsonpath={..containerRuntimeVersion}").split()


def test_the_printed_configuration_describes_the_cluster(lab: Lab, hosts: Path, tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text(kubeboot(lab, "adopt", "--dry-run", inventory=hosts).out)
    assert yaml.safe_load(path.read_text())["etcd"]["dataDir"] == "/var/lib/etcd-restored"
    kubeboot(lab, "plan", "--config", str(path), inventory=hosts)


def test_kubeadm_joins_a_worker_which_is_adopted_later(lab: Lab, cp: Machine, hosts: Path) -> None:
    refused = cp.run("kubeadm", "upgrade", "apply", NEW, check=False)
    assert refused.code == 1 and "use `kubeboot upgrade apply`" in refused.err
    kubeadm_cluster.prepare(machines.of(lab.name)[LATE], kubeadm_cluster.read_catalog(OLD))
    kubeadm_cluster.join_worker(lab, LATE, DOMAIN)
    run_pod(cp, "late", f"nodeName: {node(LATE)}")
    asked = ("kubectl", "--kubeconfig", ADMIN, "exec", "late", "--", "wget", "-qO-", "http://web")
    eventually("the Service's answer", 120, lambda: "It works" in cp.run(*asked, check=False).out)
    before = adoption.started(cp)
    kubeboot(lab, "adopt")
    assert adoption.started(cp) == before
    adoption.require_nothing_left(lab, "cp-1", LATE)
    kubectl(cp, "delete", "pod", "late")


def test_the_next_minor_upgrade_installs_kubeboots_containerd(lab: Lab, cp: Machine, hosts: Path) -> None:
    before = lab["worker-1"].run("cat", kubeadm_cluster.CONTAINERD).out
    kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW}
    assert all(version.startswith("containerd://2.") for version in runtimes(cp))
    assert lab["worker-1"].run("cat", kubeadm_cluster.CONTAINERD).out == before
    require_kept(lab)
    kubeboot(lab, "plan")
    await_health(cp)
    assert "is no longer possible after" in kubeboot(lab, "adopt", "--undo", code=4).err
