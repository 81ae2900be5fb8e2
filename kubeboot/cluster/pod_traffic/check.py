"""Probes Nodes until each has passed, or its problem has lasted longer than it does in a sound cluster."""

from __future__ import annotations

import dataclasses
import itertools
import threading
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import errors, retries, timeouts, unknown, waiting
from kubeboot.cluster.pod_traffic import failure, hops
from kubeboot.cluster.pod_traffic.hops import Problem
from kubeboot.cluster.pod_traffic.targets import Survey
from kubeboot.components.network import providers
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostTarget
from kubeboot.kube.clients.api import ApiUnavailable, ApiView
from kubeboot.kube.objects.names import shortened

_NEEDED_PHASES = frozenset(
    {"runtime", "kubelet", "control-plane", "node", "node/ready", "proxy", "network", "dns"}
)
_PARALLEL = 32
_QUICK_ROUNDS = 3
_PAUSE = 1.0
_LIMIT = 600.0
"""Seconds for all rounds. A Node is normally judged when the patience of its problem has ended."""


@dataclasses.dataclass(frozen=True)
class Verdict:
    """The Nodes that have not passed: the error of each broken one, and why the others are unchecked."""

    failures: dict[str, errors.KubebootError] = dataclasses.field(default_factory=dict)
    unchecked: dict[str, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class TrafficCheck:
    """The check of one command. `skip` has its --skip-phases; `Survey` describes `kubelet` and `absent`."""

    spec: ClusterSpec
    api: ApiView
    emit: Emit
    skip: Collection[str] = ()
    kubelet: ApiView | None = None
    absent: Collection[str] = ()
    stop: threading.Event | None = None

    def require(self, node: str, host: HostTarget) -> str:
        """Raise if this Node is broken. Return why it is unchecked, or "" if it has passed."""
        verdict = self.run({node: host})
        if verdict.failures:
            raise verdict.failures[node]
        return verdict.unchecked.get(node, "")

    def run(self, hosts: Mapping[str, HostTarget]) -> Verdict:
        """Check these machines, by the names of their Nodes, and report those that are unchecked."""
        if skipped := ", ".join(sorted(_NEEDED_PHASES.intersection(self.skip))):
            verdict = Verdict(unchecked=dict.fromkeys(hosts, f"this run has skipped {skipped}"))
        else:
            verdict = self._wait(dict(hosts))
        for reason in dict.fromkeys(verdict.unchecked.values()):
            names = shortened([name for name, each in verdict.unchecked.items() if each == reason])
            if skipped or reason == hops.NO_NETWORK:
                self.emit(Notice("info", f"pod traffic and DNS were not checked on {names}: {reason}"))
            else:
                text = f"pod traffic and DNS could not be confirmed on {names}: {reason}"
                self.emit(Notice("warning", f"{text}; `kubeboot verify` tests them with pods of its own"))
        return verdict

    def _wait(self, pending: dict[str, HostTarget]) -> Verdict:
        verdict, rounds, limit = Verdict(), itertools.count(), waiting.Deadline(_LIMIT)
        first_seen: dict[tuple[object, ...], float] = {}

        def probe() -> waiting.NotYet | None:
            began, number = limit.elapsed, next(rounds)
            quick = number < _QUICK_ROUNDS
            survey, problems = self._round(pending, quick=quick)
            for name in pending.keys() - problems.keys():
                del pending[name]
            for name, problem in problems.items():
                age = began - first_seen.setdefault((name, problem.hop, problem.patience), began)
                if problem.patience and (quick or age < timeouts.scaled(problem.patience)):
                    continue
                host = pending.pop(name)
                if survey and problem.hop:
                    verdict.failures[name] = failure.error(host, name, self.spec, survey, problem)
                else:
                    verdict.unchecked[name] = problem.text
            if pending and number == _QUICK_ROUNDS:
                self.emit(Notice("info", f"waiting for the pod network on {shortened(pending)}"))
            state = next((problems[name].text for name in pending), None)
            return None if state is None else waiting.NotYet(state, 0.0 if quick else _PAUSE)

        if pending:
            end = waiting.poll(probe, "the pod network", limit, report=waiting.silently, stop=self.stop)
            verdict.unchecked.update(dict.fromkeys(pending, end.message) if end is not None else {})
        return verdict

    def _round(
        self, hosts: Mapping[str, HostTarget], *, quick: bool
    ) -> tuple[Survey | None, dict[str, Problem]]:
        """Read the targets again each time, because CoreDNS moves after a join or a drain."""
        agent = providers.of(self.spec).agent
        survey = unknown.attempt(lambda: Survey(self.api, self.kubelet, hosts, self.absent, agent))
        if isinstance(survey, unknown.Unknown):
            return None, dict.fromkeys(hosts, Problem(survey.why, retries.SHORT))

        def examine(name: str) -> Problem | None:
            found = unknown.attempt(lambda: hops.examine(hosts[name], name, self.spec, survey, quick=quick))
            if not isinstance(found, unknown.Unknown):
                return found
            may_pass = found.error.is_temporary or isinstance(found.error, ApiUnavailable | errors.TimedOut)
            return Problem(found.why, retries.SHORT if may_pass else 0.0)

        with ThreadPoolExecutor(_PARALLEL, thread_name_prefix="machine") as pool:
            running = {name: pool.submit(examine, name) for name in hosts}
        return survey, {name: problem for name, future in running.items() if (problem := future.result())}
