"""Opens this machine's firewalls before it joins, if they block access to the cluster.

IPv6 neighbour discovery replies do not belong to a connection. A firewall that drops unknown traffic
therefore drops them too, and the machine cannot reach any other.
"""

from __future__ import annotations

from kubeboot.cluster.machine.run_plan import run_plan, without_frame
from kubeboot.components.network import firewall
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients.api import NoApi
from kubeboot.plans import node_settings
from kubeboot.steps import connections

_SECONDS = 3.0


def open_firewalls_if_blocked(
    host: str, port: int, spec: ClusterSpec, role: Role, emit: Emit, command: str
) -> None:
    """Open the firewalls if the option openFirewall is set and the cluster does not respond at `host`.

    `command` is the name of the run in the journal.
    """
    if not spec.open_firewall:
        return
    view = LocalView()
    facts = view.facts()
    if facts.uid != 0 or not firewall.find_closed(view):
        return
    if connections.dial_error(view, host, port, _SECONDS):
        node = node_settings.derive(spec, facts, role, view.route_source(host))
        steps = firewall.opening_steps(spec, node)
        plan = Plan(command, f"{node.name}: open its firewalls", steps, {node.name: role})
        text = f"{host} does not respond, so the local firewalls are opened now; `kubeboot reset` closes them"
        emit(Notice("info", text))
        machine = LocalHost(node.name)
        run_plan(plan, machine, NoApi(), without_frame(emit))
