"""Whether pods of a chart need more of their machine than Pod Security's level `baseline` allows."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.kube.api import Object

_SHARED = ("hostIPC", "hostNetwork", "hostPID")
_CAPABILITIES = frozenset((
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE",
    "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
))  # fmt: skip


def needs_machine(obj: Object) -> bool:
    """Whether the pods that this object makes are refused in a namespace of the level `baseline`."""
    return any(_is_privileged(pod) for pod in _pods(obj.get("spec")))


def _pods(spec: Any) -> Iterator[Mapping[str, Any]]:  # noqa: ANN401 - YAML's
    """The specs of pods in the spec of a workload, a CronJob or a pod."""
    while isinstance(spec, dict):
        if isinstance(spec.get("containers"), list):
            yield spec
        spec = (spec.get("template") or spec.get("jobTemplate") or {}).get("spec")


def _is_privileged(pod: Mapping[str, Any]) -> bool:
    if any(pod.get(name) for name in _SHARED) or any("hostPath" in each for each in pod.get("volumes") or ()):
        return True
    containers = (*pod["containers"], *(pod.get("initContainers") or ()))
    return any(map(_is_privileged_container, containers))


def _is_privileged_container(container: Mapping[str, Any]) -> bool:
    context = container.get("securityContext") or {}
    added = (context.get("capabilities") or {}).get("add") or ()
    return bool(
        context.get("privileged")
        or set(added) - _CAPABILITIES
        or any(port.get("hostPort") for port in container.get("ports") or ())
    )
