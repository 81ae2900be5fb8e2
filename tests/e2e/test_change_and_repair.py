"""An operator alternates between `init`, `join` and `up`, and each accepts the results of the others.

Settings come and go, and files and objects are edited or deleted by hand. `plan`, `doctor` and `status`
detect that, and no edit is lost. In the end, a second control plane replaces the first.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from kubeboot.components.load_balancer import haproxy
from tests.e2e.support.adoption import write_config
from tests.e2e.support.balancers import server_of
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill
from tests.e2e.support.ip_families import DUAL_STACK, check_network
from tests.e2e.support.kube import await_spread_dns, kubectl, nodes
from tests.e2e.support.moving import Site
from tests.e2e.support.on_machine import join_command

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=1, ipv6=True),
]

SETTINGS = """
etcd: {extraArgs: [{name: quota-backend-bytes, value: "4294967296"}]}
apiServer: {certSANs: [api.example.org]}
kubelet: {maxPods: 60}
registries: [{host: images.example.org, mirrors: ["https://mirror.example.org"]}]
node: {labels: {rack: a}}
"""
CONFIG = "/etc/containerd/config.toml"
NEW_ROOT = "/var/lib/etcd/containerd"
"""A volume that a worker does not use: overlayfs does not work on a lab machine's root file system."""
MOVE_ROOT = f"""
systemctl stop kubelet
for task in $(ctr -n k8s.io tasks ls -q); do ctr -n k8s.io tasks rm -f "$task" || true; done
systemctl stop containerd
mkdir -p {NEW_ROOT} && mv /var/lib/containerd/* {NEW_ROOT}
sed -i 's|^version = 3|&\\nroot = "{NEW_ROOT}"|' {CONFIG}
systemctl start containerd kubelet
timeout 120 sh -c 'until pgrep -x kube-proxy && pgrep -x flanneld; do sleep 1; done'
"""
OVERLAY = "io.containerd.snapshotter.v1.overlayfs"
LOSE = """
systemctl stop kubelet
for task in $(ctr -n k8s.io tasks ls -q); do ctr -n k8s.io tasks rm -f "$task" || true; done
systemctl stop containerd
cd "$1" && shift && rm -r "$@"
systemctl start containerd kubelet
"""


@pytest.fixture(scope="module")
def site(lab: Lab, place: Path) -> Site:
    return Site(lab, place, absent={"cp-2"})


def change(site: Site, **settings: object) -> None:
    site.kubeboot("up", "--config", write_config(site.folder / "cluster.yaml", **settings))


def kept_copy(machine: Machine, output: str, subject: str) -> str:
    found = re.search(rf"{subject} was edited.*? a copy was saved as ([^\s;]+)", output)
    assert found, output
    return machine.run("cat", found[1]).out


