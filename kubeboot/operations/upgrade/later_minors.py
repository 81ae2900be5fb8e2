"""Checks, before anything is changed, what the later minor versions of an upgrade will need."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.etcd import etcd_version
from kubeboot.config.rules import feature_gates
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.preflight import component_flags
from kubeboot.preflight import upgrade as checks
from kubeboot.preflight.component_flags import Change
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import UpgradeContext


def list_changes(first: str, later: Sequence[str]) -> tuple[Change, ...]:
    """Return the upgrades that follow the one to `first`."""
    return tuple(Change(source, target) for source, target in itertools.pairwise((first, *later)))


def find_problems(spec: ClusterSpec, context: UpgradeContext, later: Sequence[str]) -> Iterator[Finding]:
    """Yield the findings for the `later` versions. `spec` and `context` are those of the first upgrade."""
    for change in list_changes(context.target, later):
        spec = feature_gates.drop_obsolete(spec, change.target)
        yield from checks.find_version_problems(
            dataclasses.replace(context, source=change.source, target=change.target)
        )
        yield from component_flags.find_configuration_problems(spec, change, context.correction)


def find_missed_etcd_stops(etcd: Mapping[str, str]) -> Iterator[Finding]:
    """Report each version whose etcd is too old for the next. `etcd` maps Kubernetes to etcd versions."""
    for (source, running), (target, wanted) in itertools.pairwise(etcd.items()):
        if needed := checks.missed_etcd_stop(running, wanted):
            yield Finding(
                "EtcdTooOld",
                f"{source} comes with etcd {running}, but the upgrade to etcd {wanted} in {target} requires"
                f" {needed} or later",
                f"recreate the bundle with this version of kubeboot: {_bundle_command(tuple(etcd))}",
            )


def _bundle_command(way: Sequence[str]) -> str:
    *between, newest = way
    also = " ".join(f"--also-version {arg(version)}" for version in between)
    return f"`kubeboot bundle create --kubernetes-version {arg(newest)} {also}`"


def require_artifacts(run: FleetRun, later: Sequence[str], *, dry_run: bool) -> Mapping[str, str]:
    """Return the etcd version that comes with each Kubernetes version, including the first.

    Raises ConfigInvalid (KB_ARTIFACT) unless binaries and images are available for all versions.
    """
    first = run.factory.spec.kubernetes_version
    sources = [run.factory.sources, *(open_sources(run, version, dry_run=dry_run) for version in later)]
    try:
        for arch in {machine.facts.arch for machine in run.selected.values()}:
            for each in sources:
                each.source(arch)
    except errors.ConfigInvalid as error:
        if run.factory.spec.artifacts.bundle is None:
            raise
        hint = f"{_bundle_command((first, *later))} creates a bundle with all required versions"
        raise errors.ConfigInvalid(error.message, hint=hint, reason=error.reason) from error
    return {
        version: read_etcd_version(run, each) for version, each in zip((first, *later), sources, strict=True)
    }


def read_etcd_version(run: FleetRun, sources: ArtifactSources) -> str:
    """Return the version of etcd that these sources install."""
    catalog = sources.source_for(require_cluster(run).lead).catalog()
    return etcd_version.version_of_image(catalog.image("etcd").name)


def open_sources(run: FleetRun, version: str, *, dry_run: bool) -> ArtifactSources:
    """Return the artifact sources for a later version."""
    spec = feature_gates.drop_obsolete(run.factory.spec, version)
    return ArtifactSources(spec, run.runner.emit, dry_run=dry_run, control_plane=run.lead)
