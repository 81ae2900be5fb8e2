"""The kubelet's image pull records, which restrict each image to pods with the right pull Secrets.

If the kubelet exits during a pull, no pod is recorded as allowed to use the image. The kubelet then contacts
the registry for every pod, even after the image was imported. Without a registry, such a pod never starts.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence

from kubeboot.artifacts.api import Catalog
from kubeboot.base import malformed
from kubeboot.base.paths import KUBELET_DIR
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import kubelet_restart

PULLING = f"{KUBELET_DIR}/image_manager/pulling"
"""One file for each image that the kubelet is pulling, or was pulling when it exited."""
PULLED = f"{KUBELET_DIR}/image_manager/pulled"
"""One file for each image that the kubelet has pulled, with the Secrets that allow its use."""


class ForgetPulls(Step):
    """Pods can use these images, which kubeboot has imported, without a request to their registry."""

    images: frozenset[str]

    def check(self, view: View, values: Values) -> Check:
        names = [name for name, _ in self._find(view.host)]
        if not names:
            return kubelet_restart.check(view.host)
        return Drift(f"let pods use {shortened(sorted(set(names)))} without a registry request", "change")

    def undo(self, view: View) -> Sequence[Undo]:
        return kubelet_restart.UNDO

    def apply(self, target: Target, values: Values) -> None:
        with kubelet_restart.while_stopped(target.host):  # a running kubelet caches and rewrites the records
            for _, path in tuple(self._find(target.host)):
                target.host.remove(path)

    def _find(self, host: HostView) -> Iterator[tuple[str, str]]:
        """Yield each image with the record that would make the kubelet contact the registry."""
        pulling, pulled = (frozenset(host.listdir(directory)) for directory in (PULLING, PULLED))
        if not pulling and not pulled:
            return
        for image in host.images():
            if image.name not in self.images:
                continue
            if _file(image.name) in pulling:
                yield image.name, f"{PULLING}/{_file(image.name)}"
            if _file(image.id) in pulled and not _is_usable(host, f"{PULLED}/{_file(image.id)}"):
                yield image.name, f"{PULLED}/{_file(image.id)}"


def _file(name: str) -> str:
    return f"sha256-{hashlib.sha256(name.encode()).hexdigest()}"


def _is_usable(host: HostView, path: str) -> bool:
    """Return whether the record allows any pod to use the image."""
    try:
        return bool(malformed.load_json(host.read(path) or b"{}").get("credentialMapping"))
    except malformed.SYMPTOMS:
        return False


def step(node: NodeSettings, catalog: Catalog) -> Step:
    """Return the step, which runs after the images are imported and the kubelet has started."""
    return ForgetPulls(
        id="kubelet/pull-records",
        title="Let pods use the imported images",
        on=node.name,
        requires=frozenset({"kubelet/service"}),
        after=frozenset({"images/"}),
        images=frozenset(image.name for image in catalog.images),
    )
