"""What a snapshot restore on a dedicated etcd machine cannot check, because it is on the control planes."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator

from kubeboot import errors
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.etcd.stored_objects import StoredCluster


def warnings(snapshot: StoredCluster, etcd: EtcdView) -> Iterator[str]:
    """Warn about each encryption key of the snapshot that the current data does not show to be in use."""
    unproven = _key_names(snapshot.encrypted)
    with contextlib.suppress(errors.KubebootError):
        unproven -= _key_names(etcd.value_heads(f"{snapshot.prefix}secrets/").values() if unproven else ())
    for name in sorted(unproven):
        yield (
            f"the snapshot's Secrets need the encryption key {name}, and this machine cannot check that the "
            f"API servers have it; if {ENCRYPTION_CONFIG} on the control planes lacks it, append it from "
            "encryption-*.yaml in the same directory, and restart the API servers"
        )


def _key_names(values: Iterable[bytes]) -> set[str]:
    return {
        value.split(b":", 5)[4].decode(errors="replace") for value in values if value.startswith(b"k8s:enc:")
    }
