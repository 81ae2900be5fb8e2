"""Runs probes in the test pods, through the API server and the kubelets."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from kubeboot.base import errors, timeouts, unknown
from kubeboot.base.unknown import Unknown
from kubeboot.base.waiting import NotYet
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiAccessDenied, ApiTimeout
from kubeboot.kube.clients.client import Client
from kubeboot.kube.clients.pod_exec import Container
from kubeboot.operations.verify import objects
from kubeboot.operations.verify.model import Check, Endpoint, Outcome, Probe, Result
from kubeboot.operations.verify.workspace import Workspace, in_parallel, poll

T = TypeVar("T")

PATIENCE = 8.0
"""Seconds in which a new pod, Service or policy must take effect."""
_RESPONSE = 1.0
_MARGIN = 30.0


def check_logs(workspace: Workspace, pod: Endpoint) -> Outcome:
    def read() -> None:
        if objects.GREETING not in workspace.api.log_tail(_container(workspace, pod), 10):
            raise errors.KubebootError("the log lacks what the pod has printed")

    return _through_kubelet(workspace, Check.LOGS, pod, read)


def check_exec(workspace: Workspace, pod: Endpoint) -> Outcome:
    return _through_kubelet(workspace, Check.EXEC, pod, lambda: _execute(workspace, pod, (), 0.0))


def run(
    workspace: Workspace, probes: Iterable[Probe], patience: float = PATIENCE
) -> tuple[dict[Probe, str], list[Outcome]]:
    """Return the problem of each probe, which is empty if it passed, and the outcomes of those not run."""
    by_pod: dict[Endpoint, list[Probe]] = {}
    for probe in probes:
        by_pod.setdefault(probe.source, []).append(probe)

    def attempt(pod: Endpoint) -> dict[Probe, str] | Unknown:
        return ask_kubelet(workspace.api, lambda: _execute(workspace, pod, by_pod[pod], patience))

    problems: dict[Probe, str] = {}
    outcomes: list[Outcome] = []
    for pod, result in zip(by_pod, in_parallel(attempt, by_pod), strict=True):
        if isinstance(result, dict):
            problems |= result
        else:
            outcomes.append(Outcome(Check.EXEC, pod.node, Result.FAILED, _describe(pod, result)))
            outcomes += (
                Outcome(each.check, pod.node, Result.SKIPPED, "it needs exec") for each in by_pod[pod]
            )
    return problems, outcomes


def ask_kubelet(api: Client, request: Callable[[], T]) -> T | Unknown:
    """Send a request that only reads. Return Unknown if it fails although the API server responds.

    A failure does not show which of the two has caused it, so it is repeated once the API server responds.
    """
    result = unknown.attempt(request)
    if not isinstance(result, Unknown):
        return result
    if isinstance(result.error, ApiAccessDenied) and result.error.is_personal:
        raise result.error
    api.get("v1", "Namespace", KUBE_SYSTEM)
    return unknown.attempt(request)


def _container(workspace: Workspace, pod: Endpoint) -> Container:
    return Container(workspace.name, pod.name, objects.CONTAINER)


def _through_kubelet(
    workspace: Workspace, check: Check, pod: Endpoint, request: Callable[[], object]
) -> Outcome:
    """A new kubelet may still wait for its serving certificate."""

    def probe() -> NotYet | None:
        result = ask_kubelet(workspace.api, request)
        return NotYet(_describe(pod, result)) if isinstance(result, Unknown) else None

    failure = poll(probe, "the kubelet", PATIENCE)
    if failure is None:
        return Outcome(check, pod.node, Result.PASSED)
    return Outcome(check, pod.node, Result.FAILED, failure.state)


def _describe(pod: Endpoint, failure: Unknown) -> str:
    why = "no response" if isinstance(failure.error, ApiTimeout) else failure.why
    return f"from the API server to the kubelet on {pod.node}: {why}"


def _execute(
    workspace: Workspace, pod: Endpoint, probes: Sequence[Probe], patience: float
) -> dict[Probe, str]:
    limits = (str(math.ceil(timeouts.scaled(seconds))) for seconds in (patience, _RESPONSE))
    words = (",".join((each.kind, each.address, str(each.port), *each.arguments)) for each in probes)
    command, timeout = (*objects.PROGRAM, "run", *limits, *words), timeouts.extended(patience + _MARGIN)
    output = workspace.api.execute(_container(workspace, pod), command, timeout)
    results = dict(line.partition(" ")[::2] for line in output.splitlines())
    found = [results.get(str(index), "") for index in range(len(probes))]
    if not all(found):
        raise errors.KubebootError("the output of the test pod is incomplete")
    return {probe: "" if result == "ok" else result for probe, result in zip(probes, found, strict=True)}
