"""The API outages of a staged run, which restarts API servers, etcd members and load balancers in turn."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from kubeboot.base import errors
from kubeboot.components.control_plane import availability
from kubeboot.components.etcd import local_member
from kubeboot.config import endpoint
from kubeboot.fleet.discovery import members
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.inventory.model import Machine
from kubeboot.preflight.model import Finding

_AVOID = "three etcd members and several control planes would avoid this"
_SHARE_ENDPOINT = "several load balancers with a virtual IP or a shared DNS name would avoid this"


def find(run: FleetRun, names: Collection[str], action: str, *, stops_etcd: bool = True) -> Iterator[Finding]:
    """Yield a warning for each of these machines that the API needs. `action` completes "while cp-1 …"."""
    cluster = require_cluster(run)
    nodes, etcd = cluster.surroundings.peers, health.find_etcd(run, cluster)
    causes: dict[str, str] = {}
    try:
        voters = sum(not member.learner for member in etcd.members()) if etcd and stops_etcd else 0
        causes["etcd" if run.etcd else "control_plane"] = availability.etcd_outage_cause(voters)
    except errors.Unreachable as error:
        message = f"the API may become unavailable; etcd's members could not be counted: {error.message}"
        yield Finding("ApiOutage", message, "see `kubeboot etcd status`", "warning")
    if sum(node.control_plane for node in nodes) == 1:
        causes["control_plane"] = availability.ONLY_API_SERVER
    for machine in (each for each in run.machines if each.name in names):
        if cause := causes.get(machine.role) or _endpoint_cause(run, machine):
            message = f"the API is unavailable while {machine.name} {action}, because {cause}"
            yield Finding(
                "ApiOutage", message, _AVOID if causes.get(machine.role) else _SHARE_ENDPOINT, "warning"
            )


def _endpoint_cause(run: FleetRun, machine: Machine) -> str:
    """Return why workers that have no haproxy of their own reach the API only through this machine."""
    spec = require_cluster(run).facts.spec
    if endpoint.runs_haproxy(spec, "worker"):
        return ""
    host = local_member.host_of(endpoint.worker_api_url(spec))
    known = (address for each in run.members.candidates(machine)[:1] for address in each.addresses)
    own = (machine.access.host or machine.name, *members.listed_addresses(machine), *known)
    if host in own and host != endpoint.virtual_ip(spec):
        return f"all workers use its address, {host}"
    unlisted = sum(member.role == "load_balancer" for member in run.left_out)
    is_alone = len(run.options.inventory.with_role("load_balancer")) + unlisted == 1
    return "it is the only load balancer" if machine.role == "load_balancer" and is_alone else ""
