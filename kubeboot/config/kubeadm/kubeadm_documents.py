"""Converts kubeadm's documents; a field that cannot be converted gives a warning or a problem."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from kubeboot.config.kubeadm import fields, v1beta3
from kubeboot.config.kubeadm.convert import Conversion
from kubeboot.config.kubeadm.fields import Action, ConvertField, ConvertSection, CopyTo, Ignore, Refuse, Table
from kubeboot.config.layers import Layer, RunSettings
from kubeboot.config.problems import FieldPath, Origin, Problem, Suggestion, format_path
from kubeboot.config.yaml_document import Document

API_VERSION = "kubeadm.k8s.io/v1beta4"
MIGRATED_BY: Mapping[str, str] = {
    "kubeadm.k8s.io/v1beta2": "v1.22",
    "kubeadm.k8s.io/v1beta1": "v1.15",
}
"""The last kubeadm version whose `config migrate` reads each API version."""
_KUBELET = "kubelet.config.k8s.io/v1beta1"
_PROXY = "kubeproxy.config.k8s.io/v1alpha1"

KINDS: Mapping[tuple[str, str], Table] = {
    (API_VERSION, "InitConfiguration"): fields.INIT,
    (API_VERSION, "ClusterConfiguration"): fields.CLUSTER,
    (API_VERSION, "JoinConfiguration"): fields.JOIN,
    (v1beta3.API_VERSION, "InitConfiguration"): fields.INIT,
    (v1beta3.API_VERSION, "ClusterConfiguration"): fields.CLUSTER_V1BETA3,
    (v1beta3.API_VERSION, "JoinConfiguration"): fields.JOIN,
    (_KUBELET, "KubeletConfiguration"): fields.KUBELET,
    (_PROXY, "KubeProxyConfiguration"): fields.PROXY,
}
OTHER_COMMANDS = ((API_VERSION, "ResetConfiguration"), (API_VERSION, "UpgradeConfiguration"))
"""kubeadm ignores these in a file for `init` or `join`."""


@dataclasses.dataclass(frozen=True)
class Translation:
    """The content of one kubeadm document, in kubeboot's fields."""

    kind: str
    origin: Origin
    layer: Layer
    run: RunSettings
    warnings: tuple[str, ...]
    problems: tuple[Problem, ...]


def translate(doc: Document, kind: str) -> Translation:
    """Convert a document. No field is dropped silently."""
    if doc.data["apiVersion"] == v1beta3.API_VERSION:
        doc = v1beta3.with_argument_lists(doc)
    work = Conversion(doc)
    converter = _Converter(work, kind, KINDS[(doc.data["apiVersion"], kind)])
    for field, value in _without_null(doc.data).items():
        if field not in ("apiVersion", "kind"):
            converter.convert((field,), value)
    return Translation(
        kind,
        Origin(doc.source, doc.line),
        work.layer,
        work.run,
        tuple(work.warnings),
        (*doc.problems, *work.problems),
    )


@dataclasses.dataclass(frozen=True)
class _Converter:
    """Converts the fields of a document according to the table for its kind."""

    work: Conversion
    kind: str
    table: Table

    def convert(self, path: FieldPath, value: object) -> None:
        """Convert a field or the fields in it. An unknown field is reported as a problem."""
        field = format_path(path)
        action = self.table.get(field)
        if value == "":
            return
        if action is not None:
            self._apply(action, path, value)
        elif any(known.startswith(f"{field}.") for known in self.table):
            self._convert_section(path, value)
        elif self.kind in fields.COPIED_TO_SECTION:
            self.work.move(path, (fields.COPIED_TO_SECTION[self.kind], *path), _without_empty(value))
        else:
            self.work.add_problem(path, "unknown field", self._suggest_field(path))

    def _convert_section(self, path: FieldPath, value: object) -> None:
        if not isinstance(value, dict):
            self.work.add_problem(path, "must be a mapping of fields")
            return
        for name in sorted(value, key=lambda name: name == "kubeletExtraArgs"):  # flags override fields
            self.convert((*path, name), value[name])

    def _suggest_field(self, path: FieldPath) -> Suggestion:
        depth = len(path) - 1
        known = {
            parts[depth]
            for parts in (tuple(field.split(".")) for field in self.table)
            if len(parts) > depth and parts[:depth] == path[:depth]
        }
        return Suggestion(str(path[-1]), tuple(sorted(known)))

    def _apply(self, action: Action, path: FieldPath, value: object) -> None:
        match action:
            case CopyTo(to):
                self.work.move(path, to, value)
            case Ignore(reason, harmless):
                if value not in harmless:
                    self.work.warn_no_effect(path, reason)
            case Refuse(reason, harmless):
                if value not in harmless:
                    self.work.add_problem(path, reason)
            case ConvertField(function):
                function(self.work, path, value)
            case ConvertSection(function):
                function(self.work, path, value)
                self._convert_section(path, value)


def _without_null(value: Any) -> Any:  # noqa: ANN401 - not validated yet
    """Remove null fields, which kubeadm treats as not set."""
    if isinstance(value, dict):
        return {key: _without_null(inner) for key, inner in value.items() if inner is not None}
    return tuple(map(_without_null, value)) if isinstance(value, tuple) else value


def _without_empty(value: object) -> object:
    """Remove empty strings, which mean "not set" in the defaults that kubeadm prints."""
    if isinstance(value, dict):
        return {key: _without_empty(inner) for key, inner in value.items() if inner != ""}
    return tuple(_without_empty(inner) for inner in value) if isinstance(value, tuple) else value
