"""A plan: its steps, and the order in which they can run."""

from __future__ import annotations

import dataclasses
import functools
import graphlib
from collections.abc import Callable, Iterable, Mapping

from kubeboot.base import errors
from kubeboot.config.phases import KUBEADM_STEPS
from kubeboot.config.problems import did_you_mean
from kubeboot.engine.step import CLUSTER, Step, StepRef

StepKey = tuple[str, str]
"""A step in the graph: its host and its id."""


@dataclasses.dataclass(frozen=True)
class Plan:
    """The steps of one command."""

    command: str
    title: str
    steps: tuple[Step, ...]
    roles: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The role of each host."""
    skipped: frozenset[str] = frozenset()
    """The ids of steps that the user has excluded."""
    adopted: frozenset[str] = frozenset()
    """The directories and units of another installer's cluster that this plan adopts."""

    @functools.cached_property
    def _index(self) -> _StepIndex:
        return _StepIndex(self)

    @functools.cached_property
    def _requirements(self) -> dict[StepKey, frozenset[StepKey]]:
        return _find_requirements(self, self._index)

    @functools.cached_property
    def _predecessors(self) -> dict[StepKey, frozenset[StepKey]]:
        required, index = self._requirements, self._index
        return {
            step_key(step): required[step_key(step)] | index.find_all(step, step.after) for step in self.steps
        }

    @functools.cached_property
    def _remaining(self) -> dict[StepKey, float]:
        return _find_remaining(self, self._predecessors)

    def without(self, phases: Iterable[str], *, strict: bool = False) -> Plan:
        """Return the plan without some steps, specified by their id or by its part before the slash.

        With `strict`, an unknown name raises UsageProblem. In a fleet, it may be a step of another machine.
        """
        names = frozenset(phases)
        excluded = {step.id for step in self.steps if step.id in names or step.id.split("/")[0] in names}
        if strict:
            self._raise_for_unknown(sorted(names - excluded - KUBEADM_STEPS))
        steps = tuple(step for step in self.steps if step.id not in excluded)
        return dataclasses.replace(self, steps=steps, skipped=self.skipped | excluded)

    def only(self, is_wanted: Callable[[Step], bool]) -> Plan:
        """Return the plan with only the wanted steps and the steps that produce the values they use."""
        kept = {step_key(step): step for step in self.steps if is_wanted(step)}
        while True:
            used = {key for step in kept.values() for key in step.consumes}
            added = [step for step in self.steps if step.produces & used and step_key(step) not in kept]
            if not added:
                break
            kept |= {step_key(step): step for step in added}
        steps = tuple(step for step in self.steps if step_key(step) in kept)
        dropped = {step.id for step in self.steps} - {step.id for step in steps}
        return dataclasses.replace(self, steps=steps, skipped=self.skipped | dropped)

    def _raise_for_unknown(self, names: Iterable[str]) -> None:
        """Raise for a name like `etcd/manifst`, if this plan has steps of that group."""
        for name in names:
            group, slash, _ = name.partition("/")
            known = [step.id for step in self.steps if step.id.startswith(f"{group}/")]
            if slash and known:
                hint = did_you_mean(name, known) or f"known: {', '.join(known)}"
                raise errors.UsageProblem(f"there is no step `{name}` to skip", hint=hint)


def step_key(step: Step) -> StepKey:
    return (step.on, step.id)


def require_known_hosts(plan: Plan, hosts: Iterable[str]) -> None:
    """Raise ValueError if a step is on none of these hosts, so that the run cannot fail halfway for it."""
    known = sorted(hosts)
    if strays := {step.on: step.id for step in plan.steps if step.on not in known}:
        steps = ", ".join(f"{host}:{step}" for host, step in strays.items())
        raise ValueError(f"the plan runs on {', '.join(known)}, but has steps on other machines: {steps}")


def predecessors(plan: Plan) -> Mapping[StepKey, frozenset[StepKey]]:
    """Return the steps that must finish before each step. Raise ValueError for an unknown reference."""
    return plan._predecessors


