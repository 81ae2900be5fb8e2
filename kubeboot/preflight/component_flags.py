"""Finds flags, feature gates and settings that prevent a component from starting in another version."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.config import command_line, component_schema, etcd_flags
from kubeboot.config.component_schema import Schema
from kubeboot.config.problems import Problem, format_path
from kubeboot.config.rules import all_rules, control_plane, feature_gates
from kubeboot.config.spec import Argument, ClusterSpec
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import Correction


@dataclasses.dataclass(frozen=True)
class Change:
    """A change of all components from one Kubernetes version to another."""

    source: str
    target: str

    @property
    def schemas(self) -> tuple[Schema, Schema]:
        """The schemas of the components before and after the change."""
        return component_schema.for_version(self.source), component_schema.for_version(self.target)


@dataclasses.dataclass(frozen=True)
class Place:
    """A place where flags are set. `then` completes a hint that begins with `remove it`."""

    name: str
    then: str = " there"


def find_configuration_problems(
    spec: ClusterSpec, change: Change, correction: Correction
) -> Iterator[Finding]:
    """Yield findings for settings in the cluster's configuration that the target version rejects.

    The section `node` is skipped: it may differ between machines, so each machine's own files are checked.
    """
    before, after = (
        spec.model_copy(update={"kubernetes_version": version}) for version in (change.source, change.target)
    )
    for problem in _new(all_rules.check(before), all_rules.check(after), change):
        if problem.path[0] == "node":
            continue
        field, name = format_path(problem.path), "RemovedSetting"
        how = f"with a different value for {field}"
        if "featureGates" in problem.path[:-1] and problem.path[0] != "etcd":
            default = _default(str(problem.path[-1]), change)
            name, how = "RemovedGate", f"with {field}: {default}, which is its default"
        elif "extraArgs" in problem.path:
            name, how = "RemovedFlag", f"with corrected {format_path(problem.path[:2])} ({problem.fix})"
        how = f"without {field}" if problem.path[0] in ("pools", "hosts") else how
        yield Finding(name, f"{field}: {problem.message}", correction.hint(how))


def _default(gate: str, change: Change) -> str:
    """Return the feature gate's default, which the target version either accepts or can omit."""
    found = next(schema.gates[gate] for schema in reversed(change.schemas) if gate in schema.gates)
    return str(found.default).lower()


def find_flag_problems(
    component: str, words: Iterable[str], change: Change, place: Place
) -> Iterator[Finding]:
    """Yield findings for flags that prevent the component from starting only after the change."""
    old, new = change.schemas
    types = {**new.flags.get(component, {}), **old.flags.get(component, {})}
    for name, value in command_line.read_flags(words, types):
        argument = Argument.model_construct(name=name, value=value)
        before, after = (control_plane.check_flag((), component, argument, schema) for schema in (old, new))
        kind = "RemovedGate" if name == "feature-gates" else "RemovedFlag"
        yield from _findings(kind, component, _new(before, after, change), place)


def find_gate_problems(
    component: str, gates: Mapping[str, object], change: Change, place: Place
) -> Iterator[Finding]:
    """Yield findings for feature gates in a configuration file that the target version rejects."""
    for name, value in gates.items():
        before, after = (feature_gates.check_gate((), name, value, schema) for schema in change.schemas)
        problems = (
            dataclasses.replace(problem, message=f"{name}: {problem.message}")
            for problem in _new(before, after, change)
        )
        yield from _findings("RemovedGate", component, problems, place)


def _new(before: Iterable[Problem], after: Iterable[Problem], change: Change) -> Iterator[Problem]:
    """Return the problems that only the new version has. The current version runs despite the others."""
    old, new = change.schemas
    known = {(problem.path, problem.message.replace(old.minor, new.minor)) for problem in before}
    return (problem for problem in after if (problem.path, problem.message) not in known)


def _findings(name: str, component: str, problems: Iterable[Problem], place: Place) -> Iterator[Finding]:
    for problem in problems:
        fix = problem.fix if problem.fix in etcd_flags.NEW_NAMES.values() else "remove it"
        message = f"{component} would not start: {problem.message} ({place.name})"
        yield Finding(name, message, f"{fix}{place.then}")
