"""Draining an in-memory machine: which pods are evicted, what blocks that, and failure of the machine."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.components.node.drain import Cordon, DeletePods, Drain
from kubeboot.engine.execute import RunContext, execute_step
from kubeboot.engine.journal import Journal
from kubeboot.engine.step import Drift, Ok, Step
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.plans import leave
from tests.fakes import cluster as clusters
from tests.fakes import pauses
from tests.fakes.api import Change, FakeApi
from tests.fakes.host import FakeHost
from tests.preflight.cluster import owned_by

pytestmark = pytest.mark.sim

BUDGET = "Cannot evict pod as it would violate the pod's disruption budget. The budget web needs 2 pods"
STRANDED = "no other Node can take the pods that cp-1 runs for ReplicaSet here/web"
OF_SET = {"ownerReferences": [owned_by("ReplicaSet", "web")]}
OF_DAEMON = {"ownerReferences": [owned_by("DaemonSet", "proxy")]}
MIRROR = {"annotations": {"kubernetes.io/config.mirror": "x"}}


@pytest.fixture(autouse=True)
def clock() -> Iterator[pauses.Pauses]:
    with pauses.skipped() as made:
        yield made


def pod(name: str, node: str = "cp-1", phase: str = "Running", **meta: Any) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "here", **meta},
        "spec": {"nodeName": node},
        "status": {"phase": phase},
    }


def on(step: type[Step], **more: Any) -> Any:
    return step(id="remove/x", title="", on="@cluster", node="cp-1", **more)  # type: ignore[call-arg]


def draining(waited: Callable[[float], None] = lambda _: None, within: float = 10.0) -> Drain:
    pauses.call_in_each(waited)
    made: Drain = on(Drain, within=within)
    return made


def evicted(api: FakeApi) -> list[str]:
    return [change.subject for change in api.changes if change.op == "evict"]


def test_a_new_pod_is_evicted_only_if_the_scheduler_missed_the_cordon() -> None:
    def created(name: str, field: str) -> dict[str, Any]:
        return pod(name, uid=name, managedFields=[{"fieldsV1": {"f:spec": {field: {}}}}], **OF_SET)

    tolerant = created("tolerant", "f:tolerations")
    tolerant["spec"]["tolerations"] = [{"operator": "Exists"}]
    arriving = [created("late", "f:containers"), created("pinned", "f:nodeName"), tolerant]
    api = FakeApi(clusters.a_node(), pod("web", uid="web", **OF_SET))

    def arrive(_: float) -> None:
        while arriving:
            api.put(arriving.pop())

    draining(arrive).apply(clusters.on(api), Values())
    assert [each["metadata"]["name"] for each in api.list("v1", "Pod")] == ["pinned", "tolerant"]


def test_only_pods_that_can_run_elsewhere_are_evicted() -> None:
    api = FakeApi(
        clusters.a_node(),
        pod("web", **OF_SET),
        pod("proxy", **OF_DAEMON),
        pod("kube-apiserver-cp-1", **MIRROR),
        pod("over", phase="Succeeded"),
        pod("elsewhere", node="cp-2", **OF_SET),
    )
    step, do = draining(), clusters.on(api)
    assert step.check(do.view, Values()) == Drift(
        "evict here/web", "remove", warning=STRANDED, outage=STRANDED
    )
    step.apply(do, Values())
    assert evicted(api) == ["Pod here/web"]
    assert step.check(do.view, Values()) == Ok()


@pytest.mark.parametrize("ignored", ["", "BlockedBudget", "UnmanagedPods", "unmanagedpods", "all"])
def test_a_pod_without_a_controller_is_evicted_only_on_request(ignored: str) -> None:
    api = FakeApi(clusters.a_node(), pod("app", **OF_SET), pod("lonely"))
    step, do = on(Drain, within=10.0, ignored=frozenset({ignored})), clusters.on(api)
    on(Cordon).apply(do, Values())
    if ignored in ("", "BlockedBudget"):
        with pytest.raises(errors.PreflightFailed, match="here/lonely"):
            step.apply(do, Values())
        assert not evicted(api) and not api.list("v1", "Node")[0]["spec"].get("unschedulable")
    else:
        step.apply(do, Values())
        assert evicted(api) == ["Pod here/app", "Pod here/lonely"]


@pytest.mark.parametrize(
    "meta",
    [{"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "cp-1"}]},
     {"labels": {"app.kubernetes.io/name": "kubeboot-verify"}}],
)  # fmt: skip
def test_a_test_pod_that_kubeboot_has_left_stops_no_drain(meta: dict[str, Any]) -> None:
    api = FakeApi(clusters.a_node(), pod("probe", **meta))
    draining().apply(clusters.on(api), Values())
    assert evicted(api) == ["Pod here/probe"]


def test_the_drain_waits_for_a_disruption_budget() -> None:
    api = FakeApi(clusters.a_node(), pod("web", **OF_SET))
    api.protected["here/web"] = BUDGET
    draining(lambda _: api.protected.clear()).apply(clusters.on(api), Values())
    assert evicted(api) == ["Pod here/web"]


def test_a_drain_timeout_shows_the_apis_reason_for_refusing_the_eviction() -> None:
    api = FakeApi(clusters.a_node(), pod("web", **OF_SET))
    api.protected["here/web"] = BUDGET
    with pytest.raises(errors.TimedOut) as caught:
        draining().apply(clusters.on(api), Values())
    assert caught.value.reason == "KB_DRAIN"
    assert caught.value.output == f"here/web: {BUDGET}"
    assert "cp-1 is not drained after 10s: here/web" in caught.value.message


@pytest.mark.parametrize(("owner", "offers_force"), [("ReplicaSet", True), ("Cluster", False)])
def test_a_timeout_offers_no_way_around_an_operator(owner: str, offers_force: bool) -> None:
    api = FakeApi(clusters.a_node(), pod("web", ownerReferences=[owned_by(owner)]))
    api.protected["here/web"] = BUDGET
    with pytest.raises(errors.TimedOut) as caught:
        draining().apply(clusters.on(api), Values())
    hint = str(caught.value.hint)
    assert "--drain-timeout" in hint and ("--force" in hint) is offers_force


def test_a_pod_that_does_not_terminate_is_evicted_once_and_reported() -> None:
    api = FakeApi(clusters.a_node(), pod("web", **OF_SET))
    api.ending = True
    with pytest.raises(errors.TimedOut) as caught:
        draining().apply(clusters.on(api), Values())
    assert evicted(api) == ["Pod here/web"]
    assert caught.value.output == "here/web: is still terminating"


def test_the_drain_stops_waiting_when_the_machine_dies() -> None:
    api = FakeApi(clusters.a_node(), pod("web", **OF_SET))
    api.ending = True
    step = draining(lambda _: api.put(clusters.a_node(ready="Unknown")) and None)
    step.apply(clusters.on(api), Values())
    assert step.check(clusters.on(api).view, Values()) == Ok()


@pytest.mark.parametrize("step", [on(Cordon), on(Drain, within=10.0)])
def test_a_dead_machine_is_neither_cordoned_nor_drained(step: Step) -> None:
    api = FakeApi(clusters.a_node(ready="Unknown"), pod("web", **OF_SET))
    assert step.check(clusters.on(api).view, Values()) == Ok()


def test_the_cordon_step_converges() -> None:
    api = FakeApi(clusters.a_node())
    step, do = on(Cordon), clusters.on(api)
    assert isinstance(step.check(do.view, Values()), Drift)
    step.apply(do, Values())
    assert step.check(do.view, Values()) == Ok()


def test_a_not_ready_node_whose_kubelet_still_reports_is_drained_normally() -> None:
    api = FakeApi(clusters.a_node(ready="False"), pod("web", **OF_SET))
    assert isinstance(on(Cordon).check(clusters.on(api).view, Values()), Drift)
    draining().apply(clusters.on(api), Values())
    assert evicted(api) == ["Pod here/web"]


def test_the_check_warns_about_the_loss_of_empty_dir_data() -> None:
    web = pod("web", **OF_SET)
    web["spec"]["volumes"] = [{"name": "cache", "emptyDir": {}}]
    found = draining().check(clusters.on(FakeApi(clusters.a_node(), web)).view, Values())
    assert found == Drift(
        "evict here/web; these lose the data in their emptyDir volumes: here/web",
        "remove",
        warning=STRANDED,
        outage=STRANDED,
    )


def budget(name: str) -> dict[str, Any]:
    meta = {"name": name, "namespace": "here"}
    spec = {"selector": {"matchLabels": {"app": "web"}}}
    return {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": meta, "spec": spec}


class Refusing(FakeApi):
    """An API server that refuses every eviction."""

    def evict(self, name: str, namespace: str, uid: str = "") -> str | None:
        raise ApiError("the API server says: this pod has more than one PodDisruptionBudget", status=500)


def test_the_error_names_both_disruption_budgets_that_match_a_pod() -> None:
    api = Refusing(
        clusters.a_node(), pod("web", labels={"app": "web"}, **OF_SET), budget("web"), budget("all")
    )
    with pytest.raises(errors.KubebootError) as caught:
        draining().apply(clusters.on(api), Values())
    assert caught.value.message == (
        "here/web cannot be evicted: it matches the PodDisruptionBudgets all and web, but only one is allowed"
    )
    assert "kubectl -n here delete pdb web" in str(caught.value.hint) and caught.value.reason == "KB_DRAIN"


def test_a_permanent_eviction_failure_is_reported_with_the_apis_message() -> None:
    """This occurs with a kubelet's credentials, which cannot read PodDisruptionBudgets."""

    class Private(Refusing):
        def list(self, api_version: str, kind: str, *more: Any, **fields: Any) -> Any:
            if kind == "PodDisruptionBudget":
                raise ApiAccessDenied("forbidden", status=403)
            return super().list(api_version, kind, *more, **fields)

    api = Private(clusters.a_node(), pod("web", **OF_SET))
    with pytest.raises(errors.KubebootError, match=r"here/web cannot be evicted: .* more than one") as caught:
        draining().apply(clusters.on(api), Values())
    assert caught.value.reason == "KB_DRAIN" and "kubectl -n here describe pod,pdb" in str(caught.value.hint)


