"""A machine's Node: registered by its kubelet, with its labels and taints, and Ready."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import unknown, waiting
from kubeboot.components.kubelet import config
from kubeboot.components.network import (
    coredns_resolver,
    pod_network,
    providers,
)
from kubeboot.components.node import pool_markers
from kubeboot.components.optional_addons import controllers, volume_directories
from kubeboot.config import pool_marks
from kubeboot.config.node import NodeSettings
from kubeboot.config.pool_marks import PoolMarks, Taint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Impact, Later, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import removed_nodes
from kubeboot.kube.clients.api import (
    Api,
    ApiAccessDenied,
    ApiError,
    ApiUnavailable,
    NoApiServer,
    Object,
)
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.steps import objects, restarts, waits

NO_EXTERNAL_BALANCER = "node.kubernetes.io/exclude-from-external-load-balancers"


class MarkNode(objects.ApiStep):
    """A Node has these labels and taints. Other taints are kept, except an unwanted control plane taint.

    `keeps_taints`: once the Node has its labels, all taints stay as they are. `former_taints` are from an
    earlier configuration, and are removed. `unwanted_labels` are removed. `initial_labels` are set only while
    the Node becomes a control plane, so that an administrator can remove them later. `doubtful_taints` stay,
    with a warning. `pools` override these labels and taints.
    """

    node: str
    labels: tuple[tuple[str, str], ...]
    taints: tuple[Taint, ...]
    keeps_taints: bool = False
    former_taints: tuple[Taint, ...] = ()
    unwanted_labels: tuple[str, ...] = ()
    initial_labels: tuple[tuple[str, str], ...] = ()
    doubtful_taints: tuple[Taint, ...] = ()
    pools: PoolMarks | None = dataclasses.field(default=None, hash=False)

    def _check(self, view: View) -> Check:
        node = view.api.get("v1", "Node", self.node)
        if node is None:
            return Later(f"the Node {self.node}")
        missing, warning = ", ".join(self._with_pools(node)._missing(node)), ""
        if self.pools and (kept := ", ".join(sorted(self.pools.doubtful))):
            warning = f"the Node keeps {kept}, because only its own files say that a pool set it"
        if kept := ", ".join(_format_taint(each) for each in _taints(node) if each in self.doubtful_taints):
            warning = f"the Node keeps the taint {kept}, because only its own files say that kubeboot set it"
        added = {*pool_marks.taints(self.pools.given if self.pools else {})}.difference(_taints(node))
        impact = Impact.DRAIN if any(effect == "NoExecute" for _, _, effect in added) else None
        drift = Drift(f"Node {self.node}: {missing}", "change", warning=warning, impact=impact)
        return drift if missing else Ok(warning)

    def apply(self, target: Target, values: Values) -> None:
        """Retry on conflicts, because the taints are a single list that controllers also change."""
        objects.repeat_on_conflict(lambda: self._mark(target.api))

    def _mark(self, api: Api) -> None:
        node = api.get("v1", "Node", self.node)
        if node is None:
            raise ApiError(f"Node {self.node} does not exist", status=404)
        api.patch_merge("v1", "Node", self.node, self.patch(node))

    def _with_pools(self, node: Object) -> MarkNode:
        """Return the step that also sets the marks of the Node's pools, and undoes their former ones."""
        if (pools := self.pools) is None:
            return self
        present = pool_marks.join(node["metadata"].get("labels") or {}, _taints(node))
        former = (pools.former | pool_markers.recorded(present)) - pools.given.keys()
        marks = {**{name: each for name, each in pools.underlying.items() if name in former}, **pools.given}
        own = pool_marks.join({}, self._wanted_taints(node))
        kept = {name: value for name, value in own.items() if name not in former}
        gone = {name: value for name, value in present.items() if name in former}
        markers = {pool_markers.marker(name): pool_markers.GIVEN for name in sorted(pools.vouched)}
        old_markers = (name for name in present if name.startswith(pool_markers.PREFIX))
        return dataclasses.replace(
            self,
            labels=tuple({**dict(self.labels), **pool_marks.labels(marks), **markers}.items()),
            unwanted_labels=tuple(
                dict.fromkeys((*self.unwanted_labels, *pool_marks.labels(gone), *old_markers))
            ),
            taints=pool_marks.taints({**kept, **marks}),
            former_taints=(*self.former_taints, *pool_marks.taints(gone)),
            keeps_taints=False,
            pools=None,
        )

    def _wanted_taints(self, node: Object) -> tuple[Taint, ...]:
        labels = node["metadata"].get("labels") or {}
        marked = all(name in labels for name, _ in self.labels)
        return _taints(node) if self.keeps_taints and marked else self.taints

    def _missing(self, node: Object) -> tuple[str, ...]:
        labels, current = node["metadata"].get("labels") or {}, set(_taints(node))
        wanted_taints = self._wanted_taints(node)
        expected = set(wanted_taints)
        return (
            *(f"label {name}={value}" for name, value in self.labels if labels.get(name) != value),
            *(f"no label {name}" for name in self._unwanted() if name in labels),
            *(f"taint {_format_taint(taint)}" for taint in wanted_taints if taint not in current),
            *(f"no taint {_format_taint(t)}" for t in sorted(current - expected) if self._is_ours(t)),
        )

    def _unwanted(self) -> tuple[str, ...]:
        labels = dict(self.labels)
        return tuple(name for name in self.unwanted_labels if name not in labels)

    def _is_ours(self, taint: Taint) -> bool:
        """Return whether kubeboot has set this taint."""
        return taint[0] == CONTROL_PLANE_LABEL or taint in self.former_taints

    def patch(self, node: Object) -> dict[str, Any]:
        """Return the merge patch that gives the Node its labels and taints."""
        if self.pools is not None:
            return self._with_pools(node).patch(node)
        taints = self._wanted_taints(node)
        replaced = {(key, effect) for key, _, effect in taints}
        others = [
            entry
            for entry in _taint_entries(node)
            if not self._is_ours(_taint(entry)) and (entry["key"], entry["effect"]) not in replaced
        ]
        own_taints = [_encode_taint(*taint) for taint in taints]
        version = node["metadata"]["resourceVersion"]
        initial = () if CONTROL_PLANE_LABEL in (node["metadata"].get("labels") or {}) else self.initial_labels
        labels = {**dict(initial), **dict.fromkeys(self._unwanted()), **dict(self.labels)}
        return {
            "metadata": {"resourceVersion": version, "labels": labels},
            "spec": {"taints": [*others, *own_taints] or None},
        }


