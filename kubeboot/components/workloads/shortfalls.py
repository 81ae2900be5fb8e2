"""Tells the user what a run is waiting for, and why it has stopped."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base import errors, unknown
from kubeboot.components.node.placement import SKIP_WAIT
from kubeboot.components.workloads.replicas import Replica
from kubeboot.components.workloads.shares import Standing
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects.names import shortened

REASON = "KB_WORKLOAD"
_EXPLAINED = 3
_MAKE_ROOM = "make room for its pod, for example with another Node"


class NotRecovered(errors.TimedOut):
    """Workloads or Nodes have not recovered in time. `state` says which, and why."""

    def __init__(self, state: str, waited: float, hint: str, nodes: Sequence[str] = ()) -> None:
        message = f"the run stopped after waiting {waited:.0f}s, because {state}"
        symptoms = (errors.Symptom("pod", tuple(nodes)),) if nodes else ()
        super().__init__(message, hint=hint, reason=REASON, symptoms=symptoms)
        self.state = state


def summarize(lacking: Sequence[Standing], failed: Sequence[str]) -> str:
    """Return the progress line of a wait. It has only the reason of each pod, which rarely changes."""

    def describe(standing: Standing) -> str:
        if standing.obstacle:
            return f"{standing.workload} {standing.obstacle.cause}"
        if pod := _culprit(standing):
            return f"{_describe(standing)} ({pod.reason})"
        has_restarted = any(each.crash for each in standing.unready) and not is_settling(standing)
        return _describe(standing) + (" (restarted, and has yet to stay ready)" if has_restarted else "")

    text = shortened(map(describe, lacking) if lacking else failed, _EXPLAINED)
    if full := next((each for each in lacking if each.lacks_room), None):
        return f"{text}; {_MAKE_ROOM}, or {_skip(full.workload.kubectl('annotate'))}"
    return text


def is_settling(standing: Standing) -> bool:
    """Return whether enough pods are ready, and only have to stay so."""
    return _count_ready(standing) >= standing.expected and not standing.obstacle


def explain(api: ApiView, lacking: Sequence[Standing], failed: Sequence[str], waited: float) -> NotRecovered:
    """Return the error of a wait that has expired, with the reasons that Kubernetes gives."""
    others = shortened(str(each.workload) for each in lacking[_EXPLAINED:])
    causes = (describe_cause(api, each) for each in lacking[:_EXPLAINED])
    parts = (shortened(failed, _EXPLAINED), *causes, others and f"also not recovered: {others}")
    if lacking:
        workload = lacking[0].workload
        repair = _MAKE_ROOM if lacking[0].lacks_room else f"repair it (see `{workload.kubectl('describe')}`)"
        repair = lacking[0].obstacle.advice if lacking[0].obstacle else repair
        annotate = workload.kubectl("annotate")
    else:
        repair, annotate = "repair or remove that Node", "kubectl annotate node NAME"
    return NotRecovered(
        "; ".join(filter(None, parts)),
        waited,
        hint=f"{repair}, and run the same command again, which resumes this wait; or allow more time with "
        f"--workload-timeout; or {_skip(annotate)}",
        # A pod without a container may be waiting for something on its Node.
        nodes=[pod.node for pod in map(_culprit, lacking) if pod and pod.reason == "ContainerCreating"],
    )


def describe_cause(api: ApiView, standing: Standing) -> str:
    """Describe a workload that falls short, with the reason that Kubernetes gives."""
    if standing.obstacle:
        return f"{standing.workload} {standing.obstacle.cause}"
    return f"{_describe(standing)}: {standing.controller.refusal or _find_cause(api, standing)}"


def _skip(command: str) -> str:
    return f"continue without it after `{command} {SKIP_WAIT}=true`"


def _describe(standing: Standing) -> str:
    if is_settling(standing):
        return f"{standing.workload} has a pod that has yet to stay ready"
    return f"{standing.workload} has {_count_ready(standing)} of {standing.expected} ready pods"


def _count_ready(standing: Standing) -> int:
    return len(standing.ready) + sum(pod.is_ready for pod in standing.starting)


def _culprit(standing: Standing) -> Replica | None:
    """Return a pod that is not ready, preferably the newest one that is still trying to start."""
    unready = (pod for pod in standing.unready if not pod.is_ready)
    return min(unready, key=lambda pod: (pod.is_terminating, -pod.since), default=None)


def _find_cause(api: ApiView, standing: Standing) -> str:
    pod, namespace = _culprit(standing), standing.workload.namespace
    crashed = next((each for each in standing.unready if each.crash), None)
    if pod is None and crashed:
        return f"pod {crashed.name} has crashed and was restarted"
    if pod is None and is_settling(standing):
        return "it became ready only now"
    if pod is None and (lost := next((each for each in standing.unready if each.node), None)):
        return f"the kubelet of {lost.node} has not reported on pod {lost.name}"
    if pod is None:
        return (
            _last_warning(api, namespace, standing.controller.uid) or "its controller has created no new pod"
        )
    event, where = _last_warning(api, namespace, pod.uid), f" on {pod.node}" if pod.node else ""
    is_new = event[-30:] not in pod.problem  # A status and an Event may quote the same error.
    return f"pod {pod.name}{where}: {pod.problem}{f'; {event}' if is_new else ''}"


def _last_warning(api: ApiView, namespace: str, uid: str) -> str:
    """Return the object's last warning. Only Events show a failed mount or probe, or a refused pod."""
    fields = f"involvedObject.uid={uid},type=Warning"
    events = unknown.attempt(lambda: api.list("v1", "Event", namespace, fields=fields))
    last = max(
        () if isinstance(events, unknown.Unknown) else events,
        key=lambda each: each.get("lastTimestamp") or each.get("eventTime") or "",
        default=None,
    )
    return f"{last.get('reason')}: {last.get('message', '').strip()}" if last else ""
