"""Selects the steps that bring back the API of an existing cluster.

No guard can be checked without the API, and an upgrade or a rotation may be unfinished. A revival therefore
leaves alone every file that is as kubeboot wrote it, and the ordinary update that follows does the rest.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator

from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.control_plane.control_plane_pods import API_SERVER, CONFIG_STEPS, READY
from kubeboot.components.credentials.certificates import EnsureCertificate
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.kubelet import kubeconfig
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan, required_steps, step_key, topological_order
from kubeboot.engine.step import Step, Target
from kubeboot.engine.values import Values
from kubeboot.plans.step_order import KUBELET
from kubeboot.steps import restarts, units, waits

API_SERVER_FILES = frozenset({API_SERVER, *CONFIG_STEPS})
KUBELET_FILES = frozenset(
    {"kubeconfig/kubelet", "kubelet/config", "kubelet/node-config", "kubelet/flags", "kubelet/inputs"}
)
"""The steps for the files that hold a component's settings."""
_ALWAYS = ("pki/", "runtime/service", KUBELET, "kubelet/client-certificate", "etcd/data-dir", READY)
_FOR_A_START = (
    "artifacts/", "images/pause", "images/etcd", "images/kube-apiserver", "kernel/module-", "kernel/sysctl-",
    "etcd/data-marker", "control-plane/audit-log", "trees/in-use",
)  # fmt: skip
_RESUME = "control-plane/resumed"


@dataclasses.dataclass(frozen=True)
class Damage:
    """What is wrong with a control plane or an etcd machine."""

    steps: frozenset[str]
    """The steps whose files or certificates must be written again."""
    is_stopped: bool
    """Whether its API server or its etcd member does not run."""
    is_paused: bool
    """Whether an interrupted run has set the API server's manifest aside."""


def with_stored_settings(requested: ClusterSpec) -> ClusterSpec:
    """Return a request that changes no setting, and only says where the artifacts come from."""
    return _restricted(requested, requested.model_fields_set & {"artifacts"})


def without_staged_settings(requested: ClusterSpec) -> ClusterSpec:
    """Return the request without the settings that only the cluster's records can allow or refuse."""
    spec = _restricted(requested, requested.model_fields_set - {"kubernetes_version", "networking"})
    return spec.removing(tuple(path for path in requested.removed if path[0] != "networking"))


def _restricted(requested: ClusterSpec, fields: set[str]) -> ClusterSpec:
    values = {name: value for name, value in requested if name in (*fields, "node", "hooks")}
    return ClusterSpec.model_construct(_fields_set=fields, **values)


def files(whole: Plan) -> dict[str, str]:
    """Return the files on which the API server and etcd depend, by the step that writes each."""
    paths = {}
    for step in whole.steps:
        if isinstance(step, stacked_etcd.EnsureEtcd):
            paths[step.id] = step.pod.path
        elif step.id == "kubeconfig/kubelet":
            paths[step.id] = kubeconfig.PATH
        elif step.id in API_SERVER_FILES or step.id.startswith(("runtime/", "kubelet/")):
            paths[step.id] = step.exact_file() or ""
    return {step: path for step, path in paths.items() if path and not _is_for_pods(step)}


def _is_for_pods(step: str) -> bool:
    return step.startswith(("runtime/cni-", "kubelet/kubectl"))


def plan(whole: Plan, damage: Damage, *, waits_for_api: bool, rolls_back: bool = False) -> Plan:
    """Select from the plan that sets up a machine. `rolls_back`: its files return if the API stays down."""
    prefixes = (*_ALWAYS, *(_FOR_A_START if damage.is_stopped else ()))

    def is_needed(step: Step) -> bool:
        if isinstance(step, EnsureCertificate) or step.exact_file():
            return step.id in damage.steps
        return step.id in damage.steps or step.id.startswith(prefixes)

    kept = whole.only(is_needed).without(() if waits_for_api else (READY,))
    steps = _with_indirect_requirements(kept.steps, whole)
    return dataclasses.replace(kept, steps=tuple(_adapted(steps, damage, rolls_back=rolls_back)))


def _with_indirect_requirements(steps: Iterable[Step], whole: Plan) -> Iterator[Step]:
    """Keep the order that the steps had through those which are left out."""
    required = dict(required_steps(whole))
    for key in topological_order(required):
        required[key] = required[key].union(*(required[each] for each in required[key]))
    for step in steps:
        yield dataclasses.replace(step, requires=frozenset(name for _, name in required[step_key(step)]))


def _adapted(steps: Iterable[Step], damage: Damage, *, rolls_back: bool) -> Iterator[Step]:
    """A unit's wanted inputs may be those of an unfinished change, and no operation can be assessed."""
    resumed = frozenset({_RESUME} if damage.is_paused else ())
    for step in steps:
        if isinstance(step, units.EnsureUnit) and not (
            step.id == KUBELET and "kubelet/inputs" in damage.steps
        ):
            yield _Start(
                id=step.id,
                title=step.title,
                on=step.on,
                requires=step.requires,
                unit=step.unit,
                settle=restarts.UnitRuns(step.unit),
            )
        elif isinstance(step, waits.Await):
            condition = dataclasses.replace(step.condition, was_stopped=True)  # type: ignore[type-var]
            yield dataclasses.replace(
                step, requires=step.requires | resumed, condition=condition, rollback_on_failure=rolls_back
            )
        else:
            yield dataclasses.replace(step, operation=None)
        if step.id == KUBELET and resumed:
            title, after = "Start the API server again", frozenset({KUBELET})
            yield api_server_pause.ResumeApiServer(id=_RESUME, title=title, on=step.on, requires=after)


@dataclasses.dataclass(frozen=True, kw_only=True)
class _Start(units.EnsureRunning):
    """Starts a unit whose files may just have been restored."""

    def apply(self, target: Target, values: Values) -> None:
        target.host.daemon_reload()
        target.host.restart(self.unit)
