"""Adopt, extend and upgrade a dual-stack kubeadm cluster that its administrators have edited by hand.

It has one control plane and one worker. The first attempts are refused, and a second worker joins later.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from tests.e2e.support import (
    adoption,
    customized_cluster,
    kubeadm_cluster,
)
from tests.e2e.support.adoption import edit, without_failed_requests
from tests.e2e.support.customized_cluster import KUBELET, LATE, node, require_kept, run_pod
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.ip_families import check_network
from tests.e2e.support.kube import (
    KUBECTL,
    kubectl,
)
from tests.e2e.support.upgrading import (
    NEW,
    require_version,
)
from tests.e2e.support.verifying import WITHOUT_POLICIES
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2, ipv6=True, since="1.36")]


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return adoption.without(lab, place, LATE)


def runtimes(cp: Machine) -> list[str]:
    return kubectl(cp, "get", "nodes", "-o", "jsonpath={..containerRuntimeVersion}").split()


def test_the_unedited_cluster_has_only_the_expected_differences(lab: Lab, hosts: Path) -> None:
    customized_cluster.make(lab)
    plan = adoption.preview(lab, inventory=hosts)
    assert adoption.errors(plan) == set()
    assert not {"PodNetwork", "KubeProxy", "KubeletDiffers"} & {each["name"] for each in plan["findings"]}
    assert "patches" not in plan["configuration"] and plan["changes"]
    customized_cluster.customize(lab)


def test_all_blocking_findings_are_reported_at_once(lab: Lab, cp: Machine, hosts: Path) -> None:
    kubectl(cp, "label", "node", node("worker-1"), "disk=fast")
    run_pod(cp, "picky", "nodeSelector: {disk: fast}")
    kubectl(cp, "label", "node", node("worker-1"), "disk-")
    described = kubectl(cp, "describe", "node", node("worker-1")).partition("Allocated resources")[2]
    used = int(described.partition("cpu")[2].split()[0].removesuffix("m"))
    cpus = int(kubectl(cp, "get", "node", node("worker-1"), "-o", "jsonpath={.status.allocatable.cpu}"))
    remaining = f"resources: {{requests: {{cpu: {cpus * 1000 - used}m}}}}"
    run_pod(cp, "greedy", f"nodeName: {node('worker-1')}", remaining)
    edit(lab["worker-1"], KUBELET, "cgroupDriver: systemd", "cgroupDriver: cgroupfs")
    crio = b"[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n"
    cp.run("tee", "/etc/systemd/system/crio.service", stdin=crio)
    cp.run("systemctl", "enable", "crio.service")
    before = adoption.files(lab)

    assert adoption.errors(adoption.preview(lab, inventory=hosts)) == {
        ("PodAffinity", ""),
        ("NodeFull", ""),
        ("CgroupDriver", "worker-1"),
        ("Service-crio", "cp-1"),
    }
    refused = kubeboot(lab, "adopt", inventory=hosts, code=3).err
    assert refused.count("fix: ") == 4 and "kubeadm reset" not in refused
    assert adoption.files(lab) == before

    kubectl(cp, "delete", "pod", "picky", "greedy")
    edit(lab["worker-1"], KUBELET, "cgroupDriver: cgroupfs", "cgroupDriver: systemd")
    cp.run("sh", "-c", "systemctl disable crio.service; rm /etc/systemd/system/crio.service")


def test_adoption_is_refused_without_the_ca_key(lab: Lab, cp: Machine, hosts: Path) -> None:
    cp.run("mv", "/etc/kubernetes/pki/ca.key", "/root/")
    refused = kubeboot(lab, "adopt", inventory=hosts, code=4).err
    cp.run("mv", "/root/ca.key", "/etc/kubernetes/pki/")
    assert "KB_CA_KEY_MISSING" in refused and "cp-1 lacks ca.key" in refused


def test_the_cluster_is_adopted_without_a_failed_request(lab: Lab, cp: Machine, hosts: Path) -> None:
    run_pod(cp, "ported", f"nodeName: {node('worker-1')}", "ports: [{containerPort: 80, hostPort: 8080}]")
    before = adoption.started(cp)
    host_port = f"http://{lab['worker-1'].address}:8080/"
    with without_failed_requests(lab["worker-1"]), without_failed_requests(cp, host_port):
        kubeboot(lab, "adopt", inventory=hosts)
    assert adoption.started(cp) == before
    adoption.require_nothing_left(lab, "cp-1", "worker-1", inventory=hosts)


def test_a_container_that_is_killed_starts_again(cp: Machine) -> None:
    kubectl(cp, "exec", "ported", "--", "kill", "1")
    count = ("get", "pod", "ported", "-o", "jsonpath={.status.containerStatuses[0]['restartCount', 'ready']}")
    eventually("its restart", 120, lambda: kubectl(cp, *count) == "1 true")
    kubectl(cp, "delete", "pod", "ported")


def test_the_printed_configuration_describes_the_cluster(lab: Lab, hosts: Path, tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text(kubeboot(lab, "adopt", "--dry-run", inventory=hosts).out)
    assert yaml.safe_load(path.read_text())["etcd"]["dataDir"] == "/var/lib/etcd-restored"
    kubeboot(lab, "plan", "--config", str(path), inventory=hosts)


def test_kubeadm_joins_a_worker_which_is_adopted_later(lab: Lab, cp: Machine) -> None:
    refused = cp.run("kubeadm", "upgrade", "apply", NEW, check=False)
    assert refused.code == 1 and "use `kubeboot upgrade apply`" in refused.err
    customized_cluster.join_late_worker(lab)
    run_pod(cp, "late", f"nodeName: {node(LATE)}")
    asked = (*KUBECTL, "exec", "late", "--", "wget", "-qO-", "http://web")
    eventually("the Service's answer", 120, lambda: "It works" in cp.run(*asked, check=False).out)
    before = adoption.started(cp)
    kubeboot(lab, "adopt")
    assert adoption.started(cp) == before
    adoption.require_nothing_left(lab, "cp-1", LATE)
    kubectl(cp, "delete", "pod", "late")


def test_customizations_are_preserved(lab: Lab, cp: Machine) -> None:
    require_kept(cp)
    assert "It works" in lab["worker-1"].run("curl", "-sm5", f"http://127.0.0.1:{adoption.WEB_PORT}").out
    assert all(version.startswith("containerd://1.6") for version in runtimes(cp))


def test_both_ip_families_work(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "delete", "deployment/web", "service/web", "--cascade=foreground")
    check_network(lab, [4, 6], WITHOUT_POLICIES)


def test_the_next_minor_upgrade_installs_kubeboots_containerd(lab: Lab, cp: Machine) -> None:
    before = lab["worker-1"].run("cat", kubeadm_cluster.CONTAINERD).out
    kubeboot(lab, "upgrade", "apply", "1.37")
    require_version(lab, NEW)
    assert all(version.startswith("containerd://2.") for version in runtimes(cp))
    assert lab["worker-1"].run("cat", kubeadm_cluster.CONTAINERD).out == before
    require_kept(cp)
    assert "is no longer possible after" in kubeboot(lab, "adopt", "--undo", code=4).err
