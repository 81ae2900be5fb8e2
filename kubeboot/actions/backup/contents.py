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

from kubeboot.actions.machine import cluster_access
from kubeboot.components.backup import archive, key_copy, saved_files
from kubeboot.components.backup.archive import Archive, SavedFile
from kubeboot.components.cluster import cluster_description
from kubeboot.components.credentials import shared_certs
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.components.rotation import rotation_steps
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.etcd import etcd_snapshot, stored_api, stored_objects
from kubeboot.kube.etcd.stored_api import StoredApi
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.kube.objects import cluster, configmaps, environment
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.change_record import ChangeRecord
from kubeboot.pki import build, pem, stored_secret

_LEASES = re.compile(rf"/masterleases/|/leases/{KUBE_SYSTEM}/kube-(controller-manager|scheduler)$")
_READ = re.compile(
    rf"{stored_api.KEYS.pattern}|{_LEASES.pattern}|/secrets/|/{stored_objects.NAMESPACE}$|/configmaps/kube-"
)
"""The keys that are read. All others are skipped, because memory use grows with the number of keys."""


@dataclasses.dataclass(frozen=True)
class Backup:
    """A complete backup. `sha256`, `size` and `revision` are those of its snapshot."""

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
    stored, values = _read_objects(snapshot)
    copy = key_copy.read(StoredApi(values, stored.prefix))
    if copy and open_key_copy and cluster_description.PATH not in files:
        files |= open_key_copy(copy).files
    files |= _with_former_keys(files, stored)
    api = StoredApi(values, stored.prefix, files.get(ENCRYPTION_CONFIG, SavedFile(b"")).data)
    backup = Backup(
        created=datetime.datetime.fromtimestamp(int(content.created), datetime.UTC),
        machine=content.machine,
        kubeboot_version=content.kubeboot_version,
        spec=_read_spec(api, files),
        api=api,
        nodes=cluster.list_nodes(api),
        files=files,
        snapshot=snapshot,
        sha256=sha256,
        size=archive.size_of(snapshot),
        revision=etcd_snapshot.revision_in(snapshot, archive.SNAPSHOT),
        leases={key: value for key, value in values.items() if _LEASES.search(key)},
        changes=unfinished_changes.read(api),
    )
    _require_keys(backup, stored)
    return backup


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


def _read_objects(snapshot: IO[bytes]) -> tuple[StoredCluster, dict[str, bytes]]:
    kept: dict[str, bytes] = {}

    def values() -> Iterator[tuple[str, bytes]]:
        for key, value in etcd_snapshot.values_in(snapshot, archive.SNAPSHOT, _READ.search):
            if stored_api.KEYS.search(key) or _LEASES.search(key):
                kept[key] = value
            yield key, value

    return stored_objects.read_cluster(values()), kept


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
    """Read the spec. The control plane's copy is used if objects are encrypted, but not with secretbox."""
    copy = files.get(cluster_description.PATH)
    described = cluster.parse_spec(copy.data.decode(), cluster_description.PATH) if copy else None
    if api.get("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM) is None:
        if described is None:
            raise ValueError("it contains no configuration of a cluster that kubeboot manages")
        return described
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
    if backup.spec.api_server.encrypt_secrets and not all(
        stored_secret.can_decrypt(backup.files[ENCRYPTION_CONFIG].data, value) for value in stored.encrypted
    ):
        raise ValueError(f"its Secrets are encrypted with a key that is not in {ENCRYPTION_CONFIG}")
