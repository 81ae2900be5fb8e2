"""The checks before an upgrade, on the cluster and on each machine."""

from __future__ import annotations

import dataclasses
import functools
import itertools
from collections.abc import Callable, Iterable, Iterator

from kubeboot.base import clocks, read_only, yaml_text
from kubeboot.base.quoting import arg
from kubeboot.cluster.setup import preflight
from kubeboot.components.cluster.addons import WORKLOADS
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.node.data_locations import KeepDataLocations
from kubeboot.components.optional_addons.enabled_addons import RequireImages
from kubeboot.config import pools, stored_pools
from kubeboot.config.node import NODE_ROLES
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.edits import fingerprints
from kubeboot.engine.last_working import staged_path
from kubeboot.engine.step import Blocked, Check, View
from kubeboot.engine.values import Values
from kubeboot.fleet.discovery import owners_parts
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs import edited_manifests, health
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM, SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import describe_object
from kubeboot.kube.objects import configmaps, edited_fields
from kubeboot.operations.status import status
from kubeboot.operations.upgrade import kept_containerd, later_minors, snapshot_place
from kubeboot.operations.upgrade.begin import NextUpgrade
from kubeboot.operations.upgrade.snapshot_place import SnapshotPlace
from kubeboot.preflight import component_flags, kubelet_settings, pool_needs
from kubeboot.preflight import upgrade as checks
from kubeboot.preflight.checks import with_level
from kubeboot.preflight.component_flags import Change, Place
from kubeboot.preflight.model import Finding, PreflightContext
from kubeboot.preflight.upgrade_context import Correction, UpgradeContext
from kubeboot.steps.artifacts import EnsureBinary, EnsureImage
from kubeboot.steps.files import EnsureFile
from kubeboot.steps.objects import (
    EnsureObject,
    changed_fields,
    object_key,
)

NEW_PODS = frozenset({"PodDenied", "PodCannotStart"})
"""The findings that stop neither a rollback nor a restore, because those may be the repair."""
_SPARE = 1 << 30
"""Bytes that remain free after everything new has been copied."""
_EXTERNAL_ETCD = Finding(
    "ExternalEtcd",
    "etcd is external and not managed by this run, so it is neither upgraded nor backed up",
    "back up its data with `etcdctl snapshot save` before the upgrade",
    "warning",
)
_DAYS = 7
"""Certificates must be valid for at least this many days."""


def require_ready(
    run: FleetRun, cluster: Cluster, tasks: Iterable[Task], upgrade: NextUpgrade, options: UpgradeOptions
) -> None:
    """Emit all findings. Raise PreflightFailed if one of them would stop the upgrade."""
    found = find_problems(run, cluster, tuple(tasks), upgrade, options)
    preflight.raise_for_findings(found, run.runner.emit, emit_errors=False)


def find_problems(
    run: FleetRun, cluster: Cluster, tasks: tuple[Task, ...], upgrade: NextUpgrade, options: UpgradeOptions
) -> tuple[Finding, ...]:
    """Return the findings for the cluster and its machines. Ignored errors become warnings."""
    spec, current, record = run.factory.spec, cluster.facts.upgrade, upgrade.record
    change = Change(record.target if record.aborted else record.source, record.destination)
    changes = (change, *later_minors.list_changes(change.target, upgrade.later))
    correction = Correction(
        "sudo kubeboot init" if options.is_local else "kubeboot up",
        is_under_way=current is not None and not current.finished,
    )
    nodes = (task.node.name for task in tasks if task.node and task.machine.role in NODE_ROLES)
    context = UpgradeContext(
        cluster.api,
        change.source,
        change.target,
        health.find_etcd(run, cluster),
        _etcd_version(run),
        frozenset(nodes if options.drains else ()),
        run.options.drain_seconds,
        any(task.machine.facts.selinux == "enforcing" for task in tasks),
        correction,
        view=run.disruptions.guard.view,
    )
    read_only.ahead(
        *(functools.partial(cluster.api.get, *object_key(step.obj)) for step in _editable(tasks, cluster)),
        *(functools.partial(cluster.api.list, "v1", "Pod", each, keep=bool) for each in SYSTEM_NAMESPACES),
        lambda: tuple(owners_parts.find_for_upgrade(cluster.api, spec, change.source, changes[-1].target)),
    )
    place = find_snapshot_place(run, cluster, tasks, upgrade.etcd.get(changes[-1].target))
    kubelets = "" if record.kubelet_source and correction.is_under_way else _kubelet_config(cluster)
    by_machine = run.results.on_each(
        {
            task.name: _MachineChecks(
                task, spec, changes, correction, record.aborted, place, kubelets, cluster.facts.spec
            )
            for task in tasks
        },
        _MachineChecks.run,
    )
    found = (
        *checks.find_problems(context),
        *component_flags.find_configuration_problems(spec, change, correction),
        *later_minors.find_problems(spec, context, upgrade.later),
        *(later_minors.find_missed_etcd_stops(upgrade.etcd) if context.etcd else ()),
        *(finding for findings in by_machine.values() for finding in findings),
        *_addon_problems(tasks, cluster),
        *_edited_objects(tasks, cluster),
        *owners_parts.find_for_upgrade(cluster.api, spec, change.source, changes[-1].target),
        *([_EXTERNAL_ETCD] if run.etcd is None and spec.etcd.external is not None else ()),
    )
    ignored = run.factory.ignored | (NEW_PODS if record.aborted else frozenset())
    return tuple(with_level(finding, ignored) for finding in found)


