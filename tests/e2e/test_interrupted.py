"""Runs interrupted by Ctrl-C, a full disk, an API server crash or a power cut, and drift between runs.

In each case, repeating the command must give the same result as an uninterrupted run (tests/e2e/picture.py).
"""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.e2e.support import killing
from tests.e2e.support.harness import Done, Lab, Machine, difference, members, snapshot
from tests.e2e.support.killing import Trial
from tests.e2e.support.picture import picture
from tests.e2e.support.power import container, power

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2)]
INIT = ("kubeboot", "init")
SMALL_DISK = ("--ignore-preflight-errors", "DiskSpace-var-lib-containerd")
ETCD = "/etc/kubernetes/manifests/etcd.yaml"
MEANWHILE = """
there=$1 evil=$2; shift 2
"$@" >/root/out 2>/root/err & pid=$!
until [ -e "$there" ] || ! kill -0 $pid; do sleep 0.02; done
eval "$evil"
wait $pid; code=$?; cat /root/err >&2; rm -f /root/out /root/err; exit $code
"""
"""Runs a command, and executes a disruptive action as soon as a given file exists."""
SERVES = "until curl -sk https://127.0.0.1:6443/readyz | grep -q ok; do sleep 0.1; done"
STALE = """
cd /etc/systemd/system/kubelet.service.d && file=$(grep -l KUBEBOOT_INPUTS *) && cp -p "$file" /root/kept
sed -i 's/KUBEBOOT_INPUTS=.*/KUBEBOOT_INPUTS=old/' "$file"
systemctl daemon-reload && systemctl restart kubelet
cp -p /root/kept "$file" && rm /root/kept && systemctl daemon-reload
"""
"""Leaves the kubelet running with a configuration that is older than its files on disk."""


@pytest.fixture(scope="module")
def clean(cp: Machine) -> Trial:
    return Trial.clean(cp, INIT, cp, lambda: None)


@pytest.fixture
def first(clean: Trial) -> Iterator[Trial]:
    """Reset the machine after the test, whatever its outcome, so that the next test starts clean."""
    yield clean
    clean.machine.run(*killing.RESET, check=False)


def meanwhile(machine: Machine, there: str, evil: str, *command: str) -> Done:
    done = machine.run("sh", "-c", MEANWHILE, "sh", there, evil, *command, check=False)
    assert "Traceback" not in done.err, done.err
    return done


def test_one_ctrl_c_finishes_the_current_steps_and_prints_how_to_resume(first: Trial) -> None:
    done = meanwhile(first.machine, ETCD, "kill -INT $pid", *INIT)
    assert done.code == 130, done.err
    assert "stopping after the current steps" in done.err
    assert "run the same command again" in done.err
    first.again()
    first.back()


def test_a_concurrent_init_is_refused_and_reports_the_running_process_and_step(first: Trial) -> None:
    other = "kubeboot init 2>/root/other; echo $? >>/root/other"
    done = meanwhile(first.machine, ETCD, other, *INIT)
    *said, code = first.machine.run("sh", "-c", "cat /root/other; rm /root/other").out.splitlines()
    assert (done.code, code) == (0, "7"), said
    told = r"cp-1 is being changed by root@cp-1 pid \d+ since [\d:]+: kubeboot init, at step \S+"
    assert re.search(told, "\n".join(said)), said
    first.again()
    first.back()


def test_a_second_ctrl_c_exits_immediately(first: Trial) -> None:
    done = meanwhile(first.machine, ETCD, "kill -INT $pid; sleep 0.3; kill -INT $pid", *INIT)
    assert done.code == 130, done.err
    first.again()
    first.back()


@pytest.mark.parametrize(
    ("point", "small", "large"),
    [
        ("/var/lib/containerd", "300m", "5g"),
        ("/etc/kubernetes", "64k", "16m"),
        ("/var/lib/kubeboot", "12k", "16m"),
    ],
)
def test_init_reports_a_full_disk_and_succeeds_once_there_is_space(
    first: Trial, point: str, small: str, large: str
) -> None:
    cp = first.machine
    with mounted(cp, point, small):
        bare = snapshot(cp)
        done = cp.run(*INIT, *SMALL_DISK, check=False)
        assert done.code not in (0, 130), done.err
        assert "no space left on device" in done.err.lower(), done.err
        assert "df -h" in done.err and "Traceback" not in done.err, done.err
        cp.run("mount", "-o", f"remount,size={large}", point)
        cp.run(*INIT)
        killing.nothing_to_do(cp, INIT)
        assert first.differs(apart=point) == []
        cp.run(*killing.RESET)
        assert difference(bare, snapshot(cp)) == []
    first.back()


