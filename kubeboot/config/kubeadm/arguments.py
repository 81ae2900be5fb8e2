"""Converts lists of flags. Some flags of the kubelet are fields of `node` in kubeboot."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kubeboot.config import derived, syntax
from kubeboot.config.kubeadm import convert
from kubeboot.config.kubeadm.convert import Conversion, Converter
from kubeboot.config.problems import FieldPath

_RANGES = ("cluster-cidr", "service-cluster-ip-range")
_KUBELET_DEFAULTS = (
    ("bootstrap-kubeconfig", "/etc/kubernetes/bootstrap-kubelet.conf"),
    ("cert-dir", "/var/lib/kubelet/pki"),
    ("config", "/var/lib/kubelet/config.yaml"),
    ("kubeconfig", "/etc/kubernetes/kubelet.conf"),
    ("pod-manifest-path", "/etc/kubernetes/manifests"),
    ("register-node", "true"),
    ("root-dir", "/var/lib/kubelet"),
)
"""Flags that kubeboot manages, with the values that a kubelet set up by kubeadm has by default."""
_CONTROL_PLANE_TAINT = {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}


def of_component(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert extraArgs."""
    if isinstance(value, tuple):
        value = tuple(map(_canonical, value))
    work.move(path, (path[0], "extraArgs"), value)


def _canonical(item: Any) -> Any:  # noqa: ANN401 - not validated yet
    item = convert.with_value(item)
    if isinstance(item, dict) and item.get("name") in _RANGES and isinstance(item["value"], str):
        return {**item, "value": syntax.normalize_ranges(item["value"], lenient=True)}
    return item


def of_kubelet(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert kubeletExtraArgs."""
    to = ("node", "kubeletExtraArgs")
    if not isinstance(value, tuple):
        work.move(path, to, value)
        return
    others = {}
    for number, item in enumerate(map(convert.with_value, value)):
        name, text = (str(item.get("name")), item["value"]) if isinstance(item, dict) else ("", None)
        if name in _NODE_FIELDS and isinstance(text, str):
            if text:
                _NODE_FIELDS[name](work, (*path, number, "value"), text)
        elif (name, str(text).rstrip("/")) not in _KUBELET_DEFAULTS:
            others[number] = item
    if others:
        work.move_items(path, to, others)


def _addresses(work: Conversion, path: FieldPath, value: object) -> None:
    first, _, second = str(value).partition(",")
    convert.address(work, path, first.strip())
    if second:
        work.move(path, ("node", "ipv6Address"), second.strip())


def _name(work: Conversion, path: FieldPath, value: object) -> None:
    work.move(path, ("node", "name"), value)


def _labels(work: Conversion, path: FieldPath, value: object) -> None:
    pairs = (part.partition("=") for part in str(value).split(",") if part.strip())
    work.move(path, ("node", "labels"), {key.strip(): text.strip() for key, _, text in pairs})


def _taints(work: Conversion, path: FieldPath, value: object) -> None:
    """On a control plane kubeadm adds the taints of nodeRegistration; on a worker the flag replaces them."""
    taints: list[object] = []
    if work.data.get("kind") == "InitConfiguration" or work.data.get("controlPlane") is not None:
        listed = derived.value_at(work.layer.data, "node.taints")
        taints += listed if isinstance(listed, tuple) else (_CONTROL_PLANE_TAINT,)
    for part in str(value).split(","):
        pair, _, effect = part.strip().partition(":")
        key, _, text = pair.partition("=")
        if (taint := {"key": key, **({"value": text} if text else {}), "effect": effect}) not in taints:
            taints.append(taint)
    work.move(path, ("node", "taints"), tuple(taints))


_NODE_FIELDS: Mapping[str, Converter] = {
    "container-runtime-endpoint": convert.cri_socket,
    "hostname-override": _name,
    "node-ip": _addresses,
    "node-labels": _labels,
    "register-with-taints": _taints,
}
