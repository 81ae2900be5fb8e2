"""The static pods of versions before 1.0, which are no reason for a restart."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubeboot.components.control_plane.static_pod import StaticPod


def without_data_marker(etcd: StaticPod) -> StaticPod:
    """Return etcd's pod as it was before it had to mount the marker of its data."""
    volumes = tuple(volume for volume in etcd.volumes if volume.name != "etcd-data-marker")
    return dataclasses.replace(etcd, volumes=volumes)


def inputs(pod: StaticPod, manifest: str) -> list[str]:
    """Return the files in a manifest's digest. A kubeconfig had the path that it has in the container."""
    moved = {v.path: v.mount_path for v in pod.volumes if v.name == "kubeconfig" and v.path not in manifest}
    return [moved.get(path, path) for path in pod.inputs]
