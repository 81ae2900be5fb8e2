"""Reads the description of a cluster from a backup, and checks that the backup is complete.

The configuration, the addons and the inventory are read from the snapshot, so they always match it.
"""

from __future__ import annotations

import dataclasses
import datetime
import hashlib
import re
from collections.abc import Callable, Iterator, Mapping
from typing import IO

from kubeboot.base.paths import POOL_RECORD
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.backup import archive, key_copy, saved_files
from kubeboot.components.backup.archive import Archive, SavedFile
from kubeboot.components.cluster import cluster_description
from kubeboot.components.credentials import shared_certs
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes
from kubeboot.components.rotation import rotation_steps
from kubeboot.components.runtime.containerd import KUBELET_CREDENTIALS
from kubeboot.config import own_address, stored_pools
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.etcd import etcd_snapshot, stored_api, stored_objects
from kubeboot.kube.etcd.stored_api import StoredApi
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.kube.objects import cluster, configmaps, environment
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.change_record import ChangeRecord
from kubeboot.pki import build, pem, stored_secret
from kubeboot.steps.restarts import INPUTS_ANNOTATION

_SERVER_LEASES = "/masterleases/"
_LEASES = re.compile(rf"{_SERVER_LEASES}|/leases/{KUBE_SYSTEM}/kube-(controller-manager|scheduler)$")
_PODS = f"/pods/{KUBE_SYSTEM}/"
_READ = re.compile(
    rf"{stored_api.KEYS.pattern}|{_LEASES.pattern}|/secrets/|/{stored_objects.NAMESPACE}$|/configmaps/kube-"
    rf"|{_PODS}|{stored_objects.BINDING_KEYS.pattern}|/{stored_objects.POLICIES}"
)
"""The keys that are read. All others are skipped, because memory use grows with the number of keys."""


@dataclasses.dataclass(frozen=True)
class Backup:
    """A verified backup. `sha256`, `size` and `revision` are those of its snapshot."""

    created: datetime.datetime
    machine: str
    kubeboot_version: str
    spec: ClusterSpec = dataclasses.field(repr=False)
    api: ApiView = dataclasses.field(repr=False)
    nodes: tuple[NodeInfo, ...]
    files: Mapping[str, SavedFile]
    snapshot: IO[bytes] = dataclasses.field(repr=False)
    sha256: str
    size: int
    revision: int
    leases: Mapping[str, bytes] = dataclasses.field(repr=False)
    """The leases of the control planes' components, by etcd key."""
    changes: tuple[ChangeRecord, ...]
    """The upgrades and rotations that were in progress."""
    encryption: bytes = dataclasses.field(default=b"", repr=False)
    """The EncryptionConfiguration that the API servers used, if the backup has it."""
    unreadable: tuple[str, ...] = ()
    """The objects whose key is not in a user-managed EncryptionConfiguration, as `namespace/name`."""
    static_pods: tuple[str, ...] = ()
    """The user-managed static pods that ran on control planes, according to the snapshot."""
    kubelet_arguments: tuple[tuple[str, str], ...] = ()
    """The machine's own kubelet flags, which are known only while the backup is created."""
    provided_keys: tuple[str, ...] = ()
    """The CA keys in `files` that the user has provided."""
    stored: StoredCluster = dataclasses.field(default_factory=StoredCluster, repr=False)

    @property
    def servers(self) -> tuple[str, ...]:
        """The addresses of the control planes, from records that no worker or join token can write."""
        leased = (key.rpartition("/")[2] for key in self.leases if _SERVER_LEASES in key)
        return tuple(dict.fromkeys((*leased, *haproxy_kubeadm_nodes.read_addresses(self.api).values())))

    @property
    def missing_keys(self) -> tuple[str, ...]:
        """The paths of the CA keys that were offline."""
        return tuple(path for path in saved_files.ca_keys(self.spec) if path not in self.files)

    @property
    def shared_files(self) -> dict[str, bytes]:
        """The files that control planes share, by name."""
        paths = cluster_access.shared_file_paths(self.spec.etcd.external)
        return {name: self.files[path].data for name, path in paths.items() if path in self.files}


def examine(content: Archive, open_key_copy: Callable[[bytes], Archive] | None = None) -> Backup:
    """Read the archive's cluster. Raise ValueError with the reason if it cannot be restored."""
    snapshot, files = content.snapshot, dict(content.files)
    if snapshot is None:
        raise ValueError("it contains no etcd snapshot")
    sha256 = _verify_checksum(snapshot)
    found = _Objects()
    stored, values = stored_objects.read_cluster(found.collect(snapshot)), found.values
    copy = key_copy.read(StoredApi(values, stored.prefix))
    if copy and open_key_copy and cluster_description.PATH not in files:
        files |= open_key_copy(copy).files
    files |= _with_former_keys(files, stored)
    own_key = files.get(ENCRYPTION_CONFIG, SavedFile(b"")).data
    path = saved_files.encryption_config(_read_spec(StoredApi(values, stored.prefix, own_key), files))
    encryption = files.get(path, SavedFile(b"")).data
    api = StoredApi(values, stored.prefix, encryption)
    spec, nodes = _read_spec(api, files), cluster.read_nodes(api)
    if spec.registry_credentials_file and KUBELET_CREDENTIALS in files:
        files.setdefault(spec.registry_credentials_file, files[KUBELET_CREDENTIALS])
    planes = {node.name for node in nodes if node.control_plane}
    backup = Backup(
        created=datetime.datetime.fromtimestamp(int(content.created), datetime.UTC),
        machine=content.machine,
        kubeboot_version=content.kubeboot_version,
        spec=spec,
        api=api,
        nodes=nodes,
        files=files,
        snapshot=snapshot,
        sha256=sha256,
        size=archive.size_of(snapshot),
        revision=etcd_snapshot.revision_in(snapshot, archive.SNAPSHOT),
        leases={key: value for key, value in values.items() if _LEASES.search(key)},
        changes=unfinished_changes.read(api),
        encryption=encryption,
        unreadable=tuple(sorted(found.unreadable(encryption))),
        static_pods=tuple(sorted({name for node, name in found.static_pods if node in planes})),
        stored=stored,
    )
    _require_keys(backup, stored)
    return dataclasses.replace(backup, spec=own_address.generalize(spec, backup.servers, are_lost=True))


