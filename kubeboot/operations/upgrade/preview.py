"""The plan of an upgrade or its rollback: the versions, the stages, and what would stop them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping, Sequence

from kubeboot.artifacts.api import Catalog
from kubeboot.cluster.workloads import pool_checks
from kubeboot.config import versions
from kubeboot.engine.events import Emit
from kubeboot.fleet.access import login
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs import outages, purpose, staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.bootstrap.rbac import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, kubelet_version
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.upgrade import begin, checks, kubelet_stops, later_minors
from kubeboot.operations.upgrade.stages import ClusterUpgrade
from kubeboot.preflight.model import Finding

_NOTES = "https://github.com/kubernetes/kubernetes/blob/master/CHANGELOG/CHANGELOG-{}.md#urgent-upgrade-notes"


@dataclasses.dataclass(frozen=True)
class VersionChange:
    """A component's versions. `running` has several entries while an upgrade is in progress."""

    component: str
    running: tuple[str, ...]
    target: str


@dataclasses.dataclass(frozen=True)
class UpgradePlan:
    """What `upgrade apply` or `upgrade abort` would do."""

    source: str
    target: str
    versions: tuple[VersionChange, ...]
    stages: tuple[staged_run.Stage, ...]
    findings: tuple[Finding, ...]
    between: tuple[str, ...] = ()
    """The intermediate versions. `stages` are those of the first one."""
    later_stages: Mapping[str, tuple[staged_run.Stage, ...]] = dataclasses.field(default_factory=dict)
    """The stages of each version after the first one."""
    skipped_by_kubelets: tuple[str, ...] = ()
    """The versions that only the control plane gets."""
    is_rollback: bool = False
    has_begun: bool = False
    """Whether an upgrade or rollback is unfinished. Findings then no longer stop the run."""
    drained: tuple[str, ...] = ()
    """The Nodes that are drained."""

    @property
    def rollbacks(self) -> Mapping[str, str]:
        """For each version, the one to which `upgrade abort` rolls back once that version has begun."""
        return dict(zip((*self.between, self.target), (self.source, *self.between), strict=True))

    @property
    def notes(self) -> Mapping[str, str]:
        """For each version, the URL of its urgent upgrade notes; empty for a patch upgrade."""
        way = (*self.between, self.target)
        if not versions.is_other_minor(self.source, self.target):
            return dict.fromkeys(way, "")
        return {version: _NOTES.format(versions.minor_of(version).removeprefix("v")) for version in way}

    @property
    def is_refused(self) -> bool:
        """Whether a finding would stop the run before its first change."""
        errors = {finding.name for finding in self.findings if finding.level == "error"}
        return pool_checks.MISSING in errors if self.has_begun else bool(errors)

    @property
    def has_changes(self) -> bool:
        """Whether anything runs another version, or an unfinished run has stages left."""
        return self.has_begun or any(set(change.running) - {change.target} for change in self.versions)


def plan(
    options: UpgradeOptions, version: str | None, emit: Emit, opener: login.OpenHost = login.open_host
) -> UpgradePlan:
    """Examine the cluster for a version, by default the newest that it can have in one step."""
    with staged_run.preview_cluster(purpose.UPGRADE_PLAN, options.fleet, emit, opener) as run:
        run.connect_pending()
        version = version or str(begin.newest_step(run))
        return examine(run, begin.begin(run, version, dry_run=True), options)


def plan_rollback(
    options: UpgradeOptions, emit: Emit, opener: login.OpenHost = login.open_host
) -> UpgradePlan:
    """Examine the cluster for the version that it had before the upgrade."""
    with staged_run.preview_cluster(purpose.UPGRADE_ROLLBACK, options.fleet, emit, opener) as run:
        run.connect_pending()
        return examine(run, begin.begin_rollback(run, dry_run=True), options)


