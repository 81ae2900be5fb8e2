"""The upstream Kubernetes e2e specs for NetworkPolicy."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support import kubernetes_specs
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=1)]


def test_the_network_policy_specs_pass(lab: Lab, cp: Machine, tmp_path: Path) -> None:
    cp.run("kubeboot", "init")
    lab["worker-1"].run(*join_command(cp))
    programs = kubernetes_specs.prepare(lab, tmp_path)
    assert kubernetes_specs.run(programs, cp, tmp_path, "Netpol") > 40
