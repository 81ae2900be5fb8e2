"""The health check of an addon: its pods are running, and an API request returns the expected field."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.optional_addons import manual_rollouts, store_login
from kubeboot.components.optional_addons.controller_move import has_substitute
from kubeboot.config.addons import HEALTH_SECONDS, Addon, Question
from kubeboot.config.manifests import WORKLOADS
from kubeboot.engine.step import View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiError, ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.records.addon_records import LABEL, ObjectKey
from kubeboot.steps import waits


@dataclasses.dataclass(frozen=True)
class AddonWorks:
    """The addon's pods are rolled out, and the response to its health check has the expected field."""

    name: str
    question: Question | None
    workloads: tuple[ObjectKey, ...] = ()
    login: ObjectKey | None = None
    """The Secret whose password the health check needs."""
    labels_pods: bool = dataclasses.field(default=True, repr=False)

    @classmethod
    def of(cls, addon: Addon, objects: Iterable[ObjectKey]) -> AddonWorks:
        """Return the condition for an addon with these objects."""
        keys = tuple(objects)
        workloads = tuple(key for key in keys if key.kind in WORKLOADS)
        about, login = addon.description, store_login.find(addon.name, keys)
        return cls(addon.name, about.question, workloads, login, labels_pods=not about.plain)

    @property
    def listing(self) -> str:
        """The command that shows the addon's pods, or else their workloads."""
        if self.labels_pods:
            return f"kubectl get pods -A -o wide -l {LABEL}={arg(self.name)}"
        return f"kubectl get daemonsets,deployments,statefulsets -A -o wide -l {LABEL}={arg(self.name)}"

    @property
    def sentence(self) -> str:
        if self.question is None:
            return f"the workloads of {self.name} to be rolled out"
        return f"{self.name} to pass its health check ({self.question.ask})"

    @property
    def deadline(self) -> float:
        return float(self.question.seconds if self.question else HEALTH_SECONDS)

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return self.problem(view.api)

    def problem(self, api: ApiView) -> str | None:
        """Return why the addon is unhealthy; None if it is healthy."""
        for key in self.workloads:
            if (problem := _rollout_problem(api, key)) and not has_substitute(api, self.name, key):
                return _pod_problem(api, self.name) or problem
        if self.question is None:
            return None
        try:
            answer = store_login.ask(api, self.question.path, self.login)
        except (ApiError, errors.Unreachable) as error:  # the API server forwards the request to the addon
            return error.message
        if _has_value(answer, self.question.expect):
            return None
        return f'the health check "{self.question.ask}" has no {self.question.expect} in its response yet'

    def explain(self, view: View) -> str:
        return (
            f"see `{self.listing}`, and the logs of these pods;"
            " if they need a manual step to become Ready, run `kubeboot addon enable` with --no-wait"
        )


def _rollout_problem(api: ApiView, key: ObjectKey) -> str | None:
    """Return why a workload is not rolled out on the Ready Nodes, judged like `kubectl rollout status`."""
    live: Object | None = api.get(*key)
    if live is None:
        return f"{key} does not exist"
    status, spec = live.get("status") or {}, live.get("spec") or {}
    if not object_status.is_observed(live):
        return f"{key}: its controller has not observed the latest change yet"
    if key.kind == "DaemonSet":
        wanted, old = status.get("desiredNumberScheduled", 0), 0
        updated, available = status.get("updatedNumberScheduled", 0), status.get("numberAvailable", 0)
    else:
        wanted, available = spec.get("replicas", 1), status.get("availableReplicas", 0)
        updated = status.get("updatedReplicas", 0) + manual_rollouts.partition(live)
        old = max(status.get("replicas", 0) - updated, 0)
    if manual_rollouts.is_paused(live):  # a Deployment that is created paused gets no pods
        wanted = min(wanted, status.get("replicas", 0))
    if manual_rollouts.is_paused(live) or manual_rollouts.is_on_delete(live):  # no rollout will start
        updated, old = available, 0
    current = min(updated, available)
    if key.kind == "DaemonSet" and current < wanted:
        wanted -= waits.count_silent_nodes(api)
    if current < wanted:
        return f"{key}: {current} of {wanted} pods are available"
    return f"{key}: {old} old pods are still running" if old else None


def _pod_problem(api: ApiView, name: str) -> str | None:
    """Return why a pod of the addon does not start, if its status reports a reason."""
    for pod in api.list("v1", "Pod", labels=f"{LABEL}={name}"):
        status = pod.get("status") or {}
        containers = (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ()))
        messages = [
            *map(_container_problem, containers),
            *(c.get("message") for c in status.get("conditions") or () if c.get("reason") == "Unschedulable"),
        ]
        if message := next(filter(None, messages), None):
            return f"pod {pod['metadata']['name']}: {message}"
    return None


def _container_problem(status: Mapping[str, Any]) -> str:
    """Return why a container is not running. Its termination message says more than a back-off."""
    state = status.get("state") or {}
    waiting = state.get("waiting", {})
    latest = (status.get("lastState") or {}) if waiting.get("reason") == "CrashLoopBackOff" else state
    ended = latest.get("terminated", {})
    lines = ended.get("message", "").strip().splitlines() if ended.get("exitCode") else []
    return str(lines[-1] if lines else waiting.get("message", ""))


def _has_value(answer: Mapping[str, Any], expect: str) -> bool:
    """Return whether the value at the dotted path `expect` exists and is not empty."""
    value: Any = answer
    for name in filter(None, expect.split(".")):
        if isinstance(value, list) and name.isdigit():
            value = value[int(name)] if int(name) < len(value) else None
        else:
            value = value.get(name) if isinstance(value, Mapping) else None
    return bool(value)
