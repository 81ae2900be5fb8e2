"""A worker that was powered off while its cluster was upgraded, with no registry available."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.support.harness import Lab, await_health, eventually
from tests.e2e.support.kube import KUBECTL, versions
from tests.e2e.support.power import power
from tests.e2e.support.upgrading import NEW, OLD, make_old_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=1)]


def worker_node(lab: Lab) -> Any:
    return json.loads(lab["cp-1"].run(*KUBECTL, "get", "node", "worker-1", "-o", "json").out)


def ready(lab: Lab) -> str:
    return next(str(c["status"]) for c in worker_node(lab)["status"]["conditions"] if c["type"] == "Ready")


def test_the_worker_stays_cordoned_until_it_is_upgraded(lab: Lab, tmp_path: Path) -> None:
    make_old_cluster(lab, tmp_path)
    cp, worker = lab["cp-1"], lab["worker-1"]
    power(lab, worker, "kill")
    eventually("a Node that does not answer", 120, lambda: ready(lab) == "Unknown")
    upgraded = cp.run("kubeboot", "upgrade", "apply", "1.37")
    assert f"do not run {NEW} yet: worker-1 ({OLD}, cordoned)" in upgraded.err
    power(lab, worker, "start")
    eventually("a Node that answers", 120, lambda: ready(lab) == "True")
    assert worker_node(lab)["spec"]["unschedulable"]
    for command in ("status", "doctor"):
        assert "sudo kubeboot upgrade node" in cp.run("kubeboot", command, check=False).out
    worker.run("kubeboot", "upgrade", "node")
    assert set(versions(lab).values()) == {NEW} and "unschedulable" not in worker_node(lab)["spec"]
    await_health(cp)
