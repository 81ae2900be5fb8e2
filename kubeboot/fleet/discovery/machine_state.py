"""Reads the state of a control plane or dedicated etcd machine from the machine's own files."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping

from kubeboot.base import errors
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.state import holding
from kubeboot.components.cluster import drill_machine, foreign_cluster
from kubeboot.components.cluster.foreign_cluster import ForeignCluster
from kubeboot.components.credentials import key_replacement, shared_certs
from kubeboot.components.etcd import local_member, moved_members
from kubeboot.components.load_balancer import haproxy_machine
from kubeboot.fleet.access.connect import ConnectResult, map_parallel
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host import batch_reads, model
from kubeboot.host.api import HostView
from kubeboot.steps.restarts import API_SERVER, has_api_server


@dataclasses.dataclass(frozen=True)
class ControlPlaneState:
    """The control plane components on a machine. A dedicated etcd machine has only etcd."""

    machine: ConnectedMachine
    shared_files: Mapping[str, bytes] = dataclasses.field(repr=False)
    """Certificates and keys that control planes share, by name."""
    has_api_server: bool
    """Whether the machine runs an API server and has all shared files, with a CA that can sign."""
    port: int = 6443
    """The port of the machine's API server."""
    foreign: ForeignCluster | None = None
    """The cluster of another installer to which the machine belongs, if any."""
    announced: str = ""
    """The address that the machine's API server, or its dedicated etcd member, advertises."""
    translates_etcd: bool = False
    """Whether an interrupted run has not finished correcting the addresses of the etcd members."""

    @property
    def address(self) -> str:
        """The wanted address: the inventory's, or else the advertised one if the machine still has it."""
        own = _addresses(self.machine)
        return self.machine.entry.address or (self.announced if self.announced in own else own[0])

    @property
    def has_lost_address(self) -> bool:
        """Whether no interface has the announced address any more, so that etcd cannot start."""
        return bool(self.announced) and self.announced not in (self.address, *_addresses(self.machine))


def read_control_plane(reached: ConnectedMachine) -> ControlPlaneState:
    """Read the control plane state of a machine."""
    view = reached.view()
    return batch_reads.fetch_and_read(view, lambda: _read_control_plane(reached, view))


def _read_control_plane(reached: ConnectedMachine, view: HostView) -> ControlPlaneState:
    manifest, translation = batch_reads.read_together(
        (lambda: view.read(API_SERVER), lambda: view.read(moved_members.UNIT_FILE))
    )
    external = holding.read_external_etcd(view)
    read_shared = functools.partial(cluster_access.read_shared_files, view, external)
    batch_reads.read_together((read_shared, functools.partial(foreign_cluster.find, view)))
    shared, foreign = {name: data for name, data in read_shared().items() if data}, foreign_cluster.find(view)
    serves = manifest is not None and cluster_access.has_all_shared_files(shared, external)
    serves = serves and shared_certs.is_pair(shared["ca.crt"], shared["ca.key"])
    serves = serves and not key_replacement.is_pending(manifest)
    flags = local_member.manifest_flags(manifest) if manifest else {}
    return ControlPlaneState(
        reached,
        shared,
        serves and not drill_machine.is_drill(view),
        int(flags.get("secure-port", 6443)),
        foreign,
        flags.get("advertise-address", ""),
        translation is not None,
    )


def read_etcd_machine(reached: ConnectedMachine) -> ControlPlaneState:
    """Read the state of a dedicated etcd machine."""
    view = reached.view()
    return batch_reads.fetch_and_read(view, lambda: _read_etcd_machine(reached, view))


def _read_etcd_machine(reached: ConnectedMachine, view: HostView) -> ControlPlaneState:
    find_member = functools.partial(local_member.find_member, view)
    find_translation = functools.partial(view.stat, moved_members.UNIT_FILE)
    read_shared = functools.partial(cluster_access.read_shared_files, view)
    batch_reads.read_together((find_member, find_translation, read_shared))
    member = find_member()
    return ControlPlaneState(
        reached,
        read_shared(),
        has_api_server=False,
        announced=member.address if member else "",
        translates_etcd=find_translation() is not None,
    )


def read_etcd_machines(
    connected: ConnectResult,
) -> tuple[list[ControlPlaneState], dict[str, errors.KubebootError]]:
    """Read all dedicated etcd machines that are connected. Also return the errors of those that fail."""
    machines = {reached.name: reached for reached in connected.machines if reached.role == "etcd"}
    states, failures = map_parallel(machines, read_etcd_machine)
    return list(states.values()), failures


def role_in_cluster(reached: ConnectedMachine) -> str:
    """Return the machine's role in a cluster, or "". Raise Occupied for another installer's cluster."""
    if not reached.facts.joined:
        is_balancer = reached.role == "load_balancer" and reached.host.stat(haproxy_machine.KUBECONFIG)
        return "load_balancer" if is_balancer else ""
    view = reached.view()
    foreign_cluster.require_none(view, reached.name)
    return "control_plane" if has_api_server(view) else "worker"


def address_of(reached: ConnectedMachine) -> str:
    """Return the machine's address in the inventory, or else its first address."""
    return reached.entry.address or next(iter(_addresses(reached)), "")


def _addresses(reached: ConnectedMachine) -> tuple[str, ...]:
    return model.machine_addresses(reached.facts)
