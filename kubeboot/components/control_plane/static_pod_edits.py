"""Detection of manual edits to a static pod manifest, which the next run would overwrite.

An unedited manifest is identified by the journal, or else by the digest in its annotation.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import yaml

from kubeboot.base import yaml_text
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import control_plane_pods, controller_certificates, static_pod
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.config.node import NodeSettings
from kubeboot.config.secret_settings import HIDDEN
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.edits import fingerprints
from kubeboot.host.api import HostView
from kubeboot.migrations import manifests
from kubeboot.steps.objects import changed_fields
from kubeboot.steps.restarts import INPUTS_ANNOTATION

SECTIONS = {
    "kube-apiserver": "apiServer",
    "kube-controller-manager": "controllerManager",
    "kube-scheduler": "scheduler",
    "etcd": "etcd",
}
"""The sections of the configuration that have a component's `extraArgs`."""


@dataclasses.dataclass(frozen=True)
class Edits:
    """The differences between a manifest and what the configuration specifies."""

    pod: str
    path: str
    added: tuple[str, ...]
    """Flags that were added to the manifest, or have a different value."""
    removed: tuple[str, ...]
    """Flags that are missing from the manifest."""
    fields: tuple[str, ...]
    """The names of all other fields that differ."""

    def __str__(self) -> str:
        parts = (
            f"has {' '.join(self.added)}" if self.added else "",
            f"lacks {' '.join(self.removed)}" if self.removed else "",
            f"has a different {', '.join(self.fields)}" if self.fields else "",
        )
        differences = " and ".join(filter(None, parts))
        return f"{self.path} was edited by hand: compared with the configuration, it {differences}"

    def configuration(self, spec: ClusterSpec) -> str:
        """Return the configuration line that keeps the added and the configured flags, or "" if none can."""
        section = SECTIONS.get(self.pod)
        if section is None or not self.added or any(flag.endswith(HIDDEN) for flag in self.added):
            return ""
        present = dict(spec.component_sections)[section].extra_args
        flags = [(name, value) for name, _, value in (word[2:].partition("=") for word in self.added)]
        kept = [(each.name, each.value) for each in present if each.name not in dict(flags)]
        arguments = [{"name": name, "value": value} for name, value in (*kept, *flags)]
        return yaml.dump(
            {section: {"extraArgs": arguments}}, default_flow_style=True, sort_keys=False, width=1 << 20
        ).strip()[1:-1]


def configured_pods(spec: ClusterSpec, node: NodeSettings) -> Iterator[StaticPod]:
    """Yield the static pods that a control plane has with this configuration, without their images."""
    pods = (
        control_plane_pods.api_server_pod(spec, node, ""),
        control_plane_pods.controller_manager_pod(spec, ""),
        control_plane_pods.scheduler_pod(spec, ""),
    )
    yield from (static_pod.with_patches(pod, spec, node.address) for pod in pods)
    if spec.etcd.external is None:
        yield stacked_etcd.pod(spec, node, "")


def find_edits(pod: StaticPod, host: HostView) -> Edits | None:
    """Return the manual edits, or None if the manifest is missing, as configured, or unedited.

    An edit differs both from `pod` and from the machine's current configuration, which a run may replace.
    """
    current = host.read(pod.path)
    if current is None:
        return None
    text = current.decode(errors="replace")
    if _has_digest(pod, host, text) or _is_in_journal(host, pod.path, current):
        return None
    previous = _previous_pod(pod, host)
    if _has_digest(previous, host, text):
        return None
    pod, previous = (controller_certificates.as_in(current, each) for each in (pod, previous))
    try:
        new, old = (_compare(each, host, yaml_text.load_untrusted(text)) for each in (pod, previous))
    except (ValueError, KeyError, IndexError, TypeError, AttributeError):
        return None  # damaged: the kubelet does not run it either
    patched = _patched_flags(pod) | _patched_flags(previous)
    added = tuple(_shown(flag, patched) for flag in new.added if flag in old.added)
    removed = tuple(_shown(flag, patched) for flag in new.removed if flag in old.removed)
    fields = tuple(field for field in new.fields if field in old.fields)
    return Edits(pod.name, pod.path, added, removed, fields) if added or removed or fields else None


def _patched_flags(pod: StaticPod) -> set[str]:
    """Return the names of the flags that the pod's patches set."""
    plain = dataclasses.replace(pod, patches=()).patched_command()
    return {
        static_pod.unescape(word).partition("=")[0] for word in pod.patched_command() if word not in plain
    }


def _shown(flag: str, patched: set[str]) -> str:
    name, equals, _ = flag.partition("=")
    return flag if name not in patched else f"{name}={HIDDEN}" if equals else HIDDEN


def _has_digest(pod: StaticPod, host: HostView, text: str) -> bool:
    return static_pod.is_as_written(text, [host.sha256(path) for path in manifests.inputs(pod, text)])


def _is_in_journal(host: HostView, path: str, data: bytes) -> bool:
    written = journal.read_written(host).get(path, ())
    return fingerprints.of_content(path, data) in {version.fingerprint for version in written}


def _previous_pod(pod: StaticPod, host: HostView) -> StaticPod:
    """Return the pod according to the machine's copy of the configuration; `pod` if there is none."""
    spec = cluster_description.read_description(host) if pod.name in SECTIONS else None
    pods = configured_pods(spec, NodeSettings(host.name, pod.probe_host, "control_plane")) if spec else ()
    return next((each for each in pods if each.name == pod.name), pod)


def _compare(pod: StaticPod, host: HostView, found: Mapping[str, Any]) -> Edits:
    present = tuple(volume.path for volume in pod.volumes if volume.optional and host.stat(volume.path))
    wanted = yaml_text.load_untrusted(pod.render("", present))
    flags, wanted_flags = (
        static_pod.read_flags(manifest["spec"]["containers"][0]) for manifest in (found, wanted)
    )
    added = tuple(flag for flag in flags if flag not in wanted_flags)
    names = {flag.partition("=")[0] for flag in added}
    removed = (flag for flag in wanted_flags if flag not in flags and flag.partition("=")[0] not in names)
    fields = changed_fields(_others(found), _others(wanted))
    return Edits(pod.name, pod.path, added, tuple(removed), fields)


def _others(manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return the manifest without its flags and without the fields that a run changes automatically."""
    container = dict(manifest["spec"]["containers"][0])
    for name in ("command", "image"):
        container.pop(name, None)
    if probe := container.get("startupProbe"):
        container["startupProbe"] = _without(probe, ("failureThreshold",))
    meta = manifest["metadata"]
    annotations = _without(meta.get("annotations") or {}, (INPUTS_ANNOTATION,))
    spec = {**_without(manifest["spec"], ("containers",)), "sidecars": manifest["spec"]["containers"][1:]}
    return {"container": container, "metadata": {**meta, "annotations": annotations}, "spec": spec}


def _without(fields: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name not in names}
