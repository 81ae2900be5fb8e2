"""Kubernetes' default roles and bindings, which an API server creates only when it starts."""

from __future__ import annotations

import dataclasses
import functools
import signal
from collections.abc import Mapping, Sequence
from typing import ClassVar

from kubeboot.base import timeouts, unknown, waiting
from kubeboot.components.control_plane import static_pod
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import ApiView, Object, if_permitted
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import objects, pod_logs, restarts

STEP = "control-plane/default-rbac"
LABEL = "kubernetes.io/bootstrapping"
_API_SERVER = "kube-apiserver"
_START_SECONDS = 60.0
"""A younger API server is not expected to be ready, and has just created the defaults."""

_CONTROLLERS = (
    "attachdetach-controller", "certificate-controller", "clusterrole-aggregation-controller",
    "cronjob-controller", "daemon-set-controller", "deployment-controller", "disruption-controller",
    "endpoint-controller", "endpointslice-controller", "endpointslicemirroring-controller",
    "ephemeral-volume-controller", "expand-controller", "generic-garbage-collector",
    "horizontal-pod-autoscaler", "job-controller", "namespace-controller", "node-controller",
    "persistent-volume-binder", "pod-garbage-collector", "pv-protection-controller",
    "pvc-protection-controller", "replicaset-controller", "replication-controller",
    "resourcequota-controller", "root-ca-cert-publisher", "service-account-controller",
    "statefulset-controller", "ttl-after-finished-controller", "ttl-controller",
)  # fmt: skip
_BOUND_CLUSTER_ROLES = (
    "cluster-admin", "system:basic-user", "system:discovery", "system:kube-controller-manager",
    "system:kube-scheduler", "system:node-proxier", "system:public-info-viewer", "system:volume-scheduler",
    *(f"system:controller:{name}" for name in _CONTROLLERS),
)  # fmt: skip
_OTHER_CLUSTER_ROLES = (
    "admin", "edit", "view", "system:aggregate-to-admin", "system:aggregate-to-edit",
    "system:aggregate-to-view", "system:auth-delegator", "system:kubelet-api-admin",
    "system:node-bootstrapper", "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
    "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
)  # fmt: skip
_BOUND_ROLES = (
    "kube-public/system:controller:bootstrap-signer",
    "kube-system/system:controller:bootstrap-signer",
    "kube-system/system:controller:token-cleaner",
    "kube-system/system::leader-locking-kube-controller-manager",
    "kube-system/system::leader-locking-kube-scheduler",
)
DEFAULTS: Mapping[str, tuple[str, ...]] = {
    "ClusterRole": (*_BOUND_CLUSTER_ROLES, *_OTHER_CLUSTER_ROLES),
    "ClusterRoleBinding": _BOUND_CLUSTER_ROLES,
    "Role": (*_BOUND_ROLES, "kube-system/extension-apiserver-authentication-reader"),
    "RoleBinding": (*_BOUND_ROLES, "kube-system/system::extension-apiserver-authentication-reader"),
}
"""The defaults that a cluster depends on, by kind. None of them depends on a feature gate."""


def find_missing(api: ApiView) -> tuple[str, ...]:
    """Return the deleted defaults. A cluster that has none at all does not use the RBAC authorizer."""

    def names_of(kind: str) -> Sequence[str]:
        return api.list(rbac.API_VERSION, kind, labels=LABEL, keep=_full_name)

    lists = (functools.partial(names_of, kind) for kind in DEFAULTS)
    labelled = dict(zip(DEFAULTS, batch_reads.read_together(lists), strict=True))
    if not any(labelled.values()):
        return ()
    return tuple(
        f"{kind} {name}"
        for kind, names in DEFAULTS.items()
        for name in names
        if name not in labelled[kind] and not _exists(api, kind, name)
    )


def _full_name(obj: Object) -> str:
    return "/".join(filter(None, (obj["metadata"].get("namespace"), obj["metadata"]["name"])))


def _exists(api: ApiView, kind: str, full_name: str) -> bool:
    """An administrator may have replaced a default with an object that lacks the label."""
    namespace, _, name = full_name.rpartition("/")
    return api.get(rbac.API_VERSION, kind, name, namespace or None) is not None


def _missing_if_ready(view: View) -> tuple[str, ...]:
    """Return the missing defaults, unless the API server is still starting and about to create them."""
    pids = _api_server_pids(view)
    if not pids:
        return ()
    with waiting.probing():
        is_ready = view.api.readiness_problem() is None
    if not is_ready and (_is_starting(view, pids[0]) or view.api.readiness_problem()):
        return ()
    missing = objects.unless_down(view.api, lambda: if_permitted(lambda: find_missing(view.api)))
    return () if isinstance(missing, unknown.Unknown) else missing


def _is_starting(view: View, pid: int) -> bool:
    start = restarts.process_start_time(view.host, pid)
    return start is not None and restarts.now(view.host) - start < timeouts.extended(_START_SECONDS)


class RestoreDefaults(Step):
    """Restarts this machine's API server if a default is missing. Later steps wait until it is ready."""

    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        missing = _missing_if_ready(view)
        if not missing:
            return Ok()
        return Drift(f"restart the API server so that it recreates {shortened(missing)}", "change")

    def apply(self, target: Target, values: Values) -> None:
        for pid in _api_server_pids(target.view):
            target.host.kill(pid, signal.SIGTERM)


def _api_server_pids(view: View) -> tuple[int, ...]:
    """Pods may run the API servers of other clusters, which advertise other addresses."""
    command = static_pod.read_container(view.host.read(restarts.API_SERVER)).get("command", ())
    address = {word for word in map(str, command) if word.startswith("--advertise-address=")}
    servers = (process for process in view.host.processes() if process.name == _API_SERVER)
    return tuple(process.pid for process in servers if address <= set(process.cmdline))


@dataclasses.dataclass(frozen=True)
class Restarting:
    """The API server that lacks a default no longer reports that it is ready."""

    node: str
    deadline: float = 60.0
    sentence: str = "the API server to restart"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        missing = _missing_if_ready(view)
        return f"the cluster is still missing {shortened(missing)}" if missing else None

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, (_API_SERVER,))


def step(node: str, requires: frozenset[StepRef]) -> Step:
    """Return the step for one control plane."""
    return RestoreDefaults(
        id=STEP,
        title="Check Kubernetes' default RBAC objects",
        on=node,
        requires=requires,
        impact=Impact.API_GAP,
        settle=Restarting(node),
    )
