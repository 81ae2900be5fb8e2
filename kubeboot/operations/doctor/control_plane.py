"""Checks of a control plane: its etcd member, encrypted Secrets, and ServiceAccount keys."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kubeboot.base import errors, unknown
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.base.quoting import arg
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.components.etcd import defragmentation, local_member
from kubeboot.components.etcd.stacked_etcd import METRICS_PORT
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import if_permitted
from kubeboot.kube.etcd import etcd_usage
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, Alarm, Member, knows_leader
from kubeboot.kube.etcd.etcd_client import ClientCredentials, MemberClient
from kubeboot.kube.etcd.etcd_usage import Ask
from kubeboot.operations.doctor import probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.operations.etcd import space
from kubeboot.operations.etcd.space import RoomAdvice
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.preflight import external_etcd
from kubeboot.preflight.model import Finding

ERROR_SIZE = 0.9
"""The fraction of the quota above which the size of etcd's database is an error."""
_ELECTION = 3.0
"""Seconds. With the default timeout, etcd elects a leader within two."""


def etcd(context: DoctorContext) -> Iterable[Finding]:
    """Check the local etcd member: alarms, size, leader and learners. Preflight checks an external etcd."""
    if not context.control_plane or context.spec.etcd.external is not None:
        return
    if missing := context.status.missing_data:
        yield Finding("EtcdData", missing.message, missing.hint)
        return
    try:
        with contextlib.closing(connect_member(context.host, context.address)) as local:
            members = local.stored_members()
            advice = space.advise(context.host, context.address, len(members))
            yield from etcd_findings(local, members, advice, context.remove_command)
    except errors.KubebootError as error:
        yield Finding(
            "Etcd",
            f"the etcd member on this machine does not respond: {error.message}",
            "see /var/log/pods/kube-system_etcd-*; curl "
            f"http://{arg(loopback(context.address))}:{METRICS_PORT}/readyz",
        )


def request_members(host: HostView) -> None:
    """Ask the local member early, so that its retry period overlaps with that of the API."""
    if (member := local_member.find_member(host)) is not None:
        with contextlib.closing(connect_member(host, member.address)) as local:
            local.stored_members()


def snapshots(context: DoctorContext) -> Iterable[Finding]:
    """Report scheduled snapshots that fail, are too old or lack the keys, and a failed defragmentation."""
    if context.control_plane and context.host.unit(defragmentation.SERVICE).active == "failed":
        hint = f"`journalctl -u {defragmentation.SERVICE}` shows the cause"
        yield Finding("EtcdDefragmentation", "the last defragmentation of etcd failed", hint, "warning")
    found = context.status.snapshot
    if found is not None and not context.spec.etcd.snapshots.recipients:
        yield Finding(
            "BackupKeys",
            "the cluster's keys have no scheduled backup; etcd snapshots alone cannot restore the cluster",
            "add a public key to etcd.snapshots.recipients; until then, use `kubeboot backup create FILE`",
            "warning",
        )
    if found is None or found.problem is None:
        return
    hint = "to take a snapshot now and see the error, run: sudo kubeboot etcd snapshot save"
    if found.failed:
        message = f"the last scheduled etcd snapshot, or copying it, failed: {found.problem}"
        yield Finding("EtcdSnapshot", message, hint)
    else:
        yield Finding("EtcdSnapshotAge", f"{found.name} is the newest etcd snapshot: {found.problem}", hint)


def etcd_findings(
    local: MemberClient, members: Sequence[Member], advice: RoomAdvice, remove_command: str
) -> Iterable[Finding]:
    """Yield the findings that follow from a member's responses."""
    status = etcd_local.after_election(local.own_status, _ELECTION)
    if leaderless := tuple(_leader(status)):
        yield from leaderless
        return  # Reading the alarms needs a quorum.
    alarms = local.alarms()
    if any(alarm.kind == "NOSPACE" for alarm in alarms):
        usage = advice.read_usage(local.ask)
        message = f"etcd accepts no writes (alarm NOSPACE): {space.describe(usage)}"
        yield Finding("EtcdAlarm-NOSPACE", message, advice.hint(usage, alarmed=True))
    else:
        yield from _size(status, local.ask, advice)
    for alarm in alarms:
        if alarm.kind != "NOSPACE":
            yield _alarm(alarm, members, advice.function)
    for entry in members:
        yield from _learner(entry, remove_command)


def _alarm(alarm: Alarm, members: Sequence[Member], etcdctl_function: str) -> Finding:
    kind, id = alarm.kind, alarm.member_id
    name = next((member.name for member in members if member.id == id), "")
    text = f"etcd has raised the alarm {kind}"
    if kind != "CORRUPT":
        return Finding(f"EtcdAlarm-{kind}", text, f"as root: {etcdctl_function}; e alarm disarm")
    if name and len(members) > 2:
        hint = (
            f"on another etcd machine, as root: {etcdctl_function}; e member remove {int(id):x} && "
            f"e alarm disarm; then run `sudo kubeboot etcd set-aside` on {name}, and join it again"
        )
        return Finding(f"EtcdAlarm-{kind}", f"{text}: the data of {name} differs from other members", hint)
    hint = "restore the last good snapshot: sudo kubeboot etcd snapshot restore FILE"
    return Finding(f"EtcdAlarm-{kind}", f"{text}: the data differs between its members", hint)


def _leader(status: Mapping[str, Any]) -> Iterable[Finding]:
    if not knows_leader(status):
        yield Finding(
            "EtcdLeader",
            "etcd has no leader: a majority of its members does not respond",
            "start the members that `sudo kubeboot etcd status` reports as missing; if most are lost, run: "
            "sudo kubeboot etcd recover",
        )


