"""A control plane that joined can be removed and admitted again, and can restore RBAC objects."""

from __future__ import annotations

import pytest

from kubeboot.fleet.discovery.machine_state import SUPER_ADMIN
from kubeboot.kube.bootstrap import rbac, removed_nodes
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import init

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2)]


def test_a_removed_control_plane_joins_again(lab: Lab, cp: Machine) -> None:
    join_command = init(cp)[1]
    lab["cp-2"].run(*join_command)
    cp.run("kubeboot", "node", "remove", "cp-2", "--force")
    assert f"{removed_nodes.PREFIX}cp-2" in kubectl(cp, "get", "validatingadmissionpolicies")
    lab["cp-2"].run("kubeboot", "reset", "--force")
    lab["cp-2"].run(*join_command)
    assert removed_nodes.PREFIX not in kubectl(cp, "get", "validatingadmissionpolicies")


def test_init_on_a_joined_control_plane_restores_every_cluster_role_binding(lab: Lab) -> None:
    joined, bindings = lab["cp-2"], ("get", "clusterrolebindings", "-o", "name")
    before = {name for name in kubectl(joined, *bindings).split() if removed_nodes.PREFIX not in name}
    lab["cp-1"].run(
        "kubectl", "--kubeconfig", SUPER_ADMIN, "delete", "clusterrolebindings", "--all", "--wait=false"
    )
    assert f"{rbac.ADMINISTRATORS} is restored" in joined.run("kubeboot", "init").err
    assert set(kubectl(joined, *bindings).split()) == before
    await_health(joined, seconds=90)
    joined.run("test", "!", "-e", SUPER_ADMIN)
