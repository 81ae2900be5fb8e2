"""An operator creates, grows, reconfigures and shrinks a cluster from a workstation.

A third control plane joins by hand. The cluster then survives the loss of its first machine, and is removed.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from kubeboot.base import log
from tests.bench import failover_cluster, failover_probe
from tests.bench.failover_events import power_off
from tests.bench.prober import MODES
from tests.e2e.support import canaries
from tests.e2e.support.adoption import write_config
from tests.e2e.support.control_planes import await_in_use, control_plane_join_command
from tests.e2e.support.harness import (
    LAB,
    Lab,
    Machine,
    members,
    snapshot,
)
from tests.e2e.support.kube import cordoned, kubectl, nodes, ready
from tests.e2e.support.on_machine import NAMES, journal
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.workloads import reviewed_user, run_pod
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.machines(control_planes=3, workers=1)]

FIRST = ("cp-1", "cp-2", "worker-1")


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "hosts.json", *FIRST)


def test_up_creates_the_cluster_without_leaking_a_key(lab: Lab, hosts: Path, tmp_path: Path) -> None:
    kubeboot(lab, "plan", inventory=hosts, code=10)
    with canaries.watching() as shown:
        made = kubeboot(lab, "up", "-vv", inventory=hosts, TMPDIR=str(tmp_path))
    assert "machines: 3 changed" in made.err
    warnings = [line.split(": ", 2)[-1] for line in made.err.splitlines() if line.startswith("warning: ")]
    assert len(warnings) == len(set(warnings)), warnings
    assert set(nodes(lab)) == set(FIRST)
    keys = canaries.keys(lab)
    assert len(keys) > 40 and any(b"/kubelet" in words for words in shown)
    assert [key for key in keys for words in (*shown, f"{made}".encode()) if key in words] == []
    assert {m.name: canaries.left(m, keys) for m in lab.machines} == {m.name: [] for m in lab.machines}
    logs = log.default_directory(os.environ, os.geteuid())
    assert canaries.within(logs, keys) == canaries.within(tmp_path, keys) == []


def test_a_second_run_changes_nothing(lab: Lab, hosts: Path) -> None:
    before = {name: journal(lab, name) for name in FIRST}
    assert "3 unchanged" in kubeboot(lab, "up", inventory=hosts).err
    assert {name: journal(lab, name) for name in before} == before
    assert "nothing would change" in kubeboot(lab, "plan", inventory=hosts).out


def test_a_local_init_would_only_verify_its_own_bundle(lab: Lab) -> None:
    plan = lab["cp-1"].run("kubeboot", "init", "--dry-run", "--skip-phases", "token").out
    left = [line.split()[1] for line in plan.splitlines() if line[:4].strip() in ("+", "~", "-", "?", "!")]
    assert left == ["artifacts/verify"], plan


def test_adding_a_worker_leaves_the_other_machines_unchanged(lab: Lab, place: Path) -> None:
    subprocess.run((LAB, "up", "--control-planes", "3", "--workers", "2", "--name", lab.name), check=True)
    before = {name: journal(lab, name) for name in ("cp-2", "worker-1")}
    kubeboot(lab, "up", inventory=write_inventory(lab, place / "larger.json", *FIRST, "worker-2"))
    assert set(nodes(lab)) == {*FIRST, "worker-2"}
    assert {name: journal(lab, name) for name in before} == before


def test_a_pod_without_a_controller_keeps_its_worker(lab: Lab, cp: Machine, hosts: Path) -> None:
    assert "created" in run_pod(cp, "notes", nodeName="worker-2")
    refused = kubeboot(lab, "up", "--yes", inventory=hosts, code=1).err
    assert "default/notes" in refused and "UnmanagedPods" in refused
    assert "worker-2" in nodes(lab) and cordoned(cp) == []
    kubectl(cp, "delete", "pod", "notes", "--grace-period=1")


def test_one_run_changes_a_setting_and_removes_that_worker(lab: Lab, hosts: Path, place: Path) -> None:
    config = ("--config", write_config(place / "cluster.yaml", kubelet={"maxPods": 99}))
    plan = kubeboot(lab, "plan", *config, inventory=hosts, code=10).out
    assert "kubelet" in plan and "restart" in plan and "worker-2" in plan
    kubeboot(lab, "up", "--yes", *config, inventory=hosts)
    assert ready(lab["cp-1"]) == dict.fromkeys(FIRST, "True")
    for name in FIRST:
        assert "maxPods: 99" in lab[name].run("cat", "/var/lib/kubelet/config.yaml").out
    kubeboot(lab, "plan", *config, inventory=hosts)


def test_a_third_control_plane_joins_by_hand_and_every_machine_uses_it(lab: Lab) -> None:
    command = control_plane_join_command(lab["cp-2"])
    lab["cp-3"].run(*command)
    assert members(lab["cp-3"]) == dict.fromkeys(NAMES, True)
    assert "nothing changed" in lab["cp-3"].run(*command).err
    for name in FIRST:
        lab[name].run("systemctl", "start", "kubeboot-backends.service")  # saves waiting for its timer
    await_in_use(lab, *NAMES)


def test_a_token_of_one_api_server_passes_review_at_the_others(lab: Lab, cp: Machine) -> None:
    token = kubectl(cp, "create", "token", "default")
    assert {reviewed_user(lab[name], token) for name in NAMES} == {"system:serviceaccount:default:default"}


def test_writes_continue_when_the_first_machine_dies(lab: Lab) -> None:
    cluster = failover_cluster.Cluster.of(lab.name, (*NAMES, "worker-1"))
    failover_cluster.rest(cluster)
    places = tuple(failover_probe.Place(name, mode) for name in ("worker-1", "cp-2") for mode in MODES)
    dying, limit = cluster.machine("cp-1"), 15  # tests/bench/failover has the exact limit
    for seen in failover_probe.during(cluster, places, lambda: power_off(dying), limit + 3, "cp-2"):
        print(f"{seen.place}: {len(seen.acknowledged)} writes, longest gap {seen.gap:.2f} s")
        assert seen.gap <= limit and not seen.lost


def test_the_dead_machine_is_removed(lab: Lab) -> None:
    done = lab["cp-2"].run("kubeboot", "node", "remove", "cp-1", "--force")
    assert "of which 0 can fail" in done.err
    assert members(lab["cp-2"]) == {"cp-2": True, "cp-3": True}
    names = kubectl(lab["cp-3"], "get", "nodes", "-o", "name").split()
    assert sorted(names) == ["node/cp-2", "node/cp-3", "node/worker-1"]
    info = kubectl(lab["cp-3"], "get", "configmap", "cluster-info", "-n", "kube-public", "-o", "yaml")
    assert lab["cp-1"].address not in info and lab["cp-2"].address in info


def test_down_removes_the_cluster(lab: Lab, place: Path) -> None:
    names = ("cp-2", "cp-3", "worker-1")
    remaining = write_inventory(lab, place / "remaining.json", *names)
    assert "KB_USAGE" in kubeboot(lab, "down", inventory=remaining, code=2).err
    kubeboot(lab, "down", "--yes", inventory=remaining)
    for name in names:
        assert "kubelet" not in snapshot(lab[name])["units"]
