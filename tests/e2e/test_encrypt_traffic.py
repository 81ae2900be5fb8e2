"""A dual-stack cluster switches from WireGuard to VXLAN and back. Pod traffic is readable only with VXLAN."""

from __future__ import annotations

import contextlib
import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.components.network.flannel_backends import VXLAN, WIREGUARD
from tests.e2e.support.adoption import WEB_PORT, write_config
from tests.e2e.support.capture import Captured, capturing, sending_marker
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, repeatedly, snapshot
from tests.e2e.support.ip_families import DUAL_STACK
from tests.e2e.support.kube import get, items, kubectl, versions
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.outside_client import OutsideClient
from tests.e2e.support.pod_network import deploy_web, findings, in_pods, undisturbed
from tests.e2e.support.power import boot, power
from tests.e2e.support.traffic import using
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.verifying import verify
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2, ipv6=True, since="1.36")]

Snapshots = dict[str, dict[str, str]]
LIST_RULES = ("sh", "-ec", "ip -4 rule; ip -6 rule; nft list tables | sort")
READ_MTU = ("cat", "/sys/class/net/eth0/mtu")
NODE_PORT = {"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": WEB_PORT}]}}
HALF_SWITCHED = "switch/former-routes:after-1:kill"
"""Kills the run while some routes use WireGuard and others still use VXLAN."""
CLOSED_PORT = f"""
table inet provider {{
  chain in {{ type filter hook input priority 0; udp dport {WIREGUARD.ipv4.port} drop; }}
}}
"""
STALE_SESSION_SECONDS = 15
"""How long a WireGuard peer keeps sending in a session that the other side has forgotten."""


@pytest.fixture(scope="module", autouse=True)
def before(lab: Lab) -> Snapshots:
    return {machine.name: snapshot(machine) for machine in lab.machines}


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-1"]


def pod_addresses(cp: Machine, *selectors: str) -> list[str]:
    pods = items(cp, "pods", "-l", "app=web", *selectors)
    return [each["ip"] for pod in pods for each in pod["status"].get("podIPs", ())]


def on(machine: Machine) -> str:
    return f"--field-selector=spec.nodeName={machine.name}"


def public_key(cp: Machine, machine: Machine) -> str:
    annotations = get(cp, "node", machine.name)["metadata"]["annotations"]
    return str(json.loads(annotations["flannel.alpha.coreos.com/backend-data"])["PublicKey"])


@contextlib.contextmanager
def observed(lab: Lab) -> Iterator[dict[str, Captured]]:
    """Capture on every machine while all pods send the marker to each other."""
    addresses = pod_addresses(lab["cp-1"])
    with contextlib.ExitStack() as stack:
        captures = {machine.name: stack.enter_context(capturing(machine)) for machine in lab.machines}
        for machine in lab.machines:
            stack.enter_context(sending_marker(machine, *addresses))
        yield captures
        await_health(*lab.machines, seconds=180)
        verify(lab["cp-1"])


@contextlib.contextmanager
def encrypted(lab: Lab) -> Iterator[None]:
    """Assert that the marker travels only through WireGuard during the block."""
    with observed(lab) as captures:
        yield
    for name, captured in captures.items():
        tunnelled = [captured.udp[device.port] for device in WIREGUARD.devices]
        print(f"{name}: {tunnelled} WireGuard packets")
        assert captured.marked == [], name
        assert min(tunnelled) > 50 and not captured.udp[VXLAN.ipv4.port], (name, captured.udp)


@contextlib.contextmanager
def switching(lab: Lab) -> Iterator[None]:
    """Assert that no request to the cluster IP or a NodePort fails, and that no temporary rule remains."""
    client = OutsideClient((lab["worker-1"],))
    rules = [machine.run(*LIST_RULES).out for machine in lab.machines]
    with undisturbed(*lab.machines), repeatedly(client.request, every=0.05):
        yield
    client.check()
    assert [machine.run(*LIST_RULES).out for machine in lab.machines] == rules
    kubeboot(lab, "plan")


@contextlib.contextmanager
def closed_port(machine: Machine) -> Iterator[None]:
    """Drop WireGuard's packets, as a provider's firewall would."""
    machine.run("nft", "-f", "-", stdin=CLOSED_PORT.encode())
    yield
    machine.run("nft", "delete", "table", "inet", "provider")


