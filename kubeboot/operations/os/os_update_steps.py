"""The steps that update and reboot a machine's operating system. None of them can be undone."""

from __future__ import annotations

import dataclasses
import signal
from collections.abc import Mapping
from typing import ClassVar

from kubeboot.base import errors, unknown
from kubeboot.components.cluster import addons
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.node import drain
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import model
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.distributions import PackageManager
from kubeboot.host.os_updates import REBOOT_REQUEST
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.names import full_name, shortened
from kubeboot.kube.records.maintenance_record import CORDONED, REBOOT_REQUIRED
from kubeboot.steps import packages, pod_logs, waits

REQUESTED = "a reboot was requested"


class UpgradePackages(Step):
    """Installs all package updates. It always runs, because an earlier update may be unfinished."""

    manager: PackageManager
    names: tuple[str, ...]
    proxy: Mapping[str, str] = dataclasses.field(repr=False)
    impact: Impact = Impact.DRAIN
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        return Drift(
            f"update {shortened(self.names) or 'packages left unfinished by an earlier run'}", "change"
        )

    def apply(self, target: Target, values: Values) -> None:
        try:
            target.host.upgrade_packages(self.manager, self.proxy)
        except CommandFailed as error:
            raise package_error(f"{self.manager.program} could not install the updates", error) from error


def package_error(what: str, error: CommandFailed) -> errors.KubebootError:
    """Return the error for a failed package manager, with the cause that it printed."""
    fix = packages.sshd_hint(error) or (
        "run the package manager on the machine (`kubeboot ssh --sudo` opens a shell there), and correct"
        " what it reports"
    )
    return errors.KubebootError(
        f"{what}: {packages.summarize_failure(error)}",
        hint=f"{fix}; then run the same command again",
        reason=packages.REASON,
        output=error.output,
    )


class RequestReboot(Step):
    """Marks the machine as needing a reboot. The mark disappears with the next boot."""

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.stat(REBOOT_REQUEST) else Drift("request a reboot")

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(REBOOT_REQUEST, f"{REQUESTED}\n".encode())


class Reboot(Step):
    """The requested reboot has begun. The caller waits for the machine."""

    impact: Impact = Impact.DRAIN
    converges: ClassVar[bool] = False

    def is_current(self, host: HostView) -> bool:
        """Return whether the machine has booted since the request."""
        return host.stat(REBOOT_REQUEST) is None

    def check(self, view: View, values: Values) -> Check:
        return Ok() if self.is_current(view.host) else Drift("reboot", "change")

    def apply(self, target: Target, values: Values) -> None:
        unknown.attempt(target.host.reboot, errors.Unreachable)  # the machine may go down before it responds


@dataclasses.dataclass(frozen=True)
class AddressReleased:
    """The machine does not have the virtual IP."""

    node: str
    address: str
    deadline: float = 30.0
    sentence: str = "keepalived to release the virtual IP"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        is_here = self.address in model.machine_addresses(view.host.facts())
        return f"the machine still has {self.address}" if is_here else None

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("keepalived",))


class ReleaseVirtualIp(waits.Await):
    """Hands the virtual IP to another machine: keepalived announces its exit and restarts as a backup."""

    def apply(self, target: Target, values: Values) -> None:
        for pid in api_server_pause.static_pod_pids(target.host, {"keepalived"}):
            target.host.kill(pid, signal.SIGTERM)


@dataclasses.dataclass(frozen=True)
class NodeWorks(waits.NodeReady):
    """The Node is Ready, and so are the network's pods on it. Their status may be from before the reboot."""

    agents: frozenset[tuple[str, str]] = frozenset()
    """The pod network's DaemonSets, apart from built-in ones."""

    def check_node(self, node: Object, view: View) -> str | None:
        return super().check_node(node, view) or self._waiting_pod(view)

    def _waiting_pod(self, view: View) -> str | None:
        own = addons.daemon_sets() | self.agents
        pods = [pod for pod, owner in upgrade_steps.daemon_pods(view.api, self.name) if owner in own]
        waiting = [pod for pod in pods if not object_status.is_ready(pod)]
        if not waiting:
            cgroups = " ".join(process.cgroup for process in view.host.processes())
            waiting = [pod for pod in pods if any(each not in cgroups for each in _container_ids(pod))]
        return f"{full_name(waiting[0])} is not Ready" if waiting else None


def _container_ids(pod: Object) -> list[str]:
    containers = pod["status"].get("containerStatuses") or ()
    return [str(container.get("containerID", "")).rpartition("/")[2] for container in containers]


class ReturnToService(Step):
    """Uncordons the Node if the maintenance cordoned it, and records whether it needs a reboot."""

    node: str

    def check(self, view: View, values: Values) -> Check:
        annotations = self._annotations(view)
        if CORDONED in annotations:
            return Drift(f"uncordon {self.node}", "change")
        is_current = annotations.get(REBOOT_REQUIRED, "") == ";".join(view.host.reboot_reasons())
        return Ok() if is_current else Drift(f"record whether {self.node} needs a reboot", "change")

    def apply(self, target: Target, values: Values) -> None:
        annotation = {REBOOT_REQUIRED: ";".join(target.host.reboot_reasons()) or None}
        target.api.patch_merge("v1", "Node", self.node, {"metadata": {"annotations": annotation}})
        if CORDONED in self._annotations(target.view):
            drain.uncordon(target.api, self.node, CORDONED)

    def _annotations(self, view: View) -> Mapping[str, str]:
        node = view.api.get("v1", "Node", self.node) or {"metadata": {}}
        return node["metadata"].get("annotations") or {}
