"""The stages of an upgrade are subsets of the plans of `up`, and together cover those plans completely."""

from __future__ import annotations

import pytest

from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd.stacked_etcd import MANIFEST
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan, predecessors, topological_order
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.pki import sealed
from kubeboot.plans import etcd_plans, up
from kubeboot.plans import upgrade as plans
from tests.fakes.source import FakeSource

SPEC = ClusterSpec(control_plane_endpoint="192.0.2.11:8443")
FACTS = ClusterFacts(b"", SPEC, "kind: KubeletConfiguration\n", (("192.0.2.11", 6443),), "v1.37.3")
SOURCE = FakeSource()
SHARED = dict.fromkeys(sealed.shared_files(False), b"")


def node(role: Role) -> NodeSettings:
    return NodeSettings("m-1", "192.0.2.11", role)


def whole(role: Role) -> Plan:
    if role == "control_plane":
        return etcd_plans.of_member(
            up.plan_control_plane(SPEC, node(role), SOURCE, FACTS, SHARED, lead=True, has_api_server=True)
        )
    return up.plan_worker(SPEC, node(role), SOURCE, FACTS)


def stages(role: Role) -> dict[str, Plan]:
    plan, own = whole(role), node(role)
    machine = {
        "prepare": plans.plan_preparation(plan, own, SOURCE),
        "machine": plans.plan_machine(plan, own, "v1.37.3", 6443),
        "other minor": plans.plan_machine(plan, own, "v1.37.3", 6443, restarts_pods=True),
    }
    if role != "control_plane":
        return machine
    return {
        **machine,
        "control plane": plans.plan_control_plane(plan, own, 6443),
        "clients": plans.plan_clients(plan),
        "clients on the old kubelet": plans.plan_clients_on_old_kubelet(plan, own),
        "objects": plans.plan_cluster_objects(plan),
        "etcd": plans.plan_etcd(plan, own, 6443),
    }


@pytest.mark.parametrize("role", ["control_plane", "worker"])
def test_all_stages_together_cover_the_whole_plan(role: Role) -> None:
    done = {step.id for stage in stages(role).values() for step in stage.steps}
    assert {step.id for step in whole(role).steps} - done == set()


@pytest.mark.parametrize("role", ["control_plane", "worker"])
def test_each_stage_is_a_plan_that_can_run(role: Role) -> None:
    for name, stage in stages(role).items():
        assert stage.steps and stage.command == "upgrade", name
        assert len(topological_order(predecessors(stage))) == len(stage.steps), name


def test_preparing_restarts_nothing() -> None:
    assert {step.impact.value for step in stages("control_plane")["prepare"].steps} == {"none"}


def test_etcd_is_replaced_last_or_with_a_kubelet_that_restarts_it() -> None:
    writes = [name for name, stage in stages("control_plane").items() if MANIFEST in ids(stage)]
    assert writes == ["other minor", "etcd"]


def test_only_the_machine_stages_replace_the_kubelet_binary() -> None:
    touches = [name for name, stage in stages("control_plane").items() if "kubelet/binary" in ids(stage)]
    assert touches == ["machine", "other minor"]


def test_the_api_server_is_stopped_while_etcd_restarts() -> None:
    stage = stages("control_plane")["etcd"]
    order = [step_id for _, step_id in topological_order(predecessors(stage))]
    wanted = (
        "upgrade/leader",
        "upgrade/api-server-stopped",
        MANIFEST,
        "upgrade/etcd",
        "upgrade/api-server-resumed",
    )
    assert sorted(wanted, key=order.index) == list(wanted)


def test_etcd_leadership_is_moved_before_a_kubelet_restarts_etcd() -> None:
    stage = stages("control_plane")["other minor"]
    order = [step_id for _, step_id in topological_order(predecessors(stage))]
    wanted = (
        "upgrade/leader",
        "upgrade/api-server-stopped",
        "upgrade/pods-ended",
        "kubelet/binary",
        "upgrade/etcd",
    )
    assert sorted(wanted, key=order.index) == list(wanted)
    assert "upgrade/leader" not in {
        *ids(stages("control_plane")["machine"]),
        *ids(stages("worker")["other minor"]),
    }


def test_static_pods_are_replaced_while_the_kubelet_is_stopped() -> None:
    stage = stages("control_plane")["other minor"]
    order = [step_id for _, step_id in topological_order(predecessors(stage))]
    for replaced in (MANIFEST, "control-plane/kube-scheduler"):
        wanted = (
            "upgrade/api-server-ended",
            "upgrade/pods-ended",
            replaced,
            "kubelet/service",
            "upgrade/etcd",
            "upgrade/api-server-resumed",
        )
        assert sorted(wanted, key=order.index) == list(wanted)


@pytest.mark.parametrize("role", ["control_plane", "worker"])
@pytest.mark.parametrize("name", ["machine", "other minor"])
def test_the_new_kubelet_starts_after_all_manifests_are_written(role: Role, name: str) -> None:
    stage = stages(role)[name]
    manifests = {(step.on, step.id) for step in stage.steps if isinstance(step, EnsureStaticPod)}
    assert manifests and manifests <= predecessors(stage)["m-1", "kubelet/service"]


def test_no_stage_queries_etcd_while_its_only_member_is_down() -> None:
    for name, stage in stages("control_plane").items():
        assert {"etcd/turn", "etcd/learner", "etcd/started", "etcd/serves"} & ids(stage) == set(), name


def test_a_stopped_kubelet_is_started_again_after_any_failure() -> None:
    steps = {step.id: step for step in stages("control_plane")["other minor"].steps}
    kubelet, api_server = steps["upgrade/kubelet"], steps["upgrade/api-server-resumed"]
    assert (kubelet.requires, kubelet.after) == (frozenset(), {"kubelet/service"})
    assert not api_server.requires and kubelet.id in api_server.after


def test_a_client_gets_its_kubeconfig_with_its_pod() -> None:
    plan, own = whole("control_plane"), node("control_plane")
    alone = ids(plans.plan_control_plane(plan, own, 6443, has_clients=False))
    for stage in (alone, ids(stages("control_plane")["other minor"]), ids(plans.plan_clients(plan))):
        assert ("control-plane/kube-scheduler" in stage) is ("kubeconfig/scheduler" in stage)


def test_the_certificate_approver_is_installed_in_the_control_plane_stage() -> None:
    """A cluster created by an earlier kubeboot gets its approver before the first worker is upgraded."""
    assert "approver/service" in ids(stages("control_plane")["control plane"])


def test_a_stage_that_may_restart_haproxy_waits_until_haproxy_is_ready() -> None:
    """admin.conf connects through haproxy, and kubectl must work as soon as the command finishes."""
    for name, stage in stages("control_plane").items():
        assert ("load-balancer/manifest" in ids(stage)) is ("load-balancer/ready" in ids(stage)), name


def ids(plan: Plan) -> set[str]:
    return {step.id for step in plan.steps}
