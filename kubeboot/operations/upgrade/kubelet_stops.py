"""The versions that kubelets get during an upgrade across several minor versions.

API servers cannot skip a minor version. Kubelets and kube-proxy can, and may be three minor versions behind
the API servers. They are therefore upgraded as late as possible, so that each Node is drained less often.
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
    """Return the later version that kubelets get first, or "" if they cannot wait for any of them.

    Kubelets do not wait if the run lacks a control plane, since `upgrade node` moves one minor at a time.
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
    """Return the record of a resumed upgrade, with a kubelet target no later than the requested version."""
    stop = versions.parse(record.kubelet_target)
    allowed = [version for version in later if stop and versions.is_before(version, stop.minor + 1)]
    return dataclasses.replace(record, kubelet_target=allowed[-1] if allowed else "")


def list_upgrades(first: Upgrade, later: Sequence[str]) -> tuple[Upgrade, ...]:
    """Return the record for each minor version of the upgrade, for a plan."""
    records = [first]
    for index, version in enumerate(later):
        last = records[-1]
        if last.defers_kubelets:
            records.append(last.followed_by(version))
        else:
            stop = _newest_within_skew((last.target,), later[index + 1 :])
            records.append(Upgrade(last.target, version, kubelet_target=stop))
    return tuple(records)
