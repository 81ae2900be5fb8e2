"""The rule that snapshots leave their machine only as complete, encrypted backups.

A plain snapshot lacks the keys that a restore needs, and shows the cluster's objects to the destination.
"""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.config.spec import ClusterSpec, Snapshots

HARM = "the copies lack the keys that restore a lost cluster, and are not encrypted"
FIX = (
    "run `age-keygen -o key.txt`, keep that file outside the cluster, add its public key (or an SSH public "
    "key) to etcd.snapshots.recipients, and install `age` on the machines, as `kubeboot up "
    "--install-packages` does"
)


def without_recipients(snapshots: Snapshots) -> dict[str, object]:
    """Return the places to which plain snapshots are copied, by the name of their field."""
    if not snapshots.enabled or snapshots.recipients:
        return {}
    store = snapshots.s3
    places = {
        "etcd.snapshots.s3": store and (store.endpoint.rstrip("/"), store.bucket, store.folder),
        "etcd.snapshots.command": snapshots.command,
    }
    return {field: place for field, place in places.items() if place}


def require_recipients(wanted: ClusterSpec, existing: ClusterSpec | None) -> None:
    """Raise ConfigInvalid if plain snapshots would go to a place that does not get them already."""
    known = without_recipients(existing.etcd.snapshots) if existing else {}
    places = without_recipients(wanted.etcd.snapshots)
    if new := [field for field, place in places.items() if known.get(field) != place]:
        raise errors.ConfigInvalid(
            f"{' and '.join(new)} cannot be used without etcd.snapshots.recipients: {HARM}",
            hint=FIX,
        )
