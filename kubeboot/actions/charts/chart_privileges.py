"""Detects pods of a chart that need more privileges than the Pod Security level `baseline` allows."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.kube.clients.api import Object

_SHARED = ("hostIPC", "hostNetwork", "hostPID")
_CAPABILITIES = frozenset((
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE",
    "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
))  # fmt: skip
_PROFILES = ("appArmorProfile", "seccompProfile")
_SELINUX_TYPES = ("container_t", "container_init_t", "container_kvm_t", "container_engine_t")
_SAFE_SYSCTL = re.compile(
    r"kernel\.shm_rmid_forced|net\.ipv4\.(ip_local_(port_range|reserved_ports)|ip_unprivileged_port_start"
    r"|ping_group_range|tcp_(syncookies|fin_timeout|keepalive_(time|intvl|probes)|[rw]mem))"
)


def needs_machine(obj: Object) -> bool:
    """Return whether a namespace with the level `baseline` would reject the pods of this object."""
    return any(_is_privileged(pod) for pod in _pods(obj.get("spec")))


def _pods(spec: Any) -> Iterator[Mapping[str, Any]]:  # noqa: ANN401 - YAML's
    """Yield the pod specs in the spec of a workload, a CronJob or a pod."""
    while isinstance(spec, dict):
        if isinstance(spec.get("containers"), list):
            yield spec
        template = spec.get("template") or spec.get("jobTemplate")
        spec = template.get("spec") if isinstance(template, dict) else None


def _is_privileged(pod: Mapping[str, Any]) -> bool:
    if any(pod.get(name) for name in _SHARED) or any("hostPath" in each for each in _items(pod, "volumes")):
        return True
    containers = (*_items(pod, "containers"), *_items(pod, "initContainers"))
    if any(port.get("hostPort") for container in containers for port in _items(container, "ports")):
        return True
    return any(_is_privileged_context(_section(each, "securityContext")) for each in (pod, *containers))


def _is_privileged_context(context: Mapping[str, Any]) -> bool:
    added, selinux = _section(context, "capabilities").get("add"), _section(context, "seLinuxOptions")
    return bool(
        context.get("privileged")
        or (isinstance(added, list) and set(map(str, added)) - _CAPABILITIES)
        or context.get("procMount") == "Unmasked"
        or any(_section(context, name).get("type") == "Unconfined" for name in _PROFILES)
        or selinux.get("user")
        or selinux.get("role")
        or (selinux.get("type") or "container_t") not in _SELINUX_TYPES
        or any(not _SAFE_SYSCTL.fullmatch(str(each.get("name"))) for each in _items(context, "sysctls"))
    )


def _section(mapping: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    value = mapping.get(name)
    return value if isinstance(value, dict) else {}


def _items(mapping: Mapping[str, Any], name: str) -> list[Mapping[str, Any]]:
    value = mapping.get(name)
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []
