"""Runs probes in the test pods, through the API server and the kubelets."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence

from kubeboot import errors, timeouts
from kubeboot.actions.verify import objects
from kubeboot.actions.verify.model import Check, Endpoint, Outcome, Probe, Result
from kubeboot.actions.verify.workspace import Workspace, in_parallel, polling
from kubeboot.kube.clients.api import ApiAccessDenied, ApiTimeout
from kubeboot.kube.clients.pod_exec import Container

PATIENCE = 8.0
"""Seconds in which a new pod, Service or policy must take effect."""
_RESPONSE = 1.0
_MARGIN = 30.0


def check_logs(workspace: Workspace, pod: Endpoint) -> Outcome:
    def read() -> None:
        if objects.GREETING not in workspace.api.log_tail(_container(workspace, pod), 10):
            raise errors.KubebootError("the log lacks what the pod has printed")

    return _through_kubelet(Check.LOGS, pod, read)


def check_exec(workspace: Workspace, pod: Endpoint) -> Outcome:
    return _through_kubelet(Check.EXEC, pod, lambda: _execute(workspace, pod, (), 0.0))


def run(
    workspace: Workspace, probes: Iterable[Probe], patience: float = PATIENCE
) -> tuple[dict[Probe, str], list[Outcome]]:
    """Return the problem of each probe, which is empty if it passed, and the outcomes of those not run."""
    by_pod: dict[Endpoint, list[Probe]] = {}
    for probe in probes:
        by_pod.setdefault(probe.source, []).append(probe)

    def attempt(pod: Endpoint) -> dict[Probe, str] | errors.KubebootError:
        try:
            return _execute(workspace, pod, by_pod[pod], patience)
        except errors.KubebootError as error:
            return error

    problems: dict[Probe, str] = {}
    outcomes: list[Outcome] = []
    for pod, result in zip(by_pod, in_parallel(attempt, by_pod), strict=True):
        if isinstance(result, dict):
            problems |= result
        else:
            outcomes.append(_failure(Check.EXEC, pod, result))
            outcomes += (
                Outcome(each.check, pod.node, Result.SKIPPED, "it needs exec") for each in by_pod[pod]
            )
    return problems, outcomes


def _container(workspace: Workspace, pod: Endpoint) -> Container:
    return Container(workspace.name, pod.name, objects.CONTAINER)


def _through_kubelet(check: Check, pod: Endpoint, request: Callable[[], object]) -> Outcome:
    """The request is repeated, because a new kubelet may still wait for its serving certificate."""
    for _ in polling(PATIENCE):
        try:
            request()
        except errors.KubebootError as error:
            if isinstance(error, ApiAccessDenied) and error.is_personal:
                raise
            failure = _failure(check, pod, error)
        else:
            return Outcome(check, pod.node, Result.PASSED)
    return failure


def _failure(check: Check, pod: Endpoint, error: errors.KubebootError) -> Outcome:
    why = "no response" if isinstance(error, ApiTimeout) else error.message
    return Outcome(check, pod.node, Result.FAILED, f"from the API server to the kubelet on {pod.node}: {why}")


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
