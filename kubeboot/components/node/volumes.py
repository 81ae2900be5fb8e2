"""Detaches the volumes of a drained Node, before its machine reboots or leaves the cluster."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.base.quoting import arg
from kubeboot.components.node import drain, placement
from kubeboot.components.node.presence import responding_address
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.view import Attachment, ClusterView, attachment_of
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.names import shortened

OUT_OF_SERVICE = {"key": "node.kubernetes.io/out-of-service", "value": "removed", "effect": "NoExecute"}
"""The taint for a machine that is down, so that its volumes can be attached to other machines at once."""
_TAINT = "{key}={value}:{effect}".format_map(OUT_OF_SERVICE)


class DetachVolumes(Step):
    """No volume is attached to the machine, except those of pods that stay on it.

    If the Node were deleted before that, the volumes would count as mounted for six more minutes.
    """

    node: str
    addresses: tuple[str, ...] = ()
    """Where the machine responds if it is running. Empty if its containers are known to be stopped."""

    def check(self, view: View, values: Values) -> Check:
        count = len(attachments(view.api, self.node, read_attachments(view.api)))
        if not count:
            return Ok()
        if needs_force(view.api, self.node) and (address := responding_address(view.host, self.addresses)):
            return Blocked(
                f"the kubelet of {self.node} does not report, but its machine responds at {address}, so "
                "containers may still write to the volumes that the removal would give to other machines",
                "start its kubelet again, or switch the machine off, and run the same command again; if you "
                "know that its containers are stopped, run "
                f"`kubectl taint node {arg(self.node)} {_TAINT}` first",
                "KB_VOLUMES_IN_USE",
            )
        return Drift(f"detach {count} volume{'s' if count > 1 else ''} of {self.node}", "remove")

    def apply(self, target: Target, values: Values) -> None:
        """Taint the Node if its machine is down. `settle` then waits for the cluster's controllers."""
        if needs_force(target.api, self.node):
            taints = [*_taints(target.api.get("v1", "Node", self.node)), OUT_OF_SERVICE]
            target.api.patch_merge("v1", "Node", self.node, {"spec": {"taints": taints}})


def needs_force(api: ApiView, name: str) -> bool:
    """Return whether no kubelet can unmount the Node's volumes, and nobody has declared its machine off."""
    node = api.get("v1", "Node", name)
    is_off = any(taint["key"] == OUT_OF_SERVICE["key"] for taint in _taints(node))
    return node is not None and not placement.reports(node) and not is_off


def _taints(node: Object | None) -> list[Object]:
    return list((node["spec"].get("taints") if node else None) or ())


@dataclasses.dataclass(frozen=True)
class VolumesDetached:
    """The drained Node has no VolumeAttachment, except those of pods that are still on it."""

    node: str
    bypass: str = "run `kubeboot node remove` with --force to skip detaching"
    deadline: float = 120.0
    cluster: ClusterView | None = dataclasses.field(default=None, repr=False, compare=False)
    """The run's view, if it has one."""

    @property
    def sentence(self) -> str:
        return f"the volumes of {self.node} to be detached"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        attached = attachments(view.api, self.node, self._list(view.api), is_drained=True)
        return f"still attached: {shortened(attached)}" if attached else None

    def _list(self, api: ApiView) -> Iterable[Attachment]:
        if self.cluster is None:
            return read_attachments(api)
        with self.cluster.current():
            return self.cluster.attachments

    def explain(self, view: View) -> str:
        return (
            "the kubelet unmounts volumes, and kube-controller-manager and the CSI driver detach them: "
            f"see their logs, or {self.bypass}"
        )


@dataclasses.dataclass(frozen=True)
class VolumesReleased(VolumesDetached):
    """The same before a reboot. A silent kubelet releases nothing, and the reboot may be its repair."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return super().unmet_reason(view, values) if drain.kubelet_reports(view.api, self.node) else None


def attachments(
    api: ApiView, node: str, listed: Iterable[Attachment], *, is_drained: bool = False
) -> list[str]:
    """Return the Node's VolumeAttachments, except those of pods that a drain leaves, or has left."""
    found = [(name, volume) for on, name, volume in listed if on == node]
    if not found or api.get("v1", "Node", node) is None:
        return []
    kept = _kept_volumes(api, node, is_drained) if drain.kubelet_reports(api, node) else ()
    return [name for name, volume in found if volume not in kept]


def read_attachments(api: ApiView) -> Sequence[Attachment]:
    """Return all VolumeAttachments."""
    return api.list("storage.k8s.io/v1", "VolumeAttachment", keep=attachment_of)


def _kept_volumes(api: ApiView, node: str, is_drained: bool) -> frozenset[str]:
    claims = (
        api.get("v1", "PersistentVolumeClaim", claim, pod["metadata"]["namespace"])
        for pod in drain.pods_on_node(api, node)
        if replicas.replica_of(pod).stays or (is_drained and "deletionTimestamp" not in pod["metadata"])
        if not object_status.has_ended(pod)
        for claim in _claims(pod)
    )
    return frozenset(filter(None, (claim["spec"].get("volumeName") for claim in claims if claim)))


def _claims(pod: Object) -> Iterator[str]:
    """Yield the names of the pod's PersistentVolumeClaims. An ephemeral one is named POD-VOLUME."""
    yield from placement.claim_names(pod)
    volumes = pod["spec"].get("volumes") or ()
    yield from (f"{pod['metadata']['name']}-{each['name']}" for each in volumes if "ephemeral" in each)


def describe_drivers(api: ApiView, node: str) -> str:
    """Warn of the Node's CSI drivers, if it has any. The API does not show where they keep their data."""
    found = api.get("storage.k8s.io/v1", "CSINode", node) or {}
    names = ", ".join(driver["name"] for driver in found.get("spec", {}).get("drivers") or ())
    return names and f"{node} runs the CSI drivers {names}; move any data that they keep on its disks first"
