"""The upstream Kubernetes e2e specs for dual-stack networking."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support import kubernetes_specs
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.ip_families import DUAL_STACK
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, ipv6=True),
]


def test_the_dual_stack_specs_pass(lab: Lab, cp: Machine, tmp_path: Path) -> None:
    config = tmp_path / "cluster.yaml"
    config.write_text(DUAL_STACK)
    kubeboot(lab, "up", "--config", str(config))
    programs = kubernetes_specs.prepare(lab, tmp_path)
    assert kubernetes_specs.run(programs, cp, tmp_path, "IPv6DualStack", "--num-nodes=2") == 22
