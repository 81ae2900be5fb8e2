"""Detects which installer created a cluster, and whether it would keep changing it after an adoption."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight.model import Finding, PreflightContext, on_member, read_each

CLUSTER_API = "ClusterAPI"
_MACHINE = "cluster.x-k8s.io/machine"
_MACHINE_CONTROLLER = "machine-controller/owned-by"
_RENEWAL_TIMER = "k8s-certs-renew.timer"


@dataclasses.dataclass(frozen=True)
class Installer:
    """An installer that acts only when a user runs its `commands`.

    It is recognised by a `label` of Nodes, or by a text in one of the `files` of a control plane.
    """

    name: str
    commands: str
    label: str = ""
    files: tuple[tuple[str, bytes], ...] = ()


INSTALLERS = (
    Installer("KubeOne", "`kubeone apply`", label="v1.kubeone.io/operating-system"),
    Installer(
        "KubeKey",
        "`kk`",
        files=(("/etc/hosts", b"# kubekey "), ("/etc/kubernetes/admin.conf", b"//lb.kubesphere.local")),
    ),
    Installer("kubespray", "its playbooks", files=(("/etc/kubernetes/kubelet.env", b"kubelet-config.yaml"),)),
)


def recognise(nodes: Sequence[Object], control_plane: HostView) -> Installer | None:
    """Return the installer, or None if the cluster was created with plain kubeadm."""
    paths = [path for installer in INSTALLERS for path, _ in installer.files]
    files = batch_reads.fetch_and_read(control_plane, lambda: read_each(control_plane.read, paths))
    for installer in INSTALLERS:
        has_file = any(text in (files[path] or b"") for path, text in installer.files)
        if has_file or _marked(nodes, "labels", installer.label):
            return installer
    return None


def find_problems(nodes: Sequence[Object], control_plane: HostView) -> Iterator[Finding]:
    """Report the installer. A controller that replaces machines is an error."""
    if installer := recognise(nodes, control_plane):
        yield Finding(
            "Installer",
            f"this cluster was created by {installer.name}",
            f"after the adoption, do not run {installer.commands} on it: that would overwrite the kubelets "
            "and the control plane",
            "warning",
        )
    if managed := _marked(nodes, "annotations", _MACHINE):
        yield Finding(
            CLUSTER_API,
            f"Cluster API manages {shortened(managed)}; its controllers would continue to replace machines "
            "using kubeadm, and to update CoreDNS and kube-proxy",
            "keep using Cluster API; only if its management cluster no longer exists, run: "
            f"kubectl annotate nodes --all {_MACHINE}-",
        )
    if managed := _marked(nodes, "labels", _MACHINE_CONTROLLER):
        yield Finding(
            "MachineController",
            f"KubeOne's machine-controller manages {shortened(managed)}; it would continue to replace them "
            "with machines that lack kubeboot's kubelet",
            "keep using KubeOne, or first replace these machines with KubeOne staticWorkers",
        )


def _marked(nodes: Iterable[Object], field: str, key: str) -> list[str]:
    return [node["metadata"]["name"] for node in nodes if key in (node["metadata"].get(field) or {})]


@on_member("only")
def renewal_timer(context: PreflightContext) -> Iterator[Finding]:
    """Report the timer of kubespray and KubeKey, which bypasses the guard by calling kubeadm's full path."""
    timer = context.host.unit(_RENEWAL_TIMER)
    if timer.enabled or timer.active == "active":
        yield Finding(
            "RenewalTimer",
            f"{_RENEWAL_TIMER} renews certificates with kubeadm and kills the control plane's pods; "
            "kubeboot renews them itself",
            f"systemctl disable --now {_RENEWAL_TIMER}",
        )
