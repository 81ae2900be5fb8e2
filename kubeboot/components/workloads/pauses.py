"""What pauses while the controllers of built-in addons have no control plane to run on."""

from __future__ import annotations

from kubeboot.components.optional_addons import controllers
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import LABEL

_WORK = {
    "cert-manager": "issuing and renewing certificates",
    "gateway": "updating the gateway's routes and backends",
    "local-path": "creating and deleting volumes",
    "metallb": "assigning LoadBalancer addresses",
}
_OTHER_WORK = {("io.cilium/app", "operator"): "removing Cilium's unused identities and endpoints"}
"""By a label of the pod, for the charts that kubeboot renders."""


def work_of(pod: Object) -> str:
    """Return what this pod does if it is such a controller, or else ""."""
    if not controllers.selects_control_planes(pod):
        return ""
    labels = (pod["metadata"].get("labels") or {}).items()
    return next((_OTHER_WORK[label] for label in labels if label in _OTHER_WORK), work_of_addon(pod))


def work_of_addon(pod: Object) -> str:
    """Return what the controllers of this pod's addon do, wherever they run, or "" if it has none."""
    return work_of_name((pod["metadata"].get("labels") or {}).get(LABEL, ""))


def work_of_name(addon: str) -> str:
    """Return what the controllers of this addon do, or "" if it has none."""
    return _WORK.get(addon, "")
