"""Detection of manual edits to a static pod manifest, which the next run would overwrite.

The digest in its annotation identifies an unedited manifest, whichever version of kubeboot wrote it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

import yaml

from kubeboot import render
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.config import derived
from kubeboot.config.spec import ClusterSpec, Component
from kubeboot.host.api import HostView
from kubeboot.steps.objects import changed_fields
from kubeboot.steps.restarts import INPUTS_ANNOTATION

SECTIONS = {
    "kube-apiserver": "apiServer",
    "kube-controller-manager": "controllerManager",
    "kube-scheduler": "scheduler",
    "etcd": "etcd",
}
"""The sections of the configuration that have a component's `extraArgs`."""
_PRESENT: Mapping[str, Callable[[ClusterSpec], Component]] = {
    "kube-apiserver": derived.api_server,
    "kube-controller-manager": derived.controller_manager,
    "kube-scheduler": derived.scheduler,
    "etcd": derived.etcd,
}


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
        """Return the configuration line that keeps the added and the configured flags, or "" if none."""
        section = SECTIONS.get(self.pod)
        if section is None or not self.added:
            return ""
        present = dict(spec.component_sections)[section].extra_args
        flags = [(name, value) for name, _, value in (word[2:].partition("=") for word in self.added)]
        kept = [(each.name, each.value) for each in present if each.name not in dict(flags)]
        arguments = [{"name": name, "value": value} for name, value in (*kept, *flags)]
        return yaml.dump(
            {section: {"extraArgs": arguments}}, default_flow_style=True, sort_keys=False, width=1 << 20
        ).strip()[1:-1]


def find_edits(pod: StaticPod, host: HostView) -> Edits | None:
    """Return the manual edits, or None if the manifest is missing, as configured, or unedited."""
    current = host.read(pod.path)
    if current is None:
        return None
    text = current.decode(errors="replace")
    # Earlier versions mounted the kubeconfig from the path that it has in the container.
    earlier = {v.path: v.mount_path for v in pod.volumes if v.name == "kubeconfig" and v.path not in text}
    if static_pod.is_as_written(text, [host.sha256(earlier.get(path, path)) for path in pod.inputs]):
        return None
    present = tuple(volume.path for volume in pod.volumes if volume.optional and host.stat(volume.path))
    try:
        found, wanted = (render.load_untrusted(each) for each in (text, pod.render("", present)))
        edits = _compare(pod, found, wanted, _present_flags(host, pod.name))
    except (ValueError, KeyError, IndexError, TypeError, AttributeError):
        return None  # damaged: the kubelet does not run it either
    return edits if edits.added or edits.removed or edits.fields else None


def _present_flags(host: HostView, name: str) -> frozenset[str]:
    """Return the flags of the machine's current configuration, which this run may be about to change."""
    read = _PRESENT.get(name)
    spec = cluster_description.read_description(host) if read else None
    arguments = read(spec).extra_args if read and spec else ()
    return frozenset(f"--{argument.name}={argument.value}" for argument in arguments)


def _compare(
    pod: StaticPod, found: Mapping[str, Any], wanted: Mapping[str, Any], present: Collection[str]
) -> Edits:
    flags, wanted_flags = (
        static_pod.read_flags(manifest["spec"]["containers"][0]) for manifest in (found, wanted)
    )
    added = tuple(flag for flag in flags if flag not in wanted_flags and flag not in present)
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
