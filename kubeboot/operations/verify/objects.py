"""The API objects of a run, without their namespace."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal

from kubeboot.base import templating, timeouts, yaml_text
from kubeboot.kube.clients.api import Object
from kubeboot.operations.verify.survey import GATEWAY, GATEWAY_API, GATEWAY_NAMESPACE, Perl

Role = Literal["client", "server", "volume"]

PROGRAM = ("/usr/bin/perl", "/probe/probe.pl")
CONTAINER = "probe"
GREETING = "listening"
PORT, DENIED_PORT = 8080, 8081
LOCAL_SERVICE = "same-node"
CLAIM = "volume"
_LIFETIME = 1800.0
_LIMITS = {"cpu": "200m", "memory": "128Mi"}
_RESOURCES: tuple[Object, ...] = (
    {"requests": {"cpu": "1m", "memory": "8Mi"}, "limits": _LIMITS},  # fits on a nearly full Node
    {"requests": _LIMITS, "limits": _LIMITS},  # meets any ratio of a LimitRange
    {},  # gets the defaults of a LimitRange
)


def _object(api_version: str, kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def pod_inputs() -> tuple[Object, ...]:
    """Return what the pods need. With their own ServiceAccount, they do not wait for the default one."""
    script = {"probe.pl": templating.read("verify/probe.pl")}
    return _object("v1", "ServiceAccount", "probe"), _object("v1", "ConfigMap", "probe", data=script)


def pod_variants(name: str, role: Role, perl: Perl, nodes: Sequence[str]) -> Iterator[Object]:
    """Yield a pod that runs on one of the Nodes, with each choice of resources."""
    task = ("write", "/volume/probe") if role == "volume" else ("serve", str(PORT), str(DENIED_PORT))
    values = {"pod": name, "role": role, "perl": perl, "nodes": nodes, "command": (*PROGRAM, *task)}
    lifetime = round(timeouts.extended(_LIFETIME))
    for each in _RESOURCES:
        yield yaml_text.load(
            templating.template("verify/pod.yaml.j2", lifetime=lifetime, resources=each, **values)
        )


def _service(name: str, protocols: Sequence[str], **fields: object) -> Object:
    ports = [{"name": each.lower(), "port": PORT, "protocol": each} for each in protocols]
    return _object(
        "v1", "Service", name, spec={"ipFamilyPolicy": "PreferDualStack", "ports": ports, **fields}
    )


def local_service() -> Object:
    """Return a Service that leads each pod to the server on its own Node."""
    return _service(LOCAL_SERVICE, ("TCP", "UDP"), selector={"role": "server"}, internalTrafficPolicy="Local")


def node_port_service(server: str) -> Object:
    """Return a Service of one pod. It has no UDP port, because a public echo could reflect forged packets."""
    return _service(server, ("TCP",), selector={"name": server}, type="NodePort")


def route(host: str, service: str) -> Object:
    spec = {
        "parentRefs": [{"name": GATEWAY, "namespace": GATEWAY_NAMESPACE, "sectionName": "http"}],
        "hostnames": [host],
        "rules": [{"backendRefs": [{"name": service, "port": PORT}]}],
    }
    return _object(GATEWAY_API, "HTTPRoute", "probe", spec=spec)


def policy() -> Object:
    """Return a policy that admits only clients to the servers, and only to one port."""
    rule = {"from": [{"podSelector": {"matchLabels": {"role": "client"}}}], "ports": [{"port": PORT}]}
    spec = {"podSelector": {"matchLabels": {"role": "server"}}, "policyTypes": ["Ingress"], "ingress": [rule]}
    return _object("networking.k8s.io/v1", "NetworkPolicy", "probe", spec=spec)


def claim() -> Object:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return _object("v1", "PersistentVolumeClaim", CLAIM, spec=spec)
