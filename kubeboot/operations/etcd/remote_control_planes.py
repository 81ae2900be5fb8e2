"""Checks for a snapshot restore on a dedicated etcd machine, which lacks the control planes' files."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator

from kubeboot.base import errors, unknown
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.pki import pem


def check(snapshot: StoredCluster, current: StoredCluster, etcd: EtcdView | None) -> Iterator[str]:
    """Refuse another cluster's snapshot, and warn about each encryption key that is not in use now.

    `etcd` is None without a quorum.
    """
    is_same = snapshot.uid == current.uid
    if current.uid and not is_same:
        _require_same_authority(snapshot, current)
    unproven = _key_names(snapshot.encrypted)
    if etcd is not None and unproven and is_same:
        heads = unknown.attempt(lambda: etcd.value_heads(f"{snapshot.prefix}secrets/"))
        unproven -= set() if isinstance(heads, unknown.Unknown) else _key_names(heads.values())
    for name in sorted(unproven):
        yield (
            f"the snapshot's Secrets need the encryption key {name}, and this machine cannot check that the "
            f"API servers have it; if {ENCRYPTION_CONFIG} on the control planes lacks it, append it from "
            "encryption-*.yaml in the same directory, and restart the API servers"
        )


def _require_same_authority(snapshot: StoredCluster, current: StoredCluster) -> None:
    """Compare the CAs in the data, because this machine does not have the cluster's CA."""
    with contextlib.suppress(ValueError):  # The data has no readable CA.
        if set(pem.certificates(current.authorities)).isdisjoint(pem.certificates(snapshot.authorities)):
            raise errors.KubebootError(
                "the snapshot is from another cluster than the one that uses this etcd; nothing was changed",
                hint="choose a snapshot of this cluster, or restore this one on a new etcd machine",
                reason="KB_OTHER_CLUSTER",
            )


def _key_names(values: Iterable[bytes]) -> set[str]:
    return {
        value.split(b":", 5)[4].decode(errors="replace") for value in values if value.startswith(b"k8s:enc:")
    }
