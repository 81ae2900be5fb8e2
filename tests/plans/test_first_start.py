"""The first start of a cluster runs its steps in a different order, with the same result."""

from __future__ import annotations

import pytest

from kubeboot.components.control_plane import control_plane_pods
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import View
from kubeboot.engine.values import Values
from kubeboot.plans import first_start, init
from tests.fakes import commands
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.plans.test_init import NODE, above


@pytest.fixture(scope="module")
def usual() -> Plan:
    return init.plan(ClusterSpec(), NODE, FakeSource(), ())


@pytest.fixture(scope="module")
def plan(usual: Plan) -> Plan:
    return first_start.reorder(usual)


@pytest.mark.parametrize("step", ["dns/configmap-coredns", "network/clusterrolebinding-flannel"])
def test_objects_that_are_only_stored_do_not_wait_for_api_server_readiness(plan: Plan, step: str) -> None:
    assert above(plan, step) & {first_start.SERVING, control_plane_pods.READY} == {first_start.SERVING}


@pytest.mark.parametrize("step", ["dns/service-kube-dns", "proxy/daemonset-kube-proxy", "node/registered"])
def test_other_steps_wait_for_api_server_readiness(plan: Plan, step: str) -> None:
    assert control_plane_pods.READY in above(plan, step)


def test_the_first_workloads_exist_when_the_controllers_start(plan: Plan) -> None:
    for step in ("proxy/daemonset-kube-proxy", "dns/deployment-coredns"):
        assert "control-plane/kube-controller-manager" not in above(plan, step)
    assert "network/pod-cidr" in above(plan, "network/daemonset-kube-flannel-ds")


def test_waits_for_workload_pods_require_the_controller_manager(plan: Plan) -> None:
    for wait in ("proxy/ready", "dns/answers"):
        assert "control-plane/kube-controller-manager" in above(plan, wait)


def test_non_urgent_units_start_after_the_dns_check_even_if_it_fails(plan: Plan) -> None:
    for step in ("approver/service", "snapshots/timer"):
        assert (NODE.name, "dns/answers") in engine_plan.predecessors(plan)[NODE.name, step]
        assert "dns/answers" not in above(plan, step)


@pytest.mark.parametrize("skipped", ["control-plane/ready", "dns"])
def test_a_plan_without_the_waits_keeps_its_order(usual: Plan, skipped: str) -> None:
    part = usual.without([skipped])
    assert first_start.reorder(part) is part


def test_the_usual_plan_finds_nothing_left_to_do() -> None:
    world = commands.a_machine()
    assert commands.go(first_start.reorder(commands.init_plan(world)), world).failures == ()
    assert commands.go(commands.init_plan(world), world).changed == 0


class Starting(FakeApi):
    def readiness_problem(self) -> str | None:
        return "poststarthook/rbac/bootstrap-roles failed"


def test_an_api_server_serves_once_it_has_its_namespaces() -> None:
    api, serves = Starting(), control_plane_pods.ApiServerServes("cp-1")
    api.delete("v1", "Namespace", "kube-system")
    view = View(FakeHost("cp-1"), api)
    assert serves.unmet_reason(view, Values()) == api.readiness_problem()
    api.put({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}})
    assert serves.unmet_reason(view, Values()) is None
