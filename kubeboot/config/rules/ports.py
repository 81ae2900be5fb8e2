"""Rules for ports: no conflicts on a machine, and none in the range of NodePorts."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Iterator

from kubeboot.config import endpoint, syntax
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.spec import ApiServer, ClusterSpec, LoadBalancer

RESERVED_PORTS = {
    22: "sshd",
    2379: "etcd",
    2380: "etcd's peers",
    2381: "etcd's metrics",
    10248: "the kubelet's health check",
    10249: "kube-proxy's metrics",
    10250: "the kubelet",
    10256: "kube-proxy's health check",
    10257: "kube-controller-manager",
    10259: "kube-scheduler",
}
NODE_PORTS = "service-node-port-range"
_API: FieldPath = ("apiServer", "bindPort")
_BALANCER: FieldPath = ("loadBalancer", "port")


@dataclasses.dataclass(frozen=True)
class _Port:
    """A port and the field that it is derived from. `note` explains a port that differs from the field."""

    path: FieldPath
    number: int
    owner: str
    note: str = ""


def _ports(spec: ClusterSpec) -> Iterator[Problem]:
    api = _Port(_API, spec.api_server.bind_port, "the API server")
    balancer = _Port(_BALANCER, spec.load_balancer.port, "haproxy")
    health = _Port(_BALANCER, balancer.number + 1, "haproxy", " (haproxy's health check uses the next one)")
    for port in (api, balancer):
        if wrong := syntax.check_port(port.number):
            yield Problem(port.path, f"{port.number} {wrong}")
            return
    if syntax.check_port(health.number):
        yield Problem(_BALANCER, f"{balancer.number} is the last port{health.note}", "use another port")
    for port in (api, balancer, health):
        if port.number in RESERVED_PORTS:
            message = f"port {port.number} is used by {RESERVED_PORTS[port.number]}{port.note}"
            yield Problem(port.path, message, "use another port")
    if endpoint.runs_haproxy(spec, "control_plane"):
        for port in (balancer, health):
            if port.number == api.number:
                message = f"the API server and haproxy cannot both use port {api.number}{port.note}"
                yield Problem(_BALANCER, message, "use another port", related_paths=(_API,))
    owners = {**RESERVED_PORTS, **{port.number: port.owner for port in (api, balancer, health)}}
    read_only = spec.kubelet.get("readOnlyPort")
    if isinstance(read_only, int) and read_only in owners:
        path = ("kubelet", "readOnlyPort")
        yield Problem(path, f"port {read_only} is used by {owners[read_only]}", "use another port")


def _node_ports(spec: ClusterSpec) -> Iterator[Problem]:
    """kube-proxy redirects a NodePort on all addresses of a machine, even if another process listens there.

    Default ports are not checked: a range that contains them was set on purpose.
    """
    low, high = node_port_range(spec)
    chosen = [(_API, spec.api_server.bind_port, ApiServer().bind_port)]
    if endpoint.runs_haproxy(spec, "control_plane"):
        chosen.append((_BALANCER, spec.load_balancer.port, LoadBalancer().port))
    for path, number, default in chosen:
        if number != default and low <= number <= high:
            message = f"port {number} is in the range of NodePorts ({low} to {high})"
            yield Problem(path, message, f"use another port, or another {NODE_PORTS} in apiServer.extraArgs")


def node_port_range(spec: ClusterSpec) -> tuple[int, int]:
    """Return the first and last NodePort, from a flag like `30000-32767` or `30000+2767`."""
    values = [argument.value for argument in spec.api_server.extra_args if argument.name == NODE_PORTS]
    match = re.fullmatch(r"([0-9]{1,5})([-+])([0-9]{1,5})", values[-1].strip()) if values else None
    if match is None:
        return 30000, 32767
    low, second = int(match[1]), int(match[3])
    return low, second if match[2] == "-" else low + second


PORT_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (_ports, _node_ports)
