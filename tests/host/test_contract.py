"""A real machine gives the same results locally and over SSH."""

from __future__ import annotations

import dataclasses
import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from kubeboot.host.api import CommandFailed, HostTarget
from kubeboot.host.local import LocalHost
from kubeboot.host.ssh.host import SshHost
from tests.fakes.owners import BYTES, OWNER
from tests.fakes.ssh_machine import until

pytestmark = [pytest.mark.sim, pytest.mark.needs("linux", "ip")]


@pytest.fixture(params=["local", "ssh"])
def real(request: pytest.FixtureRequest) -> HostTarget:
    if request.param == "ssh":
        ssh: SshHost = request.getfixturevalue("remote")
        return ssh
    return LocalHost("machine")


@pytest.mark.parametrize(
    "question",
    [
        "links",
        "mounts",
        "listeners",
        *(
            pytest.param(name, marks=pytest.mark.needs("namespaces"))
            for name in ("nft_tables", "images", "containers")
        ),
    ],
)
def test_local_and_ssh_reads_return_the_same_result(remote: SshHost, question: str) -> None:
    """The comparison is retried: other tests start and stop servers and mounts between the two reads."""
    here = LocalHost("machine")
    until(lambda: getattr(remote, question)() == getattr(here, question)())


def test_facts_are_the_same_except_for_the_clock(remote: SshHost) -> None:
    same = {"clock": 0.0, "commands": frozenset[str]()}

    def agree() -> bool:
        here, there = LocalHost("machine").facts(), remote.facts()
        assert abs(here.clock - there.clock) < 30 and there.commands <= here.commands
        return dataclasses.replace(here, **same) == dataclasses.replace(there, **same)

    until(agree)


def test_processes_are_listed_and_signalled(real: HostTarget) -> None:
    child = subprocess.Popen(["sleep", "100"])
    try:
        mine = {process.pid: process for process in real.processes()}[child.pid]
        assert (mine.name, mine.cmdline) == ("sleep", ("sleep", "100"))
        assert mine.cgroup == {p.pid: p for p in LocalHost().processes()}[child.pid].cgroup
        real.kill(child.pid, signal.SIGTERM)
        assert child.wait(60) == -signal.SIGTERM
        real.kill(child.pid, signal.SIGTERM)
    finally:
        child.kill()


def test_a_listener_is_shown_with_its_process(real: HostTarget) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        found = [entry for entry in real.listeners() if entry.port == port]
    assert [(entry.protocol, entry.address, entry.pid) for entry in found] == [
        ("tcp", "127.0.0.1", os.getpid())
    ]
    assert found[0].process


def test_sysctls_and_modules_are_read(real: HostTarget) -> None:
    ours = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    assert real.sysctl("net.ipv4.ip_local_port_range") == " ".join(ours)
    assert real.sysctl("net/ipv4/ip_local_port_range") == " ".join(ours)
    assert real.sysctl("net.ipv4.no_such_thing") is None
    with pytest.raises(CommandFailed, match=r"no sysctl net\.ipv4\.no_such_thing"):
        real.set_sysctl("net.ipv4.no_such_thing", "1")
    assert not real.has_module("no-such-module")
    assert real.has_module(next(Path("/sys/module").iterdir()).name)


def test_a_connection_can_be_opened_from_the_machine(real: HostTarget) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with real.dial("127.0.0.1", port) as near:
            far, _ = server.accept()
            with far:
                near.sendall(BYTES)
                near.shutdown(socket.SHUT_WR)
                assert far.makefile("rb").read() == BYTES
                far.sendall(b"answer")
            assert near.makefile("rb").read() == b"answer"
    with pytest.raises(OSError):
        real.dial("127.0.0.1", port)


def test_the_route_source_and_free_space_are_read(real: HostTarget, tmp_path: Path) -> None:
    assert real.route_source("127.0.0.1") == "127.0.0.1"
    assert real.route_source("localhost") in ("127.0.0.1", "::1")
    assert real.route_source("no-such-machine.invalid") is None
    room = os.statvfs(tmp_path)
    assert real.free_bytes(f"{tmp_path}/not/there") == pytest.approx(room.f_bavail * room.f_frsize, rel=0.5)


def test_local_and_remote_errors_name_the_path_that_failed(real: HostTarget) -> None:
    with pytest.raises(CommandFailed) as raised:
        real.write("/proc/nowhere/file", b"", owner=OWNER)
    assert "/proc/nowhere" in str(raised.value)


def test_health_queries_return_results_and_leave_no_files(real: HostTarget, tmp_path: Path) -> None:
    room = os.statvfs(tmp_path)
    found = real.space(f"{tmp_path}/not/there")
    assert found.size == room.f_blocks * room.f_frsize and found.inodes == room.f_files
    speed = real.sync_seconds(f"{tmp_path}/not/there")
    assert speed is None or speed > 0
    assert real.listdir(str(tmp_path)) == ()
    assert isinstance(real.active_units(), frozenset)
    assert set(real.installed_versions()) <= {"containerd", "runc", "iptables"}
    assert all(chain.family and chain.table and chain.name for chain in real.nft_chains())
    assert all(
        rule.chain and ("drop" in rule.text or "reject" in rule.text) for rule in real.nft_blocking_rules()
    )
    assert isinstance(real.runtime_config(), str)


@pytest.mark.needs("debian")
def test_files_of_packages_are_found_at_and_below_a_path(real: HostTarget, tmp_path: Path) -> None:
    found = real.packaged_files(("/etc/dpkg/origins", "/etc/debian_v", str(tmp_path)))
    assert ("/etc/dpkg/origins/debian", "base-files", False) in map(dataclasses.astuple, found)
    assert all(file.path.startswith("/etc/dpkg/origins") for file in found)


@pytest.mark.needs("debian")
def test_a_package_is_found_by_its_whole_name_or_by_one_that_it_provides(real: HostTarget) -> None:
    found = {name: real.has_package(name) for name in ("dpkg", "awk", "dpk", "dpk.")}
    assert found == {"dpkg": True, "awk": True, "dpk": False, "dpk.": False}
