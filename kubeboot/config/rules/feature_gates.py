"""Rules for feature gates: a component does not start with unknown gates, or locked ones that are changed."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Iterator, Mapping

from kubeboot.config import component_schema, etcd_flags
from kubeboot.config.component_schema import Schema
from kubeboot.config.problems import FieldPath, Problem, Suggestion
from kubeboot.config.spec import Argument, ClusterSpec

_NAME = re.compile(r"^[A-Za-z][A-Za-z0-9]*\Z")

Gates = Mapping[str, object]


def effective_gates(spec: ClusterSpec, own: object) -> dict[str, object]:
    """Return a component's feature gates. Its own gates override the shared ones."""
    return {**spec.feature_gates, **(own if isinstance(own, dict) else {})}


def drop_obsolete(spec: ClusterSpec, target: str) -> ClusterSpec:
    """Return the spec for another version, without the removed feature gates that are at their default.

    Such gates have no effect, and omitting them from a configuration file would not remove them.
    """
    running, new = (component_schema.for_version(version) for version in (spec.kubernetes_version, target))

    def keep(gates: Gates) -> dict[str, object]:
        return {
            name: value
            for name, value in gates.items()
            if name in new.gates or name not in running.gates or value is not running.gates[name].default
        }

    changes: dict[str, object] = {"feature_gates": keep(spec.feature_gates)}
    for name in ("api_server", "controller_manager", "scheduler"):
        component = getattr(spec, name)
        changes[name] = component.model_copy(update={"feature_gates": keep(component.feature_gates)})
    for name in ("kubelet", "kube_proxy"):
        settings = getattr(spec, name)
        if isinstance(gates := settings.get("featureGates"), dict):
            changes[name] = {**settings, "featureGates": keep(gates)}
    changed = {name: value for name, value in changes.items() if value != getattr(spec, name)}
    return spec.model_copy(update={**changed, "kubernetes_version": target})


def _gates(spec: ClusterSpec) -> Iterator[Problem]:
    schema = component_schema.for_version(spec.kubernetes_version)
    for path, gates in _sections(spec):
        for name, value in gates.items():
            yield from check_gate((*path, name), name, value, schema)
        if gates:
            yield from _check_dependencies(path, {**spec.feature_gates, **gates}, gates, schema)
    for name in spec.etcd.feature_gates:
        yield from _check_etcd_gate(("etcd", "featureGates", name), name, spec.kubernetes_version)


def _check_etcd_gate(path: FieldPath, name: str, version: str) -> Iterator[Problem]:
    if invalid := list(_check_name(path, name)):
        yield from invalid
    elif etcd_flags.lacks_gate(name, version):
        yield Problem(path, f"etcd {etcd_flags.WITHOUT_GATES} has no such setting", "remove the line")


def _sections(spec: ClusterSpec) -> Iterator[tuple[FieldPath, Gates]]:
    """Yield all sections with feature gates of Kubernetes components."""
    yield ("featureGates",), spec.feature_gates
    for section, component in spec.component_sections[:3]:
        yield (section, "featureGates"), component.feature_gates
    for section, settings in (("kubelet", spec.kubelet), ("kubeProxy", spec.kube_proxy)):
        gates = settings.get("featureGates")
        yield (section, "featureGates"), gates if isinstance(gates, dict) else {}


def check_flag(path: FieldPath, value: str, schema: Schema) -> Iterator[Problem]:
    """Check a value of `--feature-gates`: `A=true,B=false`, with or without `kube:` before a name."""
    for item in filter(None, value.split(",")):
        name, _, word = item.strip().removeprefix("kube:").partition("=")
        if word.strip().lower() not in ("true", "false", "t", "f", "1", "0"):
            yield Problem(path, f"`{item}` is neither true nor false", f"write it like {name or 'Name'}=true")
        elif ":" not in name:
            wrong = check_gate(path, name.strip(), word.strip().lower() in ("true", "t", "1"), schema)
            yield from (dataclasses.replace(p, message=f"{name}: {p.message}") for p in wrong)


def _check_name(path: FieldPath, name: str) -> Iterator[Problem]:
    if not _NAME.match(name):
        yield Problem(
            path, f"`{name}` is not a valid feature gate name", "write it like UserNamespacesSupport"
        )


def check_gate(path: FieldPath, name: str, value: object, schema: Schema) -> Iterator[Problem]:
    """Yield the problems of one feature gate."""
    if invalid := list(_check_name(path, name)):
        yield from invalid
    elif (known := schema.gates.get(name)) is None:
        yield _unknown_gate(path, name, schema)
    elif known.locked and isinstance(value, bool) and value is not known.default:
        message = f"is always {str(known.default).lower()} in {schema.minor}, and cannot be changed"
        yield Problem(path, message, "remove the line")


def _unknown_gate(path: FieldPath, name: str, schema: Schema) -> Problem:
    other = next((other for other in component_schema.other_schemas(schema) if name in other.gates), None)
    if other is None:
        fix = Suggestion(name, tuple(schema.gates), "remove the line")
        return Problem(path, f"{schema.minor} has no feature gate of this name", fix)
    message = f"{schema.minor} has no feature gate of this name; it exists in {other.minor}"
    if other.gates[name].locked:
        message += f", where it is always {str(other.gates[name].default).lower()}"
    return Problem(path, message, "remove the line", related_paths=(("kubernetesVersion",),))


def _check_dependencies(path: FieldPath, effective: Gates, own: Gates, schema: Schema) -> Iterator[Problem]:
    """The gates that an enabled gate depends on must be enabled."""
    for name, gate in schema.gates.items():
        off = [other for other in gate.needs if not schema.is_on(other, effective)]
        named = next((gate_name for gate_name in (name, *off) if gate_name in own), None)
        if off and named and schema.is_on(name, effective):
            are_off = f"{' and '.join(off)}, which {'are' if len(off) > 1 else 'is'} disabled"
            fix = f"disable {name} too, or use the defaults"
            yield Problem((*path, named), f"{name} is enabled, but requires {are_off}", fix)


def _duplicates(spec: ClusterSpec) -> Iterator[Problem]:
    """Gates are set either as `featureGates` or as a flag."""
    for section, component in spec.component_sections:
        path: FieldPath = (section, "featureGates")
        shared = spec.feature_gates if section != "etcd" else {}
        if (component.feature_gates or shared) and _has_flag(component.extra_args):
            yield Problem(
                path if component.feature_gates else ("featureGates",),
                f"{section}.extraArgs also sets `feature-gates`",
                "set the gates only in featureGates",
                related_paths=((section, "extraArgs"),),
            )


def _has_flag(arguments: Iterable[Argument]) -> bool:
    return any(argument.name == "feature-gates" for argument in arguments)


GATE_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (_gates, _duplicates)
