"""The checks of modules, ports, links and routes follow flannel's backend."""

from __future__ import annotations

import pytest

from kubeboot.host.model import Nic
from tests.preflight import seeds
from tests.preflight.seeds import FIT, KERNEL, Seed, Stage, all_of, facts, link, listen, put, run, spec

pytestmark = pytest.mark.sim

ENCRYPTED = spec(networking={"encryption": "wireguard"})
MODULE = seeds.host(lambda host: host.append(seeds.MODULES, b"kernel/drivers/net/wireguard.ko.xz:\n"))
DUAL_STACK = all_of(
    spec(networking={"pod_subnet": "10.244.0.0/16,fd00:1::/56"}),
    facts(nics=(Nic("eth0", ("192.0.2.11/24", "2001:db8::11/64")),)),
    seeds.host(lambda host: host.sysctls.update({"net.ipv6.conf.all.disable_ipv6": "0"})),
)
KERNEL_SOCKET = listen(51820, "udp", "", 0)
RUNNING = all_of(
    link("flannel-wg", kind="wireguard"),
    facts(nics=(*FIT.nics, Nic("flannel-wg", ("10.244.0.0/32",)))),
    put("/proc/net/route", "Iface\nflannel-wg 0000F40A 0 1 0 0 0 0000FFFF\n* 0000F40A 0 1 0 0 9 0000FFFF\n"),
)
NETWORKD = all_of(
    run("systemd-networkd.service"), put("/etc/systemd/network/vpn.network", "[Match]\nType=wireguard\n")
)


def found(*changes: Seed) -> dict[str, str]:
    stage = Stage(seeds.fit(), touched=True)
    all_of(*changes)(stage)
    return {finding.name: f"{finding.message}; {finding.hint}" for finding in stage.findings()}


@pytest.mark.parametrize(
    ("seed", "with_vxlan", "with_wireguard"),
    [
        (all_of(RUNNING, KERNEL_SOCKET), [], []),
        (all_of(RUNNING, listen(51820, "udp", "wireguard-go")), [], []),
        (KERNEL_SOCKET, [], ["Port-51820"]),
        (all_of(KERNEL_SOCKET, link("flannel-wg", up=False)), [], ["Port-51820"]),
        (listen(51821, "udp"), [], []),
        (all_of(DUAL_STACK, listen(51821, "udp")), [], ["Port-51821"]),
        (listen(8472, "udp"), ["Port-8472"], []),
        (spec(networking={"mtu": 1420}), [], []),
        (spec(networking={"mtu": 1421}), [], ["PodMTU"]),
        (link("eth0", mtu=1280), [], []),
        (all_of(DUAL_STACK, link("eth0", mtu=1350)), [], ["PodMTU"]),
        (put("/etc/modprobe.d/x.conf", "blacklist wireguard\n"), [], ["ModuleDisabled-wireguard"]),
        (put("/etc/modprobe.d/x.conf", "blacklist vxlan\n"), ["ModuleDisabled-vxlan"], []),
        (
            put("/proc/net/route", "Iface\n* 0001F40A 0 1 0 0 0 00FFFFFF\n"),
            ["RouteOverlap"],
            ["RouteOverlap"],
        ),
        (NETWORKD, [], ["Networkd"]),
    ],
)
def test_findings_depend_on_the_backend(seed: Seed, with_vxlan: list[str], with_wireguard: list[str]) -> None:
    assert list(found(seed)) == with_vxlan
    assert list(found(ENCRYPTED, MODULE, seed)) == with_wireguard


@pytest.mark.parametrize(
    ("seed", "fix"),
    [
        (facts(), "the distribution's standard kernel"),
        (facts(os_ids=("ubuntu",)), f"install linux-modules-extra-{KERNEL}"),
        (all_of(facts(kernel="4.18.0"), put("/lib/modules/4.18.0/modules.dep", "a/b.ko:")), "Linux 5.6"),
    ],
)
def test_a_missing_module_is_named_with_its_fix(seed: Seed, fix: str) -> None:
    assert fix in found(ENCRYPTED, seed)["KernelModule-wireguard"]


def test_the_users_own_interface_is_named_if_it_has_the_port() -> None:
    text = found(ENCRYPTED, KERNEL_SOCKET, link("wg0", kind="wireguard"))["Port-51820"]
    assert "the WireGuard interface wg0" in text and "ListenPort" in text


def test_a_machine_without_pods_needs_neither_the_module_nor_the_port() -> None:
    assert found(ENCRYPTED, KERNEL_SOCKET, seeds.cluster("etcd")) == {}
