"""Restarts kubelets during an adoption or its rollback without interrupting pods or Services."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Collection, Iterator, Mapping, Sequence

from kubeboot import waiting
from kubeboot.fleet.access import connect
from kubeboot.fleet.adopt import plans
from kubeboot.fleet.adopt.steps import held_endpoints
from kubeboot.fleet.runs.batches import worker_batches
from kubeboot.fleet.runs.health import CHECK_INTERVAL, HEALTH_TIMEOUT
from kubeboot.fleet.runs.staged_run import RunStopped, StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.names import shortened
from kubeboot.steps.restarts import KUBELET_UNIT

SHARE = 0.1
"""The fraction of the workers whose kubelets restart at the same time."""
FIRST_REPORT = 20.0
"""Seconds within which a kubelet reports a pod as not ready, unless its first probe comes before that."""


def in_batches(workers: Sequence[Task]) -> list[list[Task]]:
    """Split the workers into batches: one worker alone, then a tenth of them at a time."""
    return worker_batches(workers, math.ceil(len(workers) * SHARE))


class KubeletRestarts(StagedRun):
    """A staged run that restarts kubelets without draining their machines."""

    @contextlib.contextmanager
    def _keeping_endpoints(self, batch: Sequence[Task]) -> Iterator[None]:
        """Keep the endpoints of Services while the block restarts the kubelets of these machines.

        After a failure the Services stay as they are until the next run: the pods may not be ready yet.
        """
        if not held_endpoints.is_needed(self._cluster.facts.spec.kubernetes_version):
            yield
            return
        api, nodes = self._cluster.api, [node_of(task).name for task in batch]
        before = held_endpoints.read_probed_pods(api, nodes)
        needy = {each.name for each in held_endpoints.read_services(api) if each.depends_on(before)}
        self._hold(held_endpoints.read_held(api) | needy)
        yield
        self._wait_for_pods(nodes, before)
        self._hold(frozenset())

    def _find_stopped(self) -> list[Task]:
        """Return the machines whose kubelet an interrupted run left stopped, so their Nodes are not Ready."""
        found, failed = connect.map_parallel(self._tasks, lambda task: task.machine.host.unit(KUBELET_UNIT))
        self._run.results.fail(failed)
        self._stop_at_failure()
        return [self._tasks[name] for name, unit in found.items() if unit.active != "active"]

    def _hold(self, services: frozenset[str]) -> None:
        self._run_on_lead(plans.plan_endpoints(self._lead, services), "keeping the endpoints of Services")

    def _wait_for_pods(self, nodes: Collection[str], before: Mapping[str, str]) -> None:
        """Wait until the new kubelets report all pods as ready that were ready before."""
        first_report = waiting.Deadline(FIRST_REPORT)

        def probe() -> waiting.NotYet | None:
            pods = self._unconfirmed(nodes, before, reported=not first_report.remaining)
            return waiting.unless(shortened(pods) if pods else None)

        result = waiting.poll(
            probe, "pods to be ready", HEALTH_TIMEOUT, interval=CHECK_INTERVAL, report=waiting.silently
        )
        if isinstance(result, waiting.Expired):
            if result.error is not None:
                raise RunStopped(f"the pods could not be read after their kubelet restarted: {result.state}")
            raise RunStopped(f"pods are not ready since their kubelet restarted: {result.state}")

    def _unconfirmed(self, nodes: Collection[str], before: Mapping[str, str], reported: bool) -> list[str]:
        """Return the pods not yet confirmed as ready. If `reported`, an unchanged ready status is final."""
        api = self._cluster.api
        now = held_endpoints.read_probed_pods(api, nodes)
        unready = [name for name in before.keys() - now.keys() if api.get("v1", "Pod", *_key(name))]
        return sorted((*unready, *(name for name in now if now[name] == before.get(name) and not reported)))


def _key(pod: str) -> tuple[str, str]:
    namespace, _, name = pod.partition("/")
    return name, namespace