def _verify_checksum(snapshot: IO[bytes]) -> str:
    """Compare the snapshot with the checksum at its end, and return the SHA-256 of the whole file."""
    digest, left, tail = hashlib.sha256(), archive.size_of(snapshot) - etcd_snapshot.CHECKSUM_SIZE, b""
    for chunk in archive.read_chunks(snapshot):
        digest.update(chunk[: max(left, 0)])
        tail += chunk[max(left, 0) :]
        left -= len(chunk)
    if digest.digest() != tail:
        raise ValueError("its snapshot does not match the checksum at its end")
    digest.update(tail)
    return digest.hexdigest()


class _Objects:
    """What is kept of a snapshot's values while they are read, which happens only once."""

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}
        self.static_pods: set[tuple[str, str]] = set()
        self._encrypted: dict[bytes, tuple[bytes, list[str]]] = {}
        """For each encryption key: the first value, and the etcd keys of all values."""

    def collect(self, snapshot: IO[bytes]) -> Iterator[tuple[str, bytes]]:
        """Yield the snapshot's keys and values, and keep what a backup describes."""
        for key, value in etcd_snapshot.values_in(snapshot, archive.SNAPSHOT, _READ.search):
            if stored_api.KEYS.search(key) or _LEASES.search(key):
                self.values[key] = value
            if name := stored_objects.encryption_key(value):
                self._encrypted.setdefault(name, (value, []))[1].append(key)
            elif _PODS in key and INPUTS_ANNOTATION.encode() not in value:
                pod = stored_objects.static_pod(value)
                if pod and pod[1] not in own_address.SECTIONS:
                    self.static_pods.add(pod)
            yield key, value

    def unreadable(self, encryption: bytes) -> Iterator[str]:
        """Yield `namespace/name` for each object whose key the EncryptionConfiguration lacks."""
        for sample, keys in self._encrypted.values():
            if not stored_secret.can_decrypt(encryption, sample, keys[0]):
                yield from ("/".join(key.split("/")[-2:]) for key in keys)


def _with_former_keys(files: Mapping[str, SavedFile], stored: StoredCluster) -> dict[str, SavedFile]:
    """Return encryption.yaml with any key that a rotation retired while the snapshot was being saved."""
    current = files.get(ENCRYPTION_CONFIG)
    if current is None:
        return {}
    unreadable = [value for value in stored.encrypted if not stored_secret.can_decrypt(current.data, value)]
    needed = tuple(
        build.KeyPair(b"", file.data)
        for path, file in files.items()
        if saved_files.matches(path, saved_files.FORMER_ENCRYPTION)
        and any(stored_secret.can_decrypt(file.data, value) for value in unreadable)
    )
    use = rotation_steps.Use(build.KeyPair(b"", current.data), needed)
    content = rotation_steps.shared_content(rotation_steps.ENCRYPTION, use)
    return {path: SavedFile(data) for path, data in content.items()}


def _read_spec(api: ApiView, files: Mapping[str, SavedFile]) -> ClusterSpec:
    """Read the spec. The control plane's copy is used if the objects cannot be decrypted."""
    copy = files.get(cluster_description.PATH)
    described = cluster.parse_spec(copy.data.decode(), cluster_description.PATH) if copy else None
    if api.get("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM) is None:
        if described is None:
            raise ValueError("it contains no configuration of a cluster that kubeboot manages")
        return stored_pools.with_recorded(described, files.get(POOL_RECORD, SavedFile(b"")).data)
    spec = cluster.cluster_spec(api)
    if described is None or api.get("v1", "Secret", environment.ENVIRONMENT_SECRET, KUBE_SYSTEM):
        return spec
    return environment.with_values_of(spec, described)


def _require_keys(backup: Backup, stored: StoredCluster) -> None:
    if missing := [path for path in saved_files.required(backup.spec) if path not in backup.files]:
        raise ValueError(f"it lacks {', '.join(missing)}")
    shared = backup.shared_files
    if mismatched := shared_certs.mismatched_pairs(shared):
        raise ValueError(f"these files do not match their private keys: {', '.join(mismatched)}")
    own = set(pem.certificates(shared["ca.crt"] + shared["front-proxy-ca.crt"]))
    if stored.authorities and own.isdisjoint(pem.certificates(stored.authorities)):
        raise ValueError("its keys and its snapshot belong to different clusters")
    if backup.spec.api_server.encrypt_secrets and backup.unreadable:
        names = shortened(backup.unreadable)
        raise ValueError(f"its Secrets are encrypted with a key that is not in {ENCRYPTION_CONFIG}: {names}")