def find_snapshot_place(
    run: FleetRun, cluster: Cluster, tasks: Iterable[Task], version: str | None = None
) -> SnapshotPlace | None:
    """Return where the etcd snapshot is saved before the first member changes, or None if none will.

    `version` is the etcd version, by default the one that the run installs.
    """
    etcd = health.find_etcd(run, cluster)
    return snapshot_place.find_place(tasks, cluster.lead.name, etcd, version or _etcd_version(run))


def _etcd_version(run: FleetRun) -> str:
    return later_minors.read_etcd_version(run, run.factory.sources)


def _addon_problems(tasks: Iterable[Task], cluster: Cluster) -> Iterator[Finding]:
    """Report addon images that are neither in the artifact source nor on the machines."""
    for task in tasks:
        for step in task.plan.steps:
            if isinstance(step, RequireImages):
                result = _check(step, View(task.machine.view(), cluster.api))
                if isinstance(result, Blocked):
                    yield Finding("AddonImages", result.message, result.hint or "")


def _kubelet_config(cluster: Cluster) -> str:
    """Return the shared kubelet configuration that the cluster stores, or "" if it has none."""
    found = cluster.api.get("v1", "ConfigMap", configmaps.KUBELET, KUBE_SYSTEM) or {}
    return str((found.get("data") or {}).get(configmaps.KUBELET_KEY, ""))


_EDITED_KINDS = (*WORKLOADS, "ConfigMap", "Service")


def _editable(tasks: Iterable[Task], cluster: Cluster) -> Iterator[EnsureObject]:
    lead = next((task for task in tasks if task.name == cluster.lead.name), None)
    for step in lead.plan.steps if lead else ():
        if not isinstance(step, EnsureObject) or step.consumes or step.obj["kind"] not in _EDITED_KINDS:
            continue
        if step.obj["metadata"]["name"] == configmaps.KUBEBOOT:
            continue  # an edit of it takes effect, because the configuration is read from there
        yield step


def _edited_objects(tasks: Iterable[Task], cluster: Cluster) -> Iterator[Finding]:
    """Report manual edits to objects, such as CoreDNS's Corefile, that the upgrade would revert."""
    for step in _editable(tasks, cluster):
        live = cluster.api.get(*object_key(step.obj))
        if live and (edits := edited_fields.describe(live, step.obj)):
            meta, kind = step.obj["metadata"], step.obj["kind"].lower()
            yield Finding(
                "EditedObject",
                f"{describe_object(step.obj)} was edited manually, and the upgrade would revert {edits}",
                f"save it with `kubectl -n {arg(meta['namespace'])} get {arg(kind, meta['name'])} -o yaml`, "
                "continue with `--ignore-preflight-errors EditedObject`, and repeat your edit afterwards"
                + (f"; {step.alternative}" if step.alternative else ""),
            )


def _check(step: RequireImages, view: View) -> Check:
    return batch_reads.fetch_and_read(view.host, lambda: step.check(view, Values()))


