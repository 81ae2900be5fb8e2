"""Inspects the machines before a restore, and refuses anything that would destroy or split a cluster."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Mapping
from urllib.parse import urlsplit

from kubeboot.base import errors, unknown
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.cluster.machine import membership
from kubeboot.components.backup import restore_steps
from kubeboot.components.cluster import cluster_description, drill_machine, identity
from kubeboot.components.etcd import etcd_machine, local_member
from kubeboot.components.network import restricted_ports, wireguard
from kubeboot.config.spec import ClusterSpec, ExternalEtcd
from kubeboot.engine import journal
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import record
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import machine_addresses
from kubeboot.inventory.model import Inventory
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.create import require_root
from kubeboot.operations.certs.rotate.plans import rotation
from kubeboot.pki import pem, sealed
from kubeboot.preflight import external_etcd

_KUBELET = "/usr/local/bin/kubelet"


@dataclasses.dataclass(frozen=True)
class MachineState:
    """A machine before this run changes it."""

    member: membership.Member | None
    is_started: bool
    """Whether an earlier run of this restore has started to set up the machine."""
    is_finished: bool
    """Whether the machine is the first control plane of this restore, and the restore has finished."""
    has_settings: bool = False
    cluster_id: str = ""
    kubelet: str = ""
    """The version of the kubelet, if it is known."""
    is_replacing: bool = False
    """Whether an earlier run of this restore has started to replace the kubelet."""
    was_rotated: bool = False
    """Whether the machine has taken part in a rotation since it joined."""
    has_wireguard: bool = False
    restricts_ports: bool = False
    links: frozenset[str] = frozenset()

    @property
    def survived(self) -> bool:
        """Whether the machine was already a member of the cluster before this restore."""
        return self.member is not None and not self.is_started


def read_machine(machine: ConnectedMachine, backup: Backup) -> MachineState:
    """Read the machine's state. Raise Occupied if it cannot take its role in the restored cluster."""
    require_root(machine)
    view, identifier = machine.view(), backup.sha256
    drill_machine.require_none(view, machine.name)
    if machine.role in connect.DISCOVERY_ROLES:
        etcd_local.require_no_repair(view)
    records = batch_reads.fetch_and_read(view, lambda: _read_records(view))
    started, finished, pending, described, _, wireguard_unit, ports_unit = records
    member = membership.find(view)
    if started not in ("", identifier) and member is None:
        raise errors.Occupied(
            f"the restore of another backup was started on {machine.name}; nothing was changed",
            hint="finish that restore, or run `sudo kubeboot reset --force` there first",
            reason="KB_MEMBER",
        )
    if machine.role != "control_plane":
        membership.require_role(member, machine.role)
    return MachineState(
        member,
        is_started=started == identifier or pending == f"join {identifier}",
        is_finished=started == identifier and bool(finished),
        has_settings=bool(described),
        cluster_id=identity.read(view),
        kubelet=(machine.host.kubelet_version() or machine.host.kubelet_version(_KUBELET)) if member else "",
        is_replacing=pending == f"kubelet {identifier}",
        was_rotated=any(entry.get("run") == rotation.COMMAND for entry in journal.read_entries(view)),
        has_wireguard=bool(wireguard_unit),
        restricts_ports=restricted_ports.shows_setting(ports_unit.encode()),
        links=frozenset(link.name for link in view.links()) if member else frozenset(),
    )


def _read_records(view: HostView) -> list[str]:
    own = (restore_steps.STARTED, restore_steps.FINISHED, restore_steps.PENDING)
    paths = (*own, cluster_description.PATH, identity.PATH, wireguard.UNIT_FILE, restricted_ports.UNIT_FILE)
    contents = batch_reads.read_together(functools.partial(view.read, path) for path in paths)
    return [(data or b"").decode(errors="replace") for data in contents]


def relate_to_first(first: MachineState, machine: ConnectedMachine, state: MachineState) -> MachineState:
    """Return the state for the restore on `first`. Raise Occupied for a control plane that is not empty.

    The same backup can be restored more than once, so its identifier alone does not identify a restore.
    """
    is_own = first.is_started and state.cluster_id in ("", first.cluster_id)
    if machine.role != "control_plane":
        return state if is_own else dataclasses.replace(state, is_started=False, is_replacing=False)
    if is_own and (state.is_started or state.cluster_id):
        return dataclasses.replace(state, is_started=True)
    if state.member or state.has_settings or state.cluster_id:
        raise errors.Occupied(
            f"{machine.name} is {state.member or 'partly set up'}, but a restore needs empty control planes; "
            "nothing was changed",
            hint="to keep its data, use `kubeboot etcd recover` instead; otherwise, leave it out of the "
            "inventory and switch it off, or copy etcd's data directory and /etc/kubernetes/pki elsewhere "
            "and run `sudo kubeboot reset --force` there",
            reason="KB_MEMBER",
        )
    return state


