"""Create, grow, reconfigure, shrink and tear down a cluster from a workstation, using inventories/lab."""

from __future__ import annotations

import json
import os
import subprocess
import time
from pathlib import Path

import pytest

from kubeboot import log
from tests.e2e.support import canaries
from tests.e2e.support.harness import LAB, Lab, snapshot
from tests.e2e.support.kube import nodes
from tests.e2e.support.on_machine import journal
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.machines(control_planes=2, workers=1)]

QUICK = 60.0
"""Maximum seconds for a run that has nothing to do, on busy machines."""


def test_up_creates_the_cluster_without_leaking_a_key(lab: Lab, tmp_path: Path) -> None:
    kubeboot(lab, "plan", code=10)
    with canaries.watching() as shown:
        made = kubeboot(lab, "up", "-vv", TMPDIR=str(tmp_path))
    assert "machines: 3 changed" in made.err
    assert set(nodes(lab)) == {"cp-1", "cp-2", "worker-1"}
    keys = canaries.keys(lab)
    assert len(keys) > 40 and any(b"/kubelet" in words for words in shown)
    assert [key for key in keys for words in (*shown, f"{made}".encode()) if key in words] == []
    assert {m.name: canaries.left(m, keys) for m in lab.machines} == {m.name: [] for m in lab.machines}
    logs = log.default_directory(os.environ, os.geteuid())
    assert canaries.within(logs, keys) == canaries.within(tmp_path, keys) == []


def test_a_second_run_changes_nothing(lab: Lab) -> None:
    before = {name: journal(lab, name) for name in ("cp-1", "cp-2", "worker-1")}
    began = time.monotonic()
    assert "3 unchanged" in kubeboot(lab, "up").err
    assert time.monotonic() - began < QUICK
    assert {name: journal(lab, name) for name in before} == before
    assert "nothing would change" in kubeboot(lab, "plan").out


def test_a_local_init_would_only_verify_its_own_bundle(lab: Lab) -> None:
    plan = lab["cp-1"].run("kubeboot", "init", "--dry-run", "--skip-phases", "token").out
    left = [line.split()[1] for line in plan.splitlines() if line[:4].strip() in ("+", "~", "-", "?", "!")]
    assert left == ["artifacts/verify"], plan


def test_adding_a_machine_leaves_the_others_unchanged(lab: Lab) -> None:
    counts = ("--control-planes", "2", "--workers", "2")
    subprocess.run((str(LAB), "up", *counts, "--name", lab.name), check=True)
    before = {name: journal(lab, name) for name in ("cp-2", "worker-1")}
    kubeboot(lab, "up")
    assert set(nodes(lab)) == {"cp-1", "cp-2", "worker-1", "worker-2"}
    assert {name: journal(lab, name) for name in before} == before


def test_a_changed_setting_is_rolled_out(lab: Lab, tmp_path: Path) -> None:
    config = tmp_path / "cluster.yaml"
    config.write_text("apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubelet: {maxPods: 99}\n")
    told = kubeboot(lab, "plan", "--config", str(config), code=10).out
    assert "kubelet" in told and "restart" in told
    kubeboot(lab, "up", "--config", str(config))
    for name in ("cp-1", "cp-2", "worker-1"):
        assert "maxPods: 99" in lab[name].run("cat", "/var/lib/kubelet/config.yaml").out
    kubeboot(lab, "plan", "--config", str(config))


def test_a_machine_that_left_the_inventory_is_removed(lab: Lab, tmp_path: Path) -> None:
    listed = subprocess.run(
        (str(LAB), "inventory", "--name", lab.name), check=True, capture_output=True, text=True
    )
    found = json.loads(listed.stdout)
    del found["_meta"]["hostvars"]["worker-2"]
    found["kube_node"]["hosts"].remove("worker-2")
    smaller = tmp_path / "smaller"
    smaller.write_text(f"#!/bin/sh\ncat <<'E'\n{json.dumps(found)}\nE\n")
    smaller.chmod(0o755)
    config = tmp_path / "cluster.yaml"
    config.write_text("apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubelet: {maxPods: 99}\n")
    more = ("--config", str(config))
    assert "worker-2" in kubeboot(lab, "plan", *more, inventory=smaller, code=10).out
    kubeboot(lab, "up", "--yes", *more, inventory=smaller)
    assert set(nodes(lab)) == {"cp-1", "cp-2", "worker-1"}
    kubeboot(lab, "plan", *more, inventory=smaller)


def test_down_removes_the_cluster(lab: Lab) -> None:
    assert "KB_USAGE" in kubeboot(lab, "down", code=2).err
    kubeboot(lab, "down", "--yes")
    for name in ("cp-1", "worker-1"):
        assert "kubelet" not in snapshot(lab[name])["units"]