@pytest.mark.parametrize("own", [True, False])
def test_a_failed_drain_removes_only_its_own_cordon(own: bool) -> None:
    api = Refusing(clusters.a_node(), pod("web", **OF_SET))
    if not own:
        api.patch_merge("v1", "Node", "cp-1", {"spec": {"unschedulable": True}})
    if isinstance(on(Cordon).check(clusters.on(api).view, Values()), Drift):
        on(Cordon).apply(clusters.on(api), Values())
    with pytest.raises(errors.KubebootError):
        draining().apply(clusters.on(api), Values())
    node = api.get("v1", "Node", "cp-1")
    assert node is not None and bool(node["spec"].get("unschedulable")) is not own


def test_pods_scheduled_after_the_drain_started_are_not_evicted() -> None:
    """A pod that tolerates all taints is rescheduled to the cordoned Node, which is the emptiest."""
    api = FakeApi(clusters.a_node(), pod("operator-1", **OF_SET))

    def replace(api: FakeApi, op: str, gone: dict[str, Any]) -> None:
        number = int(gone["metadata"]["name"].partition("-")[2])
        api.put(pod(f"operator-{number + 1}", **OF_SET))

    api.reactions.append(replace)
    run = RunContext(Values(), lambda _: None, threading.Event())
    execute_step(draining(), clusters.on(api), Journal(FakeHost()), run)
    assert evicted(api) == ["Pod here/operator-1"]


