"""Dedicated etcd machines of a fleet: which are members, how others join, and how control planes connect."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.base import clocks, errors, retries, unknown
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.components.etcd import client_certificate, etcd_machine, local_member
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access.connect import ConnectResult, SshDialler, map_parallel
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import topology
from kubeboot.fleet.discovery.machine_state import read_etcd_machine
from kubeboot.fleet.discovery.moved_together import moved_addresses
from kubeboot.host import model
from kubeboot.inventory.model import Inventory
from kubeboot.kube.etcd import etcd_api
from kubeboot.pki import addresses, build, sealed


@dataclasses.dataclass(frozen=True)
class EtcdMachines:
    """The current state of the dedicated etcd machines."""

    first: ConnectedMachine
    """The first member, or the machine that will become the first member."""
    members: frozenset[str]
    dialler: SshDialler
    invitation: EtcdInvitation | None = dataclasses.field(default=None, repr=False)
    """The invitation with which a machine can join, or None if no member responds."""
    moved: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The current address of each member whose address has changed, by its former address."""

    @property
    def access(self) -> ClusterAccess:
        """An etcd client that uses any member that responds."""
        return dedicated.connect_invited(self.invitation, self.dialler.dial)

    @property
    def client_files(self) -> Mapping[str, bytes]:
        """The first control plane's client certificate files, by the names that all control planes use."""
        if self.invitation is None:
            return {}
        return dict(
            zip(
                sealed.EXTERNAL_ETCD_FILES, dedicated.create_client_access(self.invitation).files, strict=True
            )
        )

    def renew_client(self, shared_files: Mapping[str, bytes]) -> Mapping[str, bytes]:
        """Return a successor of the control planes' client certificate, if it expires before its CA."""
        if self.invitation is None:
            return {}
        signer = build.KeyPair(self.invitation.authority, self.invitation.key)
        return client_certificate.renewed(shared_files, signer, clocks.utc_now())

    def with_member_urls(
        self, spec: ClusterSpec, existing_spec: ClusterSpec, joining: Iterable[str], removed: Iterable[str]
    ) -> ClusterSpec:
        """Return the spec with the client URLs of all future members.

        `existing_spec` is the cluster's. `joining` has new members' addresses, `removed` old members' names.
        """
        members, leaving = self.access.etcd.members() if self.invitation else (), frozenset(removed)
        staying = (m for m in members if m.client_urls and not m.learner and m.name not in leaving)
        hosts = (local_member.host_of(m.client_urls[0]) for m in staying)
        current = (self.moved.get(host, host) for host in hosts)
        existing = existing_spec.etcd.external.endpoints if existing_spec.etcd.external else ()
        urls = (addresses.url(host, etcd_api.CLIENT_PORT) for host in (*current, *joining))
        return topology.with_etcd(spec, topology.in_existing_order(existing, urls))


def discover(inventory: Inventory, connected: ConnectResult) -> EtcdMachines | None:
    """Read the dedicated etcd machines, if any. Raise Unreachable if a required member does not respond."""
    machines = inventory.with_role("etcd")
    if not machines:
        return None
    names = {machine.name for machine in machines}
    reached = {reached.name: reached for reached in connected.machines if reached.name in names}
    is_member, unread = map_parallel(
        reached, lambda each: etcd_machine.read_description(each.host) is not None
    )
    members = {name: reached[name] for name, answer in is_member.items() if answer}
    dialler = SshDialler(
        {at: each.host for each in reached.values() for at in model.machine_addresses(each.facts)}
    )
    states = map_parallel(members, read_etcd_machine)[0].values()
    lost = {state.announced for state in states if state.has_lost_address}
    if (found := _first_invitation(members.values())) is not None:
        inviting, invited = found
        there = tuple(url for url in invited.endpoints if local_member.host_of(url) not in lost)
        invitation = dataclasses.replace(invited, endpoints=there)
        return EtcdMachines(inviting, frozenset(members), dialler, invitation, moved_addresses(states))
    first = _unfinished_first(members) or machines[0].name
    for name, error in {**connected.failures, **unread}.items():
        if name in names:  # It may have the data, so no other machine may start an empty etcd.
            raise error
    return EtcdMachines(reached[first], frozenset(members), dialler)


def _first_invitation(members: Iterable[ConnectedMachine]) -> tuple[ConnectedMachine, EtcdInvitation] | None:
    """Return a member and its invitation, or None if none has responded for the whole retry period."""
    invitations: list[EtcdInvitation] = []

    def problem_of(reached: ConnectedMachine) -> str | None:
        invited = unknown.attempt(lambda: dedicated.create_invitation(reached.host, reached.host.dial))
        if isinstance(invited, unknown.Unknown):
            return invited.why
        invitations.append(invited)
        return None

    first = retries.first(members, problem_of)
    return None if isinstance(first, unknown.Unknown) else (first, invitations[-1])


def _unfinished_first(members: Mapping[str, ConnectedMachine]) -> str | None:
    """Return the first member if its creation is unfinished. Several unresponsive ones mean etcd is down."""
    if len(members) > 1:
        raise errors.Unreachable(
            f"none of the dedicated etcd machines responds: {', '.join(members)}",
            hint="bring etcd back first; run `kubeboot doctor` on one of them to find the cause",
            symptoms=(errors.Symptom("etcd"),),
            reason="KB_ETCD_SILENT",
        )
    return next(iter(members), None)
