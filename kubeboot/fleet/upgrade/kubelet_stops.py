"""The versions at which kubelets stop during an upgrade over several minors.

API servers cannot skip a minor. Kubelets and kube-proxy can, and may be three minors older than the API
servers. So they wait for as long as that allows, and each Node is drained as rarely as possible.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence

from kubeboot.config import versions
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.kube.objects.cluster import kubelet_version
from kubeboot.kube.records.upgrade_record import Upgrade


def find_first(run: FleetRun, source: str, later: Sequence[str]) -> str:
    """The one of the later versions that kubelets get first; empty if they cannot wait for any of them.

    They do not wait if the run lacks a control plane: `upgrade node` moves that by one minor at a time.
    """
    cluster = require_cluster(run)
    planes = sum(node.control_plane for node in cluster.surroundings.peers)
    reached = sum(machine.role == "control_plane" for machine in run.selected.values())
    if not later or reached < planes:
        return ""
    kubelets = cluster.api.list("v1", "Node", keep=kubelet_version)
    return _newest_within_skew((source, *kubelets), later)


def _newest_within_skew(running: Iterable[str], later: Sequence[str]) -> str:
    oldest = min(filter(None, map(versions.parse, running)))
    newest = oldest.minor + versions.MAX_KUBELET_SKEW
    return next((version for version in reversed(later) if versions.is_before(version, newest + 1)), "")


def limit(record: Upgrade, later: Sequence[str]) -> Upgrade:
    """The record of an upgrade that is continued: kubelets wait for no version beyond the requested one."""
    stop = versions.parse(record.kubelet_target)
    allowed = [version for version in later if stop and versions.is_before(version, stop.minor + 1)]
    return dataclasses.replace(record, kubelet_target=allowed[-1] if allowed else "")


def list_upgrades(first: Upgrade, later: Sequence[str]) -> tuple[Upgrade, ...]:
    """The record of each minor on the way, for a plan."""
    records = [first]
    for index, version in enumerate(later):
        last = records[-1]
        if last.defers_kubelets:
            records.append(last.followed_by(version))
        else:
            stop = _newest_within_skew((last.target,), later[index + 1 :])
            records.append(Upgrade(last.target, version, kubelet_target=stop))
    return tuple(records)
