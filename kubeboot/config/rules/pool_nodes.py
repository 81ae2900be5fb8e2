"""Rules for the labels, taints and kubelet settings of pools and hosts."""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config import derived, pools
from kubeboot.config.node import NODE_ROLES, ROLES
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.rules import feature_gates, kubelet_and_proxy, node, ports
from kubeboot.config.spec import ClusterSpec, Placement

_CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
_RESERVED_LABELS = re.compile(
    rf"{re.escape(_CONTROL_PLANE)}|kubernetes\.io/(hostname|os|arch)"
    r"|kubeboot\.(io|node-restriction\.kubernetes\.io)/.*"
)
_EQUAL = (
    "clusterDNS",
    "serverTLSBootstrap",
    "tlsCertFile",
    "tlsPrivateKeyFile",
    f"featureGates.{derived.ASKS_FOR_CERTIFICATE}",
    f"featureGates.{derived.READS_NEW_CERTIFICATE}",
)
"""The cluster's DNS, and the API server's verification of kubelets, follow from these kubelet settings."""


def _labels_and_taints(spec: ClusterSpec) -> Iterator[Problem]:
    for name, pool in spec.pools.items():
        at = ("pools", name)
        yield from node.check_labels(at, pool.labels)
        yield from node.check_taints(at, pool.taints)
        for key in filter(_RESERVED_LABELS.fullmatch, pool.labels):
            yield Problem((*at, "labels", key), f"kubeboot or the kubelet sets `{key}`", "remove the line")
        for number, taint in enumerate(pool.taints):
            if taint.key == _CONTROL_PLANE:
                message = "control planes have this taint already, and no pool can change it"
                yield Problem((*at, "taints", number, "key"), message, "use `single` or a host's `taints`")


def _kubelets(spec: ClusterSpec) -> Iterator[Problem]:
    """Check each section by itself, and then what they add up to on each machine."""
    sections: dict[FieldPath, Mapping[str, Any]] = {
        **{("pools", name): pool.kubelet for name, pool in spec.pools.items() if pool.kubelet},
        **{("hosts", number): host.kubelet for number, host in enumerate(spec.hosts) if host.kubelet},
    }
    if not sections:
        return
    invalid = [problem for at, given in sections.items() for problem in _check_alone(spec, at, given)]
    yield from invalid
    broken, found = {problem.path[:2] for problem in invalid}, dict[object, Problem]()
    for layers in dict.fromkeys(tuple(filter(sections.__contains__, each)) for each in _machines(spec)):
        if not layers or not broken.isdisjoint(layers):
            continue
        own = functools.reduce(derived.deep_merge, (sections[at] for at in layers))
        for problem in check_sum(spec, own):
            field = [str(name) for name in problem.path[1:] if isinstance(name, str)]
            setters = [at for at in layers if derived.value_at(sections[at], field) is not None]
            path = (*setters[-1], *problem.path) if setters else (*layers[-1], "kubelet")
            message = problem.message if setters else f"{'.'.join(field)}: {problem.message}"
            found[path, message] = Problem(path, message, problem.fix, related_paths=problem.related_paths)
    yield from found.values()


def _machines(spec: ClusterSpec) -> Iterator[tuple[FieldPath, ...]]:
    """Yield the sections that apply to each host, and to a machine that joins a pool without hosts."""
    unused: set[FieldPath] = {("pools", name) for name in spec.pools}
    for number, host in enumerate(spec.hosts):
        layers = tuple(("pools", name) for name in pools.names(ROLES[host.role], host.placement))
        if ROLES[host.role] in NODE_ROLES:
            unused.difference_update(layers)
            yield (*layers, ("hosts", number))
    for name in (each for each in spec.pools if ("pools", each) in unused):
        if (role := ROLES.get(name, "worker")) in NODE_ROLES:
            yield tuple(("pools", each) for each in pools.names(role, Placement(listed=(name,))))


def _check_alone(spec: ClusterSpec, at: FieldPath, given: Mapping[str, Any]) -> Iterator[Problem]:
    equal = [field for field in _EQUAL if derived.value_at(given, field) is not None]
    for field in equal:
        fix = "set it in the cluster's section `kubelet`"
        if field == "clusterDNS" and spec.dns.managed:
            fix = "remove the line"
        yield Problem((*at, "kubelet", *field.split(".")), "must be equal on all Nodes", fix)
    for problem in kubelet_and_proxy.check_kubelet_fields(spec, given, of_one_machine=at[0] == "hosts"):
        if ".".join(map(str, problem.path[1:])) not in equal:
            yield dataclasses.replace(problem, path=(*at, *problem.path))


def check_sum(spec: ClusterSpec, own: Mapping[str, Any]) -> list[Problem]:
    """Return the problems that a machine's `own` kubelet settings add to those of the section `kubelet`."""
    rules = (*kubelet_and_proxy.KUBELET_RULES, *feature_gates.GATE_RULES, *ports.PORT_RULES)
    shared = {name: value for name, value in own.items() if name != "providerID"}
    machine = spec.model_copy(update={"kubelet": derived.kubelet_over(spec.kubelet, shared)})
    before, after = ([problem for rule in rules for problem in rule(each)] for each in (spec, machine))
    known = {(problem.path, problem.message) for problem in before}
    return [each for each in after if each.path[0] == "kubelet" and (each.path, each.message) not in known]


POOL_NODE_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (_labels_and_taints, _kubelets)
