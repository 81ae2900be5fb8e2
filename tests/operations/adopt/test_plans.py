"""The stages of an adoption, and its rollback."""

from __future__ import annotations

import pytest

from kubeboot.config.node import Role
from kubeboot.engine.plan import predecessors, topological_order
from kubeboot.engine.undo import RemovePath
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.adopt import plans
from kubeboot.operations.adopt.steps import adopted_objects
from kubeboot.steps import restarts
from tests.fakes import cluster
from tests.fakes.api import FakeApi
from tests.plans.test_upgrade import SPEC, node, whole


def test_a_failure_restores_kubeconfigs_together_with_their_pods() -> None:
    plan = plans.AdoptedMachine(whole("control_plane"), node("control_plane"), SPEC).replace_pods()
    restored = {step.id for step in plan.steps if step.configures}
    assert restored >= {
        "kubeconfig/scheduler",
        "control-plane/kube-scheduler",
        "kubeconfig/controller-manager",
    }


def test_a_failure_restores_the_previous_kubelet_with_its_kubeconfig() -> None:
    plan = plans.AdoptedMachine(whole("worker"), node("worker"), SPEC).replace_kubelet()
    assert {step.id for step in plan.steps if step.configures} >= {"kubelet/unit", "kubeconfig/kubelet"}


def test_a_kubeadm_manifest_without_an_inputs_digest_is_accepted() -> None:
    assert restarts.manifest_inputs(b"metadata: {name: kube-scheduler}") is None


@pytest.mark.parametrize("role", ["control_plane", "worker"])
@pytest.mark.parametrize(
    ("changed", "restarted"),
    [
        (("runtime/kept",), []),
        (("runtime/kept", "kubelet/unit"), ["adopt/kubelet"]),
        (("runtime/unit", "kubelet/unit"), ["adopt/containerd", "adopt/kubelet"]),
    ],
)
def test_the_rollback_restarts_only_what_was_replaced(
    role: Role, changed: tuple[str, ...], restarted: list[str]
) -> None:
    undo_list = tuple((step, RemovePath(f"/etc/{step}")) for step in changed)
    plan = plans.plan_return("m-1", node(role), 6443, undo_list)
    order = [step for _, step in topological_order(predecessors(plan))]
    assert [step for step in order if step in ("adopt/containerd", "adopt/kubelet")] == restarted
    assert ("adopt/api-server-stopped" in order) is (role == "control_plane" and bool(restarted))
    assert order[-1] == "adopt/journal"


def test_the_original_cluster_info_is_saved_for_the_rollback() -> None:
    meta = {"name": "cluster-info", "namespace": "kube-public"}
    data = {"kubeconfig": "server: https://192.0.2.11:6443", "jws-kubeconfig-abcdef": "by a controller"}
    api = FakeApi({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": data})
    cluster.run(plans.plan_record("m-1", whole("control_plane"), Adoption()).steps[:1], api)
    former = adopted_objects.read_former(api)
    assert former and [each["data"] for each in former.existing] == [{"kubeconfig": data["kubeconfig"]}]
