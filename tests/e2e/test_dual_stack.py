"""IPv6-only and dual-stack clusters. These tests run in order on the same machines."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.ip_families import DUAL_STACK, IPV6, check_network
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.machines(workers=1, ipv6=True)]


def test_init_and_join_create_an_ipv6_only_cluster(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", *IPV6)
    command = join_command(cp)
    assert command[2].startswith("[fd00:")
    lab["worker-1"].run(*command)
    check_network(lab, [6])


def test_the_same_machines_become_a_dual_stack_cluster(lab: Lab, tmp_path: Path) -> None:
    for name in ("worker-1", "cp-1"):
        lab[name].run("kubeboot", "reset", "--yes", "--force")
    config = tmp_path / "cluster.yaml"
    config.write_text(DUAL_STACK)
    kubeboot(lab, "up", "--config", str(config))
    check_network(lab, [4, 6])
    assert "2 unchanged" in kubeboot(lab, "up").err


@pytest.mark.parametrize(
    ("flags", "code", "reason"),
    [
        (("--pod-network-cidr", "10.244.0.0/16"), 4, "KB_IMMUTABLE"),
        (("--service-cidr", "10.96.0.0/12,fd00:97::/112"), 4, "KB_IMMUTABLE"),
        (("--pod-network-cidr", "fd00:244::/56,10.244.0.0/16"), 2, "KB_USAGE"),
    ],
)
def test_the_pod_and_service_cidrs_cannot_be_changed(
    cp: Machine, flags: tuple[str, ...], code: int, reason: str
) -> None:
    done = cp.run("kubeboot", "init", *flags, check=False)
    assert (done.code, reason in done.err) == (code, True), done.err
