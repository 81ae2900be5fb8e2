"""Machines that only the cluster's objects lead to, and the proof that every login to one requires.

A worker or a join token can write a Node or a load balancer's entry, so these only say where to log in. Each
machine must be set up for this cluster, and a server must also have a private key that no worker has.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import io
from collections.abc import Mapping

from kubeboot.base import errors
from kubeboot.base.paths import KUBERNETES_DIR, PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import affiliation, membership
from kubeboot.config.node import NODE_ROLES, Role
from kubeboot.engine.journal import STATE_DIR
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host import batch_reads
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.model import machine_addresses
from kubeboot.host.ssh.exec import ROOT
from kubeboot.host.ssh.host import SshHost
from kubeboot.inventory.model import Machine
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import member_names, own_node
from kubeboot.pki import inspect, pem, possession

_PROXY_CLIENT = "CN=front-proxy-client"
_WITHOUT_ROOT = f"cat {PKI_DIR}/ca.crt || test -d {KUBERNETES_DIR} || test -d {STATE_DIR}"
_NOUNS: Mapping[Role, str] = {
    "control_plane": "a control plane",
    "worker": "a worker",
    "etcd": "an etcd machine",
    "load_balancer": "a load balancer",
}


@dataclasses.dataclass(frozen=True)
class Trust:
    """The public halves of a cluster's keys, from a source that only its administrators can write."""

    cluster: affiliation.KnownCluster
    front_proxy: bytes = dataclasses.field(default=b"", repr=False)
    service_accounts: bytes = dataclasses.field(default=b"", repr=False)

    def has_control_plane_key(self, host: HostView) -> bool:
        """Any of these keys makes its holder an administrator already. The CAs' keys may be offline."""
        ca, proxy_ca, accounts, client, client_key = _read_pki(
            host, "ca.key", "front-proxy-ca.key", "sa.key", "front-proxy-client.crt", "front-proxy-client.key"
        )
        with contextlib.suppress(ValueError):
            if possession.has_key(accounts, pem.public_keys(self.service_accounts)):
                return True
        owned = possession.owned_certificate(client, client_key, self.front_proxy)
        return (
            (owned is not None and owned.subject.rfc4514_string() == _PROXY_CLIENT)
            or possession.has_authority_key(ca, self.cluster.authority)
            or possession.has_authority_key(proxy_ca, self.front_proxy)
        )

    def has_etcd_key(self, host: HostView, address: str | None) -> bool:
        """Return whether the machine has the key of etcd's CA, or that of the member at this address."""
        authority = self.cluster.etcd_authority
        ca, peer, peer_key = _read_pki(host, "etcd/ca.key", "etcd/peer.crt", "etcd/peer.key")
        owned = possession.owned_certificate(peer, peer_key, authority)
        is_peer = owned is not None and address in inspect.alternative_names(owned)
        return is_peer or possession.has_authority_key(ca, authority)


def read_trust(plane: HostView, cluster: affiliation.KnownCluster) -> Trust:
    """Read the public keys on a control plane that the user has named."""
    return Trust(cluster, *_read_pki(plane, "front-proxy-ca.crt", "sa.pub"))


def read_published_trust(api: ApiView) -> Trust:
    """Read the CAs that the API servers publish."""
    published = api.get("v1", "ConfigMap", "extension-apiserver-authentication", KUBE_SYSTEM) or {}
    data, reached = published.get("data") or {}, affiliation.read_reached(api)
    clients, proxies = (
        data.get(f"{kind}-ca-file", "").encode() for kind in ("client", "requestheader-client")
    )
    cluster_id = reached.id or ""
    return Trust(affiliation.KnownCluster(cluster_id, clients, reached.servers, b"", cluster_id), proxies)


def _read_pki(host: HostView, *names: str) -> list[bytes]:
    reads = [functools.partial(host.read, f"{PKI_DIR}/{name}") for name in names]
    return [
        data or b"" for data in batch_reads.fetch_and_read(host, lambda: batch_reads.read_together(reads))
    ]


@dataclasses.dataclass(frozen=True)
class Discovered:
    """What the cluster's objects claim about a machine. Only `on_probation` makes a `Machine` of it."""

    name: str
    claimed_role: Role
    machine_id: str = ""
    is_hearsay: bool = False
    """Whether nothing but its own entry suggests that the machine exists."""

    def on_probation(self, entry: Machine, trust: Trust) -> OnProbation:
        """Return the entry with the claimed role, which every login then has to confirm."""
        fields = {each.name: getattr(entry, each.name) for each in dataclasses.fields(Machine)}
        return OnProbation(**{**fields, "roles": entry.roles | {self.claimed_role}}, claim=self, trust=trust)


