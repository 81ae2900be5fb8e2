"""Reads which keys a cluster uses. That happens only if the shared files leave a doubt, and needs no API."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import BinaryIO, TypeVar

from kubeboot.base import clocks, retries, unknown, waiting
from kubeboot.base.paths import ADMIN_CONF, KUBELET_PODS_DIR
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.state import key_groups, key_witnesses
from kubeboot.cluster.state.holding import API_SERVER, ETCD, Holding, Program
from kubeboot.cluster.state.key_groups import ENCRYPTION, SA, Group
from kubeboot.cluster.state.key_usage import Usage, Writes
from kubeboot.components.credentials import certificates
from kubeboot.components.etcd import live_database, local_member
from kubeboot.components.rotation import rotation_steps, service_account_tokens
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.etcd import etcd_client, etcd_snapshot, stored_objects
from kubeboot.kube.etcd.etcd_client import ClientCredentials
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.pki import addresses, build, kubeconfig, pem, profiles, sealed
from kubeboot.preflight import external_etcd
from kubeboot.steps import restarts

T = TypeVar("T")
_OBJECTS = (
    stored_objects.NAMESPACE,
    "configmaps/kube-system/kubeboot-config",
    "configmaps/kube-public/cluster-info",
    f"configmaps/kube-system/{stored_objects.TRUSTED_AUTHORITIES}",
)
_SECRETS = "secrets/"
_SAMPLE = 500
"""How many of the oldest and of the newest Secrets a running member is asked for."""
_MAX_PODS = 30


def find_doubts(machines: Sequence[Holding]) -> frozenset[Group]:
    """Return the groups that the machines' files do not settle."""
    held = [*key_groups.holders(machines)]
    doubts = {group for group, peers in held if key_groups.is_in_doubt(group.names, peers)}
    for group, peers in held:
        if (own := group.read(peers[0].keys)).key and not group.is_whole(own):
            doubts.add(group)
    clients = [each for each in machines if each.external]
    if clients and key_groups.is_in_doubt(sealed.EXTERNAL_ETCD_FILES, clients):
        doubts.add(key_groups.CLIENT)
    return frozenset(doubts)


def read(
    machines: Sequence[Holding], hosts: Mapping[str, HostView], *, is_complete: bool, insists: bool = False
) -> Usage:
    """Read the evidence for these servers of one cluster. `is_complete`: it has no other control plane.

    With `insists`, a running etcd is asked even if the files agree, which outdated ones may do too.
    """
    doubts = find_doubts(machines)
    if not (doubts or (insists and machines)):
        return Usage()
    planes = [each for each in machines if each.role == "control_plane"]
    spec = next((each.settings for each in planes if each.settings), ClusterSpec())
    keys = [external_etcd.prefix(spec) + each for each in _OBJECTS]
    keys += [external_etcd.prefix(spec) + _SECRETS] if insists or ENCRYPTION in doubts else []
    values = _read_data(machines, hosts, keys, reads_file=bool(doubts))
    stored = stored_objects.read_cluster(values.items())
    files = {each.name: _attempt(functools.partial(_read_files, hosts[each.name])) or {} for each in machines}
    leaves = {
        row.name: tuple(
            data
            for own in files.values()
            for path in _leaves(row.name)
            if pem.readable_certificates(data := own.get(path) or b"")
        )
        for row in profiles.AUTHORITIES
    }
    configs = filter(None, (kubeconfig.decode_or_none(own.get(ADMIN_CONF)) for own in files.values()))
    spares = [*(each.authority for each in configs), *pem.blocks(stored.authorities, "CERTIFICATE")]
    signing = planes if SA in doubts else []
    asked = [each for each in planes if each.external and key_groups.CLIENT in doubts]
    return Usage(
        has_data=bool(stored.settings),
        record=Rotation.decode({"metadata": {"annotations": stored.annotations}}),
        authority=_published_authority(values),
        secrets={key: value for key, value in values.items() if stored_objects.encryption_key(value)},
        leaves=leaves,
        tokens=frozenset(id for each in signing for id in _attempt(_token_reader(hosts[each.name])) or ()),
        verified=_read_loaded_keys(signing, hosts) if is_complete else frozenset(),
        accepted=frozenset(m.name for m in asked if _ask(_connect_external(m, hosts[m.name]), keys[:1])),
        writes=_read_writes(machines, hosts),
        pairs=tuple(rotation_steps.stored_pairs(hosts[each.name]) for each in planes if each.rotated_keys),
        spares=(*spares, *_sign_again(machines, doubts, leaves, spec)),
    )


