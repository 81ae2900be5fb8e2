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


def work_of(pod: Object) -> str:
    """Return what this pod does if it is such a controller, or else ""."""
    return work_of_addon(pod) if controllers.selects_control_planes(pod) else ""


def work_of_addon(pod: Object) -> str:
    """Return what the controllers of this pod's addon do, wherever they run, or "" if it has none."""
    return work_of_name((pod["metadata"].get("labels") or {}).get(LABEL, ""))


def work_of_name(addon: str) -> str:
    """Return what the controllers of this addon do, or "" if it has none."""
    return _WORK.get(addon, "")
