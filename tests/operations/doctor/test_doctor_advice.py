"""`doctor` names the cause from the values in effect, and its advice leads to a repair."""

from __future__ import annotations

import dataclasses
import datetime
import json
from typing import Any

import pytest

from kubeboot.host.model import Chain, Listener, Process, Rule
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.machine import Machine
from tests.operations.doctor.test_doctor_outages import crash

pytestmark = [pytest.mark.sim, pytest.mark.slow]

RUNTIMES = "plugins.'io.containerd.cri.v1.runtime'.containerd"
LOOPING = "coredns-5d78c9869d-x7k2p"


@built_once
def _cluster() -> DataCentre:
    centre = DataCentre()
    centre.run("init --single", on="cp-1").require_success()
    return centre


@pytest.fixture
def cp() -> Machine:
    return _cluster()["cp-1"]


def causes(machine: Machine) -> dict[str, Any]:
    findings = json.loads(machine.centre.run("doctor -o json", on=machine.name).out)["findings"]
    return {each["name"]: each for each in findings if not each["cause"]}


def add_coredns(machine: Machine, *servers: str) -> None:
    """Add a pod of which only the sandbox runs."""
    meta, spec = {"name": LOOPING, "namespace": "kube-system"}, {"nodeName": "cp-1", "dnsPolicy": "Default"}
    containers = [{"name": "coredns", "image": "registry.example.org/coredns"}]
    machine.centre.cluster_of("cp-1").ensure("v1", "Pod", meta, spec={**spec, "containers": containers})
    machine.leave(f"/var/log/pods/kube-system_{LOOPING}_12-34/coredns/0.log")
    machine.process_table[77] = Process(77, "pause", "/kubepods.slice/kubepods-pod12_34.slice/a")
    machine.leave("/proc/77/root/etc/resolv.conf", "".join(f"nameserver {s}\n" for s in servers).encode())


def use_name_servers(machine: Machine, *servers: str) -> None:
    machine.write("/etc/resolv.conf", "".join(f"nameserver {each}\n" for each in servers).encode())
    machine.known_facts = dataclasses.replace(machine.known_facts, nameservers=servers)


def has_pod(machine: Machine) -> bool:
    return machine.centre.cluster_of("cp-1").get("pods", f"kube-system/{LOOPING}") is not None


def test_the_advice_for_a_dns_loop_has_only_the_remaining_steps(cp: Machine) -> None:
    use_name_servers(cp, "127.0.0.1")
    add_coredns(cp, "127.0.0.1")
    found = causes(cp)
    assert "nameserver ADDRESS" in found["DNSLoop"]["hint"] and "kubeboot init" in found["DNSLoop"]["hint"]
    assert not [name for name in found if name.startswith(("Drift-kubelet", "Resolver"))]
    use_name_servers(cp, "127.0.0.1", "192.0.2.53")
    assert causes(cp)["DNSLoop"]["hint"] == "sudo kubeboot init"
    assert LOOPING in cp.centre.run("init --dry-run", on="cp-1").text and has_pod(cp)
    cp.centre.run("init", on="cp-1").require_success()
    assert not has_pod(cp) and "DNSLoop" not in causes(cp)


@pytest.mark.parametrize(("used", "is_kept"), [("192.0.2.53", True), ("192.0.2.54", False)])
def test_only_a_pod_with_other_name_servers_is_replaced(cp: Machine, used: str, is_kept: bool) -> None:
    use_name_servers(cp, "192.0.2.53")
    add_coredns(cp, used)
    assert ("StaleInput-coredns" not in causes(cp)) == is_kept
    cp.centre.run("init", on="cp-1").require_success()
    assert has_pod(cp) == is_kept


@pytest.mark.parametrize(
    ("default", "shim", "option", "is_wrong"),
    [
        ("gpu", "runc.v2", "", True),
        ("gpu", "runc.v2", "SystemdCgroup = true", False),
        ("gpu", "kata.v2", "", False),
        ("runc", "runc.v2", "SystemdCgroup = false", False),
    ],
)
def test_only_the_default_runtime_needs_systemd(
    cp: Machine, default: str, shim: str, option: str, is_wrong: bool
) -> None:
    path, runtime = (
        "/etc/containerd/conf.d/gpu.toml",
        f"runtime_type = 'io.containerd.{shim}', options = {{{option}}}",
    )
    cp.write(path, f"[{RUNTIMES}]\ndefault_runtime_name = '{default}'\nruntimes.gpu = {{{runtime}}}".encode())
    finding = causes(cp).get("CgroupDriver")
    assert bool(finding) == is_wrong
    assert not finding or (finding["level"] == "error" and path in finding["hint"])


def test_a_forward_policy_is_judged_by_the_rules_before_it(cp: Machine) -> None:
    cp.chains.append(Chain("ip", "filter", "FORWARD", "forward", "drop"))
    assert causes(cp)["Dropped-forward"]["level"] == "error"
    cp.earlier_rules.append(Rule("ip", "filter", "FORWARD", "ip saddr 10.244.0.0/16 accept"))
    assert not {"Dropped-forward", "Firewall-policy"} & causes(cp).keys()


def test_faults_that_leave_pods_ready_are_named(cp: Machine) -> None:
    cp.leave("/proc/sys/net/ipv4/conf/flannel.1/forwarding", b"0\n")
    cp.leave("/sys/class/net/cni0/flags", b"0x1002\n")
    cp.write("/proc/net/route", cp.content("/proc/net/route") + b"* 0000F40A 0 1 0 0 0 80FFFFFF 0 0 0\n")
    cp.process_table[78] = Process(78, "kube-proxy", "/kubepods.slice/a")
    cp.leave("/proc/78/status", b"Name:\tkube-proxy\nState:\tT (stopped)\n")
    assert {"Forwarding-flannel.1", "PodLink-cni0", "PodRoute-10.244.0.0", "Hung-kube-proxy"} <= {*causes(cp)}


@pytest.mark.parametrize(("minutes", "is_named"), [(4, True), (60, False)])
def test_a_recent_crash_is_explained_without_the_api(cp: Machine, minutes: int, is_named: bool) -> None:
    crash("kube-apiserver", cp)
    at = datetime.datetime.now(datetime.UTC) - datetime.timedelta(minutes=minutes)
    line = f"{at.isoformat()} stderr F Error: unknown flag: --old\n"
    cp.leave("/var/log/pods/kube-system_kube-apiserver-cp-1_1/kube-apiserver/3.log", line.encode())
    assert ("extraArgs" in causes(cp)["APIServer"]["hint"]) == is_named


def test_a_missing_route_to_the_bridge_counts_once_a_pod_has_an_address(cp: Machine) -> None:
    assert "BridgeRoute" not in causes(cp)
    cp.leave("/var/lib/cni/networks/cbr0/10.244.0.2")
    assert "ip route add 10.244.0.0/24 dev cni0" in causes(cp)["BridgeRoute"]["hint"]


def test_a_wildcard_address_is_put_into_words() -> None:
    places = [Listener("tcp", each, 80).place for each in ("::", "0.0.0.0", "::ffff:192.0.2.1")]  # noqa: S104
    assert places == ["all addresses", "all addresses", "192.0.2.1"]