def test_coredns_is_spread_after_a_worker_joins(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--config", "-", stdin=(DUAL_STACK + SETTINGS).encode())
    lab["worker-1"].run(*join_command(cp))
    await_spread_dns(cp)


def test_the_cluster_has_both_ip_families(lab: Lab, cp: Machine) -> None:
    check_network(Lab(lab.name, (cp, lab["worker-1"])), [4, 6])


@pytest.mark.parametrize(
    ("flags", "code", "reason"),
    [
        (("--pod-network-cidr", "10.244.0.0/16"), 4, "KB_IMMUTABLE"),
        (("--service-cidr", "10.96.0.0/12,fd00:97::/112"), 4, "KB_IMMUTABLE"),
        (("--pod-network-cidr", "fd00:244::/56,10.244.0.0/16"), 2, "KB_USAGE"),
    ],
)
def test_the_pod_and_service_cidrs_cannot_be_changed(
    cp: Machine, flags: tuple[str, ...], code: int, reason: str
) -> None:
    done = cp.run("kubeboot", "init", *flags, check=False)
    assert (done.code, reason in done.err) == (code, True), done.err


def test_another_timeout_scale_restarts_nothing(site: Site, cp: Machine) -> None:
    digests = ("sh", "-c", "sha256sum /etc/kubernetes/manifests/*")
    before = [machine.run(*digests).out for machine in (cp, site["worker-1"])]
    assert "2 unchanged" in site.kubeboot("up", "--timeout-scale", "7").err
    cp.run("kubeboot", "init", "--timeout-scale", "7")
    assert [machine.run(*digests).out for machine in (cp, site["worker-1"])] == before


def test_settings_can_be_removed(site: Site, cp: Machine) -> None:
    node = {"labels": {"rack": None}}
    change(site, apiServer={"certSANs": []}, kubelet={"maxPods": None}, registries=[], node=node)
    for machine in (cp, site["worker-1"]):
        assert "maxPods" not in machine.run("cat", "/var/lib/kubelet/config.yaml").out
        assert "hosts.toml" not in machine.run("find", "/etc/containerd").out
    assert "rack" not in nodes(site.lab)["cp-1"]
    certificate = cp.run("openssl", "x509", "-text", "-in", "/etc/kubernetes/pki/apiserver.crt").out
    assert "api.example.org" not in certificate
    site.kubeboot("plan")


def test_a_virtual_ip_and_firewall_rules_are_added_and_removed(site: Site, cp: Machine) -> None:
    address = site.free_address(100)
    cp.run("nft", "add table inet site; add chain inet site input { type filter hook input priority 0; }")
    cp.run("nft", "add rule inet site input tcp dport 9 drop")

    def traces() -> list[bool]:
        has_rules = "kubeboot" in cp.run("nft", "list table inet site").out
        return [address in cp.run("ip", "address").out, address in server_of(cp, "admin.conf"), has_rules]

    change(site, openFirewall=True, loadBalancer={"virtualIP": {"address": address}})
    assert all(traces())
    change(site, openFirewall=False, loadBalancer={"virtualIP": None})
    eventually("the address and the rules to disappear", 120, lambda: not any(traces()))
    site.kubeboot("plan")


def test_a_reset_machine_that_still_has_its_node_must_pass_preflight(site: Site) -> None:
    worker = site["worker-1"]
    worker.run("kubeboot", "reset", "--yes")
    worker.run("systemd-run", "--unit=occupant", "--socket-property=ListenStream=10250", "sleep", "infinity")
    assert "Port-10250" in str(site.kubeboot("plan", code=10))
    assert "Port-10250" in str(site.kubeboot("up", code=1))
    assert worker.run("test", "-e", "/usr/local/bin/kubelet", check=False).code == 1
    worker.run("systemctl", "stop", "occupant.socket")
    assert "overwrites" not in site.kubeboot("up").err
    assert set(nodes(site.lab)) == {"cp-1", "worker-1"}


def test_manual_edits_are_reported_and_backed_up(site: Site, cp: Machine) -> None:
    worker = site["worker-1"]
    worker.run("sh", "-c", "echo 'maxPods: 77' >>/var/lib/kubelet/config.yaml; echo >>/opt/cni/bin/portmap")
    removal = '[{"op": "remove", "path": "/spec/template/spec/containers/0/resources/limits"}]'
    kubectl(cp, "-n", "kube-system", "patch", "deployment/coredns", "--type=json", "-p", removal)
    planned = site.kubeboot("plan", code=10).out
    assert "config.yaml was edited" in planned and "resources.limits removed" in planned
    warned = site.kubeboot("up").err
    assert warned.count("overwrites") == 3, warned
    assert "maxPods: 77" in kept_copy(worker, warned, "config.yaml")
    assert "kind: Deployment" in kept_copy(cp, warned, "kube-system/coredns")


def test_containerds_moved_root_is_refused_until_it_is_in_a_drop_in(site: Site) -> None:
    worker = site["worker-1"]
    worker.run("sh", "-ec", MOVE_ROOT)
    runtime = worker.run("pidof", "containerd").out
    assert "conf.d/50-local.toml" in site.kubeboot("up", code=1).err
    assert worker.run("pidof", "containerd").out == runtime
    worker.put("/etc/containerd/conf.d/50-local.toml", f'root = "{NEW_ROOT}"\n'.encode())
    assert NEW_ROOT in kept_copy(worker, site.kubeboot("up").err, "config.toml")
    await_health(worker)
    assert len(worker.run("pidof", "kube-proxy").out.split()) == 1


def test_init_repairs_containerds_lost_layers(cp: Machine) -> None:
    cp.run("sh", "-c", LOSE, "sh", "/var/lib/containerd", f"{OVERLAY}/snapshots")
    found = ill(cp)
    assert "RuntimeData" in found[0] and f"{OVERLAY}/snapshots" in found[0]
    assert not [line for line in found if "[ERROR Etcd]" in line]
    cp.run("kubeboot", "init")
    await_health(cp)


def test_up_repairs_containerds_lost_images_in_a_moved_root(site: Site) -> None:
    worker = site["worker-1"]
    worker.run("sh", "-c", LOSE, "sh", NEW_ROOT, f"{OVERLAY}/metadata.db", "io.containerd.content.v1.content")
    site.kubeboot("up")
    await_health(worker)


def test_up_adds_a_control_plane_to_haproxy_without_the_timer(site: Site, cp: Machine) -> None:
    worker, never = site["worker-1"], b"[Unit]\nConditionPathExists=/nonexistent\n"
    worker.put(f"/run/systemd/system/{haproxy.SERVICE}.d/never.conf", never)
    worker.run("systemctl", "daemon-reload")
    site.absent.clear()
    assert "overwrites" not in site.kubeboot("up").err
    assert len(haproxy.parse_servers(worker.run("cat", haproxy.CONFIG).out.encode())) == 2
    await_health(cp, site["cp-2"])
    site["cp-2"].run("kubeboot", "status")


def test_a_joined_control_plane_detects_and_restores_deleted_cluster_objects(site: Site) -> None:
    joined = site["cp-2"]
    kubectl(joined, "-n", "kube-system", "delete", "ds/kube-proxy", "cm/kubelet-config", "cm/kubeboot-config")
    kubectl(joined, "-n", "kube-public", "delete", "cm/cluster-info")
    status, doctor = (joined.run("kubeboot", name, check=False) for name in ("status", "doctor"))
    assert status.code == doctor.code == 1 and "kubeboot-config does not exist" in status.out
    for step in ("proxy/daemonset-kube-proxy", "cluster/kubelet-config", "cluster/info"):
        assert f"Drift-{step}" in doctor.out + doctor.err
    assert "KB_NO_CLUSTER_INFO" in joined.run("kubeboot", "token", "create", check=False).err
    processes = joined.run("pidof", "etcd", "kube-apiserver").out
    joined.run("kubeboot", "init")
    assert joined.run("pidof", "etcd", "kube-apiserver").out == processes
    await_health(site["cp-1"], joined)
    site.kubeboot("plan")


@pytest.mark.parametrize(("name", "pod"), [("cp-2", "kube-apiserver"), ("cp-1", "etcd"), ("cp-2", "etcd")])
def test_init_restores_a_deleted_manifest_even_without_quorum(lab: Lab, name: str, pod: str) -> None:
    machine = lab[name]
    machine.run("rm", f"/etc/kubernetes/manifests/{pod}.yaml")
    eventually(f"{pod} to stop", 120, lambda: not machine.run("pidof", pod, check=False).out)
    assert f"manifests/{pod}.yaml" in machine.run("kubeboot", "doctor", check=False).out
    machine.run("kubeboot", "init")
    await_health(lab["cp-1"], lab["cp-2"])


def test_up_removes_the_first_control_plane_without_the_timer(site: Site, cp: Machine) -> None:
    site.absent.add("cp-1")
    assert "remove the etcd member cp-1" in site.kubeboot("plan", code=10).out
    lines = site.kubeboot("up", "--yes").err.splitlines()
    assert [line.split()[0] for line in lines if "leaving the cluster" in line] == ["cp-1"]
    site["worker-1"].run("kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "get", "node", "worker-1")
    assert f"{cp.address}:" not in site["worker-1"].run("cat", haproxy.CONFIG).out
    site.kubeboot("plan")
