"""Whether a cluster can get another version, and the run that gives it to the machines."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping, Sequence

from kubeboot import errors
from kubeboot.artifacts import sources
from kubeboot.artifacts.api import Catalog
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.config import versions
from kubeboot.config.versions import Version
from kubeboot.fleet.discovery import record as fleet_record
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster, use_version
from kubeboot.fleet.upgrade import kubelet_stops, later_minors
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.upgrade_record import Upgrade


@dataclasses.dataclass(frozen=True)
class NextUpgrade:
    """The upgrade that a run makes. `later`: the versions that follow, up to the one that is asked for."""

    record: Upgrade
    later: tuple[str, ...] = ()
    etcd: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The version of etcd that comes with each one, before an upgrade over several minors begins."""


def begin(run: FleetRun, version: str, *, dry_run: bool = False) -> NextUpgrade:
    """The next upgrade on the way to this version, or the one under way; the run installs its target."""
    cluster = require_cluster(run)
    target, current = _find_target(run, version), cluster.facts.upgrade
    if current is not None and not current.finished:
        _require_same_way(current, target)
        use_version(run, current.target, dry_run=dry_run)
        later = _versions_after(run, current.target, target)
        return NextUpgrade(kubelet_stops.limit(current, later), later)
    first, *others = _with_available_patches(run, _find_way(target, cluster))
    source, later = cluster.facts.spec.kubernetes_version, tuple(map(str, others))
    use_version(run, str(first), dry_run=dry_run)
    etcd = later_minors.require_artifacts(run, later, dry_run=dry_run) if later else {}
    if current is not None and current.destination == source == str(first):
        return NextUpgrade(dataclasses.replace(current, finished=False))  # machines that were off then
    stop = kubelet_stops.find_first(run, source, later)
    return NextUpgrade(Upgrade(source, str(first), *started_now(), kubelet_target=stop), later, etcd)


def begin_return(run: FleetRun) -> NextUpgrade:
    """The way back; ConfigInvalid if there was no upgrade from which the cluster can return.

    One that has ended is repeated: its output may have been lost, and a machine may have been off.
    """
    cluster = require_cluster(run)
    current = cluster.facts.upgrade
    running = cluster.facts.spec.kubernetes_version
    if current is None or (current.finished and running != current.destination):
        raise errors.ConfigInvalid(
            f"there is no upgrade to abort: this cluster has {running}, and did not come to it by"
            " `kubeboot upgrade apply`",
            hint="`kubeboot upgrade plan` shows where it can go",
            reason="KB_UPGRADE",
        )
    use_version(run, current.source, upgrade_steps.read_catalogs(cluster.api))
    return NextUpgrade(dataclasses.replace(current, aborted=True, finished=False))


def _find_target(run: FleetRun, text: str) -> Version:
    """The version that is asked for. A minor means the patch of an upgrade in progress, else the source's."""
    newest = parse_version(text)
    if not versions.is_minor(text):
        return newest
    current = require_cluster(run).facts.upgrade
    if current is not None and not current.finished and not versions.is_other_minor(current.target, text):
        return parse_version(current.target)
    return _available(run, newest)


def parse_version(text: str) -> Version:
    """A version that this kubeboot can install; ConfigInvalid (KB_VERSION) for any other."""
    version = versions.parse(text)
    if version is None or not versions.is_supported(version):
        raise errors.ConfigInvalid(
            f"`{text}` is not a version that this kubeboot can install",
            hint=f"it installs {versions.list_supported()}: name one like 1.{versions.NEWEST} or"
            f" {versions.RELEASES[versions.NEWEST].version}",
            reason="KB_VERSION",
        )
    return version


def newest_step(run: FleetRun) -> Version:
    """The newest version that the cluster can have in one step."""
    current = versions.parse(require_cluster(run).facts.spec.kubernetes_version)
    minor = min(current.minor + 1, versions.NEWEST) if current else versions.NEWEST
    newest = _available(run, parse_version(versions.RELEASES[max(minor, versions.OLDEST)].version))
    return max(newest, current) if current and current.minor == newest.minor else newest


def _find_way(target: Version, cluster: Cluster) -> tuple[Version, ...]:
    """The versions up to the target, minor by minor; ConfigInvalid (KB_VERSION) if it is older."""
    current = versions.parse(cluster.facts.spec.kubernetes_version)
    if current is None:
        return (target,)
    if target < current:
        raise errors.ConfigInvalid(
            f"this cluster has {current}, which is newer than {target}",
            hint="`kubeboot upgrade abort` returns to the version from which the last upgrade came",
            reason="KB_VERSION",
        )
    return versions.upgrade_path(current, target)


def _versions_after(run: FleetRun, version: str, target: Version) -> tuple[str, ...]:
    current = versions.parse(version)
    if current is None or current == target:
        return ()
    return tuple(map(str, _with_available_patches(run, versions.upgrade_path(current, target))))


def _with_available_patches(run: FleetRun, path: Sequence[Version]) -> tuple[Version, ...]:
    """The versions of an upgrade, with the source's patch for each minor before the last."""
    return (*(_available(run, each) for each in path[:-1]), path[-1])


def _available(run: FleetRun, newest: Version) -> Version:
    return parse_version(
        sources.available_patch(run.options.spec.artifacts, f"{newest.major}.{newest.minor}")
    )


def old_catalogs(run: FleetRun, source: str, new: Iterable[Catalog]) -> dict[str, Catalog]:
    """What the machines were made of before the upgrade, by architecture.

    Taken from what is stored; else read from the first control plane, for its own architecture.
    """
    cluster = require_cluster(run)
    stored = (fleet_record.read_record(cluster.api).catalogs, upgrade_steps.read_catalogs(cluster.api))
    found = {
        arch: each
        for by_arch in stored
        for arch, each in by_arch.items()
        if each.kubernetes_version == source
    }
    lead = cluster.lead
    for catalog in new:
        if catalog.arch not in found and catalog.arch == lead.facts.arch:
            found[catalog.arch] = upgrade_steps.read_installed(lead.host, source, catalog)
    return found


def _require_same_way(current: Upgrade, target: Version) -> None:
    """Occupied (KB_UPGRADE) unless the upgrade in progress leads to the target or to an earlier minor."""
    running = versions.parse(current.target)
    is_part = running is not None and running.minor < target.minor
    if not (is_part or str(target) == current.target):
        raise current.refusal()
