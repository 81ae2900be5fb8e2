"""Detection of a cluster that kubeboot did not set up on this machine. Commands leave it unchanged."""

from __future__ import annotations

import dataclasses

from kubeboot.base import errors
from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.components.cluster import drill_machine
from kubeboot.components.control_plane import static_pod
from kubeboot.components.kubelet import certificate, kubeconfig, kubelet_service
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.objects.cluster import NOT_KUBEBOOT
from kubeboot.pki import inspect
from kubeboot.steps.restarts import API_SERVER

SETUP_RUNS = frozenset({"init", "join", "etcd-init", "etcd-join"})
"""The journal runs that mark a machine as managed by kubeboot. Others, such as `certs-renew`, do not."""
_OWN_MARK = b"kubeboot.io/"
"""Every version of kubeboot writes this marker into each manifest and into the kubelet's flags."""
_KUBEADM_MARK = b"kubeadm.kubernetes.io/"
OTHER_MACHINES = "manage it with the tools that created it; kubeboot needs machines that are not in a cluster"
ADOPT = "`kubeboot adopt` takes over the whole cluster while pods keep running; preview it with `--dry-run`"


@dataclasses.dataclass(frozen=True)
class ForeignCluster:
    """A cluster that another installer created, as seen from this machine."""

    is_control_plane: bool
    node: str = ""
    version: str = ""
    """The version of the API server."""
    by_kubeadm: bool = True
    is_running: bool = True
    """A kubelet or pods run on the machine."""

    def __str__(self) -> str:
        role = "control plane" if self.is_control_plane else "worker"
        known = ", ".join(filter(None, (f"Node {self.node}" if self.node else "", self.version)))
        maker = "kubeadm" if self.by_kubeadm else "another installer"
        return f"a {role} of a cluster created by {maker}{f' ({known})' if known else ''}"

    def refusal(self, machine: str = "this machine", hint: str = "") -> errors.Occupied:
        """Return the error for a command that would change this cluster. `hint` suggests an alternative."""
        hint = hint or (ADOPT if self.by_kubeadm else OTHER_MACHINES)
        if not self.is_running:
            files = KUBERNETES_DIR
            hint += f"; if that cluster no longer exists, run `mv {files} {files}.old` and repeat the command"
        return errors.Occupied(
            f"{machine} is {self}, not by kubeboot; nothing was changed", hint=hint, reason=NOT_KUBEBOOT
        )


def find(view: HostView) -> ForeignCluster | None:
    """Return the cluster that another installer added this machine to, or None."""
    return batch_reads.fetch_and_read(view, lambda: _find(view))


def _find(view: HostView) -> ForeignCluster | None:
    manifest, kubelet_conf, flags, credentials, _ = batch_reads.read_together(
        lambda path=path: view.read(path)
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
    """Return whether kubeboot wrote this manifest or kubelet flags file."""
    return _OWN_MARK in data


def was_set_up(view: HostView) -> bool:
    """Return whether the journal shows that kubeboot has started to add this machine to a cluster.

    If the journal is damaged, it is enough that the kubelet's flags are not intact ones of kubeadm.
    """
    if any(entry.get("run") in SETUP_RUNS for entry in journal.read_entries(view)):
        return True
    flags = view.read(kubelet_service.FLAGS) if journal.may_lack_records(view) else None
    return flags is not None and (is_own(flags) or not flags.endswith(b'"\n'))


def require_none(view: HostView, machine: str = "this machine", hint: str = "") -> None:
    """Raise Occupied if the machine is in a cluster that kubeboot did not set up, or runs a drill."""
    if (found := find(view)) is not None:
        raise found.refusal(machine, hint)
    drill_machine.require_none(view, machine)
