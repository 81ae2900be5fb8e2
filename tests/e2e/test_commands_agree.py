"""`init`, `join` and `up` alternate on the same machines, and each accepts the results of the others."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest

from kubeboot.components.load_balancer import haproxy
from tests.e2e.support.harness import LAB, Lab
from tests.e2e.support.kube import nodes
from tests.e2e.support.workstation import kubeboot, without

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=1)]

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
SETTINGS = """
etcd: {extraArgs: [{name: quota-backend-bytes, value: "4294967296"}]}
apiServer: {certSANs: [api.example.org]}
kubelet: {maxPods: 60}
registries: [{host: images.example.org, mirrors: ["https://mirror.example.org"]}]
node: {labels: {rack: a}}
"""
TAKEN_BACK = """
apiServer: {certSANs: []}
kubelet: {maxPods: null}
registries: []
node: {labels: {rack: null}}
"""
KUBECTL = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", "-n", "kube-system")
MANIFESTS = "/etc/kubernetes/manifests"


def test_coredns_is_spread_after_a_worker_joins(lab: Lab) -> None:
    first = lab["cp-1"]
    first.run("kubeboot", "init", "--config", "-", stdin=(HEAD + SETTINGS).encode())
    command = first.run("kubeboot", "token", "create", "--print-join-command").out
    lab["worker-1"].run(*command.split())
    places = (*KUBECTL, "get", "pods", "-l", "k8s-app=kube-dns", "-o", "jsonpath={.items[*].spec.nodeName}")
    end = time.monotonic() + 60
    while (found := sorted(first.run(*places).out.split())) != ["cp-1", "worker-1"]:
        assert time.monotonic() < end, found
        time.sleep(0.5)


def test_up_with_another_timeout_scale_restarts_nothing(lab: Lab) -> None:
    digests = ("sh", "-c", f"sha256sum {MANIFESTS}/*")
    before = [machine.run(*digests).out for machine in lab.machines]
    assert "2 unchanged" in kubeboot(lab, "up", "--timeout-scale", "7").err
    lab["cp-1"].run("kubeboot", "init", "--timeout-scale", "7")
    assert [machine.run(*digests).out for machine in lab.machines] == before


def test_settings_can_be_removed(lab: Lab, tmp_path: Path) -> None:
    config = tmp_path / "cluster.yaml"
    config.write_text(HEAD + TAKEN_BACK)
    kubeboot(lab, "up", "--config", str(config))
    for machine in lab.machines:
        assert "maxPods" not in machine.run("cat", "/var/lib/kubelet/config.yaml").out
        assert "hosts.toml" not in machine.run("find", "/etc/containerd").out
    assert "rack" not in nodes(lab)["cp-1"]
    certificate = lab["cp-1"].run("openssl", "x509", "-text", "-in", "/etc/kubernetes/pki/apiserver.crt").out
    assert "api.example.org" not in certificate
    kubeboot(lab, "plan")


def test_a_virtual_ip_and_firewall_rules_are_added_and_removed(lab: Lab, tmp_path: Path) -> None:
    first, config = lab["cp-1"], tmp_path / "cluster.yaml"
    address = f"{first.address.rpartition('.')[0]}.100"
    first.run("nft", "add table inet site; add chain inet site input { type filter hook input priority 0; }")
    first.run("nft", "add rule inet site input tcp dport 9 drop")

    def traces() -> list[bool]:
        return [
            address in first.run("ip", "address").out,
            address in first.run("cat", "/etc/kubernetes/admin.conf").out,
            "kubeboot" in first.run("nft", "list table inet site").out,
        ]

    config.write_text(f"{HEAD}openFirewall: true\nloadBalancer: {{virtualIP: {{address: {address}}}}}\n")
    kubeboot(lab, "up", "--config", str(config))
    assert all(traces())
    config.write_text(f"{HEAD}openFirewall: false\nloadBalancer: {{virtualIP: null}}\n")
    kubeboot(lab, "up", "--config", str(config))
    end = time.monotonic() + 60
    while any(found := traces()):
        assert time.monotonic() < end, found
        time.sleep(0.5)
    kubeboot(lab, "plan")


def test_a_reset_machine_that_still_has_its_node_must_pass_preflight(lab: Lab) -> None:
    worker = lab["worker-1"]
    worker.run("kubeboot", "reset", "--yes")
    listener = ("--unit", "occupant", "--socket-property", "ListenStream=10250")
    worker.run("systemd-run", *listener, "sleep", "infinity")
    assert "Port-10250" in str(kubeboot(lab, "plan", code=10))
    assert "Port-10250" in str(kubeboot(lab, "up", code=1))
    assert worker.run("test", "-e", "/usr/local/bin/kubelet", check=False).code == 1
    worker.run("systemctl", "stop", "occupant.socket")
    kubeboot(lab, "up")
    assert set(nodes(lab)) == {"cp-1", "worker-1"}


def test_two_runs_replace_the_control_plane_without_the_timer(lab: Lab, tmp_path: Path) -> None:
    kubeboot(lab, "up")
    worker, drop_ins = lab["worker-1"], f"/run/systemd/system/{haproxy.SERVICE}.d"
    disable = f"printf '[Unit]\\nConditionPathExists=/nonexistent\\n' >{drop_ins}/never.conf"
    worker.run("sh", "-ec", f"mkdir {drop_ins}; {disable}; systemctl daemon-reload")
    subprocess.run((LAB, "up", "--control-planes", "2", "--workers", "1", "--name", lab.name), check=True)
    kubeboot(lab, "up")
    assert len(haproxy.parse_servers(worker.run("cat", haproxy.CONFIG).out.encode())) == 2
    smaller = without(lab, tmp_path, "cp-1")
    assert "remove the etcd member cp-1" in kubeboot(lab, "plan", inventory=smaller, code=10).out
    lines = kubeboot(lab, "up", "--yes", inventory=smaller).err.splitlines()
    assert [line.split()[0] for line in lines if "leaving the cluster" in line] == ["cp-1"]
    worker.run("kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "get", "node", "worker-1")
    assert f"{lab['cp-1'].address}:" not in worker.run("cat", haproxy.CONFIG).out
    kubeboot(lab, "plan", inventory=smaller)
