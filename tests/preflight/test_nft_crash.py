"""An nft that crashes on the set of a newer nft is explained, wherever kubeboot meets it."""

from __future__ import annotations

import contextlib
import os
import resource
import shutil
import signal
import socket
import struct
import subprocess
from pathlib import Path

import pytest

from kubeboot.base import templating
from kubeboot.components.network.restricted_ports import UNIT
from kubeboot.host import commands, iptables
from kubeboot.host.command import NftCrashed, Result
from kubeboot.host.local import LocalHost
from tests.components.network.test_restricted_ports_script import Namespace
from tests.operations.doctor.test_doctor_outages import SMALL, broken, errors
from tests.preflight.faults_hardening import crash_nft

NETFILTER, BEGIN, END, NEW_SET, NFTABLES, INET = 12, 0x10, 0x11, 0xA09, 10, 1
CREATE_REQUEST = 0x401
NEWER_SET = {
    1: b"other\0",
    2: b"x\0",
    4: (7).to_bytes(4),
    5: (4).to_bytes(4),
    10: (1).to_bytes(4),
    13: bytes.fromhex("000402000000 0308 000404000000 0100"),
}
"""The attributes that nft 1.1.3 sends for `set x { type ipv4_addr; }`, according to `nft --debug=mnl`."""


def create_newer_set() -> None:
    def message(kind: int, body: bytes = b"") -> bytes:
        header = struct.pack("=IHH8x", 20 + len(body), kind, CREATE_REQUEST)
        return header + struct.pack("!BxH", INET, NFTABLES) + body

    attributes = b"".join(
        struct.pack("=HH", 4 + len(value), key) + value + bytes(-len(value) % 4)
        for key, value in NEWER_SET.items()
    )
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETFILTER) as kernel:
        kernel.send(message(BEGIN) + message(NEW_SET, attributes) + message(END))


def with_newer_set(stack: contextlib.ExitStack) -> Namespace:
    limits = resource.getrlimit(resource.RLIMIT_CORE)
    stack.callback(resource.setrlimit, resource.RLIMIT_CORE, limits)
    resource.setrlimit(resource.RLIMIT_CORE, (0, limits[1]))
    node = Namespace(stack)
    node.run("nft 'add table inet other; add table ip own; add chain ip own first'")
    node.thread.submit(create_newer_set).result()
    return node


@pytest.mark.needs("linux", "namespaces", "nft", "nsenter")
def test_the_real_nft_still_lists_tables_and_its_crash_is_recognised() -> None:
    with contextlib.ExitStack() as stack:
        node, host = with_newer_set(stack), LocalHost("machine")
        assert set(node.thread.submit(host.nft_tables).result()) == {("inet", "other"), ("ip", "own")}
        listed = subprocess.run((*node.enter, "nft", "list", "sets"), capture_output=True)
        error = node.thread.submit(host.nft_blocking_rules).exception()
        assert isinstance(error, NftCrashed) if listed.returncode else b"set x" in listed.stdout


@pytest.mark.needs("linux", "namespaces", "nft", "nsenter")
def test_the_real_nft_still_finds_the_empty_tables_of_iptables() -> None:
    with contextlib.ExitStack() as stack:
        node = with_newer_set(stack)
        node.run(
            "nft 'add table ip nat; add table ip6 filter; add chain ip6 filter DOCKER; add table ip nat2'"
        )
        query = iptables.empty_tables()
        assert node.thread.submit(LocalHost("machine")._query, query).result() == (("ip", "nat"),)


@pytest.mark.slow
@pytest.mark.needs("linux", "namespaces", "nft", "nsenter")
def test_the_restorer_still_restarts_a_program_whose_table_is_gone(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:

        def start(*command: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen((*node.enter, *command), start_new_session=True))
            stack.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
            return process

        node = with_newer_set(stack)
        node.run("nft add table ip kept")
        programs = ("kb-crash-early", "kb-crash-late", "kb-crash-kept")
        early, late, kept = (start(shutil.copy("/bin/sleep", tmp_path / name), "60") for name in programs)
        (tmp_path / "systemctl").symlink_to("/bin/true")
        variables = (f"PATH={tmp_path}:{os.environ['PATH']}", "KUBEBOOT_RULES_PATIENCE=0")
        script = templating.read("kube-proxy/restore-packet-rules.sh")
        writers = map(":".join, zip(programs, ("gone", "own", "kept"), strict=True))
        start("env", *variables, "sh", "-c", script, "sh", *writers)
        assert early.wait(20) == -signal.SIGTERM and late.poll() is None
        node.run("nft 'flush ruleset; add table ip kept'")
        assert late.wait(20) == -signal.SIGTERM and kept.poll() is None


@pytest.mark.parametrize("status", [-11, 139], ids=["local", "ssh"])
def test_a_crashed_change_names_the_fix(status: int) -> None:
    for command in (commands.run_nft(), commands.delete_nft_table("inet", "any")):
        with pytest.raises(NftCrashed, match="a newer nft") as raised:
            command.verify(Result(status, b"", b""), "cp-1")
        assert "upgrade the package nftables" in str(raised.value.hint)


@pytest.mark.sim
@pytest.mark.slow
def test_doctor_reports_the_stale_table_as_the_only_cause() -> None:
    centre = broken(SMALL)
    for name in SMALL.split():
        crash_nft(centre[name])
        centre[name].stop(UNIT)
    found = errors(centre)
    assert sorted(found) == ["cp-1:NftCrash", "w-1:NftCrash"]
    assert "kubeboot-ports is stale" in found["w-1:NftCrash"]["message"]


@pytest.mark.sim
@pytest.mark.slow
def test_a_service_that_cannot_load_its_table_fails_with_the_cause() -> None:
    centre = broken(SMALL)
    crash_nft(centre["w-1"])
    centre["w-1"].stop(UNIT)
    vars(centre["w-1"])["start"] = lambda unit: commands.start(unit).verify(
        Result(1, b"", b"Job failed"), "w-1"
    )
    ran = centre.run("up --config cluster.yaml")
    assert ran.code and "upgrade the package nftables" in ran.text and "Job failed" not in ran.text