def _attempt(read: Callable[[], T]) -> T | None:
    """Evidence that cannot be read is left out, so it neither confirms nor refutes a key."""
    with waiting.probing(), retries.briefly():
        found = unknown.attempt(read)
    return None if isinstance(found, unknown.Unknown) else found


def _leaves(signer: str) -> list[str]:
    return [certificates.pair_files(r.file).certificate for r in profiles.CERTIFICATES if r.signer == signer]


def _read_files(host: HostView) -> dict[str, bytes | None]:
    paths = (ADMIN_CONF, *(path for row in profiles.AUTHORITIES for path in _leaves(row.name)))
    reads = [functools.partial(host.read, path) for path in paths]
    return dict(
        zip(paths, batch_reads.fetch_and_read(host, lambda: batch_reads.read_together(reads)), strict=True)
    )


def _published_authority(values: Mapping[str, bytes]) -> bytes:
    info = next((value for key, value in values.items() if key.endswith(_OBJECTS[2])), b"")
    config = kubeconfig.decode_or_none(stored_objects.config_map_text(info, "kubeconfig"))
    return config.authority if config else b""


def _sign_again(
    machines: Sequence[Holding],
    doubts: frozenset[Group],
    leaves: Mapping[str, Sequence[bytes]],
    spec: ClusterSpec,
) -> Iterator[bytes]:
    """Yield a new certificate for each CA key that has signed the machines' certificates, if any are left."""
    for group in (each for each in doubts if each.is_authority):
        name, days = (
            rotation_steps.authority_row(group.subject).common_name,
            spec.certificates.ca_validity_days,
        )
        for key in filter(None, {group.read(each.keys).key for each in machines}):
            certificate = build.authority(name, pem.private_key(key), days=days, at=clocks.utc_now())
            if not leaves[group.subject] or key_witnesses.has_signed(certificate, leaves[group.subject]):
                yield certificate


def _read_writes(machines: Sequence[Holding], hosts: Mapping[str, HostView]) -> dict[str, tuple[Writes, ...]]:
    found: dict[str, tuple[Writes, ...]] = {}
    for machine in machines:
        entries = _attempt(functools.partial(journal.read_entries, hosts[machine.name])) or ()
        for path in cluster_access.shared_file_paths(machine.external).values():
            records = [
                (str(each.get("at", "")), frozenset(version[0] for version in each["wrote"][path]))
                for each in entries
                if each.get("wrote", {}).get(path)
            ]
            if records:
                ever = frozenset[str]().union(*(fingerprints for _, fingerprints in records))
                found[path] = (*found.get(path, ()), Writes(*records[-1], ever))
    return found


# etcd's data.


def _read_data(
    machines: Sequence[Holding], hosts: Mapping[str, HostView], keys: Sequence[str], *, reads_file: bool
) -> Mapping[str, bytes]:
    """Read from the member with the newest data: through its API with any machine's CA, or else its file."""
    members = sorted((m for m in machines if m.data), key=lambda m: -m.data.revision if m.data else 0)
    for member in members[:1]:  # Outdated data would be evidence for outdated keys.
        host = hosts[member.name]
        if member.programs.get(ETCD) is Program.RUNNING:
            pairs = dict.fromkeys(key_groups.ETCD.read(each.keys) for each in (member, *machines))
            connections = [
                _connect_member(member, host, each) for each in pairs if key_groups.ETCD.is_whole(each)
            ]
            for connect in connections or [_connect_member(member, host, None)]:
                if values := _ask(connect, keys):
                    return values
        if reads_file and (
            values := _attempt(functools.partial(_read_database, host, member.data_dir, keys))
        ):
            return values
    answers = (_ask(_connect_external(each, hosts[each.name]), keys) for each in machines if each.external)
    return next(filter(None, answers), {})


