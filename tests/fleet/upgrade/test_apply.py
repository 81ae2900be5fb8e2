"""The order of an upgrade's stages and the state after a failure, on fake machines that record work."""

from __future__ import annotations

import dataclasses
import hashlib
import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot import errors
from kubeboot.actions.machine import artifact_source
from kubeboot.artifacts.api import Source
from kubeboot.artifacts.http import HttpClient
from kubeboot.config.spec import Artifacts
from kubeboot.engine.events import Notice
from kubeboot.engine.plan import Plan
from kubeboot.fleet.options import FleetResult, UpgradeOptions
from kubeboot.fleet.runs import execute, health, staged_run
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.upgrade import apply as upgrade
from kubeboot.fleet.upgrade import begin, checks, kubelet_stops
from kubeboot.fleet.upgrade import stages as upgrade_stages
from kubeboot.kube.records.upgrade_record import Upgrade
from tests.fakes import internet
from tests.fakes.api import FakeApi
from tests.fakes.fleet import PLANES, World

pytestmark = pytest.mark.sim

NAMES = (*PLANES, "w-1", "w-2", "w-3")
Command = Callable[..., FleetResult]
SOURCE_FOR = ArtifactSources.source_for
UNKNOWN_PATCH = "v1.37.42"


class _Plans:
    """Returns an empty plan for every part, so only the stage name shows which part runs."""

    def __getattr__(self, name: str) -> Callable[..., Plan]:
        return lambda *_, **__: Plan("upgrade", name, ())


