"""Lets each of kubeadm's flags take the values that its field takes in a kubeadm file."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.config import derived, versions
from kubeboot.config.kubeadm import convert
from kubeboot.config.problems import FieldPath, format_path
from kubeboot.config.yaml_document import Document

_CONVERTERS: Mapping[str, convert.Converter | None] = {
    "apiServer.bindPort": convert.bind_port,
    "artifacts.imageRepository": None,
    "controlPlaneEndpoint": convert.endpoint,
    "kubernetesVersion": convert.version,
    "networking.dnsDomain": None,
    "networking.podSubnet": convert.ranges,
    "networking.serviceSubnet": convert.ranges,
    "node.advertiseAddress": convert.address,
    "node.name": None,
    "patches.directory": convert.patch_directory,
}
"""--cri-socket needs no entry: it takes all values already, and its default value overrides a file."""


def convert_value(path: FieldPath, value: object) -> object:
    """Return the value of a flag as a Cluster file has it, or None if it means that the flag is not set."""
    field = format_path(path)
    if field in _CONVERTERS and value == "":
        return None
    converter = _CONVERTERS.get(field)
    if converter is None:
        return value
    work = convert.Conversion(Document(source=field, line=0, data={}, origins={}))
    converter(work, path, value)
    converted = derived.value_at(work.layer.data, field)
    if converted is None and field == "kubernetesVersion":  # `stable` must override a file's version
        return f"1.{versions.DEFAULT}"
    return converted


def convert_gate(name: str, *, is_on: bool) -> tuple[object, bool]:
    """Return the key algorithm that one of kubeadm's feature gates selects, and whether it is ignored."""
    work = convert.Conversion(Document(source=name, line=0, data={}, origins={}))
    convert.feature_gates(work, ("featureGates",), {name: is_on})
    return derived.value_at(work.layer.data, "certificates.algorithm"), bool(work.warnings)