@contextmanager
def mounted(machine: Machine, point: str, size: str) -> Iterator[None]:
    """Mount a small tmpfs at `point` during the block, then reset the machine and unmount the tmpfs."""
    there = machine.run("test", "-d", point, check=False).code == 0
    machine.run("mkdir", "-p", point)
    machine.run("mount", "-t", "tmpfs", "-o", f"size={size},mode=755", "full", point)
    try:
        yield
    finally:
        machine.run(*killing.RESET, check=False)
        machine.run("umount", point)
        if not there:
            machine.run("rmdir", point)


def test_init_can_be_repeated_after_the_api_server_is_killed(first: Trial) -> None:
    meanwhile(first.machine, ETCD, f"{SERVES}; pkill -9 -x kube-apiserver", *INIT)
    first.again()
    first.back()


def test_init_can_be_repeated_after_a_power_cut(lab: Lab, first: Trial) -> None:
    cut = subprocess.Popen(
        ("docker", "exec", container(lab, first.machine), *INIT), stderr=subprocess.DEVNULL
    )
    first.machine.run("sh", "-c", f"until [ -e {ETCD} ]; do sleep 0.02; done")
    power(lab, first.machine, "kill")
    assert cut.wait(60) != 0
    power(lab, first.machine, "start")
    first.again()
    first.back()


@pytest.fixture(scope="module")
def further(lab: Lab, cp: Machine, clean: Trial) -> Trial:
    """Join a second control plane, and record the result of an uninterrupted join."""
    command = cp.run(*INIT, "--upload-certs").out.splitlines()[1].split()

    def alone() -> None:
        assert members(cp) == {"cp-1": True}

    made = Trial.clean(lab["cp-2"], command, cp, alone)
    made.machine.run(*command)
    return made


EDITS = "/var/lib/kubeboot/edits"
"""A repair saves a copy of each manually edited file here, and prints the copy's path."""
DAMAGE = (
    ("sed -i s/--leader-elect=true/--leader-elect=false/ /etc/kubernetes/manifests/kube-scheduler.yaml",
     "kube-scheduler"),
    ("rm /etc/kubernetes/haproxy/haproxy.cfg", "haproxy.cfg"),
    ("echo '# by hand' >> /etc/kubernetes/haproxy/haproxy.base.cfg", "haproxy.base.cfg"),
    ("sed -i '/ server /s/$/ disabled/' /etc/kubernetes/haproxy/haproxy.cfg", "haproxy.cfg"),
    ("sed -i s/=60s/=1d/ /etc/systemd/system/kubeboot-backends.timer; systemctl daemon-reload",
     "kubeboot-backends.timer"),
    ("rm /etc/kubernetes/pki/apiserver.crt", "apiserver"),
    ("chmod 644 /etc/kubernetes/pki/ca.key", "pki/ca"),
    ("systemctl disable --now kubeboot-backends.timer", "kubeboot-backends.timer"),
    ("systemctl stop kubelet", "kubelet"),
    (STALE, "kubelet"),
)  # fmt: skip


@pytest.mark.parametrize(("damage", "shown"), DAMAGE)
def test_drift_of_a_joined_control_plane_is_shown_and_repaired(
    further: Trial, damage: str, shown: str
) -> None:
    machine = further.machine
    machine.run("sh", "-ec", damage)
    done = machine.run(*further.argv, "--dry-run", check=False)
    assert "nothing would change" not in done.err
    lines = (done.out + done.err).splitlines()
    assert any(shown in line and line.strip()[:1] in "+~" for line in lines), lines
    repair = machine.run(*further.argv)
    for copy in machine.run("find", EDITS, "-type", "f", check=False).out.split():
        assert copy in repair.err
    machine.run("rm", "-rf", EDITS)
    further.expect_clean_result()


def test_a_second_join_of_a_control_plane_changes_nothing(further: Trial) -> None:
    machine = further.machine
    state = picture(machine, further.cp)
    pids = machine.run("pgrep", "-x", "kubelet|containerd|haproxy|etcd|kube-.*").out
    began = time.monotonic()
    machine.run(*further.argv)
    seconds = time.monotonic() - began
    assert machine.run("pgrep", "-x", "kubelet|containerd|haproxy|etcd|kube-.*").out == pids
    assert difference(state, picture(machine, further.cp)) == []
    assert seconds <= 3.5, f"{seconds:.1f} s"


def test_join_can_be_repeated_after_the_api_server_is_killed(further: Trial) -> None:
    further.back()
    machine = further.machine
    with ThreadPoolExecutor(1) as pool:
        joining = pool.submit(machine.run, *further.argv, check=False)
        machine.run("sh", "-c", f"until [ -e {ETCD} ]; do sleep 0.02; done")
        further.cp.run("pkill", "-9", "-x", "kube-apiserver")
        done = joining.result()
    assert "Traceback" not in done.err, done.err
    further.again()
    further.back()
