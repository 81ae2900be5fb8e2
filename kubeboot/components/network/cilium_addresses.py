"""Restarts Cilium's agent after its Node's address or pod CIDR has changed. It reads both only at startup."""

from __future__ import annotations

import ipaddress
import re
import signal

from kubeboot.base import waiting
from kubeboot.components.network import cilium_agent, pod_network
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.objects.cluster import pod_ranges
from kubeboot.steps import objects

_ROUTER = "cilium_host"
_NODE_FILE = "/run/cilium/state/globals/node_config.h"
_ANNOUNCED = re.compile(r"^ cilium\.v[46]\.external\.str ([0-9a-f.:]+)$", re.MULTILINE)
_STOP_SECONDS = 30.0


class RestartOutdated(objects.ApiStep):
    """The agent announces no address that the machine has lost, and gives pods those of the Node's CIDR."""

    impact: Impact = Impact.RESTART

    def _check(self, view: View) -> Check:
        if address := self._foreign_router(view):
            reason = f"{address} is not in the pod CIDR of {self.on}"
            return Drift(f"restart Cilium's agent and the pods, because {reason}", "change")
        if address := self._lost_address(view.host):
            return Drift(f"restart Cilium's agent, which uses the former address {address}", "change")
        return Ok()

    def apply(self, target: Target, values: Values) -> None:
        """The agent ends first, so that the new pods wait for its successor."""
        host, has_other_range = target.host, self._foreign_router(target.view)
        if has_other_range:
            pod_network.stop_sandboxes_without_process(host)
        pids = _agents(host)
        for pid in pids:
            host.kill(pid, signal.SIGKILL)
        running = waiting.NotYet("it is still running")
        waiting.until(lambda: running if pids & _agents(host) else None, "Cilium to stop", _STOP_SECONDS)
        if has_other_range:
            pod_network.kill_pods(host)
            host.delete_link(_ROUTER)

    def _foreign_router(self, view: View) -> str | None:
        texts = (text for link in view.host.links() if link.name == _ROUTER for text in link.addresses)
        used = [ip for text in texts if not (ip := ipaddress.ip_interface(text).ip).is_link_local]
        node = view.api.get("v1", "Node", self.on) if used else None
        own = [ipaddress.ip_network(text) for text in pod_ranges(node or {})]
        return next((str(ip) for ip in used if own and not any(ip in network for network in own)), None)

    def _lost_address(self, host: HostView) -> str | None:
        """The file counts only if the running agent has written it."""
        current = {address.partition("/")[0] for link in host.links() for address in link.addresses}
        announced: list[str] = _ANNOUNCED.findall((host.read(_NODE_FILE) or b"").decode(errors="replace"))
        if not announced or current.intersection(announced):
            return None
        is_current = any(host.changed_since_start(pid, (_NODE_FILE,)) for pid in _agents(host))
        return announced[0] if is_current else None


def _agents(host: HostView) -> set[int]:
    return {process.pid for process in host.processes() if process.name == cilium_agent.CiliumAgent.container}


def step(node: NodeSettings) -> Step:
    """Return the step for a Node whose kubelet has reported its address."""
    return RestartOutdated(
        id="node/cilium-addresses",
        title="Ensure that Cilium uses the Node's addresses",
        on=node.name,
        requires=frozenset({"node/ready"}),
        after=frozenset({"node/mark"} if node.role == "control_plane" else ()),
    )
