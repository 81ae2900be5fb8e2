"""Adds the known cause to the findings about units and system pods that crash or cannot start."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Iterable, Iterator

from kubeboot.base import unknown
from kubeboot.components.etcd import damaged_data
from kubeboot.components.runtime import lost_data as runtime_data
from kubeboot.config import containerd, versions
from kubeboot.engine import diagnosis, known_causes
from kubeboot.engine.diagnosis import LikelyCause, LogLine
from kubeboot.host import last_words, pod_logs
from kubeboot.kube.bootstrap.rbac import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import ApiAccessDenied, Object
from kubeboot.kube.clients.client import READYZ_TIMEOUT, Client
from kubeboot.kube.clients.pod_exec import Container
from kubeboot.kube.objects import object_status
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

_PROBED = {"Etcd": "etcd", "APIServer": "kube-apiserver", "LoadBalancer": "haproxy"}
"""The static pod behind each probe. While one of them is down, the API may not know of its crashes."""
_UNITS = {"Unit-containerd": "containerd", "Unit-kubelet": "kubelet"}
_LAST_LINES = 10
_LONGEST_BACK_OFF = 360.0
_RETRIED = 90.0
"""Seconds within which the kubelet tries again to start a pod."""
_JOURNALS = "its container does not run, so see `journalctl -u kubelet -u containerd -n 200`"
_REMOTE_PODS = 3
"""The number of pods on other Nodes whose logs are fetched."""


def with_causes(context: DoctorContext, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the findings, with a cause and its fix wherever a pod's last words or the kubelet show one."""
    ready = {node.name for node in context.status.nodes if node.ready} - {context.name}
    pods = [pod for pod in context.status.unready_pods if not pod.starting]
    remote = [pod for pod in pods if pod.node in ready][:_REMOTE_PODS]
    examined = {f"Pod-{pod.name}": pod for pod in pods if pod.node == context.name or pod in remote}

    def cause_of(name: str) -> LikelyCause | None:
        if pod := examined.get(name):
            return _cause_of_pod(context, pod.namespace, pod.name)
        if name in _UNITS:
            return _cause_of_unit(context, _UNITS[name])
        return _cause_of_static_pod(context, _PROBED[name]) if name in _PROBED else None

    for finding in findings:
        found = unknown.attempt(functools.partial(cause_of, finding.name))
        if isinstance(found, LikelyCause):
            yield _explained(context, finding, found)
        elif (
            finding.name in _PROBED
            and unknown.attempt(functools.partial(_is_silent, context, finding)) is True
        ):
            message = f"{finding.message}; no container of it runs, and its pod's log is old or missing"
            yield dataclasses.replace(finding, message=message, hint=_JOURNALS)
        else:
            yield finding


def _is_silent(context: DoctorContext, finding: Finding) -> bool:
    """Return whether a hint points to the log of a static pod that has not run lately."""
    program = _PROBED[finding.name]
    if pod_logs.DIRECTORY not in finding.hint or _runs(context, program):
        return False
    return not any(_local_log(context, f"{program}-{context.name}", program))


def _runs(context: DoctorContext, program: str) -> bool:
    return any(process.name == program for process in context.host.processes())


def lost_data(context: DoctorContext) -> Iterable[Finding]:
    """Report missing or damaged data of containerd. kubeboot repairs only its own containerd."""
    if context.host.facts().uid == 0 and (lost := context.host.lost_runtime_data()):
        is_kept = versions.parse(context.host.facts().kept_containerd) is not None
        hint = f"{context.rerun_command}: this imports and unpacks the cluster's images again"
        if any(each.is_database for each in lost) or is_kept:
            hint = f"{containerd.set_aside_hint(lost[0].root)}, and then {hint}"
        yield Finding("RuntimeData", runtime_data.describe(lost), hint)


def own_pods(context: DoctorContext) -> Iterable[Finding]:
    """Report a worker's system pods that fail for a known cause. A worker can read pods only by name."""
    if context.status.pods or not context.api_ready:
        return
    for namespace, name in sorted({(pod.namespace, pod.name) for pod in pod_logs.list_pods(context.host)}):
        with contextlib.suppress(ApiAccessDenied):  # A kubelet may not read a pod that was deleted.
            if namespace in SYSTEM_NAMESPACES and (found := _cause_of_pod(context, namespace, name)):
                message = f"{namespace}/{name} on {context.name} is not ready"
                yield _explained(context, Finding(f"Pod-{name}", message, ""), found)


