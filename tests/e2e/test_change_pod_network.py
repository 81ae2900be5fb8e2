"""Administrators and other software change the network of a running cluster, which finally gets IPv6.

`doctor` reports each problem, and its hints and `up` repair it. Before the worker joins and after its
removal, it cannot reach the internal ports.
"""

from __future__ import annotations

import json
import signal
import subprocess
from pathlib import Path

import pytest

from kubeboot.components.network import cni_config, pod_addresses
from tests.e2e.support import ip_families, open_ports
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.ip_families import DUAL_STACK, check_network
from tests.e2e.support.kube import FETCH, get, items, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.pod_network import (
    ADDRESS,
    DROP_LARGE_PACKETS,
    NAME,
    deploy_web,
    findings,
    follow,
    in_pods,
    undisturbed,
    use_name_server,
)
from tests.e2e.support.power import answers, boot, power
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, ipv6=True)]

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
MOUNT_CNI = """
spec: {template: {spec: {
  volumes: [{name: cni, hostPath: {path: /etc/cni/net.d}}],
  containers: [{name: httpd, volumeMounts: [{name: cni, mountPath: /host/etc/cni/net.d}]}]}}}
"""
OWN_FILE = """
scheduler:
  extraArgs: [{name: allow-metric-labels-manifest, value: /own/labels.yaml}]
  extraVolumes: [{name: own, hostPath: /srv/own, mountPath: /own, pathType: DirectoryOrCreate}]
"""
REPLACED = "ipv6/range-worker-1:after-8:kill"
"""Kills the run after the Node object is replaced, but before the workstation receives the result."""
INTERNAL_PORTS = {open_ports.VXLAN, "10256/tcp"}
OWN_PORTS = {"53/udp", "9100/tcp"}
"""The administrator's servers. Port 9100 is internal only if the monitoring addon uses it."""


def both_addresses(machine: Machine) -> tuple[str, str]:
    return machine.address, ip_families.address(machine)


def start_own_web_server(machine: Machine) -> None:
    machine.run("systemd-run", "python3", "-m", "http.server", "--bind=::", "--directory=/srv", "9100")


def check_as_outsider(lab: Lab) -> None:
    """Assert that the worker reaches the administrator's ports of the control plane, but no internal one."""
    cp = lab["cp-1"]
    eventually("the servers", 180, lambda: open_ports.listening(cp) >= {*INTERNAL_PORTS, "9100/tcp"})
    for address in both_addresses(cp):
        open_ports.check_outsider(lab["worker-1"], cp, address, public=OWN_PORTS)


def reaches_internal_ports(lab: Lab) -> bool:
    cp, worker = lab["cp-1"], lab["worker-1"]
    return all(open_ports.reached(worker, cp, address) >= INTERNAL_PORTS for address in both_addresses(cp))


def test_a_new_cluster_closes_its_internal_ports_to_other_machines(lab: Lab, cp: Machine) -> None:
    use_name_server(lab, cp)
    start_own_web_server(cp)
    cp.run("kubeboot", "init")
    check_as_outsider(lab)


def test_a_new_cluster_has_no_findings(lab: Lab, cp: Machine) -> None:
    lab["worker-1"].run(*join_command(cp))
    deploy_web(cp)
    await_health(*lab.machines)
    assert not [name for name in findings(cp) if name.startswith(("Stale", "Packet", "External", "PodAddr"))]


def test_other_software_can_read_the_cni_configuration_and_the_kubeconfigs(cp: Machine) -> None:
    kubectl(cp, "patch", "daemonset/web", "-p", MOUNT_CNI)
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=180s")
    assert [json.loads(text)["name"] for text in in_pods(cp, "cat", f"/host{cni_config.PATH}")] == ["cbr0"]
    for name in ("controller-manager", "scheduler"):
        alone = f"cd /etc/kubernetes; mount -t tmpfs none pki; kubectl --kubeconfig {name}.conf auth whoami"
        assert f"system:kube-{name}" in cp.run("unshare", "-m", "sh", "-ec", alone).out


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
    eventually("the new MTU", 120, lambda: "mtu 1350" in worker.run("ip", "link", "show", "flannel.1").out)
    assert "PacketSize" not in findings(cp)
    worker.run(*join_command(cp))
    assert in_pods(cp, "cat", "/sys/class/net/eth0/mtu") == {"1350"}
    for pod in items(cp, "pods", "-l", "app=web"):
        assert all(in_pods(cp, *FETCH, "--header", f"Large: {'x' * 6000}", pod["status"]["podIP"]))
    worker.run("nft", "delete", "table", "inet", "narrow")
    config.write_text(f"{HEAD}networking: {{mtu: null}}")
    kubeboot(lab, "up", "--config", str(config))
    assert in_pods(cp, "cat", "/sys/class/net/eth0/mtu") == {"1450"}
    await_health(*lab.machines)


