"""An operator repeats `init` and `join` after Ctrl-C, full disks, crashes, a power cut and manual edits.

Each time, the result must equal that of an undisturbed run (`Trial.again`), and a reset must leave nothing
behind (`Trial.back`). KUBEBOOT_SEED selects other steps for the kills.
"""

from __future__ import annotations

import re
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.support import canaries, interruptions, killing
from tests.e2e.support.harness import Lab, Machine, difference, snapshot
from tests.e2e.support.interruptions import DAMAGE, ETCD, INIT, SERVES, meanwhile
from tests.e2e.support.killing import Trial
from tests.e2e.support.kube import kubectl
from tests.e2e.support.picture import picture
from tests.e2e.support.power import container, power

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, workers=1)]

EDITS = "/var/lib/kubeboot/edits"
"""A repair saves a copy of each manually edited file here, and prints the copy's path."""


@pytest.fixture(scope="module")
def first(cp: Machine) -> Trial:
    return interruptions.first_machine(cp)


@pytest.fixture(scope="module")
def further(lab: Lab, cp: Machine) -> Trial:
    return interruptions.control_plane(cp, lab["cp-2"])


def test_init_resumes_after_two_ctrl_c_and_then_a_crash_of_the_api_server(cp: Machine, first: Trial) -> None:
    done = meanwhile(cp, "kill -INT $pid; sleep 0.3; kill -INT $pid", *INIT)
    assert done.code == 130, done.err
    meanwhile(cp, f"{SERVES}; pkill -9 -x kube-apiserver", *INIT)
    first.again()
    first.back()


def test_init_reports_each_full_disk_and_succeeds_once_there_is_space(cp: Machine, first: Trial) -> None:
    sizes = {"/var/lib/kubeboot": "12k", "/etc/kubernetes": "64k", "/var/lib/containerd": "300m"}
    ignored = "--ignore-preflight-errors=DiskSpace-var-lib-containerd,DiskPressure-var-lib-containerd"
    with interruptions.small_disks(cp, sizes):
        bare, small = snapshot(cp), list(sizes)
        while small:
            done = cp.run(*INIT, ignored, check=False)
            assert done.code not in (0, 130) and "no space left on device" in done.err.lower(), done.err
            assert "df -h" in done.err and "Traceback" not in done.err, done.err
            small.remove(full := next((point for point in small if f"{point}/" in done.err), small[0]))
            cp.run("mount", "-o", "remount,size=5g", full)
        cp.run(*INIT)
        killing.nothing_to_do(cp, INIT)
        assert first.differs(apart=f": ({'|'.join(sizes)}) ") == []
        cp.run(*killing.RESET)
        assert difference(bare, snapshot(cp)) == []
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


def test_init_resumes_after_kills_at_a_tenth_of_its_steps(first: Trial, seed: int) -> None:
    interruptions.chain(first, seed)


def test_init_hides_its_token_refuses_a_second_init_and_stops_at_ctrl_c(cp: Machine, first: Trial) -> None:
    secret = secrets.token_hex(8)
    cp.put("/dev/shm/token", f"abcdef.{secret}".encode())  # sudo would log it as an argument
    init = ("sh", "-c", 'exec kubeboot init --token "$(cat /dev/shm/token)"')
    done = meanwhile(cp, "ps -ww -o args= $pid; kubeboot init 2>&1; echo $?; kill -INT $pid", *init)
    shown, *_, code = done.out.splitlines()
    assert (done.code, code) == (130, "7"), done
    assert "stopping after the current steps" in done.err and "run the same command again" in done.err
    assert "kubeboot" in shown and secret not in done.out
    holder = r"cp-1 is being changed by root@cp-1 pid \d+ since [\d:]+: kubeboot init, at step \S+"
    assert re.search(holder, done.out), done.out
    cp.run(*init)
    first.expect_clean_result()
    assert canaries.leaks(cp, [secret.encode()]) == []


def test_join_resumes_after_kills_at_a_tenth_of_its_steps(lab: Lab, cp: Machine, seed: int) -> None:
    worker = interruptions.worker(cp, lab["worker-1"])
    interruptions.chain(worker, seed)
    # Otherwise, the garbage collector would delete these pods between two of the next comparisons.
    kubectl(cp, "delete", "pods", "--all-namespaces", "--field-selector=spec.nodeName=worker-1", "--force")


def test_join_can_be_repeated_after_the_api_server_is_killed(further: Trial) -> None:
    machine = further.machine
    with ThreadPoolExecutor(1) as pool:
        joining = pool.submit(machine.run, *further.argv, check=False)
        machine.run("sh", "-c", f"until [ -e {ETCD} ]; do sleep 0.02; done")
        further.cp.run("pkill", "-9", "-x", "kube-apiserver")
        done = joining.result()
    assert "Traceback" not in done.err, done.err
    further.again()


@pytest.mark.parametrize("damage", DAMAGE, ids="+".join)
def test_drift_of_a_joined_control_plane_is_shown_and_repaired(
    further: Trial, damage: dict[str, str]
) -> None:
    machine = further.machine
    for script in damage.values():
        machine.run("sh", "-ec", f"cd /etc/kubernetes\n{script}")
    done = machine.run(*further.argv, "--dry-run", check=False)
    changes = "\n".join(re.findall(r"(?m)^ *[+~].*", done.out + done.err))
    assert [text for text in damage if text not in changes] == [], done
    repair = machine.run(*further.argv)
    for copy in machine.run("find", EDITS, "-type", "f", check=False).out.split():
        assert copy in repair.err
    machine.run("rm", "-rf", EDITS)
    further.expect_clean_result()


def test_a_second_join_of_a_control_plane_changes_nothing(further: Trial) -> None:
    machine = further.machine
    state = picture(machine, further.cp)
    pids = machine.run("pgrep", "-x", "kubelet|containerd|haproxy|etcd|kube-.*").out
    machine.run(*further.argv)
    assert machine.run("pgrep", "-x", "kubelet|containerd|haproxy|etcd|kube-.*").out == pids
    assert difference(state, picture(machine, further.cp)) == []
    further.back()
