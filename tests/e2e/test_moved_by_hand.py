"""The first control plane gets a new address and is reconfigured without a workstation."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, await_health
from tests.e2e.test_moved import ADMIN, Site

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, workers=1)]


def test_init_and_join_apply_the_new_address_and_another_control_plane_joins(
    lab: Lab, tmp_path: Path
) -> None:
    site = Site(lab, tmp_path)

    def join_command() -> list[str]:
        return site.run("cp-1", "kubeboot", "token", "create", "--print-join-command").split()

    site.run("cp-1", "kubeboot", "init")
    site.run("worker-1", *join_command())
    before = site.members()
    site.move_running("cp-1", address := site.free_address(91))
    site.run("cp-1", "kubeboot", "init")
    assert site.members() == {"cp-1": (before["cp-1"][0], [f"https://{address}:2380"])}
    site.run("worker-1", *join_command())
    key = site.run("cp-1", "kubeboot", "certs", "upload").strip()
    site.run("cp-2", *join_command(), "--control-plane", "--certificate-key", key)
    assert set(site.members()) == {"cp-1", "cp-2"}
    site.run("cp-1", *ADMIN, "wait", "--for=condition=Ready", "--timeout=60s", "node", "--all")
    for name in ("cp-2", "worker-1"):
        await_health(lab[name])
