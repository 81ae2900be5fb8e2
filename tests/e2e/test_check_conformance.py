"""An operator checks a dual-stack cluster with the networking specs of Kubernetes' own e2e suite."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support import ip_families, kubernetes_specs
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2, ipv6=True)]


@pytest.fixture(scope="module")
def programs(lab: Lab, place: Path) -> Path:
    """Create the cluster, and return the directory of the suite."""
    (place / "cluster.yaml").write_text(ip_families.DUAL_STACK)
    kubeboot(lab, "up", "--config", f"{place}/cluster.yaml")
    return kubernetes_specs.prepare(lab, place)


def test_the_dual_stack_specs_pass(programs: Path, cp: Machine, place: Path) -> None:
    assert kubernetes_specs.run(programs, cp, place, "IPv6DualStack", "--num-nodes=2") == 22


def test_the_network_policy_specs_pass(programs: Path, cp: Machine, place: Path) -> None:
    assert kubernetes_specs.run(programs, cp, place, "Netpol") > 40
