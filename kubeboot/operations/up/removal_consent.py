"""Decides which machines `up` may remove or demote. A truncated file must not take a cluster apart."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.node import volumes
from kubeboot.config.node import NODE_ROLES, Role
from kubeboot.engine.events import HostFinished, Notice
from kubeboot.fleet.access.connect import DISCOVERY_ROLES
from kubeboot.fleet.discovery import departed, members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.inventory.model import GROUPS, Machine

REASON = "KB_NOT_CONFIRMED"
_ESSENTIAL: Mapping[Role, tuple[str, str]] = {
    "etcd": ("etcd machine", "data"),
    "load_balancer": ("load balancer", "endpoint"),
}
"""The dedicated machines of which a cluster must keep one, and what they hold."""


class Confirmed(NamedTuple):
    """The machines that a run removes, and the control planes that it demotes."""

    removed: tuple[Machine, ...]
    demoted: tuple[Machine, ...]


def removed_machines(run: FleetRun) -> tuple[Machine, ...]:
    """Return the machines that left the inventory. Raise ConfigInvalid if the cluster needs them."""
    options, removed = run.options, run.departed
    for role, (kind, use) in _ESSENTIAL.items():
        names = ", ".join(machine.name for machine in removed if machine.role == role)
        if names and not options.inventory.with_role(role):
            raise errors.ConfigInvalid(
                f"the inventory no longer has any {kind}, but the cluster's {use} is on {names}",
                hint=f"put them back into the group {GROUPS[role]}; "
                "`kubeboot down` removes the whole cluster",
                reason="KB_FLEET_ROLE",
            )
    return removed


def warn_of_storage(run: FleetRun, cluster: Cluster, removed: Iterable[Machine]) -> None:
    """Name the CSI drivers of the machines that are about to be removed."""
    for machine in (each for each in removed if each.role in NODE_ROLES):
        if text := volumes.describe_drivers(cluster.api, members.recorded_name(machine)):
            run.runner.emit(Notice("warning", text))


def confirm(run: FleetRun, cluster: Cluster) -> Confirmed:
    """Ask about the machines that would leave. Those without consent stay, and make the run fail.

    Raises before any change if more would leave than --yes covers, and nobody has named them.
    """
    options, removed = run.options, removed_machines(run)
    warn_of_storage(run, cluster, removed)
    demoted = departed.find_demoted(
        cluster, run.members, options.inventory.select(options.limit), run.connector
    )
    _check_named(run, {machine.name for machine in (*removed, *demoted)})
    unnamed = tuple(m.name for m in (*removed, *demoted) if m.name not in options.removable)
    excess = _find_excess(run, removed, demoted)
    is_many = not options.removable.issuperset(excess)
    if not unnamed or options.confirm_reset(unnamed, cluster.known.name, is_many):
        return Confirmed(removed, demoted)
    if is_many:
        raise errors.UsageProblem(
            f"this run would remove or demote {', '.join(excess)}, but --yes covers only one control plane "
            "or etcd machine, and half of the workers; nothing was changed",
            hint=f"if you mean that, pass --remove {arg(','.join(excess))}; if your inventory is outdated, "
            "list them again",
            reason=REASON,
        )
    for machine in (each for each in removed if each.name in unnamed):
        _report_kept(run, machine)
    run.results.fail({each.name: _demotion_refused(each) for each in demoted if each.name in unnamed})
    run.drop_failed()
    return Confirmed(
        tuple(each for each in removed if each.name not in unnamed),
        tuple(each for each in demoted if each.name not in unnamed),
    )


def _find_excess(run: FleetRun, removed: Sequence[Machine], demoted: Sequence[Machine]) -> tuple[str, ...]:
    """Return the leaving servers, or workers, if there are more of them than --yes covers."""
    present = [each for each in removed if each.name not in run.members.removed]
    servers = [each.name for each in (*present, *demoted) if each in demoted or each.role in DISCOVERY_ROLES]
    workers = [each.name for each in present if each.role == "worker" and each.name in run.members.of_stored]
    share = math.ceil(sum(each.role == "worker" for each in run.members.all) / 2)
    return (*(servers if len(servers) > 1 else ()), *(workers if len(workers) > share else ()))


def _check_named(run: FleetRun, leaving: set[str]) -> None:
    """Refuse --remove for a member that stays. An unknown name may be one that an earlier run has removed."""
    options = run.options
    others = options.removable - leaving
    listed = [each for each in options.inventory.machines if each.name in others]
    if staying := ", ".join(each.name for each in listed if run.members.candidates(each)):
        raise errors.UsageProblem(
            f"--remove names {staying}, which {options.inventory.source} still lists; nothing was changed",
            hint="delete the entry of each machine that is to leave, or omit its name",
        )
    if unknown := ", ".join(sorted(others - {each.name for each in listed})):
        if others & {*run.members.of_stored, *(each.name for each in run.members.all)}:
            raise errors.UsageProblem(
                f"--remove names {unknown}, but this run cannot remove all of them; nothing was changed",
                hint="omit --limit; `kubeboot node remove NAME` removes a machine that `up` has not added",
            )
        run.runner.emit(Notice("warning", f"--remove names {unknown}, which the cluster does not have"))


def _report_kept(run: FleetRun, machine: Machine) -> None:
    if machine.name in run.members.removed:
        message = f"{machine.name} left the cluster earlier; `sudo kubeboot reset` cleans such a machine"
        run.runner.emit(Notice("info", message))
        return
    result = HostFinished(
        machine.name,
        "skipped",
        message="it is no longer in the inventory, but its removal was not confirmed",
        hint=f"to remove it, pass --remove {arg(machine.name)}; if your inventory is outdated, list it again",
        reason=REASON,
    )
    run.removal_results += (result,)
    run.runner.emit(result)


def _demotion_refused(machine: Machine) -> errors.KubebootError:
    return errors.Occupied(
        f"{machine.name} is a control plane of this cluster, but its inventory role is {machine.role}",
        hint="pass --yes to remove it from etcd and the control plane, reset it and join it again; or list "
        "it as a control plane again",
        reason="KB_MEMBER",
    )
