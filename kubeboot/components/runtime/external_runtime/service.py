"""The steps that replace containerd's for an external runtime, which is checked but never changed."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator

from kubeboot import render
from kubeboot.components.network.firewall import pod_links
from kubeboot.components.runtime.external_runtime import advice
from kubeboot.config import cri
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Part, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget
from kubeboot.steps import files, units
from kubeboot.steps.restarts import KUBELET_UNIT

FORWARDING_SCRIPT = "/usr/local/lib/kubeboot/docker-forwarding"
FORWARDING_UNIT = "kubeboot-docker-forwarding.service"
_KUBELET_STOPPED = f"{journal.STATE_DIR}/kubelet-stopped"


@dataclasses.dataclass(frozen=True, kw_only=True)
class UseRuntime(Step):
    """The runtime responds, and its endpoint is recorded.

    There is no undo: a reset needs the record until it finishes, and removes it with the journal's directory.
    """

    endpoint: str

    def check(self, view: View, values: Values) -> Check:
        if problem := view.host.runtime_status(self.endpoint).problem:
            message = advice.describe_problem(self.endpoint, problem)
            return Blocked(message, advice.start_hint(self.endpoint), "KB_RUNTIME")
        return Ok() if view.host.cri_socket() == self.endpoint else Drift(f"create {cri.RECORD}", "create")

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(cri.RECORD, f"{self.endpoint}\n".encode())


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps. The first has the id of containerd's service step, which other steps require."""
    use = UseRuntime(
        id="runtime/service",
        title=f"Use the container runtime at {node.cri_socket}",
        on=node.name,
        part=Part.PREPARATION,
        endpoint=node.cri_socket,
    )
    has_pod_links = spec.networking.has_flannel and node.is_node
    return (use, *(_forwarding_steps(spec, node) if has_pod_links else ()))


@dataclasses.dataclass(frozen=True, kw_only=True)
class AllowForwarding(units.EnsureActive):
    """The unit has run, and its rules cover all these links, to which a switch to WireGuard adds some."""

    links: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        rules = (rule.split() for table in view.host.iptables() for rule in table.rules)
        words = {word for rule in rules if rule[0] == "KUBEBOOT-PODS" for word in rule}
        if words and (missing := [link for link in self.links if link not in words]):
            return Drift(f"restart {self.unit}, which adds rules for {' and '.join(missing)}", "change")
        return super().check(view, values)


def _forwarding_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Docker sets the policy of the chain FORWARD to DROP, which flannel's own table cannot override."""
    script = files.EnsureFile(
        id="runtime/forwarding-script",
        title="Install the script that allows pod traffic through Docker's firewall rules",
        on=node.name,
        path=FORWARDING_SCRIPT,
        data=render.template("firewall/docker-forwarding.sh.j2", links=pod_links(spec)).encode(),
        mode=0o755,
    )
    unit = files.EnsureUnitFile(
        id="runtime/forwarding-unit",
        title="Write the service that allows pod traffic through Docker's firewall rules",
        on=node.name,
        path=f"/etc/systemd/system/{FORWARDING_UNIT}",
        data=render.template(f"systemd/{FORWARDING_UNIT}.j2", script=FORWARDING_SCRIPT).encode(),
        unit=FORWARDING_UNIT,
    )
    active = AllowForwarding(
        id="runtime/forwarding",
        title="Allow pod traffic through Docker's firewall rules",
        on=node.name,
        requires=frozenset({script.id, unit.id, "runtime/service"}),
        links=pod_links(spec),
        unit=FORWARDING_UNIT,
    )
    return (script, unit, active)


@contextlib.contextmanager
def without_kubelet(host: HostTarget) -> Iterator[None]:
    """Stop the kubelet of an external runtime for this block: it would remove kubeboot's own container.

    After a run that was killed in the block, the next one starts the kubelet.
    """
    if host.cri_socket() and host.unit(KUBELET_UNIT).active in ("active", "activating"):
        host.write(_KUBELET_STOPPED, b"")
        host.stop(KUBELET_UNIT)
    try:
        yield
    finally:
        if host.stat(_KUBELET_STOPPED):
            host.start(KUBELET_UNIT)
            host.remove(_KUBELET_STOPPED)
