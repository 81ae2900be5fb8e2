"""The refusals that are not about the state of the listed machines: a paused upgrade, and wrong lists."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.state.advice import RESTORE
from kubeboot.components.cluster import succession
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import etcd_machine
from kubeboot.config.versions import numbers
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.inventory.model import Machine
from kubeboot.kube.objects.names import shortened


def require_no_paused_upgrade(
    lead: ConnectedMachine, others: Iterable[ConnectedMachine], version: str
) -> None:
    """Raise Occupied if an upgrade has stopped the API server, and etcd machines have another version."""
    members = [each for each in others if each.role == "etcd"]
    if not (members and lead.view().stat(api_server_pause.PARKED)):
        return
    specs = filter(None, (etcd_machine.read_description(each.view()) for each in members))
    if len(found := {version, *(spec.kubernetes_version for spec in specs)}) > 1:
        raise errors.Occupied(
            f"an interrupted upgrade has stopped the API server on {lead.name}; nothing was changed",
            hint=f"repeat the interrupted `kubeboot upgrade apply {arg(max(found, key=numbers))}` or "
            "`kubeboot upgrade abort`",
            reason="KB_UPGRADE",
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
            hint=f"only if you have made it one, list {planes} among the control planes again, next to the "
            "new machines, and run the same command; you can take it out again once those have joined",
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
            f"command again; to bring that cluster back instead, {RESTORE}",
            reason="KB_NO_CONTROL_PLANE",
        )
    return errors.Unreachable(
        f"a cluster already exists ({shortened(nodes)}), but none of its control planes is listed with "
        "that role; no second cluster is created, and nothing was changed",
        hint="list that cluster's control planes with their role; if they are lost or were "
        f"reinstalled, {RESTORE}; a new cluster can use only machines that are in no cluster",
        reason="KB_NO_CONTROL_PLANE",
    )
