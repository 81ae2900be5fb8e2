"""Parsing of probe.sh output, recorded locally and in the lab, or written for unavailable systems."""

from __future__ import annotations

import dataclasses
import os
import time
from pathlib import Path

import pytest

from kubeboot.host import commands, model
from kubeboot.host.api import CommandFailed
from kubeboot.host.command import Result
from kubeboot.host.local import run
from kubeboot.host.model import Facts, Nic

RECORDED = Path(__file__).parent / "recorded"


def recorded(name: str) -> Facts:
    return model.parse_facts((RECORDED / f"probe-{name}.txt").read_bytes())


def test_a_lab_machine_with_two_networks() -> None:
    found = recorded("debian12-lab-node")
    assert (found.hostname, found.arch) == ("cp-1", "amd64")
    assert found.nics == (
        Nic("eth0", ("10.0.2.15/24",)),
        Nic("flannel.1", ("10.244.0.0/32",)),
        Nic("cni0", ("10.244.0.1/24",)),
        Nic("eth1", ("192.168.56.11/24",)),
    )
    assert (found.default_nic, found.default_source) == ("eth0", "10.0.2.15")
    assert found.nameservers == ("127.0.0.11",)
    assert (found.init, found.uid, found.user, found.cpus) == ("systemd", 0, "root", 2)
    assert found.memory == 24684084 * 1024
    assert found.clock == pytest.approx(1795228629, abs=3600)
    assert not found.cgroup_v2
    assert not found.may_lower_oom_score, "the lab's machines lack CAP_SYS_RESOURCE"
    assert {"systemctl", "nft", "kubelet"} <= found.commands


def test_a_machine_without_systemd() -> None:
    found = recorded("debian12")
    assert found.init == "process_api"
    assert found.default_source == "192.0.2.2"


def test_ubuntu_with_systemd_resolved_swap_and_two_default_routes() -> None:
    found = recorded("written-ubuntu2404")
    assert found.arch == "arm64"
    assert found.swap == ("/swap.img",)
    assert found.nameservers == ("127.0.0.53",)
    assert found.resolved_nameservers == ("192.0.2.53", "2001:db8::53")
    assert (found.apparmor, found.selinux, found.cgroup_v2) == (True, "disabled", True)
    assert (found.default_nic, found.default_source) == ("enp0s3", "10.0.2.15")
    assert found.nics[1:] == (
        Nic("enp0s8", ("192.168.56.11/24", "2001:db8:56::11/64")),
        Nic("veth1a", ("172.30.0.1/30",)),
    )
    assert found.may_lower_oom_score


def test_rhel_with_only_ipv6_and_a_non_root_user() -> None:
    found = recorded("written-rhel9")
    assert found.selinux == "enforcing"
    assert (found.uid, found.user) == (1000, "admin")
    assert found.clock == 1795228629, "a date(1) that does not know %N"
    assert found.default_source == "2001:db8:2::20", "the one in the gateway's network"


def test_missing_keys_get_default_values() -> None:
    assert dataclasses.replace(model.parse_facts(b"hostname=a\nend=1\n"), hostname="b") == Facts(
        hostname="b", arch="", cgroup_v2=False, init="", capabilities=0, user=""
    )


def test_truncated_probe_output_is_an_error() -> None:
    ask = commands.probe()
    with pytest.raises(CommandFailed, match="incomplete"):
        ask.parse_result(Result(0, b"hostname=a\nkernel=6", b""), "cp-1")


@pytest.mark.needs("linux")
def test_the_real_probe_finishes_quickly_and_describes_this_machine() -> None:
    ask = commands.probe()
    began = time.perf_counter()
    result = run(ask.argv, (ask.stdin,), ask.deadline)
    took = time.perf_counter() - began
    found = ask.parse_result(result, "here")
    assert result.err == b""
    assert found.hostname == os.uname().nodename
    assert found.kernel == os.uname().release
    assert found.uid == os.getuid()
    assert abs(found.clock - time.time()) < 30
    assert took < 10  # the probe takes 0.05 s on an idle machine


ADDRESS = "nic=2: eth0    inet6 {} scope global {} valid_lft forever preferred_lft forever\n"


def test_short_lived_ipv6_addresses_are_omitted() -> None:
    """A virtual IP is also marked as deprecated, but is kept."""
    lines = (
        ("2001:db8::1:2:3/64", "temporary dynamic"),
        ("2001:db8::2/64", "deprecated dynamic mngtmpaddr"),
        ("2001:db8::3/64", "tentative"),
        ("2001:db8::100/128", "deprecated"),
        ("2001:db8::11/64", ""),
    )
    text = "".join(ADDRESS.format(*line) for line in lines)
    found = model.parse_facts(f"hostname=cp-1\n{text}end=1\n".encode())
    assert found.nics == (Nic("eth0", ("2001:db8::100/128", "2001:db8::11/64")),)


@pytest.mark.parametrize(("accepts", "links"), [("1", ("eth0",)), ("2", ("eth0",)), ("0", ()), ("", ())])
def test_links_on_which_the_kernel_accepts_router_advertisements_are_listed(
    accepts: str, links: tuple[str, ...]
) -> None:
    route = "default=default via fe80::1 dev eth0 proto ra metric 1024 expires 59sec pref medium\n"
    text = f"hostname=cp-1\n{route}advertised_eth0={accepts}\nend=1\n"
    assert model.parse_facts(text.encode()).advertised_links == links
