"""Probes Nodes until each has passed, or its problem has lasted longer than it does in a sound cluster."""

from __future__ import annotations

import dataclasses
import threading
import time
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot import errors, timeouts
from kubeboot.actions.pod_traffic import causes, hops
from kubeboot.actions.pod_traffic.hops import Problem
from kubeboot.actions.pod_traffic.targets import Survey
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
_ERROR_PATIENCE = 10.0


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
    stop: threading.Event = dataclasses.field(default_factory=threading.Event)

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
        verdict, rounds = Verdict(), 0
        first_seen: dict[tuple[object, ...], float] = {}
        while pending:
            began, quick = time.monotonic(), rounds < _QUICK_ROUNDS
            survey, problems = self._round(pending, quick=quick)
            pending = {name: pending[name] for name in problems}
            for name, problem in problems.items():
                age = began - first_seen.setdefault((name, problem.hop, problem.patience), began)
                if problem.patience and (quick or age < timeouts.scaled(problem.patience)):
                    continue
                host = pending.pop(name)
                if survey and problem.hop:
                    verdict.failures[name] = causes.error(host, name, self.spec, survey, problem)
                else:
                    verdict.unchecked[name] = problem.text
            if pending and rounds == _QUICK_ROUNDS:
                self.emit(Notice("info", f"waiting for the pod network on {shortened(pending)}"))
            if pending and self.stop.wait(0.0 if quick else _PAUSE):
                raise errors.Interrupted("stopped while waiting for the pod network")
            rounds += 1
        return verdict

    def _round(
        self, hosts: Mapping[str, HostTarget], *, quick: bool
    ) -> tuple[Survey | None, dict[str, Problem]]:
        """Read the targets again each time, because CoreDNS moves after a join or a drain."""
        try:
            survey = Survey(self.api, self.kubelet, hosts, self.absent)
        except errors.KubebootError as error:
            return None, dict.fromkeys(hosts, Problem(error.message, _ERROR_PATIENCE))

        def examine(name: str) -> Problem | None:
            try:
                return hops.examine(hosts[name], name, self.spec, survey, quick=quick)
            except errors.KubebootError as error:
                return Problem(error.message, _ERROR_PATIENCE if isinstance(error, ApiUnavailable) else 0.0)

        with ThreadPoolExecutor(_PARALLEL, thread_name_prefix="machine") as pool:
            running = {name: pool.submit(examine, name) for name in hosts}
        return survey, {name: problem for name, future in running.items() if (problem := future.result())}
