"""Finds programs of the pod network that do no work, although their pods are Ready."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.base import timeouts
from kubeboot.base.quoting import arg
from kubeboot.components.network import flannel, network_policies
from kubeboot.components.network.restricted_ports import PROXY_HEALTH_PORT
from kubeboot.operations.doctor import probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.pki.addresses import loopback
from kubeboot.preflight.model import Finding

_PROXY = "kube-proxy"
_PROGRAMS = {
    _PROXY: (_PROXY, "new and changed Services do not work on this Node"),
    flannel.PROGRAM: ("flannel", "this Node gets no routes to new Nodes"),
    "coredns": ("coredns", "it answers no queries"),
    network_policies.PROGRAM: (network_policies.NAME, "connections that a NetworkPolicy covers hang"),
}
"""For each process name, the component and the effect of its standstill."""
_STOPPED = re.compile(rb"^State:\s+T", re.MULTILINE)
_HEALTH_SECONDS = 3.0


def hung_programs(context: DoctorContext) -> Iterable[Finding]:
    """Report programs that a signal has stopped, and a kube-proxy that leaves its health check unanswered."""
    for process in context.host.processes():
        if process.name not in _PROGRAMS or "kubepods" not in process.cgroup:
            continue
        name, effect = _PROGRAMS[process.name]
        if _STOPPED.search(context.host.read(f"/proc/{process.pid}/status") or b""):
            message = f"{name} (pid {process.pid}) was stopped by a signal, so {effect}"
            yield Finding(f"Hung-{name}", message, f"sudo kill -CONT {arg(process.pid)}")
        elif name == _PROXY and probes.confirmed(lambda: _is_proxy_silent(context)):
            yield Finding(
                f"Hung-{name}",
                f"{name} does not answer its health check on port {PROXY_HEALTH_PORT}; "
                f"while it hangs, {effect}",
                f"kubectl -n kube-system delete pod -l k8s-app={arg(name)} "
                f"--field-selector spec.nodeName={arg(context.name)}",
            )


def _is_proxy_silent(context: DoctorContext) -> bool:
    """The kernel accepts the connections of a program that hangs. Any other failure proves nothing."""
    try:
        connection = context.host.dial(loopback(context.address), PROXY_HEALTH_PORT)
    except OSError:
        return False
    with connection:
        try:
            connection.settimeout(timeouts.scaled(_HEALTH_SECONDS))
            connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
            connection.recv(1024)
        except OSError as error:
            return isinstance(error, TimeoutError)
    return False