class EnsureRegistered(waits.Await):
    """The machine has a Node, and its pods have addresses of the Node's range.

    A kubelet registers only at startup. If its Node was deleted since then, the kubelet is restarted and the
    pod network is reset. `patience` is the time in seconds that a new kubelet gets to register (0 if it has
    already registered). Only a pod network that `uses_bridge` is reset.

    A machine that was removed from the cluster is admitted again, because this run has a token or the CA key.
    """

    node: str
    patience: float = 60.0
    uses_bridge: bool = True

    def check(self, view: View, values: Values) -> Check:
        try:
            if self._was_removed(view):
                return Drift(f"readmit {self.node}, which was removed from the cluster", "change")
            reason = self._restart_reason(view)
        except NoApiServer:
            reason = None
        except ApiUnavailable as error:
            return Later("the API server", error)
        return Drift(f"restart the kubelet: {reason}", "change") if reason else super().check(view, values)

    def apply(self, target: Target, values: Values) -> None:
        """Wait for the API first, because the haproxy that leads to it may still be starting."""
        was_removed = waiting.until(
            lambda: self._was_removed(target.view),
            "the API",
            self.condition.deadline,
            report=waiting.silently,
        )
        if was_removed:
            removed_nodes.readmit(target.api, self.node)
        if was_removed or self._restart_reason(target.view):
            target.host.stop(restarts.KUBELET_UNIT)
            if self.uses_bridge:
                pod_network.reset(target.host)
            target.host.start(restarts.KUBELET_UNIT)

    def _was_removed(self, view: View) -> bool:
        return removed_nodes.find_policy(view.api, self.node) is not None

    def _restart_reason(self, view: View) -> str | None:
        node = unknown.attempt(lambda: view.api.get("v1", "Node", self.node), ApiAccessDenied)
        if isinstance(node, unknown.Unknown):  # the wait reports it, unless the permission arrives
            return None
        if node is not None:
            used = pod_network.foreign_range(view.host, node) if self.uses_bridge else None
            return (
                f"its pods have addresses in {used}, which is not the pod CIDR of {self.node}"
                if used
                else None
            )
        start = restarts.start_time(view.host, restarts.KUBELET_UNIT) if self.patience else 0.0
        is_old = start is not None and restarts.now(view.host) - start >= self.patience
        return (
            f"the Node {self.node} was deleted, and a kubelet registers only at startup" if is_old else None
        )


class AwaitRestoredNode(waits.Await):
    """Waits for a Node whose status is from a snapshot. A kubelet that is newer than that status restarts.

    The restore has discarded its first report, and it repeats an unchanged one only after five minutes.
    """

    def check(self, view: View, values: Values) -> Check:
        check = super().check(view, values)
        if isinstance(check, Drift):
            summary = f"restart the kubelet if it has started after the snapshot, and {check.summary}"
            return dataclasses.replace(check, summary=summary)
        return check

    def apply(self, target: Target, values: Values) -> None:
        node = target.api.get("v1", "Node", self.on)
        if node is not None and restarts.stale_status_reason(target.host, node):
            target.host.restart(restarts.KUBELET_UNIT)


