"""The rule for replacing a kubelet: its Node is drained before it gets another minor version."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.base import unknown
from kubeboot.base.quoting import arg
from kubeboot.components.node import placement
from kubeboot.config import versions
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Blocked, Drift, Impact, View
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.cluster import kubelet_version
from kubeboot.steps import objects, restarts, waits


@dataclasses.dataclass(frozen=True)
class ReplaceKubelet:
    """Refuses another minor version for a running kubelet, unless the plan has passed through `permit`."""

    node: str
    version: str
    is_worker: bool
    """Every command drains a worker where necessary, but only an upgrade does that for a control plane."""
    can_refuse: ClassVar[bool] = True

    def assess(self, view: View, drift: Drift, *, dry_run: bool) -> Drift | Blocked:
        if view.host.unit(restarts.KUBELET_UNIT).active != "active":
            return drift
        running = view.host.kubelet_version()
        if running and not versions.is_other_minor(running, self.version):
            return drift
        node = objects.unless_down(view.api, lambda: view.api.get("v1", "Node", self.node))
        if node is None:
            return drift  # the cluster has no pods on this machine
        if not isinstance(node, unknown.Unknown):
            running = running or kubelet_version(node)
        if not running:
            warning = "the running kubelet's version is unknown, so it is replaced without a drain"
            return dataclasses.replace(drift, warning=warning)
        if not versions.is_other_minor(running, self.version):
            return drift
        if dry_run and self.is_worker:
            outage = describe(self.node, running, self.version)
            return dataclasses.replace(drift, impact=Impact.DRAIN, outage=outage)
        return Blocked(
            f"the kubelet of {self.node} runs {running}, and needs a drain to change to {self.version}",
            f"run `kubeboot upgrade apply {arg(self.version)} --config FILE`, or `sudo kubeboot upgrade node`"
            " on that machine; then run the same command again",
            "KB_KUBELET_VERSION",
        )


def describe(node: str, running: str, target: str) -> str:
    """Describe the effect of a kubelet's minor version change on its pods."""
    return (
        f"{node} is drained, because its kubelet changes from {running} to {target}; if no other Node can"
        " take its pods, they may restart in place or be unavailable meanwhile"
    )


def other_minor(plan: Plan, host: HostView) -> str:
    """Return the running kubelet's version if the plan installs another minor version, or else ""."""
    for step in plan.steps:
        if isinstance(step.operation, ReplaceKubelet):
            running = host.kubelet_version()
            return running if versions.is_other_minor(running, step.operation.version) else ""
    return ""


def permit(plan: Plan) -> Plan:
    """Return the plan for a caller that drains the Node first, or that has reported why it does not."""
    steps = (
        dataclasses.replace(step, operation=None) if isinstance(step.operation, ReplaceKubelet) else step
        for step in plan.steps
    )
    return dataclasses.replace(plan, steps=tuple(steps))


@dataclasses.dataclass(frozen=True)
class KubeletReports(waits.NodeReady):
    """The kubelet that runs this version reaches the API. A restored Node has the backup's status."""

    version: str = ""

    @property
    def sentence(self) -> str:
        return f"the kubelet of {self.name} to reach the API, so that it can be drained"

    def check_node(self, node: Object, view: View) -> str | None:
        is_current = placement.reports(node) and kubelet_version(node) == self.version
        bypass = "if it never does, `systemctl stop kubelet` allows its replacement without a drain"
        return None if is_current else f"it has not reported its status; {bypass}"