def required_steps(plan: Plan) -> Mapping[StepKey, frozenset[StepKey]]:
    """Return the steps that must succeed before each step."""
    return plan._requirements


def remaining_seconds(plan: Plan) -> Mapping[StepKey, float]:
    """Return the estimated seconds from each step's start to the end of the plan, along the longest path."""
    return plan._remaining


def _find_requirements(plan: Plan, index: _StepIndex) -> dict[StepKey, frozenset[StepKey]]:
    if len({step_key(step) for step in plan.steps}) != len(plan.steps):
        raise ValueError("two steps on the same host have the same id")
    producers: dict[str, list[StepKey]] = {}
    for step in plan.steps:
        for value in step.produces:
            producers.setdefault(value.name, []).append(step_key(step))
    return {
        step_key(step): index.find_all(step, step.requires)
        | frozenset(producer for value in step.consumes for producer in producers.get(value.name, ()))
        for step in plan.steps
    }


class _StepIndex:
    """Resolves references to steps, which are ids or id prefixes that end with a slash."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._by_name: dict[tuple[str, str], list[StepKey]] = {}
        self._hosts = tuple(dict.fromkeys(step.on for step in plan.steps))
        for step in plan.steps:
            for name in _prefixes(step.id):
                self._by_name.setdefault((step.on, name), []).append(step_key(step))

    def find_all(self, step: Step, refs: Iterable[StepRef]) -> frozenset[StepKey]:
        """Return the steps that a step refers to, excluding the step itself."""
        return frozenset(key for ref in refs for key in self._find(step, ref)) - {step_key(step)}

    def _find(self, step: Step, ref: StepRef) -> list[StepKey]:
        """Resolve a reference. Raise ValueError if it matches no step."""
        qualifier, _, qualified_name = ref.partition(":")
        hosts = self._hosts_of(qualifier) if qualified_name else None
        name = ref if hosts is None else qualified_name
        steps = self._find_unqualified(step, ref) if hosts is None else self._find_on(hosts, name)
        if not steps and not name.endswith("/") and name not in self._plan.skipped:
            raise ValueError(f"no step {ref!r} in this plan")
        return steps

    def _find_on(self, hosts: Iterable[str], name: str) -> list[StepKey]:
        return [key for host in hosts for key in self._by_name.get((host, name), ())]

    def _find_unqualified(self, step: Step, ref: StepRef) -> list[StepKey]:
        """Search the same host, then the cluster. A cluster step's references also match on all hosts."""
        steps = self._find_on((step.on,), ref) or self._find_on((CLUSTER,), ref)
        return steps or (self._find_on(self._hosts, ref) if step.on == CLUSTER else [])

    def _hosts_of(self, qualifier: str) -> frozenset[str] | None:
        """Return the hosts with this name or role, or None if there are none."""
        roles = self._plan.roles
        if qualifier == CLUSTER or qualifier in roles:
            return frozenset({qualifier})
        if qualifier in roles.values():
            return frozenset(host for host, role in roles.items() if role == qualifier)
        return None


def _prefixes(step_id: str) -> Iterable[str]:
    """`a/b/c` → `a/b/c`, `a/`, `a/b/`."""
    yield step_id
    yield from (step_id[: position + 1] for position, letter in enumerate(step_id) if letter == "/")


def _find_remaining(plan: Plan, order: Mapping[StepKey, frozenset[StepKey]]) -> dict[StepKey, float]:
    cost = {step_key(step): step.cost for step in plan.steps}
    successors: dict[StepKey, list[StepKey]] = {key: [] for key in order}
    for key, predecessors in order.items():
        for predecessor in predecessors:
            successors[predecessor].append(key)
    seconds: dict[StepKey, float] = {}
    for key in reversed(topological_order(order)):
        seconds[key] = cost[key] + max((seconds[successor] for successor in successors[key]), default=0.0)
    return seconds


def topological_order(order: Mapping[StepKey, frozenset[StepKey]]) -> list[StepKey]:
    """Return the steps in an order in which they can run sequentially."""
    return list(graphlib.TopologicalSorter(order).static_order())
