"""A new user follows docs/testing.md: from a clone to a cluster on two libvirt VMs, each with its own kernel.

The VMs use KVM where it works. Emulated, they need two idle cores. Only `tests/run --vm` runs this journey.
"""

from __future__ import annotations

import dataclasses
import hashlib
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from lablib import build, emulation, lock, machine_state
from packagelib import release

from tests.e2e.support import failure_logs, kube
from tests.e2e.support.harness import Lab, eventually
from tests.e2e.support.verifying import verify
from tests.e2e.support.vm_system import boot_id, modules

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="libvirt")]

NAMES = ("cp-1", "worker-1")
_VIRSH = ("virsh", "--connect", "qemu:///system")
_CLOCK_SOURCE = "/sys/devices/system/clocksource/clocksource0/current_clocksource"
_LISTINGS = ("list --all", "net-list --all", "vol-list default")


@dataclasses.dataclass(frozen=True)
class Clone:
    """A copy of the checkout, in whose directory `vagrant` the user types commands."""

    top: Path

    def run(self, *argv: str, **variables: str) -> str:
        """Run a command that must succeed, and return its stdout."""
        began, directory = time.monotonic(), self.top / "vagrant"
        environment = {**os.environ, "PYTHONPATH": str(self.top), **variables}
        done = subprocess.run(
            argv, cwd=directory, env=environment, input="", stdout=subprocess.PIPE, text=True
        )
        print(f"{' '.join(argv[:5])}: {time.monotonic() - began:.0f} s")
        assert done.returncode == 0, done.stdout[-4000:]
        return done.stdout

    def kubeboot(self, *argv: str) -> None:
        """Run kubeboot on the host, with the provided inventory."""
        variables = emulation.VARIABLES if machine_state.require(machine_state.PLAIN).emulated else {}
        command = (sys.executable, "-m", "kubeboot", *argv, "-i", "../inventories/vagrant")
        self.run(*command, **variables)


def libvirt_objects() -> set[str]:
    """Return the names of all domains, networks and volumes. A new host has no pool of volumes."""
    listings = (subprocess.run((*_VIRSH, "-q", *each.split()), capture_output=True) for each in _LISTINGS)
    return {word for each in listings for word in each.stdout.decode().split() if word.startswith("kubeboot")}


@pytest.fixture(scope="module")
def clone(place: Path) -> Iterator[Clone]:
    made = Clone(release.copy_source(place / "kubeboot"))
    made.run("./lab", "box")
    assert not libvirt_objects(), "this journey needs a host without other libvirt labs"
    try:
        yield made
    finally:
        made.run("./lab", "down", "--name", machine_state.PLAIN, "--libvirt")


@pytest.fixture(scope="module")
def lab(clone: Clone, request: pytest.FixtureRequest) -> Iterator[Lab]:
    clone.run("vagrant", "up", *NAMES, KUBEBOOT_LAB_INTERNET="", KUBEBOOT_LAB_BOX="")
    running = request.config.stash.setdefault(failure_logs.RUNNING_LABS, [])
    running.append(machine_state.PLAIN)
    with Lab.connected(machine_state.PLAIN) as connected:
        yield connected
    running.remove(machine_state.PLAIN)


def received_packets(lab: Lab, device: str) -> list[int]:
    path = f"/sys/class/net/{device}/statistics/rx_packets"
    return [int(machine.run("cat", path).out) for machine in lab.machines]


def test_vagrant_up_boots_two_closed_machines_with_their_own_kernels(lab: Lab) -> None:
    if os.environ.get("KUBEBOOT_TEST_NEEDS_KVM"):
        assert not machine_state.require(lab.name).emulated
    assert len({boot_id(machine) for machine in lab.machines}) == len(NAMES)
    for machine in lab.machines:
        assert machine.run("stat", "-f", "-c", "%T", "/sys/fs/cgroup").out == "cgroup2fs\n"
        assert machine.run("cat", "/proc/cmdline").out.startswith("BOOT_IMAGE="), "GRUB adds this"
        assert machine.run("ip", "route", "show", "default").out == ""
        assert machine.run("cat", _CLOCK_SOURCE).out.strip() in ("tsc", "kvm-clock")
    for network in ("kubeboot-vagrant", "kubeboot.isolated"):
        assert b"<forward" not in subprocess.check_output((*_VIRSH, "net-dumpxml", network))


def test_init_and_the_printed_join_command_need_no_flags(clone: Clone, lab: Lab) -> None:
    printed = clone.run("vagrant", "ssh", "cp-1", "--no-tty", "-c", "sudo kubeboot init")
    [join] = re.findall(r"(?m)^kubeboot join .*$", printed)
    clone.run("vagrant", "ssh", "worker-1", "--no-tty", "-c", f"sudo {join}")
    nodes = kube.items(lab["cp-1"], "nodes")
    addresses = {node["metadata"]["name"]: node["status"]["addresses"][0]["address"] for node in nodes}
    assert addresses == {machine.name: machine.address for machine in lab.machines}


def test_verify_passes_between_the_kernels(lab: Lab) -> None:
    before = received_packets(lab, "flannel.1")
    verify(lab["cp-1"])
    assert all(map(int.__lt__, before, received_packets(lab, "flannel.1")))


def test_flannel_lacks_the_patch_for_containers(lab: Lab) -> None:
    unpatched = lock.load(own_kernel=True)
    assert unpatched.executables["flanneld"].recipe.without
    expected = hashlib.sha256(build.executables(unpatched, "flanneld")["flanneld"].read_bytes()).hexdigest()
    for machine in lab.machines:
        assert machine.run("sh", "-c", 'sha256sum /proc/"$(pidof -s flanneld)"/exe').out.startswith(expected)


def test_os_reboot_restarts_the_worker(clone: Clone, lab: Lab) -> None:
    before = {machine.name: boot_id(machine) for machine in lab.machines}
    clone.kubeboot("os", "reboot", "--limit", "worker-1")
    eventually("a new connection", 60, lambda: boot_id(lab["worker-1"]))
    assert [machine.name for machine in lab.machines if boot_id(machine) != before[machine.name]] == [
        "worker-1"
    ]
    verify(lab["cp-1"])


def test_the_kernel_s_wireguard_carries_the_traffic_of_pods(clone: Clone, lab: Lab) -> None:
    clone.kubeboot("up", "--network-encryption", "wireguard")
    before = received_packets(lab, "flannel-wg")
    verify(lab["cp-1"])
    assert all(map(int.__lt__, before, received_packets(lab, "flannel-wg")))
    for machine in lab.machines:
        links = json.loads(machine.run("ip", "-json", "-details", "link").out)
        kinds = {link["ifname"]: link.get("linkinfo", {}).get("info_kind") for link in links}
        assert kinds["flannel-wg"] == "wireguard" and "vxlan" not in kinds.values()
        assert "wireguard" in modules(machine)


def test_vagrant_destroy_leaves_nothing(clone: Clone) -> None:
    assert libvirt_objects()
    clone.run("vagrant", "destroy", "--force")
    assert libvirt_objects() == set()
    assert machine_state.load(machine_state.PLAIN) is None
