"""The rule for settings that the kubelet checkpoints: its Node is drained, and the checkpoint is deleted."""

from __future__ import annotations

import dataclasses
import enum
import functools
import math
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, ClassVar

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.base import malformed, yaml_text
from kubeboot.components.effective import kubelet as effective
from kubeboot.components.kubelet import checkpoints, kubelet_service, search_domains
from kubeboot.components.node import drain
from kubeboot.config import syntax
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.steps import files, pool_files

STEP = "kubelet/checkpoints"
CORDONED = "kubeboot.io/cordoned-by-kubelet-change"


class Handling(enum.Enum):
    """What a command does about the pods of a running kubelet whose checkpoint it must delete."""

    REFUSES = enum.auto()
    WILL_DRAIN = enum.auto()
    HAS_DRAINED = enum.auto()
    WARNS = enum.auto()
    """For repairs, and for commands that apply the stored settings and have their own rules for drains."""


@dataclasses.dataclass(frozen=True)
class DeleteCheckpoints:
    """Refuses the change on a running Node, unless the plan has passed through `with_handling`."""

    node: str
    handling: Handling = Handling.REFUSES
    can_refuse: ClassVar[bool] = True

    def assess(self, view: View, drift: Drift, *, dry_run: bool) -> Drift | Blocked:
        if self.handling is Handling.HAS_DRAINED:
            return drift
        if self.handling is Handling.WARNS or view.host.unit(kubelet_service.UNIT).active != "active":
            warning = (
                "the kubelet's CPU or memory manager starts afresh; pods that were not drained keep their "
                "former CPUs and memory until you delete them"
            )
            return dataclasses.replace(drift, warning=warning)
        if dry_run and self.handling is Handling.WILL_DRAIN:
            outage = f"{self.node} is drained; pods that no other Node can take are unavailable meanwhile"
            return dataclasses.replace(drift, impact=Impact.DRAIN, outage=outage)
        alone = " in a run of its own" if self.handling is Handling.WILL_DRAIN else ""
        return Blocked(
            f"the kubelet of {self.node} needs a drain to change the settings of its CPU or memory manager",
            f"make this change{alone} with `kubeboot up --config FILE`, which drains each Node in turn",
            "KB_KUBELET_CHECKPOINT",
        )


class MarkCheckpoints(Step):
    """No checkpoint contradicts the settings that the kubelet has once the `planned` files are written."""

    version: str
    planned: tuple[files.EnsureFile, ...] = dataclasses.field(repr=False)
    pool_steps: tuple[Step, ...] = dataclasses.field(default=(), repr=False)
    """The steps that write or remove the kubelet's files that pools declare."""
    converges: ClassVar[bool] = False
    """The step that restarts the kubelet deletes the checkpoints, because others may need it until then."""

    def check(self, view: View, values: Values) -> Check:
        outdated = self._find_outdated(view.host)
        return Drift(f"discard {', '.join(outdated)}", "remove") if outdated else Ok()

    def apply(self, target: Target, values: Values) -> None:
        checkpoints.mark_outdated(target.host, self._find_outdated(target.host))

    def before_restore(self, target: Target) -> None:
        """The kubelet may have written checkpoints already, with which its former settings cannot start."""
        checkpoints.delete(target.host, _MANAGERS)

    def _find_outdated(self, host: HostView) -> list[str]:
        planned = {step.path: step.data for step in self.planned}
        planned |= pool_files.planned_content(host, self.pool_steps)
        paths = (*_MANAGERS, checkpoints.OUTDATED, *planned)
        reads = [functools.partial(host.read, path) for path in paths]
        stored = dict(zip(paths, batch_reads.read_together(reads), strict=True))
        marked = checkpoints.read_outdated(host) if stored[checkpoints.OUTDATED] else []
        present = {path: data for path in _MANAGERS if (data := stored[path])}
        is_unchanged = all(stored[path] == data for path, data in planned.items())
        policies = {path: _read_policy(data) for path, data in present.items()}
        shared = _shared_policies(planned.get(kubelet_service.CONFIG, b""))
        if not present or (is_unchanged and policies.items() <= shared.items()):
            return marked
        old, new = (effective.read_settings(host, self.version, each) for each in ({}, planned))
        return [
            path
            for path, describe in _MANAGERS.items()
            if path in marked
            or (path in present and _contradicts(policies[path], describe(old), describe(new)))
        ]


_Checkpointed = tuple[str, object]
"""A manager's policy, and the other settings on which its checkpoint depends."""


def _contradicts(stored_policy: str, old: _Checkpointed, new: _Checkpointed) -> bool:
    """A checkpoint names its policy. The other settings are known only from the present files."""
    policy = stored_policy or old[0]
    return policy != new[0] or (policy == old[0] and old != new)


