"""Starts a client and a server pod on each Node."""

from __future__ import annotations

import dataclasses
import ipaddress
import itertools
import re
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.base.waiting import NotYet
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.operations.verify import objects
from kubeboot.operations.verify.model import Check, Endpoint, Outcome, Result
from kubeboot.operations.verify.survey import Node, Perl, Survey
from kubeboot.operations.verify.workspace import Workspace, in_parallel, poll

_START = 45.0
"""Seconds. The kubelet retries a failed sandbox after up to 15."""
_ROLES: tuple[objects.Role, ...] = ("client", "server")
_LACKS_PERL = re.compile(
    r"ErrImageNeverPull|/usr/bin/perl.*(no such file|not found)|Can't locate \S+\.pm", re.I
)
_NO_PERL = "the test pods need haproxy's image, or Perl on the machine"
_FULL = ("OutOfpods", "OutOfcpu", "OutOfmemory")


@dataclasses.dataclass(frozen=True)
class Pair:
    """The running pods of a Node."""

    node: Node
    client: Endpoint
    server: Endpoint

    @property
    def perl(self) -> Perl:
        return self.node.perls[0]


@dataclasses.dataclass(frozen=True)
class PodState:
    """What a pod reports. `problem` says why its container is not running."""

    name: str
    node: str = ""
    phase: str = "Failed"
    addresses: tuple[str, ...] = ()
    problem: str = "the pod was deleted"

    @property
    def lacks_perl(self) -> bool:
        return _LACKS_PERL.search(self.problem) is not None


def read_state(pod: Object) -> PodState:
    status = pod.get("status", {})
    states = (
        each for container in status.get("containerStatuses", ()) for each in container["state"].values()
    )
    cause: Object = status if status.get("reason") else next(states, {})
    return PodState(
        pod["metadata"]["name"],
        pod["spec"].get("nodeName", ""),
        status.get("phase", "Pending"),
        object_status.pod_addresses(pod),
        ": ".join(" ".join(cause[key].split()) for key in ("reason", "message") if cause.get(key)),
    )


def start(workspace: Workspace, survey: Survey) -> Iterator[Pair | Outcome]:
    """Yield the pods of each Node, or the reason why it has none."""
    yield from (
        Outcome(Check.POD, each.name, Result.FAILED, each.problem) for each in survey.nodes if each.problem
    )
    waiting, numbers = [node for node in survey.nodes if not node.problem], itertools.count(1)
    while waiting:
        yield from (
            Outcome(Check.POD, each.name, Result.SKIPPED, _NO_PERL) for each in waiting if not each.perls
        )
        started = _start_pairs(workspace, {next(numbers): node for node in waiting if node.perls})
        waiting = []
        for node, states in started.items():
            if any(each.lacks_perl for each in states):
                waiting.append(dataclasses.replace(node, perls=node.perls[1:]))
            else:
                yield _judge(workspace, node, states, survey.families)


def _start_pairs(workspace: Workspace, nodes: Mapping[int, Node]) -> dict[Node, list[PodState]]:
    if any(node.perls[0].directories for node in nodes.values()):
        workspace.allow_host_paths()
    pods = {f"{role}-{number}": (role, node) for number, node in nodes.items() for role in _ROLES}
    in_parallel(
        workspace.create_first_admitted,
        (objects.pod_variants(name, role, node.perls[0], [node.name]) for name, (role, node) in pods.items()),
    )
    states: dict[str, PodState] = {}

    def read() -> NotYet | None:
        found = {each.name: each for each in workspace.api.list("v1", "Pod", workspace.name, keep=read_state)}
        states.update({name: found.get(name, PodState(name)) for name in pods})
        is_pending = any(each.phase == "Pending" and not each.lacks_perl for each in states.values())
        return NotYet("some are pending") if is_pending else None

    poll(read, "the test pods", _START)
    return {node: [states[f"{role}-{number}"] for role in _ROLES] for number, node in nodes.items()}


def _judge(
    workspace: Workspace, node: Node, states: Sequence[PodState], families: Sequence[int]
) -> Pair | Outcome:
    for pod in states:
        if pod.problem.startswith(_FULL):
            return Outcome(Check.POD, node.name, Result.SKIPPED, "the Node has no room for two more pods")
        if pod.phase != "Running":
            event = workspace.last_event("Pod", pod.name) if pod.phase == "Pending" else ""
            why = event or pod.problem or "the kubelet has not reported it"
            return Outcome(Check.POD, node.name, Result.FAILED, f"a new pod does not start: {why}")
        if missing := set(families) - {ipaddress.ip_address(each).version for each in pod.addresses}:
            return Outcome(
                Check.POD, node.name, Result.FAILED, f"a new pod gets no IPv{min(missing)} address"
            )
    client, server = (Endpoint(each.name, each.addresses, objects.PORT, node.name) for each in states)
    return Pair(node, client, server)
