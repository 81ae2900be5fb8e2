"""The cluster's images in an external runtime: pulled through the CRI, or loaded into Docker."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.artifacts import docker_archive, registry
from kubeboot.base import errors
from kubeboot.engine.step import Check, Drift, Later, Ok, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.steps.artifacts import EnsureImage

RUNTIME = "the container runtime"
"""What an image step waits for while the runtime is not responding."""


class EnsureExternalImage(EnsureImage):
    """The runtime has an image of this name. It is never replaced or removed, as others may use it too."""

    endpoint: str
    is_offline: bool = False
    """The source is a bundle or a directory."""
    is_optional: bool = False
    """The image is not pulled in advance, because no pod on this machine may ever need it."""
    credentials_files: tuple[str, ...] = ()
    """Files on the machine with registry credentials; the first one that exists is used."""

    def check(self, view: View, values: Values) -> Check:
        try:
            if any(image.name == self.image.name for image in view.host.images(self.endpoint)):
                return Ok()
        except CommandFailed:
            if not view.host.runtime_status(self.endpoint).problem:
                raise
        if view.host.runtime_status(self.endpoint).problem:
            return Later(RUNTIME)
        if self.is_offline and self._can_load(view.host):
            return Drift(f"load {self.image.name} into Docker", "create")
        return Ok() if self.is_optional else Drift(f"pull {self.image.name}", "create")

    def undo(self, view: View) -> Sequence[Undo]:
        return ()

    def apply(self, target: Target, values: Values) -> None:
        """Docker also gets the image from kubeboot's own source if it cannot reach the registry."""
        can_load = self._can_load(target.host)
        if not (self.is_offline and can_load):
            try:
                target.host.pull_image(self.endpoint, self.image.name, self._login(target.host))
            except CommandFailed as error:
                if not can_load:
                    raise self._pull_error(error) from error
            else:
                return
        target.host.load_into_docker(
            docker_archive.from_layout(self.source.image(self.image), self.image.name)
        )

    def _can_load(self, host: HostView) -> bool:
        """Docker knows a loaded image by its tag, and never by a digest."""
        return host.runtime_status(self.endpoint).is_docker and "@" not in self.image.name

    def _login(self, host: HostView) -> str:
        data = next(filter(None, map(host.read, self.credentials_files)), None)
        if data is None or registry.kubelet_problem(data):  # the step that installs the file reports it
            return ""
        server, _, path = self.image.name.partition("/")
        login = registry.parse(data).find(server, path.partition("@")[0].partition(":")[0])
        return login.password if login else ""

    def _pull_error(self, error: CommandFailed) -> errors.KubebootError:
        return errors.KubebootError(
            f"the container runtime cannot pull {self.image.name}: {error.message}",
            hint="configure a proxy or a registry mirror in the runtime, or import the image with the "
            "runtime's own tools; then run the same command again",
            reason="KB_RUNTIME",
        )
