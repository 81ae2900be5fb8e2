"""Finds settings in a machine's kubelet files that another version of the kubelet rejects."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Any

from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import derived, versions
from kubeboot.config.rules import feature_gates
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.preflight.component_flags import Change, Place, find_flag_problems, find_gate_problems
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import Correction

UNLIMITED_EVENTS = 37
"""The minor version from which `eventRecordQPS: 0` means no limit. Earlier, it meant the default."""


def find_problems(
    host: HostView,
    planned: Mapping[str, bytes],
    spec: ClusterSpec,
    change: Change,
    correction: Correction,
    own: Mapping[str, Any] = MappingProxyType({}),
) -> Iterator[Finding]:
    """Yield findings for settings that prevent the kubelet from starting after the change.

    `planned` holds the files that the change writes, by path. The feature gates in `spec` are checked by the
    configuration rules instead. `own`: the machine's settings from its pools and its entry.
    """
    settings = effective_kubelet.read_settings(host, change.target, planned)
    ours = Place("in node.kubeletExtraArgs", f": {correction.hint('with the corrected list')}")
    for path, words in itertools.groupby(settings.kubelet.unit.command_words(), lambda word: word.path):
        place = ours if path == kubelet_service.FLAGS else Place(f"in {path}")
        yield from find_flag_problems("kubelet", (word.value for word in words), change, place)
    pooled = derived.kubelet_gates(own)
    configured = feature_gates.effective_gates(spec, spec.kubelet.get("featureGates"))
    for section in (*spec.pools.values(), *spec.hosts):
        configured |= {name: True for name in derived.kubelet_gates(section.kubelet) if name in pooled}
    for name, value in (settings.fields.get("featureGates") or {}).items():
        if name not in configured:
            path = settings.origin(f"featureGates.{name}") or kubelet_service.CONFIG
            place = _place(path, planned, correction)
            if name in pooled and path in planned:
                place = Place("in the host's `kubelet`", f": {correction.hint('without it')}")
            yield from find_gate_problems("kubelet", {name: value}, change, place)
    yield from _events(settings, change)


def _place(path: str, planned: Mapping[str, bytes], correction: Correction) -> Place:
    if path in planned:
        return Place("in a patch", f": {correction.hint('with the corrected patch')}")
    return Place(f"in {path}")


def _events(settings: effective_kubelet.Settings, change: Change) -> Iterator[Finding]:
    source, target = versions.parse(change.source), versions.parse(change.target)
    is_new = source and target and source.minor < UNLIMITED_EVENTS <= target.minor
    if is_new and settings.value("eventRecordQPS") == 0:
        yield Finding(
            "UnlimitedEvents",
            f"kubelet: eventRecordQPS is 0, which means no limit in {change.target}, but 50 in earlier "
            "versions",
            "set eventRecordQPS to 50 to keep the limit", "warning",
        )  # fmt: skip