@dataclasses.dataclass(frozen=True)
class _MachineChecks:
    """The checks of one machine. `task`: everything that the upgrade changes on it."""

    task: Task
    spec: ClusterSpec
    changes: tuple[Change, ...]
    """One change for each minor version of the upgrade."""
    correction: Correction
    is_rollback: bool
    place: SnapshotPlace | None
    """Where the etcd snapshot will be saved."""
    kubelets: str
    """The configuration that all kubelets currently share."""
    stored: ClusterSpec
    """The cluster's settings before this run."""

    def run(self) -> tuple[Finding, ...]:
        """Return all findings, with the machine's name."""
        view = self.task.machine.view()

        def complete(check: Callable[[HostView], Iterator[Finding]]) -> tuple[Finding, ...]:
            return tuple(check(view))

        checks = (
            self._disk_space, self._certificates, self._flags, self._edited_manifests, self._edited_kubelet,
            self._data_locations, self._containerd, self._pools,
        )  # fmt: skip
        reads = [functools.cache(functools.partial(complete, check)) for check in checks]
        results = batch_reads.fetch_and_read(view, lambda: batch_reads.read_together(reads))
        found = (finding for findings in results for finding in findings)
        return tuple(dataclasses.replace(finding, host=self.task.name) for finding in found)

    def _disk_space(self, view: HostView) -> Iterator[Finding]:
        steps = self.task.plan.steps
        binaries = [step.binary for step in steps if isinstance(step, EnsureBinary)]
        staged = view.stats(tuple(staged_path(binary.sha256) for binary in binaries))
        existing = {image.name for image in view.images()}
        images = (step.image for step in steps if isinstance(step, EnsureImage))
        needed = sum(binary.size for binary in binaries if staged[staged_path(binary.sha256)] is None)
        needed += sum(2 * image.size for image in images if image.name not in existing)
        needed *= len(self.changes)
        free = view.free_bytes("/var/lib")
        if free < needed + _SPARE:
            message = (
                f"/var/lib has {free >> 20} MiB free, and the upgrade needs {(needed + _SPARE) >> 20} MiB"
            )
            yield Finding("DiskSpace", message, "free some space, or use a larger disk")
        elif self.place and self.place.task is self.task and (lack := self.place.find_lack(view, needed)):
            yield lack

    def _pools(self, view: HostView) -> Iterator[Finding]:
        """An upgrade installs no package, and must not find out with a drained Node that one is missing."""
        if self.task.node is not None and not self.is_rollback:
            context = PreflightContext(self.spec, self.task.node, self.task.machine.facts, view)
            for finding in (each for check in pool_needs.CHECKS for each in check(context)):
                yield dataclasses.replace(finding, message=f"{self.task.name}: {finding.message}")

    def _certificates(self, view: HostView) -> Iterator[Finding]:
        for certificate in status.read_certificates(view, clocks.utc_now()):
            if certificate.days_left is not None and certificate.days_left < _DAYS:
                message = f"{certificate.path} expires in {certificate.days_left} days"
                yield Finding("CertificateEnds", message, "run `sudo kubeboot certs renew` on that machine")

    def _flags(self, view: HostView) -> Iterator[Finding]:
        """Check flags outside the cluster's configuration: in patches and in the kubelet's files."""
        patch = Place("in a patch", f": {self.correction.hint('with the corrected patch')}")
        for pod, change in itertools.product(self._static_pods(), self.changes):
            if pod.patches:
                added = [word for word in pod.patched_command() if word not in pod.command]
                yield from component_flags.find_flag_problems(pod.name, added, change, patch)
        planned = {step.path: step.data for step in self.task.plan.steps if isinstance(step, EnsureFile)}
        own = self.task.node.pools.kubelet if self.task.node else {}
        for change in self.changes if kubelet_service.CONFIG in planned else ():
            yield from kubelet_settings.find_problems(view, planned, self.spec, change, self.correction, own)

    def _edited_manifests(self, view: HostView) -> Iterator[Finding]:
        """Report manual manifest edits that the upgrade would overwrite."""
        for edits in edited_manifests.find(self.task, view):
            line = edits.configuration(self.spec)
            how = f"with `{line}`" if line else "with an equivalent patch"
            yield Finding("EditedManifest", str(edits), f"to keep it, {self.correction.hint(how)}")

    def _edited_kubelet(self, view: HostView) -> Iterator[Finding]:
        """Report manual edits of the kubelet's configuration that the upgrade would overwrite."""
        data = view.read(kubelet_service.CONFIG)
        if not data or not self.kubelets or not (node := self.task.node) or not node.is_node:
            return
        patches = user_patches.for_target(self.spec, user_patches.KUBELET)
        try:
            found = yaml_text.load_untrusted(data.decode(errors="replace"))
            shared = kubelet_service.patched_config(self.kubelets, patches)
            applied = self.stored.placed(
                stored_pools.parse_record(self.task.machine.facts.pool_record).placement
            )
            node = dataclasses.replace(node, pools=pools.resolve(applied, node.role))
            expected = yaml_text.load(kubelet_service.pooled_config(shared, applied, node))
            fields = changed_fields(expected, found)
        except (ValueError, TypeError):
            return  # damaged: the kubelet does not run with it either
        written = journal.read_written(view).get(kubelet_service.CONFIG, ()) if fields else ()
        if fingerprints.of_content(kubelet_service.CONFIG, data) in {each.fingerprint for each in written}:
            yield Finding(
                "EditedFile",
                f"a change of the kubelet's {', '.join(fields)} has reached only part of the cluster",
                self.correction.hint("for all machines"),
            )
        elif fields:
            yield Finding(
                "EditedFile",
                f"{kubelet_service.CONFIG} was edited manually, and the upgrade would overwrite it; it"
                f" differs from the cluster's kubelet configuration in {', '.join(fields)}",
                f"to keep the edit, move it to {kubelet_service.CONFIG_DIR}/50-own.conf, which kubeboot does"
                " not change, and continue with `--ignore-preflight-errors EditedFile`",
            )

    def _data_locations(self, view: HostView) -> Iterator[Finding]:
        guards = (step for step in self.task.plan.steps if isinstance(step, KeepDataLocations))
        for conflict in (conflict for guard in guards for conflict in guard.conflicts(view)):
            yield Finding("DataLocation", conflict.message, conflict.hint or "")

    def _containerd(self, view: HostView) -> Iterator[Finding]:
        return kept_containerd.find_problems(view, self.task.plan, self.spec)

    def _static_pods(self) -> Iterator[StaticPod]:
        return (step.pod for step in self.task.plan.steps if isinstance(step, EnsureStaticPod))
