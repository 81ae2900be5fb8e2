"""`os upgrade` and `os reboot` with their real steps on in-memory machines; waits for servers succeed."""

from __future__ import annotations

import dataclasses
import random
from typing import Any
from unittest import mock

import pytest

from kubeboot import errors
from kubeboot.actions.health import status
from kubeboot.cli.commands import status as status_command
from kubeboot.components.control_plane import api_server_pause
from kubeboot.config.spec import Etcd, ExternalEtcd
from kubeboot.engine.events import HostFinished
from kubeboot.engine.step import Drift, Target, View
from kubeboot.engine.values import Values
from kubeboot.fleet.maintenance import apply, container_check, os_update_steps, reboots
from kubeboot.fleet.maintenance.options import MaintenanceOptions
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.results import failure
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.model import Image, Listener, PackageUpdates
from kubeboot.kube.clients.api import ApiError
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import cluster_spec
from kubeboot.kube.records.maintenance_record import Maintenance
from kubeboot.pki import build
from kubeboot.steps import waits
from tests.fleet.scenario import DEDICATED, HEALTH_CHECK, STACKED, Scenario, Work
from tests.preflight.cluster import pod
from tests.preflight.test_evictions import budget

pytestmark = pytest.mark.sim

REBOOT = {"updates_packages": False, "reboot": "always"}
SYSTEMS = (("debian", "apt-get"), ("rhel", "dnf"), ("suse", "zypper"))


class Killed(BaseException):
    """Simulates the kubeboot process being killed."""


class Site(Scenario):
    """Every machine has a kernel update. The run is killed when it has no `steps_left`."""

    def __init__(self, names: tuple[str, ...] = STACKED) -> None:
        super().__init__(names)
        self.steps_left, self.stays_away = 1000, ""
        self.rebooted: list[str] = []
        self.undrained = ""
        for number, host in enumerate(self.hosts.values()):
            family, program = SYSTEMS[number % len(SYSTEMS)]
            host.known_facts = dataclasses.replace(
                host.known_facts, os_ids=(family,), commands=frozenset({program})
            )
            host.outdated = ("kernel",)
        self.api.objects = {key: each for key, each in self.api.objects.items() if each["kind"] != "Pod"}

    def maintain(self, *limit: str, confirms: bool = True, **options: Any) -> Any:
        fleet = dataclasses.replace(self.options(), limit=limit)
        chosen = MaintenanceOptions(fleet, max_unavailable="2", reboot_seconds=0, **options)
        with (
            mock.patch.object(reboots, "INTERVAL", 0),
            mock.patch.object(api_server_pause, "static_pod_pids", lambda *_: ()),
        ):
            return self.call(apply.apply, chosen, lambda plan: confirms)

    def preview(self, *limit: str, **options: Any) -> Any:
        fleet = dataclasses.replace(self.options(), limit=limit)
        return self.call(apply.preview, MaintenanceOptions(fleet, **options))

    def findings(self, *limit: str, **options: Any) -> dict[str, str]:
        return {each.name: each.message for each in self.preview(*limit, **options).findings}

    def _run(self, task: Task, stage: str) -> HostFinished:
        self._append(Work(task.name, stage, task.plan))
        host = self.hosts[task.name]
        target = Target(host, self.api, self.etcd)
        for step in task.plan.steps:
            self.steps_left -= 1
            if self.steps_left < 0:
                raise Killed
            if isinstance(step, waits.Await) or not isinstance(step.check(target.view, Values()), Drift):
                continue
            if step.id == "os/reboot" or (
                step.id == "os/packages" and host.outdated and task.name != self.undrained
            ):
                assert task.name in self.cordoned or task.name.startswith(("e-", "lb-"))
            try:
                step.apply(target, Values())
            except errors.KubebootError as error:
                return failure(task.name, error)
            if step.id == "os/reboot":
                assert host.stat(api_server_pause.PARKED) is None
                self.rebooted.append(task.name)
                host.unreachable = task.name == self.stays_away
        return HostFinished(task.name, "changed", changed=1)

    @property
    def cordoned(self) -> set[str]:
        return {
            node["metadata"]["name"]
            for node in self.api.list("v1", "Node")
            if node["spec"].get("unschedulable")
        }

    def status(self) -> str:
        with self._stand_ins():
            return status_command._text(status.read_status(self.hosts["cp-1"], self.api, build.utc_now()))


