"""The API outages of a staged run, which restarts API servers and etcd members one at a time."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from kubeboot import errors
from kubeboot.components.control_plane import availability
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.preflight.model import Finding

_AVOID = "three etcd members and several control planes would avoid this"


def find(run: FleetRun, names: Collection[str], action: str, *, stops_etcd: bool = True) -> Iterator[Finding]:
    """Yield a warning for each of these machines that the API needs. `action` completes "while cp-1 …"."""
    cluster = require_cluster(run)
    nodes, etcd = cluster.surroundings.peers, health.find_etcd(run, cluster)
    causes: dict[str, str] = {}
    try:
        voters = sum(not member.learner for member in etcd.members()) if etcd and stops_etcd else 0
        causes["etcd" if run.etcd else "control_plane"] = availability.etcd_outage_cause(voters)
    except errors.KubebootError as error:
        message = f"the API may become unavailable; etcd's members could not be counted: {error.message}"
        yield Finding("ApiOutage", message, "see `kubeboot etcd status`", "warning")
    if sum(node.control_plane for node in nodes) == 1:
        causes["control_plane"] = availability.ONLY_API_SERVER
    for machine in run.machines:
        if machine.name in names and (cause := causes.get(machine.role)):
            message = f"the API is unavailable while {machine.name} {action}, because {cause}"
            yield Finding("ApiOutage", message, _AVOID, "warning")
