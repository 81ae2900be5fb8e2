"""Detects pods that need more privileges than the Pod Security level `baseline` allows.

The checks follow k8s.io/pod-security-admission. Where the supported versions differ, the strictest counts.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kubeboot.host import batch_reads
from kubeboot.kube.clients.api import ApiView, Object

ENFORCE = "pod-security.kubernetes.io/enforce"
BASELINE, RESTRICTED = "baseline", "restricted"

_WITH_PODS = (
    *(("apps/v1", kind) for kind in ("DaemonSet", "Deployment", "StatefulSet", "ReplicaSet")),
    *(("batch/v1", kind) for kind in ("CronJob", "Job")),
    *(("v1", kind) for kind in ("ReplicationController", "PodTemplate", "Pod")),
)
_APPARMOR = "container.apparmor.security.beta.kubernetes.io/"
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
    return any(_is_unconfined(pod) or _is_privileged(pod["spec"]) for pod in _pods(obj))


def find_violators(api: ApiView, namespace: str) -> list[str]:
    """Return the pods and workloads of a namespace that exceed `baseline`, as `Deployment web`."""

    def name(obj: Object) -> str | None:
        violates = needs_machine(obj) and not _is_former_revision(obj)
        return f"{obj['kind']} {obj['metadata']['name']}" if violates else None

    def read(api_version: str, kind: str) -> Sequence[str | None]:
        return api.list(api_version, kind, namespace, keep=name)

    lists = (functools.partial(read, *each) for each in _WITH_PODS)
    return [each for names in batch_reads.read_together(lists) for each in names if each]


def _is_former_revision(obj: Object) -> bool:
    """A Deployment keeps the ReplicaSets of its earlier templates, which create no pods."""
    owners = (each.get("kind") for each in obj["metadata"].get("ownerReferences") or ())
    return obj["kind"] == "ReplicaSet" and "Deployment" in owners and obj["spec"].get("replicas") == 0


def _pods(obj: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """Yield a pod itself, or the pod template of a workload, a CronJob or a PodTemplate."""
    while obj:
        spec = _section(obj, "spec")
        if isinstance(spec.get("containers"), list):
            yield obj
        obj = _section(spec, "template") or _section(spec, "jobTemplate") or _section(obj, "template")


def _is_unconfined(pod: Mapping[str, Any]) -> bool:
    annotations = _section(_section(pod, "metadata"), "annotations")
    profiles = (str(value or "") for name, value in annotations.items() if str(name).startswith(_APPARMOR))
    return any(each not in ("", "runtime/default") and not each.startswith("localhost/") for each in profiles)


def _is_privileged(pod: Mapping[str, Any]) -> bool:
    if any(pod.get(name) for name in _SHARED) or any("hostPath" in each for each in _items(pod, "volumes")):
        return True
    lists = ("containers", "initContainers", "ephemeralContainers")
    containers = [each for name in lists for each in _items(pod, name)]
    if any(map(_probes_other_host, containers)):
        return True
    if any(port.get("hostPort") for container in containers for port in _items(container, "ports")):
        return True
    return any(_is_privileged_context(_section(each, "securityContext")) for each in (pod, *containers))


def _probes_other_host(container: Mapping[str, Any]) -> bool:
    probes = (_section(container, f"{name}Probe") for name in ("liveness", "readiness", "startup"))
    hooks = (_section(_section(container, "lifecycle"), name) for name in ("postStart", "preStop"))
    return any(
        _section(each, how).get("host") for each in (*probes, *hooks) for how in ("httpGet", "tcpSocket")
    )


def _is_privileged_context(context: Mapping[str, Any]) -> bool:
    added, selinux = _section(context, "capabilities").get("add"), _section(context, "seLinuxOptions")
    return bool(
        context.get("privileged")
        or _section(context, "windowsOptions").get("hostProcess")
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
