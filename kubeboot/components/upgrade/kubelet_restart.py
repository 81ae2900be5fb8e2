"""The restart of a control plane's kubelet that is slow to report its replaced static pods."""

from __future__ import annotations

from typing import ClassVar

from kubeboot.components.control_plane import api_server_pause
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.steps import restarts

_EXIT_SECONDS = 5.0


class RestartKubelet(Step):
    """Restarts the kubelet if it has not yet reported the static pods whose manifests were replaced.

    After each restart of its API server, a kubelet waits longer before it watches pods again: up to two
    minutes. It also starts a replaced static pod 10 to 15 seconds late. A new process has neither delay.
    """

    components: frozenset[str]
    impact: Impact = Impact.RESTART
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        pods = (restarts.StaticPodReady(self.on, component) for component in self.components)
        is_waiting = any(pod.unmet_reason(view, values) for pod in pods)
        return Drift("restart the kubelet", "change") if is_waiting else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """Let the old kubelet stop the old pods first, because the new pods need their ports."""
        api_server_pause.wait_for_exit(target.host, self.components, _EXIT_SECONDS)
        target.host.restart(restarts.KUBELET_UNIT)
