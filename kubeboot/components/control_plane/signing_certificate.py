"""The controller manager's signing certificate.

The controller manager exits unless its signing file has exactly one certificate. ca.crt has more during a
rotation, or if the user has appended another CA, so the first one is then copied to a separate file.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane.controller_certificates import EnsureServingPod
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.components.credentials.certificates import CERTIFICATE_MODE
from kubeboot.engine.step import Check, Drift, Ok, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.pki import authority_chain
from kubeboot.steps import files

PATH = f"{PKI_DIR}/signing-ca.crt"
_AUTHORITY = f"{PKI_DIR}/ca.crt"
_FLAG = "--cluster-signing-cert-file="
_KEY_FLAG = f"--cluster-signing-key-file={PKI_DIR}/ca.key"


def is_needed(host: HostView) -> bool:
    """Return whether the controller manager cannot sign with this machine's ca.crt."""
    return authority_chain.is_bundle(host.read(_AUTHORITY) or b"")


def with_separate_file(pod: StaticPod) -> StaticPod:
    """Return the pod with the separate file as its signing certificate."""
    words = (f"{_FLAG}{PATH}" if word.startswith(_FLAG) else word for word in pod.command)
    return dataclasses.replace(pod, command=tuple(words))


class EnsureControllerManager(EnsureServingPod):
    """The controller manager's manifest, and the separate file if it needs one. A user's signer is kept."""

    def pod_on(self, host: HostView) -> StaticPod:
        pod = super().pod_on(host)
        return with_separate_file(pod) if _signs_with(pod, _AUTHORITY) and is_needed(host) else pod

    def check(self, view: View, values: Values) -> Check:
        manifest = super().check(view, values)
        if isinstance(manifest, Ok) and self._missing_content(view.host):
            return Drift(f"write {PATH}", "change", no_impact=True)
        return manifest

    def undo(self, view: View) -> Sequence[Undo]:
        return (
            *(files.undo_path(view, PATH) if self._missing_content(view.host) else ()),
            *super().undo(view),
        )

    def apply(self, target: Target, values: Values) -> None:
        if content := self._missing_content(target.host):
            target.host.write(PATH, content, CERTIFICATE_MODE)
        super().apply(target, values)

    def _missing_content(self, host: HostView) -> bytes | None:
        if not _signs_with(self.pod_on(host), PATH):
            return None
        wanted = authority_chain.first_certificate(host.read(_AUTHORITY) or b"")
        return None if host.read(PATH) == wanted else wanted


def _signs_with(pod: StaticPod, path: str) -> bool:
    return f"{_FLAG}{path}" in pod.command and _KEY_FLAG in pod.command
