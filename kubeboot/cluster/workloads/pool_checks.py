"""Which health checks a machine needs before it is disrupted: those of its pools, and --health-check.

The cluster only knows that a pool has a check. Commands come from the user's own file or flag, because write
access to the cluster must not control what a workstation executes.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Collection, Iterable, Mapping

from kubeboot.base import errors
from kubeboot.cluster.options import WorkloadOptions
from kubeboot.cluster.workloads import health_check
from kubeboot.components.kubelet import checkpoint_change, kubelet_service
from kubeboot.components.node import placement, pool_undo
from kubeboot.components.runtime import containerd
from kubeboot.config import pools, stored_pools
from kubeboot.config.spec import Pool
from kubeboot.engine.events import Emit, Notice, PredictedRefusal, StepFinished
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight.model import Finding

MISSING = "HealthCheckMissing"
Machines = Mapping[str, str]
"""The Node of each machine, or "" if it has none."""


def disrupts_pods(steps: Iterable[StepFinished]) -> bool:
    """Return whether the kubelet or containerd would restart, or a pool's step may disturb pods."""
    return any(_disturbs(step.step, step.impact) for step in steps if step.state == "drift")


def needs_drain(steps: Iterable[StepFinished]) -> bool:
    """Return whether a checkpoint of the running kubelet would be deleted."""
    return any(step.step == checkpoint_change.STEP and step.impact == "drain" for step in steps)


def _disturbs(step: str, impact: str) -> bool:
    """Pools disturb pods with a restart, a sysctl, an undo, or a taint that evicts them."""
    if step in (kubelet_service.SERVICE, containerd.SERVICE):
        return impact != "none"
    is_sysctl = step.startswith(pool_undo.SYSCTL) and "." in step  # The boot file's id has no dot.
    is_disruptive = step.startswith(("pool/", "node/mark")) and impact in ("restart", "drain")
    return is_sysctl or is_disruptive or step == pool_undo.STEP


@functools.cache
def recorded_pools(record: str) -> frozenset[str]:
    """Return the pools that a machine claims, or has yet to leave. They only add to its listed ones."""
    found = stored_pools.parse_record(record).placement
    return frozenset((*found.listed, *found.claimed)).difference(pools.IMPLICIT)


@dataclasses.dataclass(frozen=True)
class HealthChecks:
    """A repair needs no check, which may pass only once that machine is back."""

    api: ApiView
    options: WorkloadOptions
    emit: Emit
    stored: Mapping[str, Pool] = dataclasses.field(default_factory=dict, repr=False)
    """The cluster's pools, as this run leaves them. They only say whether a check is needed."""
    given: Mapping[str, Pool] | None = dataclasses.field(default=None, repr=False)
    """The pools in the user's own files, or None if the command reads no file."""
    pools_of: Callable[[str], Collection[str]] = lambda machine: ()

    @property
    def commands(self) -> Mapping[str, str]:
        """The command of each pool that needs a check. It is empty if the user has not given it."""
        needed = {name: "" for name, pool in self.stored.items() if pool.health_check}
        given = {
            name: command for name, pool in (self.given or {}).items() if (command := pool.check_command)
        }
        return needed | given if self.options.needs_checks else {}

    def of_pools(self, machine: str) -> Mapping[str, str]:
        """Return the `commands` of a machine's pools."""
        return {pool: command for pool, command in self.commands.items() if pool in self.pools_of(machine)}

    @property
    def lacking(self) -> Collection[str]:
        """The pools that this run must not disrupt."""
        return () if self.options.health_check else [pool for pool, each in self.commands.items() if not each]

    def preview(self, machines: Machines) -> tuple[Finding, ...]:
        """Name the checks that these machines need, and return why a run would refuse to disrupt them."""
        due = self._find_due(machines, self.commands)
        for pool, names in due.items():
            if pool not in self.lacking:
                check = f"the health check of the pool {pool}" if self.commands[pool] else "--health-check"
                self.emit(Notice("info", f"{check} would run before {shortened(names)}"))
        return tuple(self._describe(pool, names) for pool, names in due.items() if pool in self.lacking)

    def require_known(self, machines: Machines) -> None:
        """Raise if a check of these machines is unknown. Call this before the run's first change."""
        refuse([self._describe(*each) for each in self._find_due(machines, self.lacking).items()])

    def require(self, machines: Machines, *, dry: bool) -> None:
        """Run the checks of a command that disrupts only these machines. A `dry` run predicts a refusal."""
        if dry:
            predict(self.preview(machines), self.emit)
        else:
            self.require_known(machines)
            self.run(machines)

    def run(self, machines: Machines) -> None:
        """Wait until the checks of each machine have passed."""
        for machine, node in machines.items():
            own = self.of_pools(machine)
            if not (own or self.options.health_check) or self._is_repair(node):
                continue
            if pool := next((each for each in own if each in self.lacking), None):
                refuse([self._describe(pool, [machine])], f"{machine} was not changed")
            # Each command runs once, even if several pools have it.
            commands = {self.options.health_check: "", **{command: pool for pool, command in own.items()}}
            for command in filter(None, commands):
                health_check.require(command, machine, self.options.seconds, self._tell, commands[command])

    def _find_due(self, machines: Machines, among: Collection[str]) -> dict[str, list[str]]:
        found = {pool: [name for name in machines if pool in self.pools_of(name)] for pool in among}
        nodes = {machines[name] for names in found.values() for name in names}
        if len(nodes) > 1:
            working = {"", *(each.name for each in placement.read_nodes(self.api) if _is_working(each))}
        else:
            working = {node for node in nodes if not self._is_repair(node)}
        found = {pool: [name for name in names if machines[name] in working] for pool, names in found.items()}
        return {pool: names for pool, names in found.items() if names}

    def _is_repair(self, node: str) -> bool:
        found = self.api.get("v1", "Node", node) if node else None
        return bool(node) and not (found and _is_working(placement.node_of(found)))

    def _describe(self, pool: str, machines: Iterable[str]) -> Finding:
        message = (
            f"the pool {pool} needs a health check before {shortened(machines)} can be disrupted, and the "
            "cluster does not store its command"
        )
        hint = "pass the command with --health-check"
        if self.given is not None:
            hint += f", or name a Cluster file that has pools.{pool}.healthCheck with --config"
        return Finding(MISSING, message, hint, can_be_ignored=False)

    def _tell(self, text: str) -> None:
        self.emit(Notice("info", text))


def predict(findings: Iterable[Finding], emit: Emit) -> None:
    """Tell the user of a dry run about the findings of `HealthChecks.preview`."""
    for each in findings:
        emit(PredictedRefusal("warning", f"{each.name}: {each.message}; {each.hint}"))


def refuse(findings: Collection[Finding], outcome: str = "nothing was changed") -> None:
    """Raise PreflightFailed (KB_HEALTH_CHECK) if `HealthChecks.preview` has found anything."""
    if findings:
        message = "; ".join((*(each.message for each in findings), outcome))
        raise errors.PreflightFailed(message, hint=next(iter(findings)).hint, reason=health_check.REASON)


def _is_working(node: placement.NodeState) -> bool:
    return node.problem is None and not node.is_in_maintenance
