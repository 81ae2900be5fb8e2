"""Replaces the pods that a rolling update does not reach while machines are down.

A DaemonSet replaces the pods on unreachable Nodes first, and each of them counts as unavailable. Once they
reach maxUnavailable, it does not update any other Node until the machines are back.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterator

from kubeboot.base import waiting
from kubeboot.base.quoting import arg
from kubeboot.engine.step import Check, Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.selectors import label_selector
from kubeboot.steps import waits
from kubeboot.steps.objects import ApiStep


@dataclasses.dataclass(frozen=True)
class _Pod:
    """The facts about a DaemonSet's pod that are needed to replace it."""

    name: str
    uid: str
    node: str
    is_current: bool
    is_ready: bool


class ReplaceHeldPods(ApiStep):
    """Updates these DaemonSets' pods on Ready Nodes to the current template while other machines are down.

    The pods are replaced one at a time, so that a broken template affects only the first Node.
    """

    daemon_sets: frozenset[tuple[str, str]]
    """Namespace and name of each."""
    within: float = 240.0
    """Seconds for a new pod to be Ready."""

    def _check(self, view: View) -> Check:
        names = [f"{namespace}/{pod.name}" for namespace, _, pod in self._held(view.api)]
        if not names:
            return Ok()
        return Drift(f"replace {shortened(names)}, because machines that are down block the update", "change")

    def apply(self, target: Target, values: Values) -> None:
        for namespace, name, pod in tuple(self._held(target.api)):
            self._await_controller(target.api, namespace, name)
            target.api.delete("v1", "Pod", pod.name, namespace, uid=pod.uid)
            self._await_successor(target.api, namespace, name, pod.node)

    def _held(self, api: ApiView) -> Iterator[tuple[str, str, _Pod]]:
        nodes = dict(api.list("v1", "Node", keep=_name_and_readiness))
        silent = sum(not is_ready for is_ready in nodes.values())
        for namespace, name in sorted(self.daemon_sets) if silent else ():
            daemon_set = api.get("apps/v1", "DaemonSet", name, namespace)
            if daemon_set is None or not _is_held_up(daemon_set, silent):
                continue
            for pod in _pods(api, daemon_set):
                if nodes.get(pod.node) and not pod.is_current:
                    yield namespace, name, pod

    def _await_controller(self, api: ApiView, namespace: str, name: str) -> None:
        """After an API outage, the controller's cache lags, and it would recreate the outdated pod."""
        what = f"the controller to observe the change of {namespace}/{name}"
        hint = "run `kubectl -n kube-system logs -l component=kube-controller-manager` to see why"
        self._await(api, (name, namespace), object_status.is_observed, what, hint)

    def _await_successor(self, api: ApiView, namespace: str, name: str, node: str) -> None:
        def has_successor(daemon_set: Object) -> bool:
            return any(pod.node == node and pod.is_current and pod.is_ready for pod in _pods(api, daemon_set))

        what = f"the new pod of {namespace}/{name} on {node} to be Ready"
        hint = f"run `kubectl -n {arg(namespace)} describe pods` to see why"
        self._await(api, (name, namespace), has_successor, what, hint)

    def _await(
        self, api: ApiView, key: tuple[str, str], condition: Callable[[Object], bool], what: str, hint: str
    ) -> None:
        def probe() -> waiting.NotYet | None:
            daemon_set = api.get("apps/v1", "DaemonSet", *key)
            return None if daemon_set and condition(daemon_set) else waiting.NotYet("it has not happened")

        waiting.until(probe, what, self.within, hint=hint, interval=1.0, report=waiting.silently)


def _name_and_readiness(node: Object) -> tuple[str, bool]:
    return node["metadata"]["name"], object_status.is_ready(node)


def _is_held_up(daemon_set: Object, silent: int) -> bool:
    """Return whether this many unreachable Nodes use up the rolling update's maxSurge or maxUnavailable."""
    strategy = daemon_set["spec"].get("updateStrategy") or {}
    if strategy.get("type") == "OnDelete":
        return False
    rolling = strategy.get("rollingUpdate") or {}
    limit = str(rolling.get("maxSurge") or rolling.get("maxUnavailable", 1))
    wanted = daemon_set.get("status", {}).get("desiredNumberScheduled", 0)
    share = int(limit.rstrip("%"))
    return silent >= max(1, math.ceil(wanted * share / 100) if limit.endswith("%") else share)


def _pods(api: ApiView, daemon_set: Object) -> list[_Pod]:
    """Return the DaemonSet's pods that are not terminating."""

    def keep(pod: Object) -> _Pod | None:
        meta = pod["metadata"]
        if "deletionTimestamp" in meta:
            return None
        is_current = waits.has_template_of(pod, daemon_set)
        node = pod.get("spec", {}).get("nodeName", "")
        return _Pod(meta["name"], meta.get("uid", ""), node, is_current, object_status.is_ready(pod))

    found = api.list("v1", "Pod", daemon_set["metadata"]["namespace"], label_selector(daemon_set), keep=keep)
    return [pod for pod in found if pod is not None]