def test_leaked_addresses_are_counted_and_freed(lab: Lab, cp: Machine) -> None:
    worker, directory = lab["worker-1"], pod_addresses.DIRECTORY
    before = worker.run("ls", directory).out
    net = kubectl(cp, "get", "node", worker.name, "-o", "jsonpath={.spec.podCIDR}").rpartition(".")[0]
    leak = f"for n in $(seq 2 254); do [ -e {net}.$n ] || printf 'gone\\r\\neth0' >{net}.$n; done"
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
    await_health(*lab.machines)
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
    await_health(cp)


def test_ipv6_is_added_without_disturbing_pods_although_up_is_killed(
    lab: Lab, cp: Machine, place: Path
) -> None:
    (place / "ipv6.yaml").write_text(DUAL_STACK)
    worker, config = lab["worker-1"], f"--config={place}/ipv6.yaml"
    assert "adding IPv6 is permanent" in kubeboot(lab, "plan", config, code=10).out
    assert "nothing was changed" in kubeboot(lab, "up", config, code=2).err
    with undisturbed(cp, worker):
        kubeboot(lab, "up", config, "--yes", code=-signal.SIGKILL, KUBEBOOT_FAIL=REPLACED)
        assert len(get(cp, "node", "worker-1")["spec"]["podCIDRs"]) == 2
        refused = worker.run(*join_command(cp), check=False)
        assert (refused.code, "KB_IPV6" in refused.err) == (7, True), refused.err
        kubeboot(lab, "up", config)
    assert "2 unchanged" in kubeboot(lab, "up", config).err


def test_new_pods_get_both_ip_families(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "rollout", "restart", "daemonset/web")
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=300s")
    check_network(lab, [4, 6])


def test_after_a_boot_pods_wait_for_flannel_and_keep_the_chained_plugin(lab: Lab) -> None:
    worker = lab["worker-1"]
    subprocess.run(("docker", "restart", "-t", "1", f"kubeboot-{lab.name}-worker-1"), check=True)
    eventually("SSH", 120, lambda: answers(worker))
    eventually("the CNI file", 180, lambda: "mesh" in worker.run("cat", cni_config.PATH, check=False).out)
    assert "ConditionResult=yes" in worker.run("systemctl", "show", cni_config.UNIT).out
    assert "subnet.env: no such file" not in worker.run("journalctl", "-u", "containerd").out


def test_a_node_reaches_the_internal_ports_until_it_is_removed(lab: Lab, cp: Machine) -> None:
    assert reaches_internal_ports(lab)
    cp.run("kubeboot", "node", "remove", "worker-1", "--force")
    eventually("the ports to close", 15, lambda: not reaches_internal_ports(lab))
    check_as_outsider(lab)


def test_the_ports_are_closed_again_after_a_flush(lab: Lab, cp: Machine) -> None:
    cp.run("nft", "flush", "ruleset")
    eventually("the table", 10, lambda: "kubeboot-ports" in cp.run("nft", "list", "tables").out)
    eventually("kube-proxy's table", 60, lambda: "kube-proxy" in cp.run("nft", "list", "tables").out)
    eventually("a single monitor", 30, lambda: cp.run("pgrep", "-cf", "^nft monitor").out.strip() == "1")
    check_as_outsider(lab)


def test_the_ports_are_closed_after_a_reboot(lab: Lab, cp: Machine) -> None:
    resolver = cp.run("cat", "/etc/resolv.conf").out
    power(lab, cp, "kill")
    boot(lab, "cp-1")
    cp.put("/etc/resolv.conf", resolver.encode())  # Docker replaces this file when it starts a container.
    start_own_web_server(cp)
    check_as_outsider(lab)
    kubectl(cp, "-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=240s")


def test_a_missing_table_is_reported_and_repaired(lab: Lab, cp: Machine) -> None:
    cp.run("sh", "-c", "systemctl stop kubeboot-ports && nft delete table inet kubeboot-ports")
    assert reaches_internal_ports(lab)
    assert "RestrictedPorts" in kubeboot(lab, "doctor", code=1).out
    follow(cp, findings(cp)["RestrictedPorts"])
    check_as_outsider(lab)


def test_an_address_that_flannel_left_behind_is_reported_and_removed(lab: Lab, cp: Machine) -> None:
    address = lab["worker-1"].address
    cp.run("bridge", "fdb", "add", "02:00:00:00:00:01", "dev", "flannel.1", "dst", address)
    eventually("the port to open", 15, lambda: open_ports.VXLAN in open_ports.reached(lab["worker-1"], cp))
    follow(cp, findings(cp)[f"RestrictedPorts-{address}"])
    check_as_outsider(lab)


def test_the_restriction_is_switched_off_and_on(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--restrict-ports", "false")
    assert reaches_internal_ports(lab)
    cp.run("kubeboot", "init", "--restrict-ports", "true")
    check_as_outsider(lab)
