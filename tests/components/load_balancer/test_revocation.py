"""The documented command revokes all tokens of load balancers, and only members get a new one."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubeboot.components.load_balancer.haproxy_machine import KUBECONFIG, TOKEN
from tests.cluster.protections.scene import Scene
from tests.fakes.datacentre.machine import read_kubeconfig
from tests.fleet.test_members import join

pytestmark = [pytest.mark.sim, pytest.mark.slow]
COMMAND = "kubectl -n kube-system delete serviceaccount kubeboot-load-balancer"
MACHINES = "cp-1 lb-1 lb-2"


def revoke(scene: Scene) -> None:
    scene.store.delete("serviceaccounts", "kube-system/kubeboot-load-balancer")


def has_access(scene: Scene, name: str) -> bool:
    machine = scene.centre[name]
    return machine.reach_api(read_kubeconfig(machine, KUBECONFIG)) is not None


def test_up_and_join_replace_revoked_tokens() -> None:
    scene = Scene(MACHINES)
    stolen = scene.centre["lb-2"].content(TOKEN)
    revoke(scene)
    assert not has_access(scene, "lb-1") and not has_access(scene, "lb-2")
    scene.fleet("up")
    assert has_access(scene, "lb-1") and has_access(scene, "lb-2") and not scene.fleet("up").changes
    scene.centre["lb-2"].write(TOKEN, stolen, 0o600)
    assert not has_access(scene, "lb-2")
    join(scene.centre, "lb-2")
    assert has_access(scene, "lb-2")


def test_the_manual_and_a_removal_name_the_command() -> None:
    assert COMMAND in (Path(__file__).parents[3] / "docs/ha.md").read_text()
    scene = Scene(MACHINES)
    scene.centre["lb-2"].power_off()
    assert COMMAND in scene.local("node remove lb-2").text


@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_restore_keeps_tokens_revoked(is_revoked: bool) -> None:
    scene = Scene(MACHINES)
    stolen = scene.centre["lb-2"].content(TOKEN)
    scene.save("snapshot")
    if is_revoked:
        revoke(scene)
        scene.fleet("up")
    scene.restore()
    scene.centre["lb-2"].write(TOKEN, stolen, 0o600)
    assert has_access(scene, "lb-1") and has_access(scene, "lb-2") != is_revoked and not scene.warnings
