"""Finds the versions that a machine ran, where an unfinished upgrade makes them differ from its settings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.base import unknown
from kubeboot.cluster.state import history
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd import etcd_machine, local_member, stored_members
from kubeboot.components.etcd.stacked_etcd import EnsureEtcd
from kubeboot.config.versions import numbers
from kubeboot.engine import journal, last_working
from kubeboot.engine.plan import Plan
from kubeboot.engine.undo import RemoveImage
from kubeboot.host.api import HostView
from kubeboot.steps.artifacts import EnsureBinary


def find_images(whole: Plan, host: HostView, version: str, data_version: str) -> Iterator[tuple[str, str]]:
    """Yield the static pods that ran another image than the plan's, each with that image.

    `version` is the Kubernetes version in the machine's settings, and `data_version` that of etcd's data.
    """
    for step in (each for each in whole.steps if isinstance(each, EnsureStaticPod)):
        if isinstance(step, EnsureEtcd):
            image = _image_of(host, step.pod.name)
            # A recovery on an upgraded member raises the version of the data that the others must read.
            if not image or (0,) < _version_of(image)[:2] < numbers(data_version)[:2]:
                image = _find_etcd(host, step, data_version)
        elif step.id.startswith("control-plane/kube-"):
            image = _image_of(host, step.pod.name) or _find_api_server(host, step, version)
        else:
            continue
        if _tag(image) != _tag(step.pod.image):
            yield step.pod.name, image


def find_binaries(whole: Plan, host: HostView) -> Iterator[tuple[str, str]]:
    """Yield the path and checksum of each installed executable that an upgrade has staged beside another."""
    written = journal.read_written(host)
    for binary in (step.binary for step in whole.steps if isinstance(step, EnsureBinary)):
        for sha256, _ in written.get(binary.path, ())[:1]:
            if sha256 != binary.sha256 and host.stat(last_working.staged_path(sha256)):
                yield binary.path, sha256


def read_data_version(host: HostView, data_dir: str) -> str:
    """Return the version of a member's data, such as `3.6.0`, which is that of the oldest member; or ""."""
    return stored_members.read_version(host, data_dir)


def _image_of(host: HostView, name: str) -> str:
    return str(static_pod.read_container(local_member.read_manifest(host, name)).get("image", ""))


def _tag(image: str) -> str:
    return image.partition("@")[0].rpartition(":")[2]


def _was_upgraded(host: HostView, step: EnsureStaticPod) -> bool | None:
    settings = etcd_machine.DESCRIPTION if host.stat(etcd_machine.DESCRIPTION) else cluster_description.PATH
    return history.was_upgraded(journal.read_entries(host), step.pod.path, settings)


def _find_api_server(host: HostView, step: EnsureStaticPod, version: str) -> str:
    """An upgrade changes the settings, then the API server, and then the scheduler."""
    scheduler = _tag(_image_of(host, "kube-scheduler"))
    tag = scheduler if scheduler and (_was_upgraded(host, step) is False or not version) else version
    return step.pod.image.replace(f":{_tag(step.pod.image)}", f":{tag}") if tag else step.pod.image


def _find_etcd(host: HostView, step: EnsureEtcd, data_version: str) -> str:
    """A member runs the minor version of its data, unless an upgrade has already replaced it."""
    repository, minor = step.pod.image.rpartition(":")[0], numbers(data_version)[:2]
    images = sorted(
        {name for name in _list_images(host) if name.startswith(f"{repository}:")}, key=_version_of
    )
    fitting = [name for name in images if _version_of(name)[:2] == minor]
    is_replaced = _was_upgraded(host, step) and _version_of(step.pod.image)[:2] > minor
    return step.pod.image if is_replaced or step.pod.image in fitting or not fitting else fitting[-1]


def _version_of(image: str) -> tuple[int, ...]:
    return numbers(_tag(image))


def _list_images(host: HostView) -> Iterable[str]:
    """The journal knows the imported images even while containerd is down."""
    yield from (undo.name for _, undo in journal.read_intact_undos(host) if isinstance(undo, RemoveImage))
    images = unknown.attempt(host.images)
    yield from () if isinstance(images, unknown.Unknown) else (image.name for image in images)
