"""A cluster on this machine that kubeboot did not set up. Every command leaves it as it is."""

from __future__ import annotations

import dataclasses

from kubeboot import errors
from kubeboot.components.control_plane import static_pod
from kubeboot.components.kubelet import certificate, kubeconfig, kubelet_service
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.objects.cluster import NOT_KUBEBOOT
from kubeboot.pki import inspect, profiles
from kubeboot.steps.restarts import API_SERVER

SETUP_RUNS = frozenset({"init", "join", "etcd-init", "etcd-join"})
"""The runs in a journal that make a machine kubeboot's. Others, such as `certs-renew`, do not."""
_OWN_MARK = b"kubeboot.io/"
"""In each manifest and in the kubelet's flags of every kubeboot so far."""
_KUBEADM_MARK = b"kubeadm.kubernetes.io/"
OTHER_MACHINES = "go on with the tools that made it; kubeboot needs machines that are in no cluster"
ADOPT = "`kubeboot adopt` takes the whole cluster over, under running pods; `--dry-run` shows how"


@dataclasses.dataclass(frozen=True)
class ForeignCluster:
    """A cluster of another installer, as the machine knows it."""

    is_control_plane: bool
    node: str = ""
    version: str = ""
    """Of its API server."""
    by_kubeadm: bool = True
    is_running: bool = True
    """A kubelet or pods run on the machine."""

    def __str__(self) -> str:
        role = "control plane" if self.is_control_plane else "worker"
        known = ", ".join(filter(None, (f"Node {self.node}" if self.node else "", self.version)))
        maker = "kubeadm" if self.by_kubeadm else "another installer"
        return f"a {role} of a cluster that {maker} made{f' ({known})' if known else ''}"

    def refusal(self, machine: str = "this machine", hint: str = "") -> errors.Occupied:
        """The error of a command that would change it. `hint`: what is possible instead."""
        hint = hint or (ADOPT if self.by_kubeadm else OTHER_MACHINES)
        if not self.is_running:
            files = profiles.KUBECONFIG_DIRECTORY
            hint += f"; if that cluster no longer exists: mv {files} {files}.old, then the same command again"
        return errors.Occupied(
            f"{machine} is {self}, not kubeboot: nothing was changed", hint=hint, reason=NOT_KUBEBOOT
        )


def find(view: HostView) -> ForeignCluster | None:
    """The cluster that another installer made this machine a part of; None if there is none."""
    return batch_reads.fetch_and_read(view, lambda: _find(view))


def _find(view: HostView) -> ForeignCluster | None:
    manifest, kubelet_conf, flags, credentials, _ = batch_reads.read_together(
        lambda path=path: view.read(path)  # type: ignore[misc]
        for path in (
            API_SERVER,
            kubeconfig.PATH,
            kubelet_service.FLAGS,
            certificate.CURRENT_LINK,
            journal.PATH,
        )
    )
    if manifest is None and kubelet_conf is None:
        return None
    if any(is_own(data or b"") for data in (manifest, flags)) or was_set_up(view):
        return None
    image = str(static_pod.read_container(manifest).get("image", ""))
    return ForeignCluster(
        is_control_plane=manifest is not None,
        node=inspect.node_name(credentials or b"") or "",
        version=image.partition("@")[0].rpartition(":")[2],
        by_kubeadm=flags is not None or _KUBEADM_MARK in (manifest or b""),
        is_running=any(
            process.name == "kubelet" or "kubepods" in process.cgroup for process in view.processes()
        ),
    )


def is_own(data: bytes) -> bool:
    """Whether a manifest, or the kubelet's flags, are kubeboot's."""
    return _OWN_MARK in data


def was_set_up(view: HostView) -> bool:
    """Whether a command of kubeboot has begun to make this machine part of a cluster, by its journal."""
    return any(entry.get("run") in SETUP_RUNS for entry in journal.read_entries(view))


def require_none(view: HostView, machine: str = "this machine", hint: str = "") -> None:
    """Occupied (KB_NOT_KUBEBOOT) on a machine of a cluster that kubeboot did not set up."""
    if (found := find(view)) is not None:
        raise found.refusal(machine, hint)
