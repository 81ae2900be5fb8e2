"""Handles the inventory group `etcd` for a user-managed etcd, as after an adoption from kubespray.

In such a cluster, the group lists the machines that run etcd.service. kubeboot does not manage these members.
"""

from __future__ import annotations

import dataclasses
from concurrent.futures import as_completed
from urllib.parse import urlsplit

from kubeboot.base import errors, unknown
from kubeboot.cluster.state import history, holding
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.etcd import etcd_machine, local_member
from kubeboot.config import cri
from kubeboot.config.spec import ExternalEtcd
from kubeboot.engine import journal
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host import batch_reads
from kubeboot.host.model import machine_addresses
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.steps.restarts import read_api_server

RECORD = f"{journal.STATE_DIR}/user-managed-etcd"
"""Marks a restored control plane of such a cluster, which has no other trace of the adoption."""


def is_in_inventory(inventory: Inventory, connector: Connector) -> bool:
    """Return whether the inventory's etcd machines are user-managed."""
    planes = inventory.with_role("control_plane") if inventory.with_role("etcd") else ()
    readings = {connector.connect_and_read(plane, _uses_user_managed_etcd): plane for plane in planes}
    for reading in as_completed(readings):
        if not isinstance(reading.exception(), errors.KubebootError) and reading.result() is not None:
            return reading.result() or _has_foreign_members(inventory, connector, readings[reading])
    return False


def _has_foreign_members(inventory: Inventory, connector: Connector, plane: Machine) -> bool:
    """Ask the etcd machines, because a control plane that joined after the adoption has no trace of it."""

    def is_foreign(machine: ConnectedMachine) -> bool | None:
        host = machine.host
        if host.stat(journal.STATE_DIR) or host.stat(etcd_machine.DESCRIPTION):
            return False
        external = holding.read_external_etcd(connector.connect(plane).host)
        names = (machine.name, machine.entry.access.host, *machine_addresses(machine.facts))
        urls = map(urlsplit, external.endpoints if external else ())
        ports = {url.port for url in urls if url.hostname in names}
        return True if ports and any(each.port in ports for each in host.listeners()) else None

    found = False
    members = inventory.with_role("etcd")
    for reading in as_completed([connector.connect_and_read(each, is_foreign) for each in members]):
        if (answer := unknown.attempt(reading.result)) is False:
            return False
        found = found or answer is True
    return found


def _uses_user_managed_etcd(machine: ConnectedMachine) -> bool | None:
    """Return None without an API server. With kubeboot's etcd machines, certificates have default paths."""
    view = machine.view()
    manifest, external, recorded = batch_reads.fetch_and_read(
        view, lambda: (read_api_server(view), holding.read_external_etcd(view), view.stat(RECORD))
    )
    if manifest is None and external is None:
        return None
    is_foreign = manifest and local_member.manifest_flags(manifest) and not foreign_cluster.is_own(manifest)
    is_from_kubeadm = bool(recorded or _was_adopted(machine) or is_foreign)
    return external is not None and (
        is_from_kubeadm or external != ExternalEtcd(endpoints=external.endpoints)
    )


def _was_adopted(machine: ConnectedMachine) -> bool:
    if not cri.external_endpoint(machine.facts.cri_socket):
        return bool(machine.facts.kept_containerd)
    view = machine.view()
    return history.was_adopted(batch_reads.fetch_and_read(view, lambda: journal.read_entries(view)))


def without_members(inventory: Inventory) -> Inventory:
    """Return the inventory without the etcd role, and without the machines that have no other role."""
    machines = (
        dataclasses.replace(machine, roles=machine.roles - {"etcd"}) if machine.role == "etcd" else machine
        for machine in inventory.machines
    )
    return dataclasses.replace(inventory, machines=tuple(machine for machine in machines if machine.roles))
