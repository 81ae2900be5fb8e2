"""Restarts kubelets during an adoption or its rollback without interrupting pods or Services."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

from kubeboot.config import versions
from kubeboot.fleet.runs.staged_run import StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.operations.adopt import plans
from kubeboot.operations.adopt.steps import held_endpoints
from kubeboot.steps.restarts import KUBELET_UNIT


class KubeletRestarts(StagedRun):
    """A staged run that restarts kubelets without draining their machines."""

    @contextlib.contextmanager
    def _keeping_endpoints(self, batch: Sequence[Task]) -> Iterator[None]:
        """Keep the endpoints of Services while the block restarts the kubelets of these machines.

        After a failure the Services stay as they are until the next run: the pods may not be ready yet.
        """
        resets_readiness = versions.resets_readiness(self._cluster.facts.spec.kubernetes_version)
        with self._disrupting(batch):
            if resets_readiness:
                api = self._cluster.api
                before = held_endpoints.read_probed_pods(api, [node_of(task).name for task in batch])
                needy = {each.name for each in held_endpoints.read_services(api) if each.depends_on(before)}
                self._hold(held_endpoints.read_held(api) | needy)
            yield
        if resets_readiness:
            self._hold(frozenset())

    def _find_stopped(self) -> list[Task]:
        """Return the machines whose kubelet an interrupted run left stopped, so their Nodes are not Ready."""
        found = self._run.results.on_each(self._tasks, lambda task: task.machine.host.unit(KUBELET_UNIT))
        self._stop_at_failure()
        return [self._tasks[name] for name, unit in found.items() if unit.active != "active"]

    def _hold(self, services: frozenset[str]) -> None:
        self._run_on_lead(plans.plan_endpoints(self._lead, services), "keeping the endpoints of Services")