def has_other_ca(state: MachineState, backup: Backup) -> bool:
    """Return whether a worker or load balancer trusts none of the backup's cluster CAs."""
    own = state.member.authority if state.member else b""
    # `affiliation.classify` decides about a machine without a readable CA.
    return pem.share_certificate(own, backup.shared_files["ca.crt"]) is False


def has_newer_ca(machine: ConnectedMachine, state: MachineState, backup: Backup) -> bool:
    """Return whether the machine is in the backup, and a rotation has given it another CA."""
    if not state.was_rotated or not has_other_ca(state, backup):
        return False
    is_node = any(node.machine_id == machine.facts.machine_id for node in backup.nodes)
    stored = record.read_machines(backup.api)
    return is_node or any(each.address in machine_addresses(machine.facts) for each in stored)


def require_etcd_member(machine: ConnectedMachine, name: str, members: Iterable[Member]) -> None:
    """Raise Occupied if a surviving etcd machine is not a member, because a restore leaves it as it is."""
    own = local_member.identify(machine.host, name, machine_addresses(machine.facts))
    if own.find_member(members) is None:
        raise errors.Occupied(
            f"{machine.name} is set up as an etcd machine, but is not a member of etcd; nothing was changed",
            hint="leave it out of the inventory; after the restore, list it again, and `kubeboot up` says "
            "how it joins without losing its data",
            reason="KB_ETCD_REMOVED",
        )


def had_user_managed_etcd(backup: Backup) -> bool:
    """Return whether the backup's cluster used an etcd that kubeboot did not set up; see `owners_etcd`."""
    external = backup.spec.etcd.external
    if external is None or any(each.role == "etcd" for each in record.read_machines(backup.api)):
        return False
    return Adoption.read(backup.api) is not None or external != ExternalEtcd(endpoints=external.endpoints)


def lists_user_managed_etcd(inventory: Inventory, connector: Connector, backup: Backup) -> bool:
    """Return whether the group `etcd` lists that etcd's members, rather than new machines to replace it."""
    machines = inventory.with_role("etcd")
    if not machines or not had_user_managed_etcd(backup):
        return False
    hosts = {urlsplit(url).hostname for url in external_etcd.servers(backup.spec)}

    def is_member(machine: ConnectedMachine) -> bool:
        host = machine.host
        if host.stat(restore_steps.STARTED) or host.stat(etcd_machine.DESCRIPTION):
            return False
        is_endpoint = not hosts.isdisjoint((machine.name, *machine_addresses(machine.facts)))
        return is_endpoint or host.stat(f"{backup.spec.etcd.data_dir.rstrip('/')}/member") is not None

    reading = {machine.name: connector.connect_and_read(machine, is_member) for machine in machines}
    answers, _ = connect.map_parallel(reading, lambda future: future.result())
    return not answers or any(answers.values())


def choose_first(
    machines: Iterable[ConnectedMachine], states: Mapping[str, MachineState]
) -> ConnectedMachine:
    """Return the control plane that gets the data. An earlier run's choice overrides the inventory order."""
    planes = [machine for machine in machines if machine.role == "control_plane"]
    begun = (each for each in planes if states[each.name].is_started and _was_first(each))
    return next(begun, planes[0])


def _was_first(machine: ConnectedMachine) -> bool:
    return any(entry.get("run") == "init" for entry in journal.read_entries(machine.host))


def is_external_etcd_empty(host: HostView, spec: ClusterSpec, files: Mapping[str, bytes]) -> bool:
    """Return whether an etcd that this restore does not set up has no objects. One member must respond."""
    credentials = etcd_client.ClientCredentials(*(files[name] for name in sealed.EXTERNAL_ETCD_FILES))
    content = external_etcd.read_content(host, spec, credentials)
    if isinstance(content, unknown.Unknown):
        raise content.error
    return content.empty
