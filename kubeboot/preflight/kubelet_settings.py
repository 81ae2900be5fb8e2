"""Finds settings in a machine's kubelet files that another version of the kubelet rejects."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kubeboot import render
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import command_line, derived, versions
from kubeboot.config.rules import feature_gates
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import unit_files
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
) -> Iterator[Finding]:
    """Yield findings for settings that prevent the kubelet from starting after the change.

    `planned` holds the files that the change writes, by path. The feature gates in `spec` are checked by the
    configuration rules instead.
    """

    def read(path: str) -> str:
        return (planned.get(path) or host.read(path) or b"").decode(errors="replace")

    ours = Place("in node.kubeletExtraArgs", f": {correction.hint('with the corrected list')}")
    flags = command_line.read_variable(read(kubelet_service.FLAGS), kubelet_service.FLAGS_VARIABLE)
    yield from find_flag_problems("kubelet", flags or (), change, ours)
    for path, words in (*_unit_flags(host, planned), *_user_flags(read)):
        yield from find_flag_problems("kubelet", words, change, Place(f"in {path}"))
    configured = feature_gates.effective_gates(spec, spec.kubelet.get("featureGates"))
    settings, origins = _merge_files(host, read)
    for name, value in (settings.get("featureGates") or {}).items():
        if name not in configured:
            place = _place(origins[f"featureGates.{name}"], planned, correction)
            yield from find_gate_problems("kubelet", {name: value}, change, place)
    yield from _events(settings, change)


def read_resolv_conf_path(host: HostView) -> str:
    """Return the resolv.conf that the kubelet passes to pods, or "" if no file or flag specifies one."""

    def read(path: str) -> str:
        return (host.read(path) or b"").decode(errors="replace")

    words = command_line.read_variable(read(kubelet_service.FLAGS), kubelet_service.FLAGS_VARIABLE) or []
    words += [word for _, user_words in (*_unit_flags(host, {}), *_user_flags(read)) for word in user_words]
    flags = dict(command_line.read_flags(words, {"resolv-conf": "string"}))
    return flags.get("resolv-conf") or str(_merge_files(host, read)[0].get("resolvConf") or "")


def _unit_flags(host: HostView, planned: Mapping[str, bytes]) -> list[tuple[str, list[str]]]:
    """Return the flags from drop-ins of the kubelet's unit, by file."""
    known = (kubelet_service.KUBEADM_FILE, kubelet_service.FLAGS, *kubelet_service.ENVIRONMENT_FILES)
    words: dict[str, list[str]] = {}
    for word in unit_files.read_unit(host, kubelet_service.UNIT, planned).command_words():
        words.setdefault(word.path, []).append(word.value)
    return [(path, each) for path, each in words.items() if path not in known]


def _user_flags(read: Callable[[str], str]) -> list[tuple[str, list[str]]]:
    """Return the user-managed flags together with the file that sets them."""
    texts = {path: read(path) for path in kubelet_service.ENVIRONMENT_FILES}
    path = kubelet_service.effective_environment_file(texts)
    if path is None:
        return []
    return [(path, command_line.read_variable(texts[path], kubelet_service.EXTRA_FLAGS_VARIABLE) or [])]


def _merge_files(host: HostView, read: Callable[[str], str]) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the configuration as the kubelet merges it, and the last file that sets each feature gate."""
    drop_ins = sorted(name for name in host.listdir(kubelet_service.CONFIG_DIR) if name.endswith(".conf"))
    settings: dict[str, Any] = {}
    origins: dict[str, str] = {}
    for path in (kubelet_service.CONFIG, *(f"{kubelet_service.CONFIG_DIR}/{name}" for name in drop_ins)):
        try:
            document = render.load_untrusted(read(path))
        except ValueError:
            continue  # the current kubelet cannot run with this file either
        if isinstance(document, dict):
            settings = derived.deep_merge(settings, document)
            origins |= {f"featureGates.{name}": path for name in document.get("featureGates") or ()}
    return settings, origins


def _place(path: str, planned: Mapping[str, bytes], correction: Correction) -> Place:
    if path in planned:
        return Place("in a patch", f": {correction.hint('with the corrected patch')}")
    return Place(f"in {path}")


def _events(settings: Mapping[str, Any], change: Change) -> Iterator[Finding]:
    source, target = versions.parse(change.source), versions.parse(change.target)
    is_new = source and target and source.minor < UNLIMITED_EVENTS <= target.minor
    if is_new and settings.get("eventRecordQPS") == 0:
        yield Finding(
            "UnlimitedEvents",
            f"kubelet: eventRecordQPS is 0, which means no limit in {change.target}, but 50 in earlier "
            "versions",
            "set eventRecordQPS to 50 to keep the limit", "warning",
        )  # fmt: skip
