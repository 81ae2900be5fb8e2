"""`doctor` finds drift through a view that reads in batches from a real sshd."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.ssh.batch import BatchView
from kubeboot.host.ssh.host import SshHost
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.doctor import drift

pytestmark = pytest.mark.ssh


class FileExists(Step):
    path: Path

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.stat(str(self.path)) else Drift("create it")

    def apply(self, target: Target, values: Values) -> None:
        pytest.fail("doctor must change nothing")


def test_deferred_reads_are_fetched(remote: SshHost, tmp_path: Path) -> None:
    (tmp_path / "a").touch()
    steps = tuple(FileExists(id=f"file/{name}", title=name, on="w-1", path=tmp_path / name) for name in "ab")
    plan, view = Plan("join", "files", steps), BatchView(remote.connection)
    findings = drift.by_plan(lambda: (plan, ClusterAccess()), "w-1", view, NoApi(), "up")
    assert [finding.name for finding in findings] == ["Drift-file/b"]