def _explained(context: DoctorContext, finding: Finding, found: LikelyCause) -> Finding:
    evidence = f"{found.line.source}: {found.line.excerpt(200)}"
    message = f"{finding.message}; likely cause: {found.cause.meaning} ({evidence})"
    hint = found.cause.fix.replace(known_causes.RERUN, context.rerun_command)
    return dataclasses.replace(finding, message=message, hint=hint)


def _cause_of_static_pod(context: DoctorContext, program: str) -> LikelyCause | None:
    if _runs(context, program):
        return None
    pod = f"{program}-{context.name}"
    return _cause_of_local_pod(context, f"kube-system/{pod}", _local_log(context, pod, program))


def _cause_of_local_pod(context: DoctorContext, pod: str, own: Iterable[LogLine]) -> LikelyCause | None:
    """If the kubelet cannot start a container, its message is the cause, and what the pod has said is old."""
    failure = pod_logs.start_failures(pod_logs.read_kubelet_journal(context.host, _RETRIED)).get(pod)
    if failure is None:
        return _local_cause(context, own)
    line = LogLine("kubelet", failure.line)
    if not failure.is_current:
        return _local_cause(context, own) or _local_cause(context, [line])
    unknown_cause = known_causes.cause("", "", "the kubelet cannot start its container", _JOURNALS)
    return _local_cause(context, [line]) or LikelyCause(unknown_cause, line)


def _cause_of_unit(context: DoctorContext, program: str) -> LikelyCause | None:
    """Only a unit that systemd restarts or has given up on has crashed. Effects are left to other checks."""
    if context.host.unit(f"{program}.service").active == "inactive":
        return None
    journal = context.host.journal_tail(f"{program}.service", last_words.MAX_LINES, _LONGEST_BACK_OFF)
    found = _local_cause(
        context, (LogLine(program, text) for text in last_words.of_unit(journal, _LAST_LINES))
    )
    return found if found and found.cause.id not in known_causes.EFFECTS else None


def _local_cause(context: DoctorContext, lines: Iterable[LogLine]) -> LikelyCause | None:
    found = diagnosis.find_cause(lines, context.host)
    if found and found.cause.id in known_causes.DAMAGED_ETCD and found.line.source == "etcd":
        return found.with_fix(damaged_data.fix(context.host))
    return found


def _cause_of_pod(context: DoctorContext, namespace: str, name: str) -> LikelyCause | None:
    """A cause that must be confirmed on the pod's machine is left to the examination of that machine."""
    pod = context.api.get("v1", "Pod", name, namespace)
    if (
        pod is None
        or "deletionTimestamp" in pod["metadata"]
        or pod.get("status", {}).get("phase") == "Failed"
    ):
        return None
    if pod["spec"].get("nodeName") == context.name:
        if object_status.is_ready(pod):
            return None
        return _cause_of_local_pod(context, f"{namespace}/{name}", _evidence(context, pod))
    found = diagnosis.find_cause(_evidence(context, pod))
    return found if found and found.cause.is_still_true is None else None


def _evidence(context: DoctorContext, pod: Object) -> Iterator[LogLine]:
    """Yield the kubelet's messages about each failed container, and its last words."""
    status, meta = pod.get("status", {}), pod["metadata"]
    for container in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
        name, state = container.get("name", ""), container.get("state", {})
        if container.get("ready") or "running" in state:
            continue
        ended = state.get("terminated") or container.get("lastState", {}).get("terminated") or {}
        for each in (state.get("waiting", {}), ended):
            yield LogLine(name, f"{each.get('reason', '')} {each.get('message', '')}")
        if ended.get("reason") == "OOMKilled" or not (ended.get("exitCode") or container.get("restartCount")):
            continue
        if pod["spec"].get("nodeName") == context.name:
            yield from _local_log(context, meta["name"], name)
        elif isinstance(context.api, Client):
            place = Container(meta["namespace"], meta["name"], name)
            lines = unknown.attempt(
                functools.partial(context.api.log_tail, place, last_words.MAX_LINES, READYZ_TIMEOUT)
            )
            if not isinstance(lines, unknown.Unknown):
                yield from (LogLine(name, text) for text in last_words.of(lines, _LAST_LINES))


def _local_log(context: DoctorContext, pod: str, container: str) -> Iterator[LogLine]:
    since = context.host.facts().clock - _LONGEST_BACK_OFF
    for each in pod_logs.list_pods(context.host):
        if each.name == pod:
            lines = diagnosis.read_pod_logs(context.host, each.directory, since, newest=1, count=_LAST_LINES)
            yield from (line for line in lines if line.source == container)