def examine(run: FleetRun, upgrade: begin.NextUpgrade, options: UpgradeOptions) -> UpgradePlan:
    """Return the plan for a run whose machines are all connected."""
    record = upgrade.record
    *between, target = (record.destination, *upgrade.later)
    cluster, tasks = staged_run.require_cluster(run), staged_run.plan_tasks(run, "KB_UPGRADE")
    sources = later_minors.open_sources(run, target, dry_run=True) if between else run.factory.sources
    catalog = sources.source_for(cluster.lead).catalog()
    findings = checks.find_problems(run, cluster, tuple(tasks.values()), upgrade, options)
    changes = tuple(_versions(cluster.api, catalog))
    replaced = {each.component for each in changes if set(each.running) != {each.target}}
    if replaced & {"kube-apiserver", "etcd"} or _has_other_minor(cluster.api, target):
        findings += tuple(outages.find(run, tasks, f"changes to {target}"))
    stages_of_run = ClusterUpgrade(run, tasks, upgrade, options)
    findings += run.disruptions.preview_checks(stages_of_run.find_disrupted())
    records = kubelet_stops.list_upgrades(record, upgrade.later)
    stages = _list_stages(run, tasks, records, options)
    return UpgradePlan(
        record.target if record.aborted else record.source,
        target,
        changes,
        stages[record.target],
        findings,
        tuple(between),
        {version: stages[version] for version in upgrade.later},
        tuple(each.target for each in records if each.defers_kubelets),
        is_rollback=record.aborted,
        has_begun=cluster.facts.upgrade is not None and not cluster.facts.upgrade.finished,
        drained=stages_of_run.list_drained(target),
    )


def _has_other_minor(api: ApiView, version: str) -> bool:
    """Return whether a control plane's kubelet changes its minor version, which restarts its static pods."""
    kubelets = api.list("v1", "Node", labels=CONTROL_PLANE_LABEL, keep=kubelet_version)
    return any(versions.is_other_minor(each, version) for each in kubelets)


def _list_stages(
    run: FleetRun, tasks: Mapping[str, Task], records: Sequence[Upgrade], options: UpgradeOptions
) -> dict[str, tuple[staged_run.Stage, ...]]:
    """Return each version's stages that work on machines. etcd is saved only if its version changes."""
    cluster, found, previous_etcd = staged_run.require_cluster(run), {}, ""
    later = (later_minors.open_sources(run, record.target, dry_run=True) for record in records[1:])
    for record, sources in zip(records, (run.factory.sources, *later), strict=True):
        etcd = later_minors.read_etcd_version(run, sources)
        place = (
            None if etcd == previous_etcd else checks.find_snapshot_place(run, cluster, tasks.values(), etcd)
        )
        stages = ClusterUpgrade(run, tasks, begin.NextUpgrade(record), options).stages(place)
        found[record.target], previous_etcd = tuple(stage for stage in stages if stage.machines), etcd
    return found


def _versions(api: ApiView, catalog: Catalog) -> Iterable[VersionChange]:
    """Yield the version changes, reading images from pods, and kubelet and containerd from Nodes."""
    running: dict[str, set[str]] = {}
    for namespace in SYSTEM_NAMESPACES:
        for images in api.list("v1", "Pod", namespace, keep=_read_images):
            for name, tag in images:
                running.setdefault(name, set()).add(tag)
    for image in catalog.images:
        name, _, tag = image.name.rpartition(":")
        if name in running:
            yield VersionChange(image.component, tuple(sorted(running[name])), tag)
    infos = api.list("v1", "Node", keep=_read_node_info)
    for binary, field in (("kubelet", "kubeletVersion"), ("containerd", "containerRuntimeVersion")):
        found = {str(info.get(field, "")).removeprefix("containerd://") for info in infos}
        found = {version for version in found if "://" not in version}  # other runtimes are not upgraded
        if infos and not found:
            continue
        target = catalog.binary(binary).version
        yield VersionChange(
            binary, tuple(sorted(found)), target if binary == "kubelet" else target.removeprefix("v")
        )


def _read_images(pod: Object) -> tuple[tuple[str, str], ...]:
    """Return the name and tag of each image, or nothing for a terminated pod."""
    if object_status.has_ended(pod):
        return ()
    containers = (*pod["spec"].get("initContainers", ()), *pod["spec"]["containers"])
    parts = (str(each["image"]).partition("@")[0].rpartition(":") for each in containers)
    return tuple((name, tag) for name, _, tag in parts)


def _read_node_info(node: Object) -> Mapping[str, str]:
    return dict(node.get("status", {}).get("nodeInfo", {}))
