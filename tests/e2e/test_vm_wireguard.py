"""flannel's unpatched WireGuard backend runs on the kernel's module, for which containers have a stand-in."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
from collections.abc import Iterator

import pytest
from lablib import machine_state, machine_vm

from kubeboot.base import timeouts
from kubeboot.cluster.machine.run_plan import run_plan
from kubeboot.components.network import wireguard
from kubeboot.components.network.flannel_backends import WIREGUARD
from kubeboot.config.node import NodeSettings
from kubeboot.engine.plan import Plan
from kubeboot.kube.clients.api import Api, NoApi
from tests.e2e.support import bare, capture, vm_flannel
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.virtual import eventually
from tests.e2e.support.vm_flannel import OWN, PEER, SPEC, WIRE
from tests.e2e.support.vm_system import findings, modules, reboot

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="qemu", bundle=False)]

CONFIG = b"{apiVersion: kubeboot.io/v1alpha1, kind: Cluster, networking: {encryption: wireguard}}"
REMOVE_MODULE = "mv /lib/modules/*/kernel/drivers/net/wireguard /root && depmod"
RESTORE_MODULE = "mv /root/wireguard /lib/modules/*/kernel/drivers/net && depmod"


@pytest.fixture(scope="module")
def server() -> Iterator[bare.Bare]:
    with bare.running() as running:
        yield running


@pytest.fixture(scope="module")
def api(server: bare.Bare) -> Iterator[Api]:
    with contextlib.closing(server.client()) as client:
        yield client


@pytest.fixture(scope="module")
def endpoint(lab: Lab, server: bare.Bare) -> Iterator[str]:
    with machine_vm.forwarding(machine_state.require(lab.name), server.port) as address:
        yield address


def send_marker(vm: Machine, address: str) -> str:
    """Send one datagram, and return the error message, if any."""
    return vm.run("bash", "-c", f"echo {capture.MARKER} >/dev/udp/{address}/9", check=False).err


def device_indexes(vm: Machine) -> set[int]:
    links = json.loads(vm.run("ip", "-json", "link", "show", "type", "wireguard").out)
    return {link["ifindex"] for link in links if link}


def test_preflight_names_the_missing_module_and_its_fix(cp: Machine) -> None:
    cp.put("/etc/kubeboot/cluster.yaml", CONFIG)
    cp.run("sh", "-c", REMOVE_MODULE)
    finding = findings(cp)["KernelModule-wireguard"]
    cp.run("sh", "-c", RESTORE_MODULE)
    print(finding)
    assert finding["level"] == "error" and "networking.encryption" in finding["message"]
    assert "boot a kernel that has this module" in finding["hint"]


def test_flannel_creates_the_kernel_s_devices(
    cp: Machine, server: bare.Bare, api: Api, endpoint: str
) -> None:
    steps = wireguard.steps(SPEC, NodeSettings(cp.name, OWN.addresses[0], "worker"))
    with timeouts.scaled_by(10):
        run_plan(Plan("join", "", steps, {cp.name: "worker"}), cp.host, NoApi(), print)
    vm_flannel.install(cp, server, api, endpoint)
    assert WIREGUARD.module not in modules(cp)
    vm_flannel.start_both(cp, api)
    assert WIREGUARD.module in modules(cp)
    links = {link.name: link.mtu for link in cp.host.links() if link.kind == "wireguard"}
    assert links == {device.name: 1500 - device.overhead for device in WIREGUARD.devices}


def test_only_traffic_outside_the_tunnel_is_readable(cp: Machine) -> None:
    for addresses, is_readable in ((PEER.addresses, True), (PEER.tunnel_addresses, False)):
        with capture.capturing(cp, (WIRE, "eth0")) as seen:
            assert not any(send_marker(cp, address) for address in addresses)
            assert vm_flannel.reaches_peer(cp)
        assert bool(seen.marked) == is_readable
        assert all(seen.udp[device.port] for device in WIREGUARD.devices)


def test_the_tunnel_works_while_flannel_is_stopped(cp: Machine) -> None:
    cp.run("systemctl", "stop", OWN.unit)
    assert len(cp.run("pidof", "flanneld").out.split()) == 1, "only the peer's flannel runs"
    assert vm_flannel.reaches_peer(cp)


def test_a_starting_flannel_replaces_the_devices_and_keeps_the_key(cp: Machine, api: Api) -> None:
    key, old = vm_flannel.public_key(api, OWN), device_indexes(cp)
    ping = ("ip", "netns", "exec", "peer", "ping", "-Di0.1", OWN.tunnel_addresses[0])
    cp.run("systemd-run", "--unit=ping", "--property=StandardOutput=truncate:/run/ping", *ping)

    def replies() -> list[float]:
        return [float(time) for time in re.findall(r"\[(.+)\] \d+ bytes", cp.run("cat", "/run/ping").out)]

    eventually("a reply", 60, replies)
    vm_flannel.start(cp, api, OWN)
    eventually("new devices", 300, lambda: len(device_indexes(cp) - old) == len(old))
    count = len(replies())
    eventually("replies through the new device", 60, lambda: len(replies()) > count)
    cp.run("systemctl", "stop", "ping")
    print(f"incoming traffic paused for {max(b - a for a, b in itertools.pairwise(replies())):.1f} s")
    vm_flannel.await_tunnel(cp)
    assert vm_flannel.public_key(api, OWN) == key


def test_after_a_boot_traffic_is_dropped_until_flannel_returns_with_its_key(cp: Machine, api: Api) -> None:
    key = vm_flannel.public_key(api, OWN)
    reboot(cp)
    cp.run("systemctl", "is-system-running", "--wait")
    cp.run("systemctl", "restart", "systemd-networkd")  # It removes most routes that it does not know.
    cp.run("/usr/lib/systemd/systemd-networkd-wait-online")
    for address in PEER.tunnel_addresses:
        assert "Invalid argument" in send_marker(cp, address), "the error of a blackhole route"
    vm_flannel.start_both(cp, api)
    assert vm_flannel.public_key(api, OWN) == key
