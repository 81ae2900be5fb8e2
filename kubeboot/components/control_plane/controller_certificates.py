"""The serving certificates of the controller manager and the scheduler.

Without one, each generates two RSA keys at every start. With `--cert-dir`, it reads COMPONENT.crt and
COMPONENT.key from that directory, and reloads them after a renewal. A user's `--tls-cert-file` has priority.
"""

from __future__ import annotations

import dataclasses

from kubeboot.base.paths import MANIFEST_DIR, PKI_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod
from kubeboot.host.api import HostView

_DIRECTORIES = {f"kube-{name}": f"{PKI_DIR}/{name}" for name in ("controller-manager", "scheduler")}
_STEPS = {f"pki/{name.removeprefix('kube-')}-server": name for name in _DIRECTORIES}
_USER_FLAGS = ("--cert-dir=", "--tls-cert-file=", "--tls-private-key-file=")


class EnsureServingPod(EnsureStaticPod):
    """A manifest that uses the component's serving certificate, if that exists.

    A faster start does not justify a restart. So a pod that lacks the flag, such as one of kubeadm, gets it
    only together with another image.
    """

    def pod_on(self, host: HostView) -> StaticPod:
        pod, manifest = self.pod, host.read(self.pod.path)
        container = static_pod.read_container(manifest)
        if container and container.get("image") == _patched_image(pod):
            return as_in(manifest, pod)
        exists = all(host.stat(f"{_DIRECTORIES[pod.name]}/{pod.name}.{end}") for end in ("crt", "key"))
        return _with_flag(pod) if exists else pod


def as_in(manifest: bytes | None, pod: StaticPod) -> StaticPod:
    """Return the pod with its serving certificate if the manifest uses that. Other pods are unchanged."""
    is_used = pod.name in _DIRECTORIES and _flag(pod.name).encode() in (manifest or b"")
    return _with_flag(pod) if is_used else pod


def is_unused(step_id: str, host: HostView) -> bool:
    """Return whether the step issues a serving certificate that an intact manifest does not use."""
    name = _STEPS.get(step_id, "")
    container = static_pod.read_container(host.read(f"{MANIFEST_DIR}/{name}.yaml")) if name else {}
    return bool(container) and _flag(name) not in container["command"]


def _flag(name: str) -> str:
    return f"--cert-dir={_DIRECTORIES[name]}"


def _with_flag(pod: StaticPod) -> StaticPod:
    """Append the flag, so that a user's patches find the other flags at the same positions."""
    is_mounted = any(
        v.path == v.mount_path and v.path in (PKI_DIR, _DIRECTORIES[pod.name]) for v in pod.volumes
    )
    if not is_mounted or any(word.startswith(_USER_FLAGS) for word in pod.command):
        return pod
    return dataclasses.replace(pod, command=(*pod.command, _flag(pod.name)))


def _patched_image(pod: StaticPod) -> object:
    if not pod.patches:
        return pod.image
    manifest = pod.render("", (volume.path for volume in pod.volumes))
    return static_pod.read_container(manifest.encode()).get("image")
