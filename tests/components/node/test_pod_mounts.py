"""Which mounts a reset may force off."""

from __future__ import annotations

import pytest

from kubeboot.components.node import pod_mounts
from kubeboot.host.model import Mount

POD = "/var/lib/kubelet/pods/1/volumes/data"
MACHINE = (
    Mount("/dev/sda1", "/", "ext4", ("rw",)),
    Mount("/dev/sdb", "/var/lib/kubelet", "xfs", ("rw",)),
    Mount("udev", "/dev", "devtmpfs", ("rw",)),
    Mount("nas:/home", "/home", "nfs4", ("rw",)),
)


@pytest.mark.parametrize(
    ("source", "fstype", "is_volume"),
    [
        ("nas:/data", "nfs4", True), ("nas:/home", "nfs4", True), ("//nas/data", "cifs", True),
        ("10.0.0.1:6789:/", "ceph", True), ("s3fs", "fuse.s3fs", True), ("10.0.0.1@tcp:/fs", "lustre", True),
        ("/dev/rbd0", "ext4", True), ("/dev/mapper/mpatha", "xfs", True), ("udev", "devtmpfs", True),
        ("/dev/sda1", "ext4", False), ("/dev/sdb", "xfs", False), ("tmpfs", "tmpfs", False),
        ("overlay", "overlay", False), ("nodev", "hugetlbfs", False),
    ],
)  # fmt: skip
@pytest.mark.parametrize("mode", ["rw", "ro"])
def test_only_writable_network_and_block_volumes_are_protected(
    source: str, fstype: str, mode: str, is_volume: bool
) -> None:
    mount = Mount(source, POD, fstype, (mode, "errors=remount-ro"))
    assert pod_mounts.writable_volumes((*MACHINE, mount)) == (
        {mount} if is_volume and mode == "rw" else set()
    )


def test_every_mount_of_a_writable_volume_is_protected() -> None:
    leaked = "/run/containerd/io.containerd.runtime.v2.task/k8s.io/1/rootfs/data"
    points = {"/var/lib/kubelet/plugins/globalmount": "rw", POD: "ro", leaked: "rw"}
    mounts = {Mount("/dev/rbd0", point, "ext4", (mode,)) for point, mode in points.items()}
    assert pod_mounts.writable_volumes((*MACHINE, *mounts)) == mounts
