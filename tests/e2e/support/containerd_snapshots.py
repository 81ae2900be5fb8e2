"""Inspect and damage the directories in which containerd keeps unpacked images and container files."""

from __future__ import annotations

from tests.e2e.support.harness import (
    Machine,
    eventually,
)

DIRECTORY = "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots"
EMPTY_IMAGE = f"""
cd {DIRECTORY}
for file in $(find . -path '*/fs/*' -name kube-proxy -type f -size +0); do
  install -m 755 /dev/null "$file.new" && mv "$file.new" "$file"
done
kill $(pgrep -xo kube-proxy)
until grep -qs 'exec format error' /var/log/containers/kube-proxy-*; do sleep 0.2; done
"""
"""Truncates the kube-proxy binary, as a power loss shortly after unpacking the image would."""


def await_collection(machine: Machine) -> None:
    """Wait until containerd's garbage collector has deleted the directories of all removed snapshots."""

    def is_collected() -> bool:
        _header, *listed = machine.run("ctr", "-n", "k8s.io", "snapshots", "ls").out.splitlines()
        return len(listed) == len(machine.run("ls", DIRECTORY).out.split())

    eventually("containerd's garbage collection", 180, is_collected)
