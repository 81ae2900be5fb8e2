"""Test what lab containers cannot have: their own kernel, swap, clock, AppArmor, logind and reboots.

The tests run in order on one Debian 13 virtual machine: swap and everything that re-enables it; the clock;
then a cluster from init to reset, with privileged and confined pods, a NetworkPolicy and two reboots. Under
QEMU emulation they need two idle cores. Only `tests/run --vm` runs them.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator

import pytest
from lablib import machine_state, machine_vm

from kubeboot.components.network import network_policies, policy_gate
from kubeboot.pki import tokens
from tests.e2e.support import bare, bare_objects
from tests.e2e.support.harness import SUPPORT, Lab, Machine, await_health, difference, snapshot
from tests.e2e.support.virtual import (
    PATIENCE,
    SLOW,
    create,
    dns,
    eventually,
    init,
    inside,
    kubectl,
    start,
)
from tests.e2e.support.vm_pods import PODS, POLICY, noted, start_witness
from tests.e2e.support.vm_system import (
    ADDRESS,
    BEHIND_THE_STUB,
    NAME,
    SWAP,
    await_cluster,
    findings,
    in_its_place,
    keep_time,
    last_word,
    modules,
    reboot,
    set_clock,
    swaps,
)

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="qemu")]
BRING_IT_BACK = {f"SwapReturns-{name}" for name in ("fstab", "swap2.swap", "swap3.swap", "zram")}


GRACEFUL = b"""
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
kubelet: {shutdownGracePeriod: 120s, shutdownGracePeriodCriticalPods: 60s}
"""

UNTIL_THE_NEXT_BOOT = {"+ units: systemd-networkd-wait-online.service"}
"""The kubelet's unit pulled in this unit, which has finished.