def test_a_canary_comes_first_and_the_leader_last_with_health_checks_between() -> None:
    site = Site()
    assert not site.maintain().failed
    turns = [
        "?"
        if entry == HEALTH_CHECK
        else "+".join(work.machine for work in entry if work.stage == "rebooting")
        for entry in site.log
        if entry == HEALTH_CHECK or not isinstance(entry, str)
    ]
    assert "".join(turns) == "?w-1?w-2+w-3??cp-2??cp-1"
    assert site.etcd.changes == ["move the leader to cp-2"] and not site.cordoned
    site.log.clear()
    assert site.maintain().clean and site.work == []


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.chaos) for n in range(4, 200))]
)
def test_a_run_that_is_killed_anywhere_reboots_each_machine_once(seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311 - repeatable
    site, options = Site(DEDICATED if seed % 4 == 3 else STACKED), REBOOT if seed % 2 else {}
    own = {draw.choice(("cp-1", "w-1"))}
    site.api.patch_merge("v1", "Node", *own, {"spec": {"unschedulable": True}})
    for _ in range(20):
        site.steps_left = draw.randint(0, 25)
        try:
            assert not site.maintain(**options).failed
            break
        except Killed:
            assert len(site.cordoned - own) <= 2
    record = Maintenance.read(site.api)
    assert record and record.finished
    assert sorted(site.rebooted) == sorted(site.names) and site.cordoned == own


def test_a_machine_that_does_not_return_from_a_reboot_stops_this_run_and_the_next() -> None:
    site = Site()
    site.stays_away = "w-1"
    (lost,) = (host for host in site.maintain(**REBOOT).hosts if host.state == "failed")
    assert (lost.host, lost.reason) == ("w-1", "KB_REBOOT") and "does not answer" in lost.message
    with pytest.raises(errors.TimedOut, match="w-1 has not come back"):
        site.maintain(**REBOOT)
    assert site.rebooted == ["w-1"] and site.cordoned == {"w-1"}
    assert "with `kubeboot os reboot` and the same inventory" in site.status()
    assert not site.maintain("w-2", **REBOOT).failed and site.cordoned == {"w-1"}
    site.hosts["w-1"].unreachable = False
    assert not site.maintain(**REBOOT).failed and not site.cordoned and site.rebooted.count("w-1") == 1


def test_a_failed_update_of_the_canary_reaches_no_other_machine() -> None:
    site = Site()
    site.hosts["w-1"].fail_at("zypper")
    assert [host.reason for host in site.maintain().hosts if host.state == "failed"] == ["KB_PACKAGES"]
    assert site.cordoned == {"w-1"} and all(host.outdated for host in site.hosts.values())


def test_updates_that_are_left_out_are_reported_and_drain_no_node() -> None:
    site, updates = Site(), PackageUpdates(problem="no mirror", withheld=("runc",), kept_back=("vim",))
    with mock.patch.object(site.hosts["w-1"], "package_updates", return_value=updates):
        assert {"Repository", "ProtectedPackages", "KeptBack"} <= site.findings().keys()
        assert not site.preview("w-1").drained


def test_nothing_changes_if_the_container_runtime_would_be_replaced() -> None:
    site, updates = Site(), PackageUpdates(("containerd",), unprotected=("containerd",))
    with mock.patch.object(site.hosts["w-3"], "package_updates", return_value=updates):
        (failed,) = (host for host in site.maintain().hosts if host.state == "failed")
    assert failed.reason == "KB_PACKAGES" and "would change containerd" in failed.message and site.work == []


@pytest.mark.parametrize("options", [{}, REBOOT])
def test_nothing_changes_if_sshd_would_not_start_again(options: dict[str, Any]) -> None:
    site = Site()
    with (
        mock.patch.object(site.hosts["w-3"], "sshd_problem", return_value="Bad option"),
        pytest.raises(errors.PreflightFailed) as refused,
    ):
        site.maintain(**options)
    assert "SshServer" in f"{refused.value.message}{refused.value.output}" and site.work == []


def test_nothing_changes_without_consent_or_with_an_unreachable_machine() -> None:
    site = Site()
    assert site.maintain(confirms=False).failed
    site.hosts["w-3"].unreachable = True
    assert site.maintain().failed and site.work == []


def test_a_disruption_budget_that_allows_no_eviction_is_found_before_any_change() -> None:
    site, meta = Site(), {"name": "db", "namespace": "default"}
    owned = {**meta, "ownerReferences": [{"kind": "StatefulSet"}]}
    site.api.put({"apiVersion": "v1", "kind": "Pod", "metadata": owned, "spec": {"nodeName": "w-3"}})
    site.api.put(
        {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": meta, "spec": {"selector": {}}}
    )
    with pytest.raises(errors.PreflightFailed) as refused:
        site.maintain()
    assert "BlockedBudget" in f"{refused.value.message}{refused.value.output}" and site.work == []


def test_status_names_the_machines_that_still_need_their_reboot() -> None:
    site = Site()
    site.hosts["w-1"].outdated = ("vim",)
    site.maintain("w-1", "w-2", reboot="never")
    assert [line for line in site.status().splitlines() if "needs a reboot" in line] == [
        "w-2 needs a reboot: the kernel was updated"
    ]
    site.maintain(updates_packages=False)
    assert site.rebooted == ["w-2"] and "needs a reboot" not in site.status()


@pytest.mark.parametrize(("running", "works"), [("earlier", False), ("abc123", True)])
def test_a_pod_status_from_before_the_reboot_does_not_count(running: str, works: bool) -> None:
    site = Site(("cp-1", "w-1"))
    owner = {"kind": "DaemonSet", "name": "kube-proxy"}
    meta = {"name": "proxy", "namespace": "kube-system", "ownerReferences": [owner]}
    state = {
        "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": [{"containerID": "containerd://abc123"}],
    }
    site.api.put(
        {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": "w-1"}, "status": state}
    )
    host, process = site.hosts["w-1"], mock.Mock(cgroup=f"/kubepods.slice/cri-containerd-{running}.scope")
    with site._stand_ins(), mock.patch.object(host, "processes", lambda: (process,)):
        reason = os_update_steps.NodeWorks("w-1").unmet_reason(View(host, site.api), Values())
    assert reason == (None if works else "kube-system/proxy is not Ready")


def with_last_worker(*down: str) -> Site:
    """Return a cluster in which only w-1 can run the two pods that it has."""
    site = Site(("cp-1", "w-1", *down))
    site.undrained = "w-1"
    site.api.patch_merge("v1", "Node", "cp-1", {"spec": {"taints": [{"key": "cp", "effect": "NoSchedule"}]}})
    for name in down:
        site.api.put({**(site.api.get("v1", "Node", name) or {}), "status": {}})
    for name in "ab":
        site.api.put(pod(name))
    return site


@pytest.mark.parametrize(("down", "reboot"), [((), "never"), (("w-2",), "never"), ((), "if-needed")])
def test_the_last_usable_worker_is_not_drained_without_a_reboot(down: tuple[str, ...], reboot: str) -> None:
    site = with_last_worker(*down)
    site.hosts["w-1"].outdated = ("vim",)
    assert not site.maintain("w-1", reboot=reboot).failed
    assert not site.hosts["w-1"].outdated and len(site.api.list("v1", "Pod", "default")) == 2


def test_the_plan_shows_the_outages_of_reboots() -> None:
    site = with_last_worker()
    found = site.findings()
    assert "w-1: default/a, default/b" in found["PodOutage"] and "cp-1 reboots" in found["ApiOutage"]
    plan = site.preview(reboot="never")
    assert (plan.findings, plan.drained) == ((), ("cp-1",)) and "kubernetes (192.0.2.11:" in plan.cluster
    site.api.put(budget(1))
    with pytest.raises(errors.PreflightFailed):
        site.maintain(**REBOOT)
    assert site.work == []


def test_an_abandoned_run_is_reported_and_does_not_swallow_a_new_reboot() -> None:
    site = Site()
    site.stays_away = "w-3"
    assert site.maintain(**REBOOT).failed
    site.hosts["w-3"].unreachable = False
    assert "already rebooted w-1" in site.findings(**REBOOT)["ResumedRun"]
    assert not site.maintain("w-1", **REBOOT).failed and site.rebooted.count("w-1") == 2


@pytest.mark.parametrize("broken", ["", "from the start", "w-2", "cp-2"])
def test_no_reboot_follows_the_loss_of_an_unmanaged_etcd_member(
    broken: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site()
    urls = {"https://192.0.2.12:2379": "cp-2", "https://192.0.2.22:2379": "w-2", "https://c.test:2379": "w-3"}
    spec = cluster_spec(site.api).model_copy(
        update={"etcd": Etcd(external=ExternalEtcd(endpoints=tuple(urls)))}
    )
    site.api.put(configmaps.kubeboot_config(spec, "192.0.2.11:8443"))
    monkeypatch.setattr(site.hosts["w-3"], "listeners", lambda: (Listener("tcp", "::", 2379, 7, "etcd"),))

    def probe(credentials: object, url: str, dialler: object) -> etcd_client.ProbeResult:
        is_down = broken == "from the start" or (urls[url] == broken and broken in site.rebooted)
        return etcd_client.ProbeResult(url, "connection refused" if is_down else "")

    monkeypatch.setattr(etcd_client, "probe_member", probe)
    monkeypatch.setattr(health, "HEALTH_TIMEOUT", 0)
    if broken == "from the start":
        with pytest.raises(errors.PreflightFailed):
            site.maintain(**REBOOT)
        assert site.work == []
        return
    failed = [(host.host, host.reason) for host in site.maintain(**REBOOT).hosts if host.state == "failed"]
    assert failed == ([(broken, "KB_ETCD_QUORUM")] if broken else []) and site.rebooted[-1] == (
        broken or "w-3"
    )
    batches = (entry for entry in site.log if not isinstance(entry, str))
    assert all(sum(work.stage == "rebooting" for work in batch) <= 1 for batch in batches)


def test_an_updated_node_starts_a_container_before_it_is_uncordoned() -> None:
    site, runs = Site(("cp-1", "w-1")), container_check.PodRuns("w-1")
    site.maintain("w-1")
    steps = {step.id: step for work in site.work for step in work.plan.steps}
    assert [*steps].index("os/test-container") < [*steps].index("os/uncordon")
    target, start = Target(site.hosts["w-1"], site.api), steps["os/test-pod"]
    assert "could not check" in str(start.check(target.view, Values()))
    site.hosts["w-1"].image_table["k8s.test/pause:3"] = Image("k8s.test/pause:3", "sha256:1")
    with mock.patch.object(site.api, "dry_run", side_effect=ApiError("denied by a policy", status=400)):
        assert "denied by a policy" in str(start.check(target.view, Values()))
        assert runs.unmet_reason(target.view, Values()) is None
    start.apply(target, Values())
    created = site.api.get("v1", "Pod", "kubeboot-test-w-1", "kube-system") or {}
    for state, reason in (({"waiting": {"message": "no shim"}}, "no shim"), ({"running": {}}, None)):
        site.api.put({**created, "status": {"phase": "Running", "containerStatuses": [{"state": state}]}})
        assert runs.unmet_reason(target.view, Values()) == reason
