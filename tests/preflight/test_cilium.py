"""Preflight with `podNetwork: cilium`: its kernel, its ports, and its own traces on a member."""

from __future__ import annotations

import gzip

import pytest

from kubeboot.host.model import Nic
from tests.preflight import seeds
from tests.preflight.seeds import FIT, KERNEL, Seed, Stage, all_of, facts, link, listen, put, run, spec

pytestmark = pytest.mark.sim

NATIVE = spec(networking={"cilium_ports": {"health": 4240}})
TRACES = all_of(
    link("cilium_host", kind="veth", addresses=("10.244.0.77/32",)),
    link("lxc_health", kind="veth"),
    facts(nics=(*FIT.nics, Nic("cilium_host", ("10.244.0.77/32",)))),
    put("/proc/net/route", "Iface\ncilium_host 0001F40A 4D00F40A 3 0 0 0 00FFFFFF\n"),
    put("/etc/cni/net.d/05-cilium.conflist", '{"plugins": [{"type": "cilium-cni"}]}'),
    listen(8472, "udp", "", 0),
    listen(4240, process="cilium-agent"),
    listen(9963, process="cilium-operator"),
)
ROUTE_TO_PEER = put("/proc/net/route", "Iface\neth0 0001F40A 0C0200C0 3 0 0 0 00FFFFFF\n")
OPTIONS = "".join(
    f"CONFIG_{name}=y\n"
    for name in (
        "BPF_SYSCALL",
        "BPF_JIT",
        "BPF_EVENTS",
        "CGROUP_BPF",
        "FIB_RULES",
        "NET_CLS_ACT",
        "PERF_EVENTS",
    )
)


def found(*changes: Seed, is_member: bool = True) -> dict[str, str]:
    stage = Stage(seeds.fit(), touched=is_member)
    all_of(spec(networking={"pod_network": "cilium", "kube_proxy": False}), *changes)(stage)
    return {finding.name: f"{finding.message}; {finding.hint}" for finding in stage.findings()}


def kernel(release: str) -> Seed:
    index = f"/lib/modules/{release}/modules.dep"
    copy = seeds.host(lambda host: host.write(index, host.read(seeds.MODULES) or b""))
    return all_of(facts(kernel=release), copy)


@pytest.mark.parametrize(
    ("seed", "names"),
    [
        (TRACES, []),
        (all_of(NATIVE, ROUTE_TO_PEER), []),
        (ROUTE_TO_PEER, ["RouteOverlap"]),
        (facts(nics=(*FIT.nics, Nic("lxcbr0", ("10.244.3.1/24",)))), ["CIDROverlap"]),
        (put("/etc/cni/net.d/00-multus.conf", '{"type": "multus-shim"}'), []),
        (put("/etc/cni/net.d/02-istio.conflist", '{"plugins": [{"type": "cilium-cni"}]}'), []),
        (put("/etc/cni/net.d/00-other.conf", '{"type": "flannel"}'), ["CNIConfig-00-other.conf"]),
        (listen(4240), ["Port-4240"]),
        (listen(9963), ["Port-9963"]),
        (all_of(listen(9963), seeds.cluster("worker")), []),
        (listen(8472, "udp"), ["Port-8472"]),
        (all_of(NATIVE, listen(8472, "udp")), []),
        (kernel("5.10.0-33-amd64"), []),
        (kernel("5.4.0-200-generic"), ["KernelVersion"]),
        (kernel("4.18.0-553.el8_10.x86_64"), []),
        (kernel("4.18.0-25-generic"), ["KernelVersion"]),
        (all_of(kernel("5.4.0-200-generic"), seeds.cluster("etcd")), []),
        (put(f"/boot/config-{KERNEL}", f"{OPTIONS}CONFIG_DEBUG_INFO_BTF=y\n"), []),
        (put("/proc/filesystems", "nodev\tcgroup2\n\text4\n"), ["KernelFeatures"]),
        (spec(networking={"cilium_ports": {"geneve": 6081}}), ["KernelModule-geneve"]),
        (seeds.without("tc"), ["FileExisting-tc"]),
        (run("NetworkManager.service"), []),
    ],
)
def test_the_findings_of_a_member(seed: Seed, names: list[str]) -> None:
    assert list(found(seed)) == names


def test_a_new_machine_is_refused_with_the_traces_of_an_earlier_cilium() -> None:
    assert found(is_member=False) == {}
    expected = {"Link-cilium_host", "CNIConfig-05-cilium.conflist", "Port-8472", "Port-4240"}
    assert expected <= found(TRACES, is_member=False).keys()


def test_a_missing_build_option_is_named() -> None:
    config = gzip.compress(f"{OPTIONS}# CONFIG_DEBUG_INFO_BTF is not set\n".encode())
    text = found(seeds.host(lambda host: host.write("/proc/config.gz", config)))["KernelFeatures"]
    assert "lacks CONFIG_DEBUG_INFO_BTF, which Cilium needs" in text


def test_network_managers_are_told_the_names_of_its_interfaces() -> None:
    every_link = put("/etc/systemd/network/all.network", "[Match]\nType=ether\n")
    texts = found(run("systemd-networkd.service"), every_link, run("dhcpcd.service"))
    assert "Name=cilium_* lxc*" in texts["Networkd"]
    assert "denyinterfaces cilium_* lxc*" in texts["Dhcpcd"]


def test_a_firewall_is_reported_with_its_ports() -> None:
    assert "10250, 4240, UDP 8472 and" in found(run("firewalld.service"))["Firewall-firewalld"]