def test_the_drain_waits_for_a_pods_termination_grace_period() -> None:
    """A database may need longer than the time allowed for disruption budgets."""
    database = pod("db", **OF_SET)
    database["spec"]["terminationGracePeriodSeconds"] = 600
    api = FakeApi(clusters.a_node(), database)
    api.ending = True
    found = draining().check(clusters.on(api).view, Values())
    assert isinstance(found, Drift) and found.summary.endswith("; these may take 600 s to terminate: here/db")
    waited: list[float] = []

    def pause(seconds: float) -> None:
        waited.append(seconds)
        if len(waited) == 250:
            api.delete("v1", "Pod", "db", "here")

    draining(pause).apply(clusters.on(api), Values())
    assert len(waited) == 250


def test_the_drain_times_out_for_a_pod_that_outlives_its_grace_period() -> None:
    api = FakeApi(clusters.a_node(), pod("web", **OF_SET))
    api.ending = True
    with pytest.raises(errors.TimedOut, match=r"cp-1 is not drained after 6\ds"):
        draining().apply(clusters.on(api), Values())


def test_the_error_names_the_finalizers_of_a_terminating_pod() -> None:
    api = FakeApi(clusters.a_node(), pod("web", finalizers=["example.org/backup"], **OF_SET))
    api.ending = True
    with pytest.raises(errors.TimedOut) as caught:
        draining().apply(clusters.on(api), Values())
    assert (
        caught.value.output == "here/web: is still terminating, waiting for the finalizers example.org/backup"
    )


