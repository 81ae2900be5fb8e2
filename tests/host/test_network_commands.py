"""The commands for leaked pod addresses, the MTU of pods, and files that changed after a process started."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from kubeboot.config.containerd import CTR, SOCKET
from kubeboot.host import commands, containerd
from kubeboot.host.command import Result
from kubeboot.host.local import LocalView

pytestmark = pytest.mark.needs("linux")


def leaked(directory: Path, ctr: str) -> tuple[str, ...]:
    """Run the real script with a shell function in place of ctr."""
    for number, owner in enumerate(("running", "starting", "ending", "gone")):
        (directory / f"10.0.0.{number}").write_text(f"{owner}\r\neth0")
    (directory / "10.0.0.4").touch()
    (directory / "sockets").write_text(f"0 {SOCKET}\n")
    query = containerd.list_leaked_addresses(str(directory))
    script = query.argv[2].replace(CTR, "fake").replace("/proc/net/unix", f"{directory}/sockets")
    done = subprocess.run(
        ("sh", "-c", f"fake() {{ {ctr}; }}\n{script}", *query.argv[3:]), capture_output=True, check=False
    )
    return query.parse_result(Result(done.returncode, done.stdout, done.stderr), "cp-1")


def test_pods_that_start_or_stop_during_the_scan_are_not_leaks(tmp_path: Path) -> None:
    ctr = "rm -f 10.0.0.2; echo new >10.0.0.9; [ $1 = leases ] && echo starting || echo running"
    assert leaked(tmp_path, ctr) == ("10.0.0.3", "10.0.0.4")


def test_no_leaks_are_reported_while_containerd_does_not_respond(tmp_path: Path) -> None:
    assert leaked(tmp_path, "false") == ()


def test_both_ends_of_a_veth_pair_get_the_mtu() -> None:
    _, _, script, *arguments = commands.set_mtu("veth1", 1350).argv
    ip = r"""ip() { [ $1 = -oneline ] && echo '7: veth1@if2: link-netns cni-1\ altname x' || echo "$@"; }"""
    out = subprocess.check_output(("sh", "-c", f"{ip}\n{script.replace('exec ', '')}", *arguments), text=True)
    assert out.splitlines() == ["-netns cni-1 link set dev eth0 mtu 1350", "link set dev veth1 mtu 1350"]


def test_a_file_has_changed_only_for_processes_that_started_before(tmp_path: Path) -> None:
    paths = (str(tmp_path / "a file"), str(tmp_path / "missing"))
    Path(paths[0]).touch()
    os.utime(paths[0], (0, 0))
    assert LocalView().changed_since_start(os.getpid(), paths) == paths[:1]
    with subprocess.Popen(("cat",), stdin=subprocess.PIPE) as later:
        assert LocalView().changed_since_start(later.pid, paths) == ()
    assert LocalView().changed_since_start(later.pid, paths) == ()