See "What reset leaves" in docs/troubleshooting.md.
"""


@pytest.fixture(scope="module")
def vm(cp: Machine) -> Machine:
    return cp


@pytest.fixture(scope="module")
def before(vm: Machine) -> dict[str, str]:
    """Start a DNS server behind the systemd-resolved stub, and return a snapshot from before kubeboot."""
    vm.run("sh", "-euc", BEHIND_THE_STUB, stdin=(SUPPORT / "name_server.py").read_bytes())
    reboot(vm)  # Some units are active only during the first boot.
    return snapshot(vm)


@pytest.fixture(scope="module")
def cluster(before: dict[str, str], vm: Machine) -> Machine:
    """Create a single-node cluster on the machine."""
    init(vm)
    return vm


@pytest.fixture(scope="module")
def with_pods(cluster: Machine) -> Machine:
    start(cluster, *PODS)
    return cluster


@pytest.fixture
def wrong_clock(vm: Machine) -> Iterator[Callable[[int], None]]:
    """Disable NTP and yield a function that offsets the clock. Restore the clock and NTP afterwards."""
    keep_time(vm, "false")
    yield lambda seconds: set_clock(vm, time.time() + seconds)
    set_clock(vm, time.time())
    keep_time(vm, "true")


def test_the_machine_has_its_own_kernel(vm: Machine) -> None:
    assert vm.run("stat", "-f", "-c", "%T", "/sys/fs/cgroup").out.strip() == "cgroup2fs"
    assert vm.run("systemctl", "is-system-running", "--wait").out.strip() == "running"
    assert "VERSION_CODENAME=trixie" in vm.run("cat", "/etc/os-release").out
    for unit in ("apparmor", "systemd-logind", "systemd-resolved"):
        vm.run("systemctl", "is-active", unit)
    found = findings(vm)
    assert {name for name, one in found.items() if one["level"] == "error"} <= {"EtcdDisk"}
    assert not found.keys() & {"CgroupV1", "AppArmor", "NetworkPolicies"}


def test_all_sources_of_swap_are_detected_and_the_fixes_survive_a_reboot(vm: Machine) -> None:
    vm.run("sh", "-euc", SWAP)
    reboot(vm)
    assert len(swaps(vm)) == 4
    refused = vm.run("kubeboot", "init", "--single", check=False)
    assert refused.code == 3 and "Swap" in refused.err
    found = findings(vm)
    assert found.keys() >= {"Swap", *BRING_IT_BACK}
    for name in sorted(BRING_IT_BACK | {"Swap"}):
        vm.run("sh", "-euc", found[name]["hint"])
    assert swaps(vm) == []
    assert [name for name in findings(vm) if "Swap" in name] == []
    reboot(vm)
    assert swaps(vm) == []
    assert [name for name in findings(vm) if "Swap" in name] == []


def test_disabled_time_sync_is_reported_and_the_suggested_fix_works(vm: Machine) -> None:
    assert "TimeSync" not in findings(vm)
    keep_time(vm, "false")
    found = findings(vm)
    assert found["TimeSync"]["level"] == "warning"
    assert "timedatectl set-ntp true" in found["TimeSync"]["hint"]
    keep_time(vm, "true")
    assert "TimeSync" not in findings(vm)


def test_a_clock_that_is_years_behind_is_an_error(vm: Machine, wrong_clock: Callable[[int], None]) -> None:
    wrong_clock(-10 * 365 * 86_400)
    assert findings(vm)["Clock"]["level"] == "error"


@pytest.mark.parametrize(
    ("seconds", "code", "told"), [(600, 3, "ClockSkew"), (-600, 3, "ClockSkew"), (-1800, 5, "clock")]
)
def test_clock_skew_against_the_cluster_stops_a_join(
    lab: Lab, vm: Machine, wrong_clock: Callable[[int], None], seconds: int, code: int, told: str
) -> None:
    with (
        bare.running() as server,
        contextlib.closing(server.client()) as api,
        machine_vm.forwarding(machine_state.require(lab.name), server.port) as endpoint,
    ):
        token = bare_objects.furnish(server, api)
        wrong_clock(seconds)
        pin = tokens.pin(server.authority.certificate)
        join = ("kubeboot", "join", endpoint, "--token", token.text)
        done = vm.run(*join, "--discovery-token-ca-cert-hash", pin, *SLOW, check=False)
    assert (done.code, told in done.err) == (code, True), done.err
    assert vm.run("ls", "/etc/kubernetes", check=False).out == ""


def test_init_creates_a_cluster_with_working_dns(cluster: Machine) -> None:
    assert dns(cluster) == "10.96.0.1"
    assert in_its_place(cluster)


def test_a_privileged_pod_has_the_machine_s_devices_and_every_capability(with_pods: Machine) -> None:
    vm, capabilities = with_pods, "grep CapEff /proc/self/status"
    assert inside(vm, "privileged", capabilities) == vm.run("sh", "-c", capabilities).out.strip()
    read_the_disk = "dd if=/dev/nvme0n1 bs=512 count=1"
    assert "1+0 records out" in inside(vm, "privileged", f"{read_the_disk} of=/dev/null")
    assert "No such file" in inside(vm, "server", read_the_disk)
    assert inside(vm, "privileged", "cat /proc/self/attr/current") == "unconfined"


def test_containerd_s_apparmor_profile_denies_what_a_capability_allows(with_pods: Machine) -> None:
    script = "cat /proc/self/attr/current; mkdir -p /mnt; mount -t tmpfs none /mnt && echo mounted"
    assert inside(with_pods, "profiles", script, "-c", "none").splitlines() == ["unconfined", "mounted"]
    profile, refusal = inside(with_pods, "profiles", script, "-c", "default").splitlines()
    assert profile == "cri-containerd.apparmor.d (enforce)"
    assert "permission denied" in refusal.lower()


def test_the_system_pods_are_confined_by_apparmor(cluster: Machine) -> None:
    programs = "etcd,kube-apiserver,kube-proxy,flanneld,coredns"
    labels = cluster.run("ps", "-C", programs, "-o", "comm:20=,label:60=").out.splitlines()
    confined = {(name, "cri-containerd.apparmor.d (enforce)") for name in programs.split(",")}
    assert {tuple(line.strip().split(maxsplit=1)) for line in labels} == confined


def test_pods_resolve_names_through_the_servers_behind_the_stub(with_pods: Machine) -> None:
    vm = with_pods
    assert vm.run("grep", "^nameserver", "/etc/resolv.conf").out == "nameserver 127.0.0.53\n"
    assert ADDRESS in vm.run("getent", "hosts", NAME).out
    assert ADDRESS in inside(vm, "server", f"nslookup {NAME}.")


def test_a_network_policy_is_enforced_through_the_queue_of_nftables(with_pods: Machine) -> None:
    vm = with_pods
    address = kubectl(vm, "get", "pod", "server", "-o", "jsonpath={.status.podIP}")

    def admitted() -> set[str]:
        fetch = f"timeout 20 wget -qO- http://{address}"
        return {name for name in ("profiles", "privileged") if "It works" in inside(vm, name, fetch)}

    assert admitted() == {"profiles", "privileged"}
    create(vm, POLICY)
    eventually("the policy", 600, lambda: admitted() == {"profiles"})
    rules = vm.run("nft", "list", "table", *network_policies.TABLE).out
    assert f"queue to {network_policies.QUEUE}" in rules
    assert f"queue to {network_policies.QUEUE}" in vm.run("nft", "list", "table", *policy_gate.TABLE).out
    assert network_policies.MODULE in modules(vm) and "xt_NFQUEUE" not in modules(vm)
    kubectl(vm, "delete", "networkpolicy", "server")
    eventually("no policy", 600, lambda: admitted() == {"profiles", "privileged"})


def test_at_a_reboot_systemd_stops_the_pods_and_the_cluster_recovers(cluster: Machine) -> None:
    kubectl(cluster, "delete", "pods", "--all")
    start_witness(cluster, "by-systemd")
    begun = float(cluster.run("date", "+%s").out)
    reboot(cluster)
    assert last_word(cluster) - begun < 75, "an API server that waits for etcd must not hold up a shutdown"
    assert noted(cluster, "by-systemd") == ["started", "SIGTERM", "finished"]
    await_cluster(cluster)


def test_with_a_grace_period_the_kubelet_delays_a_reboot_and_stops_the_pods_itself(cluster: Machine) -> None:
    cluster.run("kubeboot", "init", "--single", "--config", "-", *SLOW, stdin=GRACEFUL)
    inhibitors = ("systemd-inhibit", "--list", "--mode=delay", "--no-legend")
    eventually("the kubelet's inhibitor lock", 300, lambda: "kubelet" in cluster.run(*inhibitors).out)
    start_witness(cluster, "by-the-kubelet")
    reboot(cluster)
    assert noted(cluster, "by-the-kubelet") == ["started", "preStop", "SIGWINCH", "finished"]
    await_cluster(cluster)
    await_health(cluster, seconds=PATIENCE)


def test_a_second_run_changes_nothing(cluster: Machine) -> None:
    processes = ("pidof", "kubelet", "containerd")
    state, ids = kept(cluster), cluster.run(*processes).out
    done = cluster.run("kubeboot", "init", "--single", *SLOW)
    assert "nothing" in (done.out + done.err).lower(), done.err
    assert difference(state, kept(cluster)) == []
    assert cluster.run(*processes).out == ids


def kept(vm: Machine) -> dict[str, str]:
    """Return the snapshot sections that are not affected by pods restarting on a slow machine."""
    found = snapshot(vm)
    return {name: found[name] for name in ("contents", "links", "nftables", "sysctls", "units")}


def test_a_second_run_without_timeout_scale_keeps_the_pods_startup_timeouts(cluster: Machine) -> None:
    """The longer startup time that --timeout-scale gave the static pods is not drift."""
    done = cluster.run("kubeboot", "init", "--single", "--dry-run", check=False)
    assert "kube-apiserver.yaml" not in done.out + done.err


def test_reset_leaves_nothing(cluster: Machine, before: dict[str, str]) -> None:
    cluster.run("kubeboot", "reset", "--yes", *SLOW[:2])
    assert set(difference(before, snapshot(cluster))) <= UNTIL_THE_NEXT_BOOT
    reboot(cluster)
    assert difference(before, snapshot(cluster)) == []