def steps(
    spec: ClusterSpec,
    node: NodeSettings,
    requires: Iterable[StepRef] = ("kubelet/service", "control-plane/ready"),
) -> tuple[Step, ...]:
    """Return a control plane's steps: wait for the Node, set labels and taints, wait until it is Ready."""
    mark = MarkNode(
        id="node/mark",
        title=f"Mark {node.name} as a control plane",
        on=node.name,
        requires=frozenset({"node/registered"}),
        node=node.name,
        labels=(*_role_labels(node), *config.load_balancer_labels(node), *node.requested_labels),
        initial_labels=((NO_EXTERNAL_BALANCER, ""),),
        taints=node.taints,
        keeps_taints=node.keeps_taints,
        former_taints=node.former_taints,
        unwanted_labels=(*node.former_labels, *((NO_EXTERNAL_BALANCER,) if spec.single else ())),
        pools=node.marks,
    )
    return (
        _wait_for_registration(spec, node, requires),
        mark,
        *controllers.toleration_steps(node),
        _wait_until_ready(spec, node),
        *providers.of(spec).node_steps(node),
        *coredns_resolver.steps(spec, node),
        *volume_directories.steps(spec, node),
    )


def restored_steps(spec: ClusterSpec, node: NodeSettings, requires: Iterable[StepRef]) -> Iterable[Step]:
    """Yield a control plane's steps after a restore of etcd, during which its kubelet has kept running."""
    ready = _wait_until_ready(spec, node, AwaitRestoredNode)
    for step in steps(spec, node, requires):
        if isinstance(step, EnsureRegistered):
            yield dataclasses.replace(step, patience=0.0)
        elif isinstance(step, MarkNode):  # The Node and its pools are from the same snapshot.
            yield dataclasses.replace(step, pools=None)
        else:
            yield ready if step.id == ready.id else step


def worker_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return a worker's steps. Its kubelet registers the labels and taints, because a join token cannot."""
    return (
        _wait_for_registration(spec, node, ("kubelet/service",)),
        _wait_until_ready(spec, node),
        *providers.of(spec).node_steps(node),
        *coredns_resolver.steps(spec, node),
        *volume_directories.steps(spec, node),
    )


def _role_labels(node: NodeSettings) -> tuple[tuple[str, str], ...]:
    """External load balancers stop using a control plane when it is no longer the only machine."""
    return ((CONTROL_PLANE_LABEL, ""), *(((NO_EXTERNAL_BALANCER, ""),) if node.was_single else ()))


def _wait_for_registration(spec: ClusterSpec, node: NodeSettings, requires: Iterable[StepRef]) -> Step:
    return EnsureRegistered(
        id="node/registered",
        title=f"Wait for {node.name} to register",
        on=node.name,
        requires=frozenset(requires),
        after=frozenset(step.id for step in providers.of(spec).file_steps(node)),
        node=node.name,
        patience=EnsureRegistered.patience * max(1.0, node.timeout_scale),
        uses_bridge=spec.networking.traits.uses_bridge,
        condition=waits.NodeRegistered(node.name),
        cost=2.0,
    )


def _wait_until_ready(spec: ClusterSpec, node: NodeSettings, step: type[waits.Await] = waits.Await) -> Step:
    is_managed = spec.networking.traits.is_managed
    condition = waits.NodeReady if is_managed else waits.NodeReadyOrWithoutNetwork
    return step(
        id="node/ready",
        title=f"Wait for {node.name} to be Ready",
        on=node.name,
        requires=frozenset({"node/registered"}),
        condition=condition(node.name, deadline=providers.of(spec).ready_seconds),
        rollback_on_failure=True,
        cost=4.0,
    )


def _taint_entries(node: Object) -> list[Mapping[str, Any]]:
    return list(node.get("spec", {}).get("taints") or ())


def _taints(node: Object) -> tuple[Taint, ...]:
    return tuple(_taint(entry) for entry in _taint_entries(node))


def _taint(entry: Mapping[str, Any]) -> Taint:
    return entry["key"], entry.get("value") or "", entry["effect"]


def _encode_taint(key: str, value: str, effect: str) -> dict[str, str]:
    return {"key": key, **({"value": value} if value else {}), "effect": effect}


def _format_taint(taint: Taint) -> str:
    key, value, effect = taint
    return f"{key}={value}:{effect}" if value else f"{key}:{effect}"