def _read_policy(checkpoint: bytes) -> str:
    """Newer kubelets wrap the content in the field `data`."""
    try:
        content = malformed.load_json(checkpoint)
        return str(content.get("policyName") or malformed.load_json(content["data"])["policyName"])
    except (ValueError, TypeError, KeyError, AttributeError):
        return ""


@functools.lru_cache(maxsize=8)
def _shared_policies(config: bytes) -> Mapping[str, str]:
    """Return the policies in config.yaml. If the checkpoints have them, no further file must be read."""
    fields = yaml_text.load(config.decode()) or {}
    return {
        checkpoints.CPU: fields.get("cpuManagerPolicy") or "none",
        checkpoints.MEMORY: fields.get("memoryManagerPolicy") or "None",
    }


def _value(settings: effective.Settings, field: str, flag: str) -> Any:  # noqa: ANN401 - any field's type
    return settings.kubelet.flags.get(flag) or settings.fields.get(field)


def _describe_cpus(settings: effective.Settings) -> _Checkpointed:
    """The static policy reserves whole CPUs, and a strict reservation removes them from the shared pool."""
    policy = _value(settings, "cpuManagerPolicy", "--cpu-manager-policy") or "none"
    if policy == "none":
        return policy, None
    reservations = (
        _value(settings, "kubeReserved", "--kube-reserved"),
        _value(settings, "systemReserved", "--system-reserved"),
    )
    amounts = (syntax.parse_quantity(str((each or {}).get("cpu", 0))) or 0 for each in reservations)
    cpus = _value(settings, "reservedSystemCPUs", "--reserved-cpus") or math.ceil(sum(amounts, Decimal(0)))
    options = _value(settings, "cpuManagerPolicyOptions", "--cpu-manager-policy-options") or {}
    return policy, (cpus, str(options.get("strict-cpu-reservation")).lower() in ("1", "t", "true"))


def _describe_memory(settings: effective.Settings) -> _Checkpointed:
    policy = _value(settings, "memoryManagerPolicy", "--memory-manager-policy") or "None"
    if policy == "None":
        return policy, None
    flags = [value for name, value in settings.kubelet.pairs if name == "reserved-memory"]
    return policy, flags or {
        (numa.get("numaNode", 0), resource): syntax.parse_quantity(str(amount))
        for numa in settings.fields.get("reservedMemory") or ()
        for resource, amount in (numa.get("limits") or {}).items()
    }


_MANAGERS: Mapping[str, Callable[[effective.Settings], _Checkpointed]] = {
    checkpoints.CPU: _describe_cpus,
    checkpoints.MEMORY: _describe_memory,
}


def kubelet_steps(
    spec: ClusterSpec,
    node: NodeSettings,
    catalog: Catalog,
    source: Source,
    shared: str,
    requires: frozenset[StepRef],
    dropped_domains: tuple[str, ...] | None = (),
) -> tuple[Step, ...]:
    """Return `kubelet_service.steps`, and one that compares the checkpoints before a setting is written.

    `dropped_domains` is that field of the cluster's facts, and is empty for the machine that creates it.
    """
    steps = kubelet_service.steps(spec, node, catalog, source, shared, requires)
    planned = tuple(
        s for s in steps if isinstance(s, files.EnsureFile) and s.configures == kubelet_service.RUNS
    )
    mark = MarkCheckpoints(
        id=STEP,
        title="Compare the kubelet's checkpoints with its settings",
        on=node.name,
        operation=DeleteCheckpoints(node.name),
        version=spec.kubernetes_version,
        planned=planned,
    )

    def order(step: Step) -> Step:
        if step.id == kubelet_service.SERVICE:
            step = dataclasses.replace(step, triggered_by=step.triggered_by | {STEP})
        elif not any(step is each for each in planned):
            return step
        return dataclasses.replace(step, requires=step.requires | {STEP})

    return (mark, *search_domains.add_step(tuple(map(order, steps)), spec, node, dropped_domains))


def with_handling(plan: Plan, handling: Handling) -> Plan:
    """Return the plan for a command that does not refuse the change."""

    def change(step: Step) -> Step:
        if not isinstance(step, MarkCheckpoints):
            return step
        planned = tuple(each for each in step.planned if each.id not in plan.skipped)
        return dataclasses.replace(step, operation=DeleteCheckpoints(step.on, handling), planned=planned)

    return dataclasses.replace(plan, steps=tuple(map(change, plan.steps)))


def with_uncordon(plan: Plan, node: str) -> Plan:
    """Return the plan with a step that ends the drain of this run, or that of an interrupted one."""
    uncordon = drain.Uncordon(
        id="node/schedulable",
        title=f"Uncordon {node} after a change of its kubelet",
        on=node,
        requires=frozenset({kubelet_service.SERVICE, "node/ready"}),
        after=frozenset(step.id for step in plan.steps if step.id.startswith("node/")),
        node=node,
        mark=CORDONED,
    )
    return dataclasses.replace(plan, steps=(*plan.steps, uncordon))