def _size(status: Mapping[str, Any], ask: Ask, advice: RoomAdvice) -> Iterable[Finding]:
    size, quota = int(status.get("dbSize", 0)), etcd_usage.quota_of(status, advice.quota)
    if size > etcd_usage.NEARLY_FULL * quota:
        usage = advice.read_usage(ask)
        yield Finding(
            "EtcdSize",
            f"etcd is filling up: {space.describe(usage)}",
            advice.hint(usage, alarmed=False),
            "error" if size > ERROR_SIZE * quota else "warning",
        )


def _learner(member: Member, remove_command: str) -> Iterable[Finding]:
    if member.learner or not member.name:
        hosts = [addresses.host_of(url.partition("://")[2]) for url in member.peer_urls]
        name = member.name or next(iter(hosts), "")
        yield Finding(
            "EtcdLearner",
            f"etcd member {name} is a learner: it is joining, or its join did not finish",
            f"repeat the join on that machine; if the machine is gone: {remove_command} {arg(name)}",
            "warning",
        )


def connect_member(host: HostView, address: str) -> MemberClient:
    """Return a client for the local etcd member. Raise KubebootError if there are no credentials for it."""
    identity = f"{space.PKI}/healthcheck-client"
    authority, certificate, key = (
        host.read(path) or b"" for path in (f"{space.PKI}/ca.crt", f"{identity}.crt", f"{identity}.key")
    )
    if not key:
        raise errors.KubebootError(f"there is no {identity}.key on this machine")
    server = addresses.url(loopback(address), CLIENT_PORT)
    return MemberClient(ClientCredentials(authority, certificate, key), server, host.dial)


# Encryption of Secrets in etcd

ENCRYPTED = b"k8s:enc:"
"""The prefix of an encrypted value (k8s.io/apiserver, storage/value)."""
SAMPLE = 50
"""How many of the oldest Secrets, and how many of the newest, are read."""
REWRITE = "kubectl get secrets -A -o json | kubectl replace -f -"


def encryption(context: DoctorContext) -> Iterable[Finding]:
    """With `encryptSecrets`, check that Secrets are encrypted in etcd and every API server can read them.

    Only control planes can check this. Other checks report servers that do not respond.
    """
    if not (context.control_plane and context.spec.api_server.encrypt_secrets):
        return
    admin = context.host.read(ADMIN_CONF) or b""
    servers = probes.ready_servers(context.host) if admin else []
    with ThreadPoolExecutor(8, thread_name_prefix="api") as pool:
        results = pool.map(lambda server: tuple(_unreadable_secrets(context, admin, server)), servers)
    yield from (finding for findings in results for finding in findings)
    if context.spec.etcd.external is None:
        with contextlib.closing(connect_member(context.host, context.address)) as local:
            yield from unencrypted_secrets(local, f"{external_etcd.prefix(context.spec)}secrets/")


def unencrypted_secrets(local: MemberClient, directory: str) -> Iterable[Finding]:
    """Report unencrypted Secrets in etcd. `directory` is the prefix of their keys."""
    values = local.sample_values(directory, SAMPLE)
    unencrypted = sorted(key for key, value in values.items() if not value.startswith(ENCRYPTED))
    if unencrypted:
        names = ", ".join(key.removeprefix(directory) for key in unencrypted[:3])
        more = " and more" if len(unencrypted) > 3 else ""
        yield Finding(
            "SecretsInClear",
            f"Secrets are unencrypted in etcd: {names}{more}",
            f"if the API servers show no Drift, rewrite all Secrets: {REWRITE}",
        )


def _unreadable_secrets(context: DoctorContext, admin: bytes, server: str) -> Iterable[Finding]:
    """Report an API server that can read other objects from etcd, but cannot decrypt Secrets."""
    api = client.from_kubeconfig(admin, context.host.dial, server=f"https://{server}")
    if isinstance(if_permitted(lambda: api.get("v1", "Namespace", "kube-system")), Unknown):
        return  # The drift check reports an admin.conf without permissions.
    secrets = unknown.attempt(lambda: api.list("v1", "Secret", "kube-system"))
    if isinstance(secrets, Unknown):
        yield Finding(
            f"Encryption-{server}",
            f"the API server at {server} cannot read Secrets: {secrets.why}",
            f"compare {ENCRYPTION_CONFIG} on all control planes (sha256sum) and copy it from one that can "
            "read them, then repeat the command that set that machine up",
        )


# ServiceAccount keys


def signing(context: DoctorContext) -> Iterable[Finding]:
    """Check that all ready API servers verify ServiceAccount tokens with the same keys (/openid/v1/jwks)."""
    admin = context.host.read(ADMIN_CONF)
    keys_by_server = dict(_keys(context, admin)) if admin and context.control_plane else {}
    first_server = next(iter(keys_by_server), "")
    for server, keys in keys_by_server.items():
        if keys.isdisjoint(keys_by_server[first_server]):
            yield Finding(
                f"ServiceAccountKeys-{server}",
                f"the API servers at {server} and {first_server} verify ServiceAccount tokens with "
                "different keys: one of them rejects the requests of pods (401)",
                "compare /etc/kubernetes/pki/sa.* on all control planes (sha256sum) and copy both files "
                "from a correct one, then repeat the command that set that machine up",
            )


def _keys(context: DoctorContext, admin: bytes) -> Iterator[tuple[str, frozenset[str]]]:
    def read(server: str) -> tuple[str, frozenset[str] | Unknown]:
        api = client.from_kubeconfig(admin, context.host.dial, server=f"https://{server}")
        return server, if_permitted(api.service_account_key_ids)

    with ThreadPoolExecutor(8, thread_name_prefix="api") as pool:
        found = pool.map(read, probes.ready_servers(context.host))
    return ((server, keys) for server, keys in found if not isinstance(keys, Unknown))
