"""A pod network that administrators and other software modify. These tests run in order."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot.components.network import cni_config, pod_addresses
from tests.e2e.support.harness import SUPPORT, Lab, Machine, await_health, eventually
from tests.e2e.support.kube import ADMIN, FETCH, get, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import answers
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
WEB = b"""
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations: [{operator: Exists}]
      volumes: [{name: cni, hostPath: {path: /etc/cni/net.d}}]
      containers:
      - {name: httpd, image: httpd:2.4-alpine, volumeMounts: [{name: cni, mountPath: /host/etc/cni/net.d}]}
"""
DROP_LARGE_PACKETS = b"""
table inet narrow {
  chain in { type filter hook input priority 0; udp dport 8472 meta length gt 1400 drop; }
}
"""
OWN_FILE = """
scheduler:
  extraArgs: [{name: allow-metric-labels-manifest, value: /own/labels.yaml}]
  extraVolumes: [{name: own, hostPath: /srv/own, mountPath: /own, pathType: DirectoryOrCreate}]
"""
NAME, ADDRESS = "outside.example", "192.0.2.80"


def findings(machine: Machine) -> dict[str, Any]:
    found = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
    return {finding["name"]: finding for finding in found}


def follow(machine: Machine, finding: dict[str, str]) -> None:
    machine.run("env", f"KUBECONFIG={ADMIN}", "sh", "-ec", finding["hint"])


def use_name_server(lab: Lab, server: Machine) -> None:
    server.put("/root/name_server.py", (SUPPORT / "name_server.py").read_bytes())
    server.run(
        "systemd-run", "--unit=names", "python3", "/root/name_server.py", server.address, NAME, ADDRESS
    )
    for machine in lab.machines:
        machine.put("/etc/resolv.conf", f"nameserver {server.address}\n".encode())


def in_pods(cp: Machine, *argv: str) -> set[str]:
    names = kubectl(cp, "get", "pods", "-l", "app=web", "-o", "name").split()
    return {kubectl(cp, "exec", name, "--", *argv).strip() for name in names}


def assert_kubeconfigs_work_alone(cp: Machine) -> None:
    for name in ("controller-manager", "scheduler"):
        alone = f"mount -t tmpfs none pki && kubectl --kubeconfig {name}.conf auth whoami"
        assert (
            f"system:kube-{name}" in cp.run("unshare", "-m", "sh", "-c", f"cd /etc/kubernetes; {alone}").out
        )


def test_other_software_can_read_the_files(lab: Lab, cp: Machine) -> None:
    use_name_server(lab, cp)
    cp.run("kubeboot", "init")
    lab["worker-1"].run(*join_command(cp))
    cp.run("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-", stdin=WEB)
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=90s")
    assert [json.loads(text)["name"] for text in in_pods(cp, "cat", f"/host{cni_config.PATH}")] == ["cbr0"]
    await_health(*lab.machines, seconds=30)
    assert not [name for name in findings(cp) if name.startswith(("Stale", "Packet", "External", "PodAddr"))]
    assert_kubeconfigs_work_alone(cp)


def test_packet_loss_is_detected_and_the_mtu_is_set_and_unset(lab: Lab, cp: Machine, tmp_path: Path) -> None:
    worker, config = lab["worker-1"], tmp_path / "cluster.yaml"
    chained = json.loads(worker.run("cat", cni_config.PATH).out)
    chained["plugins"].append({"type": "mesh"})
    worker.run("cp", "/opt/cni/bin/portmap", "/opt/cni/bin/mesh")
    worker.put(cni_config.PATH, json.dumps(chained).encode())
    worker.run("nft", "-f", "-", stdin=DROP_LARGE_PACKETS)
    for machine in lab.machines:
        assert "{mtu: 1350}" in findings(machine)["PacketSize"]["hint"]
    cp.run("kubeboot", "init", "--config", "-", stdin=f"{HEAD}networking: {{mtu: 1350}}".encode())
    eventually("flannel sets it", 60, lambda: "mtu 1350" in worker.run("ip", "link", "show", "flannel.1").out)
    assert "PacketSize" not in findings(cp)
    worker.run(*join_command(cp))
    assert in_pods(cp, "cat", "/sys/class/net/eth0/mtu") == {"1350"}
    pods: Any = get(cp, "pods", "-l", "app=web")["items"]
    for pod in pods:
        assert all(in_pods(cp, *FETCH, "--header", f"Large: {'x' * 6000}", pod["status"]["podIP"]))
    worker.run("nft", "delete", "table", "inet", "narrow")
    config.write_text(f"{HEAD}networking: {{mtu: null}}")
    kubeboot(lab, "up", "--config", str(config))
    assert in_pods(cp, "cat", "/sys/class/net/eth0/mtu") == {"1450"}
    await_health(*lab.machines, seconds=60)


def test_leaked_addresses_are_counted_and_freed(lab: Lab, cp: Machine) -> None:
    worker, directory = lab["worker-1"], pod_addresses.DIRECTORY
    before = worker.run("ls", directory).out
    leak = "for n in $(seq 2 254); do [ -e 10.244.1.$n ] || printf 'gone\\r\\neth0' >10.244.1.$n; done"
    worker.run("sh", "-c", f"cd {directory} && {leak}")
    finding = findings(worker)["PodAddresses"]
    assert finding["level"] == "error" and f" {253 - before.count('10.244.')} " in finding["message"]
    kubeboot(lab, "up")
    assert worker.run("ls", directory).out == before


def test_inputs_that_changed_after_startup_are_reported_and_repaired(lab: Lab, cp: Machine) -> None:
    cp.run("systemctl", "stop", "names")
    use_name_server(lab, lab["worker-1"])
    cp.put("/etc/containerd/conf.d/log.toml", b"version = 3\n[debug]\nlevel = 'warn'\n")
    found = findings(cp)
    assert found["ExternalNames"]["level"] == "error"
    follow(cp, found["StaleInput-containerd"])
    follow(cp, found["StaleInput-coredns"])
    await_health(*lab.machines, seconds=60)
    assert all(ADDRESS in answer for answer in in_pods(cp, "nslookup", "-type=a", f"{NAME}."))


def test_a_file_that_a_flag_refers_to_must_exist_and_is_reported_when_stale(
    lab: Lab, cp: Machine, tmp_path: Path
) -> None:
    config = tmp_path / "cluster.yaml"
    config.write_text(HEAD + OWN_FILE)
    assert "/srv/own/labels.yaml" in kubeboot(lab, "up", "--config", str(config), code=1).err
    cp.put("/srv/own/labels.yaml", b"{}")
    kubeboot(lab, "up", "--config", str(config))
    assert "StaleInput-kube-scheduler" not in findings(cp)
    cp.put("/srv/own/labels.yaml", b"a,b: c")
    follow(cp, findings(cp)["StaleInput-kube-scheduler"])
    await_health(cp, seconds=60)


def test_kubeconfigs_are_self_contained_after_a_ca_rotation(lab: Lab, cp: Machine) -> None:
    kubeboot(lab, "certs", "rotate-ca", "ca")
    assert_kubeconfigs_work_alone(cp)


def test_after_a_boot_pods_wait_for_flannel_and_keep_the_chained_plugin(lab: Lab) -> None:
    worker = lab["worker-1"]
    subprocess.run(("docker", "restart", "-t", "1", f"kubeboot-{lab.name}-worker-1"), check=True)
    eventually("it answers", 60, lambda: answers(worker))
    eventually("the file is back", 90, lambda: "mesh" in worker.run("cat", cni_config.PATH, check=False).out)
    assert "ConditionResult=yes" in worker.run("systemctl", "show", cni_config.UNIT).out
    assert "subnet.env: no such file" not in worker.run("journalctl", "-u", "containerd").out
