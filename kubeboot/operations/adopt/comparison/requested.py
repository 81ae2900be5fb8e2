"""The differences that the user asks for with --config or in the inventory."""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.base import yaml_text
from kubeboot.components.node.pool_markers import marker
from kubeboot.config import derived, pool_marks, security
from kubeboot.config.derived import value_at
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import ClusterSpec, Component, Patch, Taint
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.operations.adopt.comparison import documents, intended
from kubeboot.operations.adopt.comparison.component_config import without_zeros
from kubeboot.operations.adopt.comparison.differences import (
    Condition,
    Difference,
    Path,
    Rule,
    always,
    field_name,
)
from kubeboot.plans import up

REASON = "your configuration or inventory sets it"
_PATCHED = {user_patches.KUBELET: intended.KUBELET_CONFIG, user_patches.COREDNS: intended.COREDNS}


def for_machine(run: FleetRun, task: Task) -> tuple[Rule, ...]:
    """Return the rules for one machine. A machine adopted later gets the same settings as a new machine."""
    facts, spec = staged_run.require_cluster(run).facts, run.given_spec
    if facts.adoption and facts.adoption.started_at:
        spec = spec.model_copy(update={"node": run.factory.spec.node, "profile": facts.spec.profile})
    spec, node = up.machine_spec(spec, task.machine.entry), task.node
    if node is None:
        return rules(spec)
    labels, taints = pool_marks.labels(node.marks.given), pool_marks.taints(node.marks.given)
    own = {
        "labels": {**spec.node.labels, **labels, **dict.fromkeys(map(marker, node.marks.vouched), "")},
        "taints": (
            *(spec.node.taints or ()),
            *(Taint.model_construct(key=k, value=v, effect=e) for k, v, e in taints),
        ),
    }
    kubelet = derived.kubelet_over(spec.kubelet, node.pools.kubelet)
    return rules(spec.model_copy(update={"kubelet": kubelet, "node": spec.node.model_copy(update=own)}))


def rules(spec: ClusterSpec) -> tuple[Rule, ...]:
    """Return the rules for a configuration that contains only what the user has specified."""
    kubelet = derived.kubelet_config(spec, security.kubelet_fields(spec))
    dns, has_mtu = spec.dns.model_fields_set, spec.networking.mtu is not None
    fields: Mapping[str, Iterable[str]] = {
        "static pod kube-apiserver": _component_fields(derived.api_server(spec)),
        "static pod kube-controller-manager": _component_fields(derived.controller_manager(spec)),
        "static pod kube-scheduler": _component_fields(derived.scheduler(spec)),
        intended.ETCD: _component_fields(derived.etcd(spec)),
        intended.KUBELET_CONFIG: ["protectKernelDefaults"] if security.is_on(spec) else [],
        intended.KUBELET_FLAGS: (
            *(f"--{each.name}" for each in spec.node.kubelet_extra_args),
            *(f"--node-labels.{name}" for name in spec.node.labels),
        ),
        intended.NODE: (
            *(f"labels.{name}" for name in spec.node.labels),
            *(["taints"] if spec.single else []),
            *(["labels.*/exclude-from-external-load-balancers"] if spec.single else []),
            *(["addresses.primary"] if spec.node.advertise_address else []),
        ),
        intended.PROXY_CONFIG: _leaves(derived.kube_proxy_config(spec, {}), ("config.conf",)),
        intended.COREDNS: dns & {"replicas"},
        "ConfigMap kube-system/coredns": ["Corefile"] if dns - {"replicas"} else [],
        f"{intended.FLANNEL}|{intended.FLANNEL_CONFIG}": ["*MTU"] if has_mtu else [],
    }
    return (
        Rule(REASON, intended.KUBELET_CONFIG, {"*": functools.partial(_gets_value_from, kubelet)}),
        # kubespray's inventories only add taints, so one that they lack was not meant to be removed.
        Rule(
            REASON,
            intended.NODE,
            {"taints": lambda taint: bool(spec.node.taints) and taint.after is not None},
        ),
        *(Rule(REASON, subject, dict.fromkeys(names, always)) for subject, names in fields.items()),
        *(
            Rule(
                REASON,
                _PATCHED.get(patch.target, f"static pod {patch.target}"),
                dict(_patch_fields(patch)),
                is_patch=True,
            )
            for patch in spec.patches.inline
        ),
    )


def _gets_value_from(settings: Mapping[str, object], difference: Difference) -> bool:
    """Return whether the settings cause the difference, even by dropping a default (`evictionHard`)."""
    wanted = value_at(without_zeros(settings), difference.path)
    return difference.path[0] in settings and difference.after == wanted


def _component_fields(component: Component) -> Iterator[str]:
    yield from (f"*.--{each.name}" for each in component.extra_args)
    yield from (f"*.env.{each.name}" for each in component.extra_envs)
    for each in component.extra_volumes:
        yield from (f"volumes.{each.name}", f"*.volumeMounts.{each.mount_path.rstrip('/')}")


def _patch_fields(patch: Patch) -> Iterator[tuple[str, Condition]]:
    for change in yaml_text.load_all(patch.patch):
        if isinstance(change, Mapping):
            yield from ((name, always) for name in _leaves(documents.normalize(change)))
            continue
        for operation in change:
            parts = [part.replace("~1", "/").replace("~0", "~") for part in operation["path"].split("/")[1:]]
            name = field_name(tuple(re.sub(r"^(\d+|-)$", "*", part) for part in parts))
            yield name.removesuffix(".*"), _is_extended if parts[-1:] == ["-"] else always


def _is_extended(difference: Difference) -> bool:
    old, new = difference.before, difference.after
    return old is None or (isinstance(old, list) and isinstance(new, list) and new[: len(old)] == old)


def _leaves(document: Mapping[str, object], path: Path = ()) -> Iterator[str]:
    """Yield the names of the fields that a document sets or removes."""
    for name, value in document.items():
        if isinstance(value, Mapping) and "$patch" not in value:
            yield from _leaves(value, (*path, name))
        else:
            yield field_name((*path, name))
