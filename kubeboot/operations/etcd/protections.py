"""Collects what this machine knows about the protections that a snapshot restore undoes."""

from __future__ import annotations

from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine import membership
from kubeboot.cluster.protections import table
from kubeboot.cluster.protections.state import Comparison, State
from kubeboot.components.backup import saved_files
from kubeboot.components.cluster import cluster_description
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.components.rotation.rotation_steps import ENCRYPTION
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.stored_objects import StoredCluster, encryption_key
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.pki import stored_secret


def compare(
    host: HostView, snapshot: StoredCluster, newer: StoredCluster | None, *, is_complete: bool, is_new: bool
) -> Comparison:
    """Compare a snapshot with `newer` data of its cluster. `is_new`: the machine was not part of it."""
    own, member = cluster_description.read_description(host), membership.find(host)
    in_use = host.read(saved_files.encryption_config(own) if own else ENCRYPTION_CONFIG) or b""
    encryption = (in_use, *former_encryption(host))
    restored = State(snapshot, encryption)
    current = State(newer, encryption) if newer else None
    # The copy of the settings on a control plane outlasts etcd's data, but it has no addons.
    described = State(StoredCluster(), spec=None if current or is_new else own)
    seen = {each.path: each.value(described) for each in table.SETTINGS if each.applies(described)}
    return Comparison(
        restored,
        current,
        is_complete=is_complete and current is not None,
        seen_settings=seen,
        kept_nodes={member.node} if member and member.node else set(),
        keys={ENCRYPTION: True} if _has_retired_key(restored, current, in_use) else {},
        authorities=read_authorities(host) + (newer.authorities if newer else b""),
    )


def former_encryption(host: HostView) -> list[bytes]:
    """Return the files that earlier key rotations have left next to encryption.yaml."""
    names = (name for name in host.listdir(PKI_DIR) if name.startswith("encryption-"))
    return [host.read(f"{PKI_DIR}/{name}") or b"" for name in sorted(names)]


def read_authorities(host: HostView) -> bytes:
    """Return the cluster CA and the front-proxy CA, which a dedicated etcd machine lacks."""
    return b"".join(host.read(f"{PKI_DIR}/{name}.crt") or b"" for name in ("ca", "front-proxy-ca"))


def _has_retired_key(restored: State, current: State | None, in_use: bytes) -> bool:
    """Use the data too: an etcd machine has no key file, and a resumed restore has changed it."""
    samples = restored.stored.encrypted
    if not (restored.spec and restored.spec.api_server.encrypt_secrets):
        return False
    if in_use and not all(stored_secret.can_decrypt(in_use, value) for value in samples):
        return True
    if current is None:
        return False
    if current.stored.encrypted:
        return not set(map(encryption_key, samples)) <= set(map(encryption_key, current.stored.encrypted))
    latest = Rotation.read(current.api)
    return bool(latest and latest.subject == ENCRYPTION and latest != Rotation.read(restored.api))