def test_a_pod_that_only_its_finalizers_keep_counts_as_deleted() -> None:
    """For example, the Job controller first counts a pod, a second or more after its deletion."""

    class Finalized(FakeApi):
        def delete(self, api_version: str, kind: str, name: str, namespace: str | None = None,
                   *, now: bool = False, uid: str = "") -> bool:  # fmt: skip
            meta = self.objects[api_version, kind, namespace or "", name]["metadata"]
            meta |= {"deletionTimestamp": "2026-11-20T00:00:00Z", "deletionGracePeriodSeconds": 0}
            return now

    api = Finalized(pod("job", finalizers=["batch.kubernetes.io/job-tracking"]))
    step, do = on(DeletePods), clusters.on(api)
    assert isinstance(step.check(do.view, Values()), Drift)
    step.apply(do, Values())
    assert step.check(do.view, Values()) == Ok()


def test_a_pod_in_its_grace_period_is_still_force_deleted() -> None:
    late = {"deletionTimestamp": "2026-11-20T00:00:00Z", "deletionGracePeriodSeconds": 30}
    assert isinstance(on(DeletePods).check(clusters.on(FakeApi(pod("web", **late))).view, Values()), Drift)


def test_the_remaining_pods_of_the_node_are_force_deleted() -> None:
    api = FakeApi(pod("proxy", **OF_DAEMON), pod("elsewhere", node="cp-2"))
    step, do = on(DeletePods), clusters.on(api)
    assert isinstance(step.check(do.view, Values()), Drift)
    step.apply(do, Values())
    assert api.changes == [Change("delete now", "Pod here/proxy")]
    assert step.check(do.view, Values()) == Ok()


def test_a_forced_removal_skips_the_cordon_drain_and_volume_steps() -> None:
    going = leave.LeavingMachine("cp-1", MachineIdentity("cp-1"), "192.0.2.12", b"")
    forced = {s.id for s in leave.plan_removal("cp-2", going, None).steps}
    asked = {s.id for s in leave.plan_removal("cp-2", going, leave.Draining(300.0)).steps}
    checks = {leave.LOCAL_VOLUMES, "remove/workloads"}
    assert asked - forced == {*checks, "remove/cordon", "remove/drain", "remove/volumes"}