def test_init_and_join_set_up_the_tunnel(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--network-encryption=wireguard", f"--kubernetes-version={OLD}")
    for name in ("worker-1", "worker-2"):
        lab[name].run(*join_command(cp))
    await_health(*lab.machines)
    pod_range = kubectl(cp, "get", "node", "worker-1", "-o", "jsonpath={.spec.podCIDR}")
    assert WIREGUARD.ipv4.name in cp.run("ip", "route", "get", pod_range.partition("/")[0]).out


def test_after_adding_ipv6_both_families_are_encrypted(lab: Lab, cp: Machine, place: Path) -> None:
    (place / "ipv6.yaml").write_text(DUAL_STACK)
    kubeboot(lab, "up", f"--config={place}/ipv6.yaml", "--yes")
    deploy_web(cp)
    kubectl(cp, "patch", "service/web", "-p", json.dumps(NODE_PORT))
    with encrypted(lab):
        assert len(pod_addresses(cp)) == 2 * len(lab.machines)


def test_after_a_switch_to_vxlan_the_marker_is_readable(lab: Lab, cp: Machine) -> None:
    with switching(lab):
        kubeboot(lab, "up", "--network-encryption=none")
    with observed(lab) as captures:
        assert in_pods(cp, *READ_MTU) == {"1450"}
    assert all(each.marked and each.udp[VXLAN.ipv4.port] for each in captures.values()), captures


def test_the_switch_to_wireguard_resumes_after_a_closed_port_and_a_kill(
    lab: Lab, cp: Machine, worker: Machine, place: Path
) -> None:
    config = ("--config", write_config(place / "cluster.yaml", networking={"encryption": "wireguard"}))
    assert "WireGuard" in kubeboot(lab, "plan", *config, code=10).out
    with switching(lab):
        with closed_port(worker):
            assert "gets no response through WireGuard" in kubeboot(lab, "up", *config, code=1).err
        kubeboot(lab, "up", *config, code=-signal.SIGKILL, KUBEBOOT_FAIL=HALF_SWITCHED)
        verify(cp)
        kubeboot(lab, "up", *config)
    assert in_pods(cp, *READ_MTU) == {"1420"}


def test_without_vxlan_the_restricted_ports_follow_the_nodes(cp: Machine, worker: Machine) -> None:
    def admits(address: str) -> bool:
        return address in worker.run("nft", "list set inet kubeboot-ports nodes4").out

    eventually("the existing Node", 30, lambda: admits(cp.address))
    # Nothing connects to this Node: it has no kubelet, and its address is external.
    address = "198.51.100.9"
    status = {"addresses": [{"type": "ExternalIP", "address": address}]}
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "new"}, "status": status}
    cp.put("/tmp/node.json", json.dumps(node).encode())
    kubectl(cp, "create", "-f", "/tmp/node.json")
    eventually("the new Node", 10, lambda: admits(address))
    kubectl(cp, "delete", "node", "new")
    eventually("its removal", 10, lambda: not admits(address))
    kubectl(cp, "delete", "pods", "-A", "--field-selector=spec.nodeName=new", "--force")


def test_a_flannel_restart_is_short_and_leaks_nothing(lab: Lab, cp: Machine, worker: Machine) -> None:
    def device() -> str:
        return worker.run("cat", f"/sys/class/net/{WIREGUARD.ipv4.name}/ifindex", check=False).out

    former, url = device(), f"http://{pod_addresses(cp, on(worker))[0]}/"
    with encrypted(lab), using(cp, "web", url, "5") as seen:
        kubectl(cp, "-n", "kube-flannel", "delete", "pods", on(worker))
        eventually("the new device", 120, lambda: device() not in ("", former))
        verify(cp)
    print(f"flannel restart: longest gap {seen.gap:.1f} s, {len(seen.good)} answered, failed: {seen.failed}")
    assert seen.gap < STALE_SESSION_SECONDS


def test_a_reboot_keeps_the_key_and_leaks_nothing(lab: Lab, cp: Machine, worker: Machine) -> None:
    key = public_key(cp, worker)
    with encrypted(lab):
        power(lab, worker, "stop")
        boot(lab, worker.name)
    assert public_key(cp, worker) == key != public_key(cp, cp)


def test_an_upgrade_leaks_nothing(lab: Lab) -> None:
    with encrypted(lab):
        kubeboot(lab, "upgrade", "apply", NEW)
    assert set(versions(lab).values()) == {NEW}


def test_doctor_is_clean_until_the_port_is_closed(lab: Lab, worker: Machine) -> None:
    await_health(*lab.machines)
    report = kubeboot(lab, "doctor")
    assert "Tunnel" not in report.out + report.err
    with closed_port(worker):
        assert str(WIREGUARD.ipv4.port) in str(findings(worker)["NodeUnreachable"])
        assert "NodeUnreachable" in kubeboot(lab, "doctor", code=1).out


def test_doctor_and_the_capture_detect_a_bypass(lab: Lab, cp: Machine, worker: Machine) -> None:
    with observed(lab) as captures:
        worker.run("ip", "route", "add", get(cp, "node", cp.name)["spec"]["podCIDR"], "via", cp.address)
        fix = findings(worker)["TunnelBypass-eth1"]["hint"].partition(";")[0]
        worker.run(*fix.split())
    assert captures[worker.name].marked
    await_health(worker)


def test_down_leaves_nothing_behind(lab: Lab, before: Snapshots) -> None:
    kubeboot(lab, "down", "--yes")
    for machine in lab.machines:  # `down` keeps etcd snapshots, and the other files are the test client's
        machine.run(
            "rm", "-rf", "/var/lib/etcd-snapshots", "/run/cluster_user.py", "/run/cluster-user-web.json"
        )
    left = {machine.name: difference(before[machine.name], snapshot(machine)) for machine in lab.machines}
    assert not any(left.values()), left
    for machine in lab.machines:
        assert "fd00:244:" not in machine.run("ip", "-6", "route", "show", "table", "all").out
