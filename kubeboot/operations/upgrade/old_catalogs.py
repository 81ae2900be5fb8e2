"""Finds what the machines had installed before an upgrade, so that a rollback needs no download."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.config import endpoint, etcd_flags
from kubeboot.fleet.discovery import record as fleet_record
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.host.api import HostView


def find(run: FleetRun, source: str) -> dict[str, Catalog]:
    """Return the catalogs of the version before the upgrade, by architecture.

    Stored catalogs are preferred. Otherwise the lead is read, for its own architecture.
    """
    cluster = require_cluster(run)
    stored = (fleet_record.read_record(cluster.api).catalogs, upgrade_steps.read_catalogs(cluster.api))
    found = {
        arch: each
        for by_arch in stored
        for arch, each in by_arch.items()
        if each.kubernetes_version == source
    }
    arch, new = cluster.lead.facts.arch, run.factory.sources.catalogs()
    if arch in new and arch not in found:
        found[arch] = upgrade_steps.read_installed(cluster.lead.host, source, new[arch])
    return complete(run, found)


def complete(run: FleetRun, catalogs: Mapping[str, Catalog]) -> dict[str, Catalog]:
    """Add the images that only this run's other machines have, such as a dedicated load balancer's."""
    spec, found = require_cluster(run).facts.spec, dict(catalogs)
    for machine in run.selected.values():
        pods = {
            "haproxy": endpoint.runs_haproxy(spec, machine.role),
            "keepalived": endpoint.runs_keepalived(spec, machine.role),
            "etcd": machine.role == "etcd",
        }
        for component in (name for name, runs in pods.items() if runs):
            catalog = found.get(machine.facts.arch)
            if catalog is None or catalog.has_image(component):
                continue
            if image := _read_image(machine.host, component, catalog.kubernetes_version):
                found[catalog.arch] = dataclasses.replace(catalog, images=(*catalog.images, image))
    return found


def _read_image(host: HostView, component: str, version: str) -> Image | None:
    """Return a static pod's image. For etcd, prefer the one that belongs to this Kubernetes version."""
    used = str(static_pod.read_container(host.read(f"{MANIFEST_DIR}/{component}.yaml")).get("image", ""))
    digests = {image.name: image.digest for image in host.images()}
    names = [used]
    if component == "etcd":
        minor = f"{used.rpartition(':')[0]}:{etcd_flags.etcd_minor(version)}."
        names = [*(name for name in (used, *sorted(digests, reverse=True)) if name.startswith(minor)), used]
    return next((Image(component, name, digests[name]) for name in names if name in digests), None)