def _connect_member(
    member: Holding, host: HostView, pair: build.KeyPair | None
) -> Callable[[], etcd_client.Client]:
    def connect() -> etcd_client.Client:
        files = key_groups.ETCD.files(pair) if pair else cluster_access.read_etcd_credentials(host)
        own = addresses.loopback(next(iter(member.addresses), "127.0.0.1"))
        return cluster_access.connect_etcd(files, (own,), dialler=host.dial)

    return connect


def _connect_external(machine: Holding, host: HostView) -> Callable[[], etcd_client.Client] | None:
    files = [machine.keys.get(name, b"") for name in sealed.EXTERNAL_ETCD_FILES]
    is_usable = key_groups.parses(key_groups.CLIENT_CA, files[0]) and key_groups.CLIENT.is_whole(
        key_groups.CLIENT.read(machine.keys)
    )
    if not (machine.external and is_usable):
        return None
    servers = machine.external.endpoints
    return lambda: etcd_client.Client(
        ClientCredentials(*files), servers, dialler=host.dial, tls_server_name=""
    )


def _ask(connect: Callable[[], etcd_client.Client] | None, keys: Sequence[str]) -> dict[str, bytes] | None:
    def ask(connect: Callable[[], etcd_client.Client]) -> dict[str, bytes]:
        with contextlib.closing(connect()) as etcd:
            samples = [etcd.sample_values(key, _SAMPLE) for key in keys]
        return {key: value for sample in samples for key, value in sample.items()}

    return _attempt(functools.partial(ask, connect)) if connect else None


def _read_database(host: HostView, data_dir: str, keys: Sequence[str]) -> dict[str, bytes]:
    path, prefixes = local_member.database_path(data_dir), tuple(keys)

    def parse(file: BinaryIO, name: str) -> dict[str, bytes]:
        return dict(etcd_snapshot.values_in(file, name, lambda key: key.startswith(prefixes)))

    with contextlib.suppress(etcd_snapshot.InvalidDatabase):
        return live_database.read(host, path, parse) or {}
    return {}


# The ServiceAccount key. Only control planes are asked, because a worker is not trusted.


def _token_reader(host: HostView) -> Callable[[], set[str]]:
    def read_tokens() -> set[str]:
        uids = [uid for uid in host.listdir(KUBELET_PODS_DIR) if "-" in uid][:_MAX_PODS]
        volumes = [f"{KUBELET_PODS_DIR}/{uid}/volumes/kubernetes.io~projected" for uid in uids]
        names = batch_reads.read_together(functools.partial(host.listdir, each) for each in volumes)
        paths = [f"{at}/{name}/token" for at, each in zip(volumes, names, strict=True) for name in each]
        tokens = batch_reads.read_together(functools.partial(host.read, path) for path in paths)
        return {service_account_tokens.key_of(each) for each in tokens if each} - {""}

    return lambda: batch_reads.fetch_and_read(host, read_tokens)


def _read_loaded_keys(planes: Sequence[Holding], hosts: Mapping[str, HostView]) -> frozenset[str]:
    """An API server shows only the file that it read at its start, so a single silent one leaves a doubt."""

    def ask(machine: Holding) -> frozenset[str]:
        host = hosts[machine.name]
        flags = local_member.manifest_flags(restarts.read_api_server(host))
        server = addresses.url(flags.get("advertise-address", ""), int(flags.get("secure-port", 6443)))
        with contextlib.closing(cluster_access.connect_with_ca_key(machine.keys, server, host.dial)) as api:
            return frozenset(api.service_account_key_ids())

    if any(each.programs.get(API_SERVER) is not Program.RUNNING for each in planes):
        return frozenset()
    answers = [_attempt(functools.partial(ask, each)) for each in planes]
    return frozenset[str]().union(*filter(None, answers)) if all(answers) else frozenset()
