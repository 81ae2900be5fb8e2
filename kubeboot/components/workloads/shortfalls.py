"""What is expected of a workload, and how to describe a workload or a Node that falls short."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence

from kubeboot import errors, unknown, waiting
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.replicas import SKIP_WAIT, Replica, State, Workload
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import waits

REASON = "KB_WORKLOAD"
_EXPLAINED = 3


def key_of(workload: Workload, node: str) -> tuple[Workload, str]:
    """Identify an expectation. A DaemonSet has one for each Node."""
    return workload, node if workload.is_daemon_set else ""


@dataclasses.dataclass(frozen=True, slots=True)
class Expectation:
    """A workload that had a pod on the disrupted `node`, and must have `ready` ready pods again."""

    workload: Workload
    node: str
    ready: int
    generation: int
    owner_label: str
    at_once: int = 0
    """How many of its pods a drain may evict together; 0 if there is no limit."""

    @property
    def key(self) -> tuple[Workload, str]:
        return key_of(self.workload, self.node)

    def read(self, api: ApiView, *, whole: bool = False) -> State | None:
        return replicas.read(api, self.workload, self.node, self.owner_label, whole=whole)

    def target(self, state: State) -> int:
        """Return how many pods must be ready now. An operator may have scaled down after an edit."""
        is_unchanged = state.wanted is None and state.generation == self.generation
        return self.ready if is_unchanged else min(self.ready, state.size)


@dataclasses.dataclass(frozen=True)
class Shortfall:
    """A workload that has not recovered yet."""

    expectation: Expectation
    ready: int
    target: int
    pod: Replica | None
    """A pod that is not ready, preferably one that is still trying to start."""

    @classmethod
    def of(cls, expectation: Expectation, state: State) -> Shortfall:
        unready = (pod for pod in state.pods if not pod.is_ready)
        pod = min(
            unready, key=lambda each: (each.has_ended, each.reason == replicas.TERMINATING), default=None
        )
        return cls(expectation, state.ready, expectation.target(state), pod)

    def __str__(self) -> str:
        workload = self.expectation.workload
        subject = f"{workload} on {self.expectation.node}" if workload.is_daemon_set else str(workload)
        if self.ready >= self.target:
            return f"{subject} has a pod that has yet to stay ready"
        return f"{subject} has {self.ready} of {self.target} ready pods"


def find_failed_nodes(api: ApiView, names: Collection[str]) -> list[str]:
    """Describe those of these Nodes that still exist and are not Ready."""

    def describe(node: Object) -> str:
        name = node["metadata"]["name"]
        if name not in names or waits.is_ready(node) or replicas.is_exempt(node):
            return ""
        return f"Node {name} is no longer Ready: {waits.condition_message(node, 'Ready')}"

    return list(filter(None, api.list("v1", "Node", keep=describe))) if names else []


def summarize(found: Sequence[Shortfall | str]) -> str:
    """Return the progress line of a wait. It has only the reason of each pod, which rarely changes."""

    def describe(each: Shortfall | str) -> str:
        if isinstance(each, str) or each.pod is None:
            return str(each)
        return f"{each} ({each.pod.reason})"

    return shortened(map(describe, found), _EXPLAINED)


class NotRecovered(errors.TimedOut):
    """Workloads or Nodes have not recovered in time. `state` says which, and why."""

    def __init__(self, state: str, waited: float, hint: str, nodes: Sequence[str] = ()) -> None:
        message = f"the run stopped after waiting {waited:.0f}s, because {state}"
        symptoms = (errors.Symptom("pod", tuple(nodes)),) if nodes else ()
        super().__init__(message, hint=hint, reason=REASON, symptoms=symptoms)
        self.state = state


def explain(
    api: ApiView, lacking: Sequence[Shortfall], nodes: Collection[str], expired: waiting.Expired
) -> NotRecovered:
    """Return the error of a wait that has expired, with the reasons that Kubernetes gives."""

    def describe() -> str:
        others = shortened(str(each.expectation.workload) for each in lacking[_EXPLAINED:])
        causes = (describe_cause(api, each) for each in lacking[:_EXPLAINED])
        failed = shortened(find_failed_nodes(api, nodes), _EXPLAINED)
        return "; ".join(filter(None, (failed, *causes, others and f"also not recovered: {others}")))

    text = unknown.attempt(describe)
    state = expired.state if isinstance(text, unknown.Unknown) else text or expired.state
    if lacking:
        workload, pod = lacking[0].expectation.workload, lacking[0].pod
        repair, annotate = f"repair it (see `{workload.kubectl('describe')}`)", workload.kubectl("annotate")
        if pod and pod.reason == replicas.UNSCHEDULABLE:
            repair = "make room for its pod, for example with another Node"
    else:
        repair, annotate = "repair or remove that Node", "kubectl annotate node NAME"
    return NotRecovered(
        state,
        expired.waited,
        hint=f"{repair}, and run the same command again, which resumes this wait; or allow more time with "
        f"--workload-timeout; or continue without it after `{annotate} {SKIP_WAIT}=true`",
        # A pod without a container may be waiting for something on its Node.
        nodes=[each.pod.node for each in lacking if each.pod and each.pod.reason == "ContainerCreating"],
    )


def describe_cause(api: ApiView, shortfall: Shortfall) -> str:
    """Describe a shortfall with the reason that Kubernetes gives."""
    return f"{shortfall}: {_find_cause(api, shortfall)}"


def _find_cause(api: ApiView, shortfall: Shortfall) -> str:
    expectation = shortfall.expectation
    workload, state = expectation.workload, expectation.read(api, whole=True)
    if state is None:
        return "it has just been deleted"
    pod, refusal = Shortfall.of(expectation, state).pod, waits.condition_message(state.obj, "ReplicaFailure")
    if refusal:
        return refusal
    if pod is None and state.ready >= shortfall.target:
        crashed = next((each for each in state.pods if each.has_crashed), None)
        return f"pod {crashed.name} has crashed and was restarted" if crashed else "it became ready only now"
    if pod is None:
        return (
            _last_warning(api, workload, state.obj["metadata"]["uid"])
            or "its controller has created no new pod"
        )
    event, where = _last_warning(api, workload, pod.uid), f" on {pod.node}" if pod.node else ""
    is_new = event[-30:] not in pod.problem  # A status and an Event may quote the same error.
    return f"pod {pod.name}{where}: {pod.problem}{f'; {event}' if is_new else ''}"


def _last_warning(api: ApiView, workload: Workload, uid: str) -> str:
    """Return the object's last warning. Only Events show a failed mount or probe, or a refused pod."""
    events = api.list("v1", "Event", workload.namespace, fields=f"involvedObject.uid={uid},type=Warning")
    last = max(
        events, key=lambda each: each.get("lastTimestamp") or each.get("eventTime") or "", default=None
    )
    return f"{last.get('reason')}: {last.get('message', '').strip()}" if last else ""
