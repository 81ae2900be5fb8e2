"""A dedicated etcd machine's settings and CA, and the access to its etcd that it gives to others."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.base import clocks, errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import endpoint_network
from kubeboot.components.credentials import certificates
from kubeboot.components.etcd import client_certificate, etcd_machine, local_member
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.config import etcd_access, existing_cluster, stored_pools
from kubeboot.config.etcd_access import EtcdAccess, EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.clients import http
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.pki import build, pem, profiles
from kubeboot.plans import settings


def resolve_settings(
    local_spec: ClusterSpec,
    host: HostView,
    facts: Facts,
    invited: EtcdInvitation | None,
    peers: tuple[str, ...] = (),
) -> tuple[ClusterSpec, NodeSettings]:
    """Return the spec and this machine's settings, with the address from which it reaches other members.

    `peers` lists the addresses of the other members if there is no invitation.
    """
    spec = local_spec if invited is None else etcd_access.with_machine_settings(local_spec, invited.spec)
    if facts.uid == 0:
        spec = merge_existing_settings(host, spec, pool_record=facts.pool_record)
        defaults = _existing_node_options(host, facts)
        options = {name: getattr(spec.node, name) or value for name, value in defaults.items()}
        spec = spec.model_copy(update={"node": spec.node.model_copy(update=options)})
    routes = (host.route_source(member) for member in member_hosts(invited) or peers)
    address = next(filter(None, routes), None) or endpoint_network.find_address(local_spec, host, facts)
    is_member = facts.uid == 0 and find_own_member(host) is not None
    applied = etcd_machine.read_description(host) if is_member else None
    machine = settings.Machine(facts, "etcd", route_source=address, is_running=is_member, applied=applied)
    return settings.resolve_machine(spec, machine)


def merge_existing_settings(
    host: HostView, spec: ClusterSpec, *, upgrading: bool = False, pool_record: str = ""
) -> ClusterSpec:
    """Apply the spec to the existing etcd settings. Raise ConfigInvalid if it changes an immutable one.

    `upgrading`: the version may change.
    """
    existing = batch_reads.fetch_and_read(host, lambda: etcd_machine.read_description(host))
    if existing is None:
        return spec
    existing = stored_pools.with_recorded(existing, pool_record)
    if upgrading:
        existing = existing.model_copy(update={"kubernetes_version": spec.kubernetes_version})
    return existing_cluster.apply_changes(existing, etcd_access.with_etcd_settings(spec, existing))


def find_own_member(host: HostView) -> LocalMember | None:
    """Return the local member; None if this is not a dedicated etcd machine yet."""
    return local_member.find_member(host) if etcd_machine.read_description(host) is not None else None


def _existing_node_options(host: HostView, facts: Facts) -> dict[str, str | None]:
    """Return the name of the local member, and its address if the machine still has it."""
    member = find_own_member(host)
    if member is None:
        return {}
    has_address = member.address in machine_addresses(facts)
    return {"name": member.name, "advertise_address": member.address if has_address else None}


def member_hosts(invited: EtcdInvitation | None) -> tuple[str, ...]:
    """Return the hosts of the members that an invitation lists; none without an invitation."""
    return tuple(map(local_member.host_of, invited.endpoints)) if invited else ()


def read_authority(host: HostView) -> build.KeyPair:
    """Read the etcd CA from this machine. Raise PreflightFailed if it is not a dedicated etcd machine."""
    files = (f"{PKI_DIR}/{certificates.ETCD_AUTHORITY.file}.{suffix}" for suffix in ("crt", "key"))
    certificate, key = (host.read(path) for path in files)
    if etcd_machine.read_description(host) is None or not certificate or not key:
        raise no_etcd_machine()
    return build.KeyPair(certificate, key)


def no_etcd_machine() -> errors.PreflightFailed:
    return errors.PreflightFailed(
        "this is not a dedicated etcd machine",
        hint="run this as root on a machine that `kubeboot etcd init` or `etcd join` has set up",
        reason="KB_NO_ETCD_MACHINE",
    )


def connect(
    host: HostView, signer: build.KeyPair, dialler: http.Dialler = http.dial_directly
) -> etcd_client.Client:
    """Return an etcd client that connects through the local member."""
    return cluster_access.connect_etcd(
        _authority_files(signer), machine_addresses(host.facts()), dialler=dialler
    )


def create_invitation(host: HostView, dialler: http.Dialler = http.dial_directly) -> EtcdInvitation:
    """Return the data that a new member needs. Raise Unreachable if the local member does not respond."""
    signer = read_authority(host)
    spec = etcd_machine.read_description(host) or ClusterSpec()
    voters = (member for member in connect(host, signer, dialler).members() if not member.learner)
    urls = tuple(url for member in voters for url in member.client_urls[:1])
    return EtcdInvitation(urls, signer.certificate, signer.key, spec)


def create_client_access(invited: EtcdInvitation) -> EtcdAccess:
    """Return the URLs and a new client certificate with which control planes can use this etcd."""
    row = next(row for row in profiles.CERTIFICATES if row.name == client_certificate.NAME)
    profile = profiles.Profile(row.common_name, usages=row.usages)
    key, at = build.new_key(invited.spec.certificates.algorithm), clocks.utc_now()
    signer = build.KeyPair(invited.authority, invited.key)
    days, recipients = client_certificate.days(signer, at), invited.spec.etcd.snapshots.recipients
    certificate = build.certificate(profile, key.public_key(), signer, days=days, at=at)
    return EtcdAccess(invited.endpoints, invited.authority, certificate, pem.encode_key(key), recipients)


def connect_invited(
    invited: EtcdInvitation | None, dialler: http.Dialler = http.dial_directly
) -> ClusterAccess:
    """Return access to the members that an invitation lists; to none without an invitation."""
    if invited is None:
        return ClusterAccess()
    files = _authority_files(build.KeyPair(invited.authority, invited.key))
    return ClusterAccess(etcd=cluster_access.connect_etcd(files, member_hosts(invited), dialler=dialler))


def _authority_files(signer: build.KeyPair) -> Mapping[str, bytes]:
    """Return the certificate and key of the etcd CA under their shared file names."""
    return {"etcd/ca.crt": signer.certificate, "etcd/ca.key": signer.key}


def warn_if_even(etcd: EtcdView, emit: Emit, advice: str = "") -> int:
    """Count the voting members, and warn if the number is even, which adds no fault tolerance."""
    count = sum(not member.learner for member in etcd.members())
    if count % 2 == 0:
        emit(Notice("warning", f"etcd has {count} members, of which {(count - 1) // 2} can fail{advice}"))
    return count
