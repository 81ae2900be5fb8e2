"""Compares a control plane's static pods field by field, and derives the settings that preserve them."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod
from kubeboot.config import etcd_flags
from kubeboot.config.spec import ClusterSpec, Component, ExternalEtcd, Variable
from kubeboot.engine.plan import Plan
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.operations.adopt.comparison import documents, images
from kubeboot.operations.adopt.comparison.differences import Difference, Rule, Subject, between, matches
from kubeboot.operations.adopt.installers import certificate_directory
from kubeboot.operations.adopt.steps import adopted_pods
from kubeboot.operations.adopt.steps.adopted_pods import PodSettings
from kubeboot.preflight.model import read_each


@dataclasses.dataclass(frozen=True)
class PodChange:
    """A machine's manifest, and the pod that replaces it. `present`: the optional volumes that exist."""

    pod: StaticPod
    manifest: bytes
    present: tuple[str, ...] = ()

    @property
    def future(self) -> dict[str, Any]:
        """The manifest that will be written."""
        return dict(yaml_text.load(self.pod.render("", self.present)))


def read(host: HostView, plan: Plan) -> tuple[PodChange, ...]:
    """Return the kubeadm static pods that the plan replaces."""
    planned = (step.pod for step in plan.steps if isinstance(step, EnsureStaticPod))
    pods = {pod.path: pod for pod in planned if pod.name in adopted_pods.COMPONENTS}
    optional = {volume.path for pod in pods.values() for volume in pod.volumes if volume.optional}
    manifests = batch_reads.fetch_and_read(host, lambda: read_each(host.read, pods))
    stats = batch_reads.fetch_and_read(host, lambda: read_each(host.stat, sorted(optional)))
    present = tuple(path for path, stat in stats.items() if stat)
    linked = certificate_directory.find(host)
    usual = {
        path: certificate_directory.as_usual_manifest(data or b"", linked) for path, data in manifests.items()
    }
    return tuple(PodChange(pod, usual[path], present) for path, pod in pods.items())


def read_settings(change: PodChange, requested: Sequence[Rule] = ()) -> PodSettings:
    """Return the manifest's flags, variables, volumes and a patch for the rest. Raise ValueError if damaged.

    A patch never contains the command, which differs between machines, or the image, which upgrades replace.
    """
    settings, name = adopted_pods.read_settings(change.pod, change.manifest), change.pod.name
    settings = _with_shared_etcd_client(settings, change.pod)
    variables = tuple(Variable(name=key, value=value) for key, value in settings.variables)
    pod = static_pod.with_user_settings(
        change.pod, Component(extra_envs=variables, extra_volumes=settings.volumes)
    )
    found, planned = yaml_text.load_untrusted(change.manifest), dataclasses.replace(change, pod=pod).future
    fixed = f"containers.{name}.command|containers.{name}.image|paths|metadata.name*|kind|apiVersion"
    differences = between(_subject(pod), _normalize(found, name), _normalize(planned, name))
    patchable = (each for each in differences if not matches(each.field, fixed))
    patch = documents.keeping_patch(found, planned, patchable, requested)
    return dataclasses.replace(
        settings, patch=json.dumps(patch, sort_keys=True, default=str) if patch else ""
    )


def _with_shared_etcd_client(settings: PodSettings, pod: StaticPod) -> PodSettings:
    """kubespray and KubeKey name an external etcd's client certificate after each machine.

    All control planes get the one in `etcd.external`.
    """
    if f"--etcd-certfile={ExternalEtcd(endpoints=()).cert_file}" in pod.command:
        return settings
    others = tuple(each for each in settings.arguments if each[0] not in ("etcd-certfile", "etcd-keyfile"))
    return dataclasses.replace(settings, arguments=others)


def compare(change: PodChange, spec: ClusterSpec) -> Iterator[Difference]:
    """Yield all differences between the manifest and the one that replaces it."""
    name = change.pod.name
    before, after = (
        _normalize(each, name) for each in (yaml_text.load_untrusted(change.manifest), change.future)
    )
    if name == "etcd":
        for container in (each["spec"]["containers"][name] for each in (before, after)):
            container["command"] = _respell(container["command"], spec.kubernetes_version)
    for each in images.without_mirrors(between(_subject(change.pod), before, after), spec):
        if each.field == f"containers.{name}.image":
            fix = (
                f"ConfigMap kubeadm-config specifies {spec.kubernetes_version} from "
                f"{spec.artifacts.image_repository}; "
                f"finish the interrupted `kubeadm upgrade`, or correct that ConfigMap or {change.pod.path}"
            )
            yield dataclasses.replace(each, subject=Subject(each.subject.name, "ControlPlaneImage", fix))
        elif each.path[0] != "paths" or each.before is not None:
            yield each


def _subject(pod: StaticPod) -> Subject:
    fix = f"make this change in {pod.path} first, or set the value with `extraArgs` in --config FILE"
    return Subject(f"static pod {pod.name}", f"Manifest-{pod.name}", fix)


def _respell(command: Mapping[str, str], version: str) -> dict[str, str]:
    """Normalize flag names, because etcd also accepts the names they had while they were experimental."""
    flags = tuple((name[2:], value) for name, value in command.items() if name != "program")
    return {
        "program": command["program"],
        **{f"--{n}": value for n, value in etcd_flags.spell(flags, version)},
    }


def _normalize(manifest: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Normalize a manifest, and add `paths`: the host path of the file that each flag refers to.

    `paths` also covers the etcd data volume, which kubeboot always mounts at its host path.
    """
    pod = documents.normalize({**manifest, "status": None})
    container = pod["spec"]["containers"][name]
    pod["paths"] = flag_paths(pod, name)
    if name == "etcd" and (data := _find_mount(container, container["command"].get("--data-dir", ""))):
        del container["volumeMounts"][data["mountPath"]]
        containers = (*pod["spec"]["containers"].values(), *pod["spec"].get("initContainers", {}).values())
        mounts = (mount for each in containers for mount in (each.get("volumeMounts") or {}).values())
        if all(mount["name"] != data["name"] for mount in mounts):
            pod["spec"]["volumes"].pop(data["name"], None)
    return pod


def flag_paths(pod: Mapping[str, Any], name: str) -> dict[str, str]:
    """Return the host path that each flag of a normalized pod's container refers to."""
    command = pod["spec"]["containers"][name]["command"]
    return {flag: path for flag, value in command.items() if (path := host_path(pod, name, value))}


def host_path(pod: Mapping[str, Any], name: str, path: str) -> str | None:
    """Return the host path for a path in the container, or None if it is not in a hostPath volume."""
    mount = _find_mount(pod["spec"]["containers"][name], path)
    source = mount and pod["spec"]["volumes"].get(mount["name"], {}).get("hostPath")
    if not mount or not source:
        return None
    inside = PurePosixPath(path).relative_to(mount["mountPath"])
    return str(PurePosixPath(source["path"], mount.get("subPath", ""), inside))


def _find_mount(container: Mapping[str, Any], path: str) -> Mapping[str, Any] | None:
    mounts: Mapping[str, Mapping[str, Any]] = container.get("volumeMounts") or {}
    points = [point for point in mounts if f"{path}/".startswith(f"{point}/")]
    return mounts[max(points, key=len)] if points else None
