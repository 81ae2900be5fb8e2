"""The checkpoints of the kubelet's CPU and memory managers, and the list of those that must be deleted.

The kubelet does not start with a checkpoint of other settings. The list is written before the new settings,
and removed with the checkpoints, so an interrupted run cannot lose it.
"""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.base.paths import KUBELET_DIR
from kubeboot.host.api import HostTarget, HostView
from kubeboot.steps import restarts

CPU = f"{KUBELET_DIR}/cpu_manager_state"
MEMORY = f"{KUBELET_DIR}/memory_manager_state"
OUTDATED = f"{KUBELET_DIR}/kubeboot-outdated-checkpoints"


def read_outdated(host: HostView) -> list[str]:
    """Return the checkpoints that must be deleted before the kubelet's next start."""
    listed = (host.read(OUTDATED) or b"").split()
    return [path for path in (CPU, MEMORY) if path.encode() in listed]


def mark_outdated(host: HostTarget, paths: Iterable[str]) -> None:
    """Record that these checkpoints must be deleted."""
    host.write(OUTDATED, "".join(f"{path}\n" for path in paths).encode(), 0o600)


def delete_outdated(host: HostTarget) -> None:
    """Prepare the kubelet's next start."""
    if outdated := read_outdated(host):
        delete(host, outdated)


def delete(host: HostTarget, paths: Iterable[str]) -> None:
    """Stop the kubelet, which could write the checkpoints again, and delete them."""
    host.stop(restarts.KUBELET_UNIT)
    for path in (*paths, OUTDATED):
        host.remove(path)
