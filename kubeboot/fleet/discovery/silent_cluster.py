"""Decides whether a run may continue although no API server responds.

It may create a cluster only if every machine that could hold a cluster's data has shown that it has none.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from kubeboot import errors
from kubeboot.actions.machine import unfinished_repair
from kubeboot.components.cluster import succession
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import etcd_machine
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects.names import shortened

Failures = Mapping[str, errors.KubebootError]
"""The reason why each control plane or etcd machine could not be read, by name."""

_RESTORE = "restore a backup with `kubeboot restore FILE`"


def require_no_repair(states: Iterable[ControlPlaneState], *, is_running: bool) -> None:
    """Raise Occupied for an unfinished repair or restore. Machines can join a restored cluster that runs."""
    for error in filter(None, (state.repair for state in states)):
        if not is_running or unfinished_repair.holds_manifests(error):
            raise error


def require_no_paused_upgrade(
    lead: ConnectedMachine, others: Iterable[ConnectedMachine], version: str
) -> None:
    """Raise Occupied if an upgrade has stopped the API server, and etcd machines have another version."""
    members = [each for each in others if each.role == "etcd"]
    if not (members and lead.view().stat(api_server_pause.PARKED)):
        return
    specs = filter(None, (etcd_machine.read_description(each.view()) for each in members))
    if any(spec.kubernetes_version != version for spec in specs):
        raise errors.Occupied(
            f"an interrupted upgrade has stopped the API server on {lead.name}; nothing was changed",
            hint="repeat the interrupted `kubeboot upgrade apply VERSION` or `kubeboot upgrade abort`",
            reason="KB_UPGRADE",
        )


def require_responses(
    inventory: Inventory, states: Sequence[ControlPlaneState], failures: Failures, nodes: Iterable[str]
) -> None:
    """Raise the failures, unless the other machines are enough to start their cluster again.

    `states`: the control planes and etcd machines that were read. `nodes`: other machines of a cluster.
    """
    voters = {each.name for each in inventory.with_role("etcd") or inventory.with_role("control_plane")}
    present = [state.machine.name for state in states if state.announced and state.machine.name in voters]
    has_majority = 2 * len(present) > len(voters)
    has_lead = any(state.is_first or (state.has_api_server and state.has_lost_address) for state in states)
    if not failures or (has_lead and has_majority):
        return
    members = (*(state.machine.name for state in states if state.is_member), *nodes)
    remedy = _RESTORE
    if present and not has_majority:
        remedy = f"run `sudo kubeboot etcd recover` on {present[0]}"
    elif any(state.has_api_server for state in states) and has_majority:
        remedy = "find out with `kubeboot doctor` why the other API servers are down"
    raise _no_response(failures, members, remedy)


def _no_response(failures: Failures, members: Sequence[str], remedy: str) -> errors.KubebootError:
    """Return the error that names each failed machine. `members` are known to belong to a cluster."""
    first, names = next(iter(failures.values())), ", ".join(failures)
    causes = "".join(
        f"\n  {name}: {error.message.removeprefix(f'{name}: ')}" for name, error in failures.items()
    )
    fix = first.hint or f"start {names}, or correct the SSH login"
    if members:
        return errors.Unreachable(
            f"the cluster of {shortened(members)} exists, but none of its API servers responds, and these "
            f"machines could not be read; nothing was changed{causes}",
            hint=f"{fix}; if they are lost for good, {remedy}",
            reason="KB_NO_CONTROL_PLANE",
        )
    if not isinstance(first, errors.Unreachable):
        return first
    return errors.Unreachable(
        f"these machines could not be read, and may belong to a cluster; nothing was changed{causes}",
        hint=f"{fix}; if a cluster's machines are lost for good, {_RESTORE}; a new cluster needs all of "
        "the inventory's control planes and etcd machines",
        reason=first.reason,
        output=first.output,
    )


def require_etcd(planes: Iterable[ControlPlaneState], etcd: Sequence[ControlPlaneState]) -> None:
    """Refuse to give existing control planes a new, empty etcd."""
    users = [state.machine.name for state in planes if state.has_api_server]
    if users and etcd and not any(state.is_member for state in etcd):
        raise errors.Unreachable(
            f"the cluster of {shortened(users)} exists, but none of the inventory's etcd machines has its "
            "data; no empty etcd is created, and nothing was changed",
            hint=f"list the cluster's etcd machines in the inventory; if they are lost, {_RESTORE}",
            reason="KB_ETCD_SILENT",
        )


def require_no_other_control_plane(others: Mapping[Machine, str]) -> None:
    """Refuse to create a second cluster if the existing control planes are not in their inventory group.

    `others`: machines outside the group, with their roles in a cluster.
    """
    planes = ", ".join(machine.name for machine, role in others.items() if role == "control_plane")
    if planes:
        raise errors.Occupied(
            f"an existing cluster has its control plane on {planes}, but not on any machine that is "
            "listed as one; no second cluster is created, and nothing was changed",
            hint=f"list {planes} among the control planes again, next to the new machines, and run "
            "the same command; you can take it out again once the new control planes have joined",
            reason="KB_MEMBER",
        )


def no_control_plane(nodes: Sequence[str], planes: Iterable[ControlPlaneState] = ()) -> errors.Unreachable:
    """Return the error for a cluster's workers and load balancers in an inventory of empty control planes."""
    vacancies = (succession.read(state.machine.view()) for state in planes)
    if any(each and each.state == "removed" for each in vacancies):
        return errors.Unreachable(
            f"`down` has reset the control planes, but these machines are still set up for a cluster: "
            f"{shortened(nodes)}; no new cluster is created, and nothing was changed",
            hint="if they belonged to the removed cluster, run `sudo kubeboot reset` on them, and then this "
            f"command again; to bring that cluster back instead, {_RESTORE}",
            reason="KB_NO_CONTROL_PLANE",
        )
    return errors.Unreachable(
        f"a cluster already exists ({shortened(nodes)}), but none of its control planes is listed with "
        "that role; no second cluster is created, and nothing was changed",
        hint="list that cluster's control planes with their role; if they are lost or were "
        f"reinstalled, {_RESTORE}; a new cluster can use only machines that are in no cluster",
        reason="KB_NO_CONTROL_PLANE",
    )
