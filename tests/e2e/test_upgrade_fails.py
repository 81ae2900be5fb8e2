"""The new scheduler fails to start after etcd has been upgraded on the only control plane."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import KUBECTL, images, versions
from tests.e2e.support.upgrading import NEW, OLD, make_old_cluster
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1)]

REFUSE = """\
size=$(stat -Lc %s /proc/$(pgrep -xo kube-scheduler)/exe)
systemd-run --unit refuse sh -c 'while sleep 0.3; do
  for pid in $(pgrep -x kube-scheduler); do
    [ "$(stat -Lc %s /proc/$pid/exe 2>/dev/null || echo '$size')" = '$size' ] || kill -9 $pid
  done
done'
"""
"""Kills every scheduler whose binary differs from the one that is currently running."""


def etcd_tag(cp: Machine) -> str:
    manifest = cp.run("cat", "/etc/kubernetes/manifests/etcd.yaml").out
    return next(line.rpartition(":")[2].strip() for line in manifest.splitlines() if " image: " in line)


def test_everything_but_etcd_is_rolled_back_and_the_next_run_finishes(lab: Lab, tmp_path: Path) -> None:
    make_old_cluster(lab, tmp_path)
    cp = lab["cp-1"]
    cp.run(*KUBECTL, "create", "configmap", "kept", "--from-literal=a=b")
    cp.run("sh", "-c", REFUSE)
    failed = kubeboot(lab, "upgrade", "apply", "1.37", code=1)
    assert "etcd stays at version 3.7." in failed.err, failed.err
    assert etcd_tag(cp).startswith("3.7.") and set(versions(lab).values()) == {OLD}
    eventually("a Ready Node", 120, lambda: " Ready" in cp.run(*KUBECTL, "get", "nodes").out)
    saved = f"/var/lib/etcd-snapshots/before-{NEW}.db"
    assert '"revision"' in cp.run("kubeboot", "etcd", "snapshot", "status", saved, "-o", "json").out
    cp.run("systemctl", "stop", "refuse")
    kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW} and OLD not in images(lab)
    assert cp.run(*KUBECTL, "get", "configmap", "kept", "-o", "jsonpath={.data.a}").out == "b"
    await_health(cp)
