"""Checks for a run whose machines are given as addresses, where a machine is easily left out."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.config import endpoint
from kubeboot.engine.events import Notice
from kubeboot.fleet.discovery import departed
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.host.model import machine_addresses
from kubeboot.pki import addresses


def check(run: FleetRun) -> None:
    """Raise ConfigInvalid if the run would reset a machine, and warn about an endpoint without failover."""
    if not run.options.from_addresses:
        return
    if run.cluster is not None:
        _require_all_members(run, run.cluster)
    if len(run.options.inventory.with_role("control_plane")) > 1 and (holder := _endpoint_holder(run)):
        message = (
            f"the endpoint is a single machine, {holder}: while it is down, the cluster keeps running, but "
            "your kubeconfig fails; for failover, use --virtual-ip IP or --control-plane-endpoint NAME"
        )
        run.runner.emit(Notice("warning", message))


def _require_all_members(run: FleetRun, cluster: Cluster) -> None:
    inventory = run.options.inventory
    removed = departed.find_removed(cluster, run.members, inventory, run.connector)
    demoted = departed.find_demoted(cluster, run.members, inventory.machines, run.connector)
    problems = (
        *(
            f"{machine.name} is in the cluster, but not among the addresses"
            for machine in removed
            if machine.name not in run.members.removed
        ),
        *(f"{machine.name} is a control plane, but is given as a worker" for machine in demoted),
    )
    if problems:
        raise errors.ConfigInvalid(
            f"{'; '.join(problems)}; nothing was changed",
            hint="give every machine with its current role; for removals, role changes and dedicated etcd "
            "or load balancer machines, use `kubeboot up --config FILE`",
            reason="KB_INVENTORY",
        )


def _endpoint_holder(run: FleetRun) -> str | None:
    spec = run.options.spec
    if endpoint.virtual_ip(spec):
        return None
    if not spec.control_plane_endpoint:
        return run.lead.name
    host, _ = addresses.split(spec.control_plane_endpoint, endpoint.default_port(spec))
    planes = run.discovered.machines
    return next((m.name for m in planes if host in (m.entry.access.host, *machine_addresses(m.facts))), None)
