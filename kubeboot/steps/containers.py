"""Steps for containers that run outside of pods, for a part of a run."""

from __future__ import annotations

from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import container_log


class RemoveContainer(Step):
    """Removes a container, even one left by a killed run. Its main process must exit on SIGTERM."""

    container: str

    def check(self, view: View, values: Values) -> Check:
        exists = view.host.stat(container_log(self.container)) is not None
        return Drift(f"stop {self.container}", "remove") if exists else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.stop_container(self.container)
        target.host.remove(container_log(self.container))
