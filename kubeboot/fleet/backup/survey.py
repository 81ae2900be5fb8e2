"""Inspects the machines before a restore, and refuses anything that would destroy or split a cluster."""

from __future__ import annotations

import dataclasses
import socket
from collections.abc import Iterable, Mapping

from kubeboot import errors
from kubeboot.actions.backup.contents import Backup
from kubeboot.actions.machine import membership
from kubeboot.components.backup import restore_steps
from kubeboot.components.cluster import cluster_description
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import ConnectedMachine
from kubeboot.fleet.backup.create import require_root
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.etcd import etcd_client
from kubeboot.pki import addresses, profiles, sealed
from kubeboot.preflight import external_etcd

_DIAL_TIMEOUT = 1.0


@dataclasses.dataclass(frozen=True)
class MachineState:
    """A machine before this run changes it."""

    member: membership.Member | None
    is_started: bool
    """Whether an earlier run of this restore has started to set up the machine."""
    is_finished: bool
    """Whether the machine is the first control plane of this restore, and the restore has finished."""

    @property
    def survived(self) -> bool:
        """Whether the machine was already a member of the cluster before this restore."""
        return self.member is not None and not self.is_started


def read_machine(machine: ConnectedMachine, backup: Backup) -> MachineState:
    """Read the machine's state. Raise Occupied if it cannot take its role in the restored cluster."""
    require_root(machine)
    view, identifier = machine.view(), backup.sha256.encode()
    started, finished, described = batch_reads.fetch_and_read(view, lambda: _read_records(view))
    member = membership.find(view)
    was_upgraded = described is not None and described.kubernetes_version != backup.spec.kubernetes_version
    state = MachineState(
        member, started == identifier, started == identifier and bool(finished or was_upgraded)
    )
    if state.is_started:
        return state
    if machine.role == "control_plane" and (member or described):
        raise errors.Occupied(
            f"{machine.name} is {member or 'partly set up'}, but a restore needs empty control planes; "
            "nothing was changed",
            hint="to keep its data, use `kubeboot etcd recover` instead; to discard it, run "
            "`sudo kubeboot reset --force` there, or leave it out of the inventory and switch it off",
            reason="KB_MEMBER",
        )
    if started and member is None:
        raise errors.Occupied(
            f"the restore of another backup was started on {machine.name}; nothing was changed",
            hint="finish that restore, or run `sudo kubeboot reset --force` there first",
            reason="KB_MEMBER",
        )
    membership.require_role(member, machine.role)
    membership.require_same_cluster(member, backup.shared_files["ca.crt"])
    return state


def _read_records(view: HostView) -> tuple[bytes | None, bytes | None, ClusterSpec | None]:
    started, finished, _ = batch_reads.read_together(
        lambda path=path: view.read(path)  # type: ignore[misc]
        for path in (restore_steps.STARTED, restore_steps.FINISHED, cluster_description.PATH)
    )
    return started, finished, cluster_description.read_description(view)


def choose_first(
    machines: Iterable[ConnectedMachine], states: Mapping[str, MachineState]
) -> ConnectedMachine:
    """Return the control plane that gets the data. An earlier run's choice overrides the inventory order."""
    planes = [machine for machine in machines if machine.role == "control_plane"]
    begun = (each for each in planes if states[each.name].is_started and _was_first(each))
    return next(begun, planes[0])


def _was_first(machine: ConnectedMachine) -> bool:
    return any(entry.get("run") == "init" for entry in journal.read_entries(machine.host))


def find_running(host: HostView, backup: Backup, new_addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the former control planes whose API servers are still ready, verified with the backup's CA."""
    authority, new = backup.shared_files["ca.crt"], frozenset(new_addresses)

    def dial(address: str, port: int, timeout: float) -> socket.socket:
        return host.dial(address, port, min(timeout, _DIAL_TIMEOUT))

    def is_ready(address: str) -> bool:
        url = addresses.url(address, backup.spec.api_server.bind_port)
        return (
            client.readiness_problem(Endpoint(url, authority, tls_server_name=profiles.SERVER_NAME), dial)
            is None
        )

    former = {
        f"{node.name} ({node.addresses[0]})": node.addresses[0]
        for node in backup.nodes
        if node.control_plane and node.addresses and new.isdisjoint(node.addresses)
    }
    return tuple(name for name, ready in connect.map_parallel(former, is_ready)[0].items() if ready)


def is_external_etcd_empty(host: HostView, spec: ClusterSpec, files: Mapping[str, bytes]) -> bool:
    """Return whether an etcd that this restore does not set up responds and has no cluster objects."""
    credentials = etcd_client.ClientCredentials(*(files[name] for name in sealed.EXTERNAL_ETCD_FILES))
    answers = (
        etcd_client.read_stored_data(credentials, server, external_etcd.prefix(spec), host.dial)
        for server in external_etcd.servers(spec)
    )
    return next((answer.empty for answer in answers if answer.readable), False)
