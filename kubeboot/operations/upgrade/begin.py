"""Checks whether a cluster can be upgraded or rolled back, and sets up the run for the next version."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

from kubeboot.artifacts import sources
from kubeboot.base import errors
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.config import versions
from kubeboot.config.versions import Version
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster, use_version
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.upgrade import kubelet_stops, later_minors, old_catalogs


@dataclasses.dataclass(frozen=True)
class NextUpgrade:
    """The upgrade that a run performs. `later` are the versions that follow, up to the requested one."""

    record: Upgrade
    later: tuple[str, ...] = ()
    etcd: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The etcd version for each Kubernetes version; set at the start of a multi-minor upgrade."""


def begin(run: FleetRun, version: str, *, dry_run: bool = False) -> NextUpgrade:
    """Return the next or unfinished upgrade towards this version, and make the run install its target."""
    cluster = require_cluster(run)
    target, current = _find_target(run, version), cluster.facts.upgrade
    if current is not None and not current.finished:
        _require_same_target(current, target)
        use_version(run, current.target, dry_run=dry_run)
        later = _versions_after(run, current.target, target)
        return NextUpgrade(kubelet_stops.limit(current, later), later)
    first, *others = _with_available_patches(run, _find_upgrade_path(target, cluster))
    source, later = cluster.facts.spec.kubernetes_version, tuple(map(str, others))
    use_version(run, str(first), dry_run=dry_run)
    etcd = later_minors.require_artifacts(run, later, dry_run=dry_run) if later else {}
    if current is not None and current.destination == source == str(first):
        return NextUpgrade(dataclasses.replace(current, finished=False))  # for machines that were down
    stop = kubelet_stops.find_first(run, source, later)
    return NextUpgrade(Upgrade(source, str(first), *started_now(), kubelet_target=stop), later, etcd)


def begin_rollback(run: FleetRun, *, dry_run: bool = False) -> NextUpgrade:
    """Return the rollback. Raise ConfigInvalid if there is no upgrade that can be rolled back.

    A finished rollback is repeated, because its output may have been lost or a machine may have been down.
    """
    cluster = require_cluster(run)
    current = cluster.facts.upgrade
    running = cluster.facts.spec.kubernetes_version
    if current is None or (current.finished and running != current.destination):
        raise errors.ConfigInvalid(
            f"there is no upgrade to abort: this cluster runs {running}, which was not installed by"
            " `kubeboot upgrade apply`",
            hint="`kubeboot upgrade plan` shows the available upgrade",
            reason="KB_UPGRADE",
        )
    catalogs = old_catalogs.complete(run, upgrade_steps.read_catalogs(cluster.api))
    use_version(run, current.source, catalogs, dry_run=dry_run)
    return NextUpgrade(dataclasses.replace(current, aborted=True, finished=False))


def _find_target(run: FleetRun, text: str) -> Version:
    """Resolve the version. A minor means the patch of an upgrade in progress, or else the available one."""
    newest = parse_version(text)
    if not versions.is_minor(text):
        return newest
    current = require_cluster(run).facts.upgrade
    if current is not None and not current.finished and not versions.is_other_minor(current.target, text):
        return parse_version(current.target)
    return _available(run, newest)


def parse_version(text: str) -> Version:
    """Parse a version that this kubeboot can install. Raise ConfigInvalid (KB_VERSION) for any other."""
    version = versions.parse(text)
    if version is None or not versions.is_supported(version):
        raise errors.ConfigInvalid(
            f"`{text}` is not a version that this kubeboot can install",
            hint=f"it supports {versions.list_supported()}; specify a version such as 1.{versions.DEFAULT} or"
            f" {versions.RELEASES[versions.DEFAULT].version}",
            reason="KB_VERSION",
        )
    return version


def newest_step(run: FleetRun) -> Version:
    """Return the newest version that the cluster can reach in one step, without passing the default."""
    current = versions.parse(require_cluster(run).facts.spec.kubernetes_version)
    minor = min(current.minor + 1, max(current.minor, versions.DEFAULT)) if current else versions.DEFAULT
    newest = _available(run, parse_version(f"1.{max(minor, versions.OLDEST)}"))
    return max(newest, current) if current and current.minor == newest.minor else newest


def _find_upgrade_path(target: Version, cluster: Cluster) -> tuple[Version, ...]:
    """Return the versions up to the target, minor by minor. Raise ConfigInvalid if the target is older."""
    current = versions.parse(cluster.facts.spec.kubernetes_version)
    if current is None:
        return (target,)
    if target < current:
        raise errors.ConfigInvalid(
            f"this cluster runs {current}, which is newer than {target}",
            hint="`kubeboot upgrade abort` rolls back to the version before the last upgrade",
            reason="KB_VERSION",
        )
    return versions.upgrade_path(current, target)


def _versions_after(run: FleetRun, version: str, target: Version) -> tuple[str, ...]:
    current = versions.parse(version)
    if current is None or current == target:
        return ()
    return tuple(map(str, _with_available_patches(run, versions.upgrade_path(current, target))))


def _with_available_patches(run: FleetRun, path: Sequence[Version]) -> tuple[Version, ...]:
    """Return the versions of an upgrade, with the available patch for each minor before the last."""
    return (*(_available(run, each) for each in path[:-1]), path[-1])


def _available(run: FleetRun, newest: Version) -> Version:
    return parse_version(
        sources.available_patch(run.options.spec.artifacts, f"{newest.major}.{newest.minor}")
    )


def _require_same_target(current: Upgrade, target: Version) -> None:
    """Raise Occupied unless the upgrade in progress leads to the target or to an earlier minor version."""
    running = versions.parse(current.target)
    is_part = running is not None and running.minor < target.minor
    if not (is_part or str(target) == current.target):
        raise current.refusal()
