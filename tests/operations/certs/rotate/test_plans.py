"""The stages of a key rotation: static pods match those of `up`, and restart after the files are written."""

from __future__ import annotations

import pytest

from kubeboot.components.rotation import rotation_steps
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan, predecessors, topological_order
from kubeboot.operations.certs.rotate.plans import rotation as plans
from tests.plans.test_upgrade import node, whole

PAIRS = {
    name: rotation_steps.Pairs(*(rotation_steps.new_pair(name, ClusterSpec()) for _ in range(2)))
    for name in rotation_steps.SUBJECTS
}


def order(plan: Plan) -> list[str]:
    found = [step_id for _, step_id in topological_order(predecessors(plan))]
    assert len(found) == len(plan.steps) and plan.command == "rotate-ca"
    return found


@pytest.mark.parametrize("subject", ["sa", "encryption"])
def test_a_controller_manager_gets_its_tokens_from_the_new_api_server(subject: str) -> None:
    use = PAIRS[subject].use(new=True, both=True)
    made = plans.plan_use(whole("control_plane"), node("control_plane"), ClusterSpec(), subject, use)
    wanted = [plans.INSTALL, "control-plane/kube-apiserver", "control-plane/ready", plans.CONTROLLER_MANAGER]
    assert [step for step in order(made) if step in wanted] == wanted


def test_switching_the_front_proxy_ca_restarts_nothing() -> None:
    use = PAIRS["front-proxy-ca"].use(new=True, both=True)
    made = plans.plan_use(whole("control_plane"), node("control_plane"), ClusterSpec(), "front-proxy-ca", use)
    assert order(made) == [plans.INSTALL, "pki/front-proxy-client"]


def test_every_machine_has_a_plan_for_its_tokens() -> None:
    for role in ("control_plane", "worker", "load_balancer"):
        assert len(order(plans.plan_tokens(node(role), ClusterSpec(), "k"))) == 1  # type: ignore[arg-type]