@pytest.fixture
def fleet(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """Return a 1.36 cluster in which no machine has been upgraded yet."""
    world.members |= {*NAMES}
    world.dirty |= {*NAMES}
    catalog = SimpleNamespace(image=lambda component: SimpleNamespace(name=f"{component}:2"))
    source = SimpleNamespace(catalog=lambda: catalog)
    monkeypatch.setattr(ArtifactSources, "source_for", lambda self, machine: source)
    monkeypatch.setattr(upgrade_stages, "plans", _Plans())
    monkeypatch.setattr(begin, "old_catalogs", lambda *_: {})
    monkeypatch.setattr(checks, "require_ready", lambda *_: None)
    monkeypatch.setattr(
        upgrade_stages.ClusterUpgrade, "_find_draining", lambda self, batch: {task.name for task in batch}
    )
    return world


def options(world: World, *names: str, **changed: Any) -> UpgradeOptions:
    made = world.options(names or NAMES, ())
    world.described = world.described.model_copy(update={"kubernetes_version": "v1.36.8"})
    return UpgradeOptions(made, **changed)


def apply(world: World, *names: str, **changed: Any) -> FleetResult:
    return upgrade.apply(options(world, *names, **changed), "1.37", world.told.append, world._open)


def stages(world: World) -> list[str]:
    """Return the distinct stages in the order in which they ran."""
    return list(dict.fromkeys(stage for _, stage in world.worked))


def machines(world: World, stage: str) -> list[str]:
    return [name for name, at in world.worked if at == stage]


def test_api_servers_are_upgraded_before_any_kubelet(fleet: World) -> None:
    result = apply(fleet)
    assert stages(fleet) == [
        "preparing", "recording", "replacing the API server", "updating the cluster's objects", "draining",
        "replacing the kubelet", "uncordoning", "finishing",
        "spreading CoreDNS",
    ]  # fmt: skip
    assert machines(fleet, "replacing the API server") == [*PLANES]
    assert machines(fleet, "replacing the kubelet") == ["w-1", "w-2", "w-3", *PLANES]
    assert set(fleet.states(result).values()) == {"changed"}


@pytest.mark.parametrize("version", ["1.37", "v1.36.9"])
def test_each_stage_works_on_the_machines_that_the_plan_names(
    fleet: World, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    listed, compared = upgrade_stages.ClusterUpgrade.stages, []

    def watch(stage: staged_run.Stage) -> staged_run.Stage:
        def run() -> None:
            start = len(fleet.worked)
            stage.run()
            worked = dict.fromkeys(name for name, _ in fleet.worked[start:])
            compared.append((stage.title, sorted(worked), sorted(stage.machines)))

        return dataclasses.replace(stage, run=run)

    monkeypatch.setattr(upgrade_stages.ClusterUpgrade, "stages", lambda self: tuple(map(watch, listed(self))))
    upgrade.apply(options(fleet), version, fleet.told.append, fleet._open)
    shown = [(title, worked) for title, worked, machines in compared if machines]
    assert shown == [(title, machines) for title, _, machines in compared if machines]
    assert len(shown) == 5


@pytest.mark.parametrize("saves", [True, False])
def test_an_etcd_snapshot_is_saved_before_the_first_member_changes(
    fleet: World, monkeypatch: pytest.MonkeyPatch, saves: bool
) -> None:
    """There is no snapshot location if a member has the new version, because an earlier run saved one."""

    def find_place(run: Any, cluster: Any, tasks: Any) -> Any:
        task = next(task for task in tasks if task.name == "cp-1")
        place = SimpleNamespace(task=task, plan=lambda _: Plan("upgrade", "", ()), path=lambda to: f"/s/{to}")
        return place if saves else None

    monkeypatch.setattr(checks, "find_snapshot_place", find_place)
    apply(fleet)
    work = [
        entry for entry in fleet.worked if entry[1] in ("saving an etcd snapshot", "replacing the kubelet")
    ]
    kubelets = [(name, "replacing the kubelet") for name in ("w-1", "w-2", "w-3", *PLANES)]
    assert work == [*kubelets[:3], *([("cp-1", "saving an etcd snapshot")] * saves), *kubelets[3:]]
    notices = [event for event in fleet.told if isinstance(event, Notice) and "/s/v1.37.3" in event.message]
    assert [notice.host for notice in notices] == ["cp-1"] * saves


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_rollback_starts_with_the_etcd_data_and_finishes_with_the_api_servers(
    fleet: World, has_ended: bool
) -> None:
    asked = options(fleet)
    record = Upgrade("v1.36.8", "v1.37.3", aborted=has_ended, finished=has_ended)
    seen = fleet.answering

    def upgraded(states: Any, *_: object) -> Any:
        cluster = seen(states)
        return dataclasses.replace(cluster, facts=dataclasses.replace(cluster.facts, changes=(record,)))

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("kubeboot.fleet.discovery.discover.first_ready_api", upgraded)
        upgrade.abort(asked, fleet.told.append, fleet._open)
    order = [stage for stage in stages(fleet) if stage.startswith(("preparing etcd", "replacing"))]
    assert order == ["preparing etcd", "replacing the kubelet", "replacing the API server"]


def test_abort_is_refused_without_an_upgrade(fleet: World) -> None:
    with pytest.raises(errors.ConfigInvalid, match="no upgrade to abort"):
        upgrade.abort(options(fleet), fleet.told.append, fleet._open)
    assert fleet.worked == []


@pytest.mark.parametrize(
    ("version", "reason"),
    [
        ("1.35", "KB_VERSION"),
        ("1.32", "KB_VERSION"),
        ("1.99", "KB_VERSION"),
        ("v1.36.1", "KB_VERSION"),
        ("x", "KB_VERSION"),
    ],
)
def test_an_invalid_target_version_is_refused_before_any_change(
    fleet: World, version: str, reason: str
) -> None:
    with pytest.raises(errors.ConfigInvalid) as raised:
        upgrade.apply(options(fleet), version, fleet.told.append, fleet._open)
    assert (raised.value.reason, fleet.worked) == (reason, [])


def test_a_failure_stops_the_run_before_the_next_machine(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = fleet.work

    def failing(runner: execute.TaskRunner, task: Any, stage: str) -> Any:
        if (task.name, stage) == ("cp-2", "replacing the API server"):
            fleet.failing.add("cp-2")
        return work(runner, task, stage)

    monkeypatch.setattr(execute.TaskRunner, "run", lambda self, task, stage: failing(self, task, stage))
    states = fleet.states(apply(fleet))
    assert machines(fleet, "replacing the API server") == ["cp-1", "cp-2"]
    assert states == {**dict.fromkeys(NAMES, "skipped"), "cp-2": "failed"}


def test_a_node_whose_drain_fails_is_uncordoned(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    work = fleet.work

    def blocked(runner: execute.TaskRunner, task: Any, stage: str) -> Any:
        fleet.failing = {"w-1"} if (task.name, stage) == ("w-1", "draining") else set()
        return work(runner, task, stage)

    monkeypatch.setattr(execute.TaskRunner, "run", lambda self, task, stage: blocked(self, task, stage))
    apply(fleet)
    assert [stage for name, stage in fleet.worked if name == "w-1"] == [
        "preparing",
        "draining",
        "uncordoning",
    ]
    assert machines(fleet, "draining")[-1] == "w-1"


def test_an_upgrade_is_refused_if_a_machine_has_not_joined_yet(fleet: World) -> None:
    fleet.members.discard("w-3")
    with pytest.raises(errors.ConfigInvalid, match="not in the cluster yet: w-3"):
        apply(fleet)
    assert fleet.worked == []


@pytest.fixture
def two_minors(fleet: World, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Make each finished upgrade advance the cluster's version, which starts at 1.35.

    Return the list of versions whose artifacts were opened.
    """
    opened: list[str] = []
    finish = upgrade_stages.ClusterUpgrade.finish

    def finish_and_have(stage: upgrade_stages.ClusterUpgrade) -> None:
        finish(stage)
        fleet.described = fleet.described.model_copy(update={"kubernetes_version": stage._record.destination})

    def open_source(sources: ArtifactSources, arch: str) -> None:
        assert opened or fleet.worked == []
        opened.append(sources._spec.kubernetes_version)

    monkeypatch.setattr(kubelet_stops, "find_first", lambda *_: "")  # test_kubelet_stops has the other case
    monkeypatch.setattr(upgrade_stages.ClusterUpgrade, "finish", finish_and_have)
    monkeypatch.setattr(ArtifactSources, "source", open_source)
    return opened


def from_1_35(world: World) -> UpgradeOptions:
    made = options(world)
    world.described = world.described.model_copy(update={"kubernetes_version": "v1.35.12"})
    return made


def test_an_upgrade_over_two_minors_is_two_upgrades(fleet: World, two_minors: list[str]) -> None:
    result = upgrade.apply(from_1_35(fleet), "1.37", fleet.told.append, fleet._open)
    assert two_minors == ["v1.36.8", "v1.37.3"]
    announced = [
        event.message for event in fleet.told if isinstance(event, Notice) and "API servers" in event.message
    ]
    assert [message.split(":")[0] for message in announced] == ["v1.36.8", "v1.37.3"]
    assert fleet.described.kubernetes_version == "v1.37.3"
    assert set(fleet.states(result).values()) == {"changed"}


def test_the_checks_get_the_etcd_version_of_each_minor_in_the_upgrade_path(
    fleet: World, two_minors: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def source_for(sources: ArtifactSources, machine: object) -> Source:
        return artifact_source.open_source(sources._spec, "amd64", fleet.told.append, dry=True)

    checked: list[begin.NextUpgrade] = []
    monkeypatch.setattr(ArtifactSources, "source_for", source_for)
    monkeypatch.setattr(checks, "require_ready", lambda run, cluster, tasks, made, _: checked.append(made))
    upgrade.apply(from_1_35(fleet), "1.37", fleet.told.append, fleet._open)
    assert checked[0].etcd == {"v1.36.8": "3.6.16", "v1.37.3": "3.7.3"}


def test_the_second_minor_does_not_begin_after_a_failure(fleet: World, two_minors: list[str]) -> None:
    fleet.failing.add("w-2")
    result = upgrade.apply(from_1_35(fleet), "1.37", fleet.told.append, fleet._open)
    assert fleet.states(result)["w-2"] == "failed" and fleet.described.kubernetes_version == "v1.35.12"


def test_an_interruption_between_two_minors_is_not_a_success(
    fleet: World, two_minors: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    finish = upgrade_stages.ClusterUpgrade.finish

    def finish_interrupted(stage: upgrade_stages.ClusterUpgrade) -> None:
        finish(stage)
        stage._run.runner.stop.set()

    monkeypatch.setattr(upgrade_stages.ClusterUpgrade, "finish", finish_interrupted)
    with pytest.raises(errors.Interrupted, match=r"v1.37.3 was interrupted; the control plane has v1.36.8"):
        upgrade.apply(from_1_35(fleet), "1.37", fleet.told.append, fleet._open)


def test_a_bundle_without_one_of_the_minors_is_refused_before_anything_happens(
    fleet: World, two_minors: list[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "site.bundle").touch()

    def open_source(sources: ArtifactSources, arch: str) -> None:
        if sources._spec.kubernetes_version == "v1.36.8":
            raise errors.ConfigInvalid("the bundle holds v1.37.3", hint="another", reason="KB_ARTIFACT")

    monkeypatch.setattr(ArtifactSources, "source", open_source)
    asked = from_1_35(fleet)
    spec = asked.fleet.spec.model_copy(update={"artifacts": Artifacts(bundle=str(tmp_path / "site.bundle"))})
    made = dataclasses.replace(asked, fleet=dataclasses.replace(asked.fleet, spec=spec))
    with pytest.raises(errors.ConfigInvalid) as raised:
        upgrade.apply(made, "1.37", fleet.told.append, fleet._open)
    command = "kubeboot bundle create --kubernetes-version v1.37.3 --also-version v1.36.8"
    assert command in (raised.value.hint or "") and fleet.worked == []


@pytest.mark.parametrize(
    ("under_way", "asked", "goes_on"), [("v1.36.8", "1.37", True), ("v1.37.3", "1.36", False)]
)
def test_an_unfinished_upgrade_is_resumed_only_if_its_target_is_on_the_path(
    fleet: World,
    two_minors: list[str],
    monkeypatch: pytest.MonkeyPatch,
    under_way: str,
    asked: str,
    goes_on: bool,
) -> None:
    record, seen, made = Upgrade("v1.35.12", under_way), fleet.answering, from_1_35(fleet)

    def upgrading(states: Any, *_: object) -> Any:
        cluster = seen(states)
        has_ended = fleet.described.kubernetes_version == under_way
        current = dataclasses.replace(record, finished=has_ended)
        return dataclasses.replace(
            cluster, facts=dataclasses.replace(cluster.facts, changes=(current,) if current else ())
        )

    monkeypatch.setattr("kubeboot.fleet.discovery.discover.first_ready_api", upgrading)
    if goes_on:
        upgrade.apply(made, asked, fleet.told.append, fleet._open)
        assert fleet.described.kubernetes_version == "v1.37.3"
    else:
        with pytest.raises(errors.Occupied, match="is still in progress"):
            upgrade.apply(made, asked, fleet.told.append, fleet._open)


@pytest.fixture
def published(fleet: World, monkeypatch: pytest.MonkeyPatch) -> Iterator[internet.Internet]:
    """Serve a patch release that is newer than this kubeboot.

    kubeboot keeps its connections open until it exits, so this fixture closes them.
    """
    create = HttpClient.__init__

    def create_and_close_later(client: HttpClient, *given: Any, **more: Any) -> None:
        create(client, *given, **more)
        clients.callback(client.close)

    monkeypatch.setattr(HttpClient, "__init__", create_and_close_later)
    monkeypatch.setattr(ArtifactSources, "source_for", SOURCE_FOR)
    with internet.Internet(internet.a_release(UNKNOWN_PATCH)).running() as upstream, ExitStack() as clients:
        yield upstream


def apply_unknown_patch(world: World, upstream: internet.Internet, authority: str, home: Path) -> FleetResult:
    artifacts = Artifacts(
        mirrors=dict(upstream.mirrors().table),
        ca_file=authority,
        cache_dir=str(home / "cache"),
        lock_file=str(home / "lock.yaml"),
    )
    asked = options(world)
    spec = asked.fleet.spec.model_copy(update={"artifacts": artifacts})
    made = dataclasses.replace(asked, fleet=dataclasses.replace(asked.fleet, spec=spec))
    return upgrade.apply(made, UNKNOWN_PATCH, world.told.append, world._open)


def test_an_unknown_patch_release_is_installed_using_its_published_checksums(
    fleet: World, published: internet.Internet, authority: str, tmp_path: Path
) -> None:
    result = apply_unknown_patch(fleet, published, authority, tmp_path)
    assert set(fleet.states(result).values()) == {"changed"}
    kubelet = next(each for each in published.release.executables if each.name == "kubelet")
    locked = (tmp_path / "lock.yaml").read_text()
    assert hashlib.sha256(internet.content(kubelet)).hexdigest() in locked
    assert f"registry.k8s.io/kube-apiserver:{UNKNOWN_PATCH}" in locked


@pytest.mark.parametrize("sums", [None, b"0" * 64], ids=["none", "others"])
def test_an_unknown_patch_with_missing_or_wrong_checksums_is_refused_before_any_change(
    fleet: World, published: internet.Internet, authority: str, tmp_path: Path, sums: bytes | None
) -> None:
    place = f"/dl.k8s.io/release/{UNKNOWN_PATCH}/bin/linux/amd64/kubelet.sha256"
    del published.files[place]
    published.files |= {place: sums} if sums else {}
    with pytest.raises(errors.KubebootError, match="kubelet"):
        apply_unknown_patch(fleet, published, authority, tmp_path)
    assert fleet.worked == []


@pytest.mark.parametrize(("share", "at_once"), [("10%", 1), ("50%", 5), ("3", 3), ("1%", 1)])
def test_max_unavailable_sets_the_worker_batch_size(world: World, share: str, at_once: int) -> None:
    assert options(world, max_unavailable=share).batch_size(10) == at_once


def test_plan_and_up_report_an_upgrade_in_progress(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    record, seen = Upgrade("v1.36.8", "v1.37.3", "alice@ws1"), fleet.answering

    def upgrading(states: Any, *_: object) -> Any:
        cluster = seen(states)
        return dataclasses.replace(cluster, facts=dataclasses.replace(cluster.facts, changes=(record,)))

    monkeypatch.setattr("kubeboot.fleet.discovery.discover.first_ready_api", upgrading)
    for command in (fleet.up, fleet.plan):
        with pytest.raises(errors.Occupied, match="alice@ws1") as raised:
            command(*NAMES)
        assert raised.value.reason == "KB_UPGRADE" and fleet.worked == []


def node(name: str, version: str = "v1.36.8", *taints: str) -> Any:
    status = {"conditions": [{"type": "Ready", "status": "True"}], "nodeInfo": {"kubeletVersion": version}}
    spec = {"taints": [{"key": taint, "effect": "NoSchedule"} for taint in taints]}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "spec": spec, "status": status}


class CountingApi(FakeApi):
    """Counts the requests that list Nodes."""

    node_lists = 0

    def list(self, api_version: str, kind: str, *more: Any, **fields: Any) -> Any:
        self.node_lists += kind == "Node"
        return super().list(api_version, kind, *more, **fields)


def find_draining(api: FakeApi, *names: str) -> frozenset[str]:
    """Return those of the named workers that are drained for the upgrade to v1.37.3."""
    tasks = [
        SimpleNamespace(name=name, node=SimpleNamespace(name=name), machine=SimpleNamespace(role="worker"))
        for name in names
    ]
    spec = SimpleNamespace(kubernetes_version="v1.37.3")
    stage = SimpleNamespace(
        _options=SimpleNamespace(drains=True),
        _cluster=SimpleNamespace(api=api),
        _record=Upgrade("v1.36.8", "v1.37.3"),
        _run=SimpleNamespace(factory=SimpleNamespace(spec=spec)),
    )
    return upgrade_stages.ClusterUpgrade._find_draining(stage, tasks)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("others", "version", "moves"),
    [
        ((node("w-2"),), "v1.36.8", True),
        ((node("w-2"),), "v1.37.0", False),
        ((node("cp-1", "v1.36.8", "control-plane"),), "v1.36.8", False),
        ((), "v1.36.8", False),
    ],
)
def test_a_node_is_drained_if_the_minor_changes_and_another_node_can_take_its_pods(
    others: tuple[Any, ...], version: str, moves: bool
) -> None:
    api = FakeApi(node("w-1", version), *others)
    assert find_draining(api, "w-1") == ({"w-1"} if moves else set())


def test_nodes_are_read_once_for_all_workers_that_change_together() -> None:
    names = [f"w-{number}" for number in range(20)]
    api = CountingApi(*map(node, names))
    assert find_draining(api, *names) == {*names} and api.node_lists == 1


def test_a_warning_names_the_unmanaged_daemon_sets_that_are_not_waited_for(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staged_run.upgrade_steps, "describe_other_daemon_sets", lambda api: "kube-system/gpu")
    apply(fleet)
    warnings = [
        event.message for event in fleet.told if isinstance(event, Notice) and event.level == "warning"
    ]
    assert warnings == [
        "the run does not wait for these DaemonSets, which kubeboot does not manage: kube-system/gpu"
    ]


@pytest.mark.parametrize("offline", [True, False])
def test_a_powered_off_node_is_reported_and_is_cordoned_in_an_offline_cluster(
    fleet: World, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, offline: bool
) -> None:
    """In an offline cluster, the machine lacks the new kube-proxy image, and so Services, when it returns."""
    asked, seen, held = options(fleet), fleet.answering, []
    artifacts = Artifacts(directory=str(tmp_path) if offline else None)
    spec = asked.fleet.spec.model_copy(update={"artifacts": artifacts})
    away = node("w-9")
    away["status"] |= {"conditions": [{"type": "Ready", "status": "Unknown"}], "images": []}

    def answering(states: Any, *_: object) -> Any:
        cluster = seen(states)
        cluster.api.put(away)
        return cluster

    def plan_hold(lead: str, nodes: list[str], version: str) -> Plan:
        held.extend([*nodes, version])
        return Plan("upgrade", "", ())

    monkeypatch.setattr("kubeboot.fleet.discovery.discover.first_ready_api", answering)
    monkeypatch.setattr(upgrade_stages.plans, "plan_hold", plan_hold, raising=False)
    made = dataclasses.replace(asked, fleet=dataclasses.replace(asked.fleet, spec=spec))
    upgrade.apply(made, "1.37", fleet.told.append, fleet._open)
    assert held == (["w-9", "v1.37.3"] if offline else [])
    last = [event for event in fleet.told if isinstance(event, Notice)][-1]
    assert last.level == "warning" and "do not run v1.37.3 yet: w-9 (v1.36.8)" in last.message
    assert "`sudo kubeboot upgrade node` on each of them" in last.message


def test_an_api_server_that_an_interrupted_upgrade_stopped_starts_first(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[str] = []

    def run_plan(plan: Plan, *_: Any, **__: Any) -> None:
        started.extend((*plan.roles, *(step.id for step in plan.steps)))
        assert fleet.worked == []

    def look(machine: Any, *, adopting: bool) -> Any:
        return SimpleNamespace(machine=machine, is_stopped=machine.name == "cp-2", exists=False)

    monkeypatch.setattr(health, "_read_api_server", look)
    monkeypatch.setattr(health, "read_control_plane", lambda machine: machine)
    monkeypatch.setattr(health, "first_ready_api", lambda machines, _: [m.name for m in machines])
    monkeypatch.setattr(health, "run_plan", run_plan)
    apply(fleet)
    assert started == ["cp-2", "resume/kubelet", "resume/api-server"]


def test_the_upgrade_waits_for_the_only_api_server_to_start(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = iter([None, "the cluster"])

    def look(machine: Any, *, adopting: bool) -> Any:
        return SimpleNamespace(machine=machine, is_stopped=False, exists=True)

    monkeypatch.setattr(health, "_read_api_server", look)
    monkeypatch.setattr(health, "read_control_plane", lambda machine: machine)
    monkeypatch.setattr(health, "first_ready_api", lambda machines, _: next(answers))
    apply(fleet, "cp-1", "w-1")
    assert list(answers) == []


@pytest.mark.parametrize(
    ("planes", "has_kube_proxy", "waits"), [(PLANES[:1], False, 1), (PLANES[:1], True, 0), (PLANES, False, 0)]
)
def test_the_first_drain_waits_for_a_user_managed_proxy_after_an_api_outage(
    fleet: World, monkeypatch: pytest.MonkeyPatch, planes: tuple[str, ...], has_kube_proxy: bool, waits: int
) -> None:
    clock = itertools.chain((0.0, upgrade_stages.WATCH_RECOVERY - 0.01), itertools.repeat(1e9))
    monkeypatch.setattr(upgrade_stages, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    wanted = options(fleet, *planes, "w-1", "w-2")
    networking = fleet.described.networking.model_copy(update={"kube_proxy": has_kube_proxy})
    fleet.described = fleet.described.model_copy(update={"networking": networking})
    before_waits = []

    def emit(event: object) -> None:
        if isinstance(event, Notice) and "Service proxy to reconnect" in event.message:
            before_waits.append(stages(fleet))

    assert not upgrade.apply(wanted, "1.37", emit, fleet._open).failed
    assert ["draining" in each for each in before_waits] == [False] * waits
    assert "draining" in stages(fleet)
