"""The rules for the sysctls, modules, packages and services of pools, and the kernel's spellings."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.config import sysctls, validate
from kubeboot.config.rules import pool_system
from kubeboot.config.spec import ClusterSpec, HostEntry, Pool
from kubeboot.host import proc

REFUSED: dict[str, list[Any]] = {
    "sysctls": [
        {"net.ipv4.ip_forward": 1}, {"net/ipv4/ip_forward": 0}, {"net.ipv4.conf.all.forwarding": 0},
        {"kernel.panic": 0}, {"net.bridge.bridge-nf-call-iptables": 0}, {"kernel.modules_disabled": 1},
        {"fs.inotify.max_user_watches": 1_048_575}, {"fs.inotify.max_user_instances": "many"},
        {"fs.inotify.max_user_instances": "010000"}, {"net.nf_conntrack_max": 1000},
        {"vm": 1}, {"vm..a": 1}, {"vm/../../etc/passwd": 1}, {"net.ipv4.conf.//.a": 1}, {"-vm.a": 1},
        {"net.ipv4.conf.*.rp_filter": 1}, {"vm.a b": 1}, {"vm.a": "1\nkernel.panic = 0"},
        {"vm.a": 1, "vm/a": 2},
    ],
    "modules": [[name] for name in ("", "-r", "a b", "a.ko", "../a", "a\n")],
    "packages": [
        [name]
        for name in ("", "-y", "a-", "a*", "a b", "./a", "a.rpm", "a=1", "$(a)", "kubelet", "containerd.io")
    ],
    "services": [
        [name]
        for name in ("", "-a", "a*", "a/b", "a@", "a@.service", "kubelet", "containerd.service",
                     "kubeboot-etcd-snapshot.timer", "reboot.target", "a.swap")
    ],
}  # fmt: skip
ACCEPTED = {
    "sysctls": {
        "fs.inotify.max_user_watches": 1_048_576,
        "net.netfilter.nf_conntrack_max": "0x100000",
        "net.ipv4.tcp_rmem": "4096\t131072  6291456",
        "net.ipv4.conf.eth0.100.rp_filter": 0,
        "net.ipv4.ip_local_reserved_ports": "",
        "net.ipv6.conf.all.disable_ipv6": 1,
        "kernel.core_pattern": "|/bin/false %p",
    },
    "modules": ("dm-crypt", "8021q"),
    "packages": ("g++", "libc6:i386", "NetworkManager", "python3.11", "389-ds"),
    "services": ("iscsid", "fstrim.timer", "wg-quick@wg0", "nfs-client.target", "snap.lxd.daemon"),
}


@pytest.mark.parametrize(("field", "value"), [(field, each) for field in REFUSED for each in REFUSED[field]])
def test_bad_input_is_refused_in_pools_and_hosts(field: str, value: Any) -> None:
    fields: Any = {field: value if field == "sysctls" else tuple(value)}
    spec = ClusterSpec(pools={"a": Pool(**fields)}, hosts=(HostEntry(name="w-1", **fields),))
    assert {each.path[:3] for each in pool_system.check(spec)} == {("pools", "a", field), ("hosts", 0, field)}


@pytest.mark.parametrize("value", [True, 1.5, None, (1, 2)])
def test_a_value_of_another_type_is_one_problem_of_its_key(value: object) -> None:
    _, problems = validate.validate({"pools": {"a": {"sysctls": {"vm.a": value}}}}, {})
    assert [each.path for each in problems] == [("pools", "a", "sysctls", "vm.a")]


def test_usual_input_is_accepted() -> None:
    assert not [*pool_system.check(ClusterSpec(pools={"a": Pool.model_validate(ACCEPTED)}))]


@pytest.mark.parametrize(
    "key",
    [
        "net.ipv4.conf.eth0.100.rp_filter",
        "net.ipv4.conf.eth0/100.rp_filter",
        "net/ipv4/conf/eth0.100/rp_filter",
    ],
)
def test_all_spellings_of_an_interface_mean_its_file(key: str) -> None:
    assert sysctls.canonical(key) == "net.ipv4.conf.eth0/100.rp_filter"
    assert proc.sysctl_path(sysctls.canonical(key)) == "/proc/sys/net/ipv4/conf/eth0.100/rp_filter"


@pytest.mark.parametrize(
    ("key", "printed", "given", "is_same"),
    [
        ("net.ipv4.tcp_rmem", "1\t2\t3", "1  2 3", True),
        ("net.ipv4.tcp_rmem", "1 2 3", "1 2 4", False),
        ("kernel.printk", "4 4 1 7", "4", True),
        ("kernel.sysrq", "176", "0xb0", True),
        ("kernel.sysrq", "10", "010", False),
        ("kernel.perf_event_paranoid", "-1", "-1", True),
        ("net.ipv4.ip_local_reserved_ports", "1-3,80", "80,1,2,3", True),
        ("net.ipv4.ip_local_reserved_ports", "80", "", False),
        ("kernel.core_pattern", "core %p", "core", False),
    ],
)
def test_values_are_compared_as_the_kernel_prints_them(
    key: str, printed: str, given: str, is_same: bool
) -> None:
    assert sysctls.has_value(key, printed, given) is is_same