@dataclasses.dataclass(frozen=True, kw_only=True)
class OnProbation(Machine):
    """An inventory's entry whose login fails unless the machine proves its membership and its role."""

    claim: Discovered = dataclasses.field(compare=False)
    trust: Trust = dataclasses.field(compare=False)
    proven: dict[tuple[str, ...], Role] = dataclasses.field(default_factory=dict, compare=False, repr=False)
    """The results by host key and machine ID. They outlast a rotation of the keys in `trust`."""


class Unproven(errors.Occupied):
    """A discovered machine is not what was claimed. `role` is the one that it has proven instead."""

    reason = "KB_MEMBER"

    def __init__(self, machine: OnProbation, why: str, role: Role | None = None) -> None:
        self.role, claim = role, machine.claim
        name = member_names.of_member(claim.claimed_role, claim.name, machine.access.host or claim.name)
        removal = f"`sudo kubeboot {'etcd' if machine.role == 'etcd' else 'node'} remove {arg(name)}`"
        super().__init__(
            f"{machine.name} is left out, because the machine at {machine.access.host or machine.name} {why}",
            hint="if you have set it up yourself, list it with the role that you gave it in --config FILE or "
            f"-i INVENTORY; otherwise find out who has registered it, and run {removal}",
        )


def require_plausible(entry: Machine, host: HostTarget) -> None:
    """Raise Unproven if the login user can see that a discovered machine is a stranger, before any sudo."""
    if not (isinstance(entry, OnProbation) and isinstance(host, SshHost)) or host.connection.user == ROOT:
        return
    if any(key[1:] == host.connection.host_keys() for key in entry.proven):
        return
    out = io.BytesIO()
    if host.connection.stream(("sh", "-c", _WITHOUT_ROOT), None, out, io.BytesIO(), deadline=30.0):
        raise Unproven(entry, "is in no cluster")
    if entry.role != "etcd" and pem.share_certificate(out.getvalue(), entry.trust.cluster.authority) is False:
        raise Unproven(entry, "belongs to another cluster")


def require_proof(machine: ConnectedMachine) -> None:
    """Raise Unproven unless a discovered machine has the role of its entry."""
    entry, host = machine.entry, machine.host
    if not isinstance(entry, OnProbation):
        return
    key = (machine.facts.machine_id, *(host.connection.host_keys() if isinstance(host, SshHost) else ()))
    role = entry.proven[key] = entry.proven.get(key) or _prove(entry, machine)
    if role != entry.role:
        raise Unproven(entry, f"is {_NOUNS[role]}, not {_NOUNS[entry.role]}", role)


def reported_role(host: HostView) -> Role | None:
    """Return the role in a machine's own files. The journal remembers that of a damaged control plane."""
    with contextlib.suppress(errors.Occupied):
        if (member := membership.find(host)) and member.role == "control_plane":
            return member.role
    return affiliation.read_files(host).role


def _prove(entry: OnProbation, machine: ConnectedMachine) -> Role:
    view, trust, claimed = machine.view(), entry.trust, entry.claim.claimed_role
    found = affiliation.classify(view, trust.cluster)
    if found is not affiliation.Affiliation.MEMBER:
        raise Unproven(entry, found.value.format(cluster="this cluster"))
    role = reported_role(view) if claimed == "control_plane" else affiliation.read_files(view).role
    if claimed in NODE_ROLES and role in (None, *NODE_ROLES):
        return _prove_node(entry, machine, role)
    if role != claimed and (role or claimed != "etcd"):
        raise Unproven(entry, f"is not {_NOUNS[claimed]}")
    if claimed == "etcd" and not trust.has_etcd_key(view, entry.address):
        raise Unproven(entry, "has no key of this cluster's etcd")
    return claimed


def _prove_node(entry: OnProbation, machine: ConnectedMachine, reported: Role | None) -> Role:
    claim, facts = entry.claim, machine.facts
    certified = own_node.certified_name(facts)
    if not (certified == claim.name if certified else claim.machine_id == facts.machine_id):
        raise Unproven(entry, "is another Node")
    if "control_plane" in (reported, claim.claimed_role) and entry.trust.has_control_plane_key(
        machine.view()
    ):
        if entry.address not in (None, *machine_addresses(facts)):  # A worker may forward its SSH port.
            raise Unproven(entry, f"does not have the address {entry.address}")
        return "control_plane"
    if reported == "control_plane":
        raise Unproven(entry, "has none of the keys of this cluster's control planes")
    return "worker"
