"""The plans that add or remove a control plane: their order, and their effect on the cluster's records."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.components.node.leave import DeleteNode, MoveEndpoint
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Drift, Ok, View
from kubeboot.engine.undo import RemovePath
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import sealed
from kubeboot.plans import join, leave
from tests.fakes import cluster as clusters
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

NODE = NodeSettings("cp-2", "192.0.2.12", "control_plane")
OTHERS = (("192.0.2.11", 6443), ("192.0.2.13", 6443))
CA = tls.authority().certificate


def facts(endpoint: str) -> tuple[ClusterSpec, ClusterFacts]:
    spec = ClusterSpec(control_plane_endpoint=endpoint)
    config = yaml_text.dump({"kind": "KubeletConfiguration"})
    return spec, ClusterFacts(CA, spec, config, OTHERS, "v1.37.3")


def joining(endpoint: str = "192.0.2.11:8443") -> Plan:
    spec, cluster = facts(endpoint)
    given = dict.fromkeys(sealed.FILES.values(), b"x")
    return join.plan_control_plane(spec, NODE, FakeSource(), cluster, given, has_api_server=False)


def before(plan: Plan, step: str) -> set[str]:
    """Return the ids of all direct and transitive predecessors of a step."""
    edges, found, ahead = (
        engine_plan.predecessors(plan),
        set(),
        [n for n in engine_plan.predecessors(plan) if n[1] == step],
    )
    while ahead:
        for n in edges[ahead.pop()] - found:
            found.add(n)
            ahead.append(n)
    return {name for _, name in found}


def test_the_etcd_learner_is_added_after_the_preparation_and_before_the_api_server_starts() -> None:
    plan = joining()
    told = before(plan, "etcd/learner")
    assert {
        "images/etcd",
        "runtime/service",
        "pki/etcd-peer",
        "kubelet/binary",
        "load-balancer/servers",
    } <= told
    assert "kubelet/service" not in told
    assert {"etcd/learner", "etcd/manifest", "etcd/promoted", "kubelet/service"} <= before(
        plan, "control-plane/kube-apiserver"
    )
    assert "control-plane/ready" in before(plan, "control-plane/kube-scheduler")
    assert "etcd/serves" not in before(plan, "control-plane/kube-apiserver")


def test_the_node_waits_for_its_pod_images_but_etcd_does_not() -> None:
    """The kubelet registers the Node as soon as haproxy can forward to the other API servers."""
    plan = joining()
    images = {"images/kube-proxy", "images/flannel", "images/coredns"}
    assert images <= before(plan, "load-balancer/manifest")
    assert not images & before(plan, "kubelet/service")
    assert "load-balancer/manifest" not in before(plan, "etcd/promoted")


def test_an_additional_control_plane_has_no_super_admin_and_creates_no_cluster_objects() -> None:
    steps = {step.id for step in joining().steps}
    assert "kubeconfig/admin" in steps and "kubeconfig/super-admin" not in steps
    made = {s for s in steps if s.split("/")[0] in ("cluster", "network", "proxy", "dns", "token")}
    assert made == {"dns/spread"}


@pytest.mark.parametrize(
    ("endpoint", "used"),
    [
        ("192.0.2.11:8443", "192.0.2.12:8443"),
        ("192.0.2.13:443", "192.0.2.12:443"),
        ("k8s.example.org:8443", "k8s.example.org:8443"),
        ("192.0.2.100:8443", "192.0.2.100:8443"),
    ],
)
def test_administrators_do_not_depend_on_another_control_plane(endpoint: str, used: str) -> None:
    spec, cluster = facts(endpoint)
    assert join.control_plane_endpoint(spec, NODE, cluster) == used


def test_administrators_do_not_depend_on_an_unavailable_control_plane() -> None:
    spec, cluster = facts("192.0.2.19:8443")
    dead = dataclasses.replace(cluster, unavailable=frozenset({"192.0.2.19"}))
    assert join.control_plane_endpoint(spec, NODE, dead) == "192.0.2.12:8443"


def test_an_unavailable_control_plane_is_identified_from_its_node() -> None:
    peers = [
        kube_cluster.NodeInfo(name, addresses=(f"192.0.2.1{number}",), control_plane=name.startswith("cp"))
        for number, name in enumerate(("cp-1", "cp-2", "worker-1"), 1)
    ]
    cluster = ClusterFacts(CA, ClusterSpec(), "", (("192.0.2.12", 6443),), "v1.37.3")
    assert kube_cluster.with_unavailable(cluster, peers).unavailable == {"192.0.2.11"}


def test_haproxy_lists_every_control_plane_once_including_the_new_one() -> None:
    spec, cluster = facts("192.0.2.11:8443")
    again = ClusterFacts(CA, spec, "", (*OTHERS, ("192.0.2.12", 6443)), "v1.37.3")
    for known in (cluster, again):
        found = join.control_plane_backends(spec, NODE, known)
        assert sorted(address for _, address, _ in found) == ["192.0.2.11", "192.0.2.12", "192.0.2.13"]
        assert found[0][0] == "cp-2"


UNDO = (("a/b", RemovePath("/etc/a")),)
CP_2 = MachineIdentity("cp-2", addresses=("192.0.2.12",))
LEAVE = leave.leave_steps("leave", leave.LeavingMachine("cp-2", CP_2, "192.0.2.11", CA))


def test_reset_undoes_nothing_before_the_machine_has_left_etcd() -> None:
    requires = engine_plan.required_steps(leave.plan_reset("cp-2", reset_scope.ResetScope(UNDO), leave=LEAVE))
    ours = [n for n in requires if n[0] == "cp-2"]
    assert ours and all(("@cluster", "leave/etcd") in requires[n] for n in ours)


def test_the_node_is_deleted_once_the_api_responds_after_the_etcd_member_is_removed() -> None:
    def nobody() -> Api:
        raise errors.Unreachable("nobody answers")

    settled = LEAVE[0].settle
    assert settled is not None and LEAVE[1].requires == {"leave/etcd"}
    assert LEAVE[3].requires == {"leave/endpoint", "leave/servers"} and LEAVE[3].id == "leave/node"
    assert settled.unmet_reason(View(FakeHost(), LazyApi(nobody)), Values()) == "nobody answers"
    assert settled.unmet_reason(View(FakeHost(), FakeApi()), Values()) is None


def test_a_forced_reset_tries_to_leave_etcd_first_but_does_not_require_success() -> None:
    plan = leave.plan_reset("cp-2", reset_scope.ResetScope(UNDO), leave=LEAVE, force=True)
    requires, order = engine_plan.required_steps(plan), engine_plan.predecessors(plan)
    for n in requires:
        if n[0] == "cp-2":
            assert ("@cluster", "leave/etcd") not in requires[n]
            assert ("@cluster", "leave/etcd") in order[n]


def test_a_worker_reset_has_no_cluster_steps() -> None:
    assert all(step.on == "w-1" for step in leave.plan_reset("w-1", reset_scope.ResetScope(UNDO)).steps)


def api(endpoint: str) -> FakeApi:
    spec = ClusterSpec()
    return FakeApi(
        configmaps.kubeadm_config(spec, endpoint),
        configmaps.kubeboot_config(spec, endpoint),
        configmaps.cluster_info(CA, endpoint),
        clusters.a_node(),
    )


def moving(*gone: str) -> MoveEndpoint:
    return MoveEndpoint(
        id="x/endpoint", title="", on="@cluster", removed=gone, target="192.0.2.12", authority=CA
    )


def test_the_endpoint_is_moved_in_all_configmaps_when_its_machine_is_removed() -> None:
    found = api("192.0.2.11:8443")
    step, do = moving("192.0.2.11"), clusters.on(found)
    assert isinstance(step.check(do.view, Values()), Drift)
    step.apply(do, Values())
    assert step.check(do.view, Values()) == Ok()
    texts = [str(obj["data"]) for obj in found.snapshot().values() if obj["kind"] == "ConfigMap"]
    assert len(texts) == 3
    assert all("192.0.2.12:8443" in text and "192.0.2.11" not in text for text in texts)


@pytest.mark.parametrize("endpoint", ["k8s.example.org:8443", "192.0.2.13:8443"])
def test_an_endpoint_that_is_not_the_removed_machine_is_left_alone(endpoint: str) -> None:
    assert moving("192.0.2.11").check(clusters.on(api(endpoint)).view, Values()) == Ok()


def test_deleting_the_node_is_idempotent() -> None:
    found = api("k8s.example.org:8443")
    step = DeleteNode(id="x/node", title="", on="@cluster", node="cp-1")
    assert isinstance(step.check(clusters.on(found).view, Values()), Drift)
    step.apply(clusters.on(found), Values())
    step.apply(clusters.on(found), Values())
    assert step.check(clusters.on(found).view, Values()) == Ok()
