"""One live view of a cluster's pods, Nodes and controllers, which all parts of a run read."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple, TypeVar

from kubeboot.base import errors, read_only, retries, unknown, waiting
from kubeboot.components.node import placement
from kubeboot.components.node.placement import NodeState
from kubeboot.components.workloads import heartbeats, places, replicas
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.replicas import Controller, Replica, Workload
from kubeboot.kube.clients.api import ApiError, ApiTimeout, Collection, Object, WatchableApi
from kubeboot.kube.clients.watch import Mirror
from kubeboot.kube.objects.names import full_name
from kubeboot.kube.objects.selectors import selects_labels

T = TypeVar("T")

_LEASES = Collection("coordination.k8s.io/v1", "Lease", "kube-node-lease")
_NO_PODS = Collection("v1", "Pod", _LEASES.namespace)
"""This list is empty, and has etcd's latest revision, even if the server's cache lags."""
_WATCHED_KINDS = ("Deployment", "StatefulSet", "DaemonSet")
_REREAD = 5.0
"""Seconds after which a controller of another kind is read again."""
_LONGEST_GAP = 20.0
"""Seconds between two watches while nobody reads the view. A busy server keeps its events for 75."""


class Budget(NamedTuple):
    """A PodDisruptionBudget."""

    namespace: str
    name: str
    selector: Mapping[str, Any] | None
    desired_healthy: int
    is_closed: bool


class Attachment(NamedTuple):
    """A VolumeAttachment."""

    node: str
    name: str
    volume: str


class Seen(NamedTuple):
    """When a pod's report, and when its readiness, changed. None is before the view's first list."""

    report: float | None
    readiness: float | None


class ClusterView:
    """Each kind is listed when it is first needed. Read the view only within `current` or `last`.

    All times are from this machine's clock.
    """

    def __init__(self, api: WatchableApi) -> None:
        self.api = api
        self.round = 0
        """Counts the updates."""
        self.now = self._start = waiting.CLOCK.now()
        """The time of the last update."""
        self._reading, self._updating = threading.Lock(), threading.Lock()
        self._attempts, self._failure = 0, list[errors.KubebootError]()
        self._heartbeats = heartbeats.Heartbeats()
        self._on_node: dict[str, dict[str, Replica]] = defaultdict(dict)
        self._of_workload: dict[Workload, dict[str, Replica]] = defaultdict(dict)
        self._budgets_in: dict[str, dict[str, Budget]] = defaultdict(dict)
        self._seen: dict[str, Seen] = {}
        self._resized: dict[Workload, float] = {}
        self._owners: dict[Workload, Workload | None] = {}
        self._unwatched: dict[Workload, tuple[Controller | None, float]] = {}
        self._places: Places | None = None
        self._mirrors: list[Mirror[Any]] = []
        self._pods = self._add(Collection("v1", "Pod"), self._keep_pod, self._note_pod)
        self._nodes = self._add(Collection("v1", "Node"), _keep_node, self._forget_places)
        self._leases = self._add(_LEASES, heartbeats.lease_of, self._heartbeats.note)
        self._volumes = self._add(Collection("v1", "PersistentVolume"), _keep_volume, self._forget_places)
        self._budgets = self._add(
            Collection("policy/v1", "PodDisruptionBudget"), _keep_budget, self._note_budget
        )
        self._attachments = self._add(Collection("storage.k8s.io/v1", "VolumeAttachment"), _keep_attachment)
        self._controllers = {
            kind: self._add(Collection("apps/v1", kind), _keeper_of(kind), self._note_controller)
            for kind in _WATCHED_KINDS
        }

    # Keeping it current.

    @contextlib.contextmanager
    def current(self) -> Iterator[None]:
        """Within the block, the view has everything that happened before this call. Raise if it cannot."""
        if not read_only.is_active():
            self._update()
        with self._reading:
            yield

    @contextlib.contextmanager
    def last(self) -> Iterator[None]:
        """Within the block, the view is as it was after its last update. Nothing may be disrupted by it."""
        with self._reading:
            yield

    @contextlib.contextmanager
    def followed(self) -> Iterator[None]:
        """Keep the watches from expiring during a long block."""
        has_ended = threading.Event()

        def follow() -> None:
            while not has_ended.wait(_LONGEST_GAP / 2):
                if waiting.CLOCK.now() - self.now > _LONGEST_GAP / 2:
                    unknown.attempt(self._update)

        with ThreadPoolExecutor(1, thread_name_prefix="view") as pool:
            pool.submit(follow)
            try:
                yield
            finally:
                has_ended.set()

    def _update(self) -> None:
        """Threads that ask during an update share its result."""
        attempts = self._attempts
        with self._updating:
            if attempts == self._attempts:
                outcome = unknown.attempt(self._catch_up)
                self._failure = [outcome.error] if isinstance(outcome, unknown.Unknown) else []
                self._attempts += 1
            for error in self._failure:
                raise error

    def _catch_up(self) -> None:
        expired = waiting.poll(self._watch, "the current state of the cluster", retries.LONG, interval=0.5)
        if expired is not None:
            raise expired.error or ApiTimeout(expired.message, hint="run the same command again")

    def _watch(self) -> waiting.NotYet | None:
        mirrors = [each for each in self._mirrors if each.is_listed]
        if not mirrors:
            return None
        try:
            revision = self.api.list_versioned(_NO_PODS, bool).version
            with ThreadPoolExecutor(len(mirrors), thread_name_prefix="watch") as pool:
                updates = list(pool.map(lambda mirror: mirror.fetch(revision), mirrors))
        except errors.KubebootError:
            self._heartbeats.note_outage()
            raise
        with self._reading:
            for mirror, update in zip(mirrors, updates, strict=True):
                if mirror is self._leases and update.is_whole:
                    self._heartbeats.note_outage()
                mirror.apply(update)
            self.now, self.round = waiting.CLOCK.now(), self.round + 1
        is_current = all(update.is_current for update in updates)
        return None if is_current else waiting.NotYet("the watches have not caught up", pause=0.0)

    def _add(
        self,
        collection: Collection,
        keep: Callable[[Object], tuple[str, T | None]],
        notify: Callable[[T | None, T | None], None] = lambda old, new: None,
    ) -> Mirror[T]:
        self._mirrors.append(mirror := Mirror(self.api, collection, keep, notify))
        return mirror

    def _read(self, mirror: Mirror[T]) -> Mapping[str, T]:
        if not mirror.is_listed:
            mirror.apply(mirror.fetch())
        return mirror.items

    def begin(self, *, with_pods: bool = False) -> None:
        """List the Nodes, whose heartbeats take a while to judge. A list of pods needs an update after it."""
        with self._reading:
            self._read(self._nodes)
            self._read(self._leases)
            if with_pods:
                self._read_pods()

    # Pods.

    @property
    def pods(self) -> Sequence[Replica]:
        return list(self._read_pods().values())

    def on(self, node: str) -> Sequence[Replica]:
        """Return the pods on a Node."""
        self._read_pods()
        return list(self._on_node[node].values())

    def replicas_of(self, workload: Workload) -> Sequence[Replica]:
        """Return the pods of a workload."""
        self._read_pods()
        return list(self._of_workload[workload].values())

    def report_age(self, pod: Replica) -> float:
        """Return for how many seconds the kubelet's report has been the same."""
        seen = self._seen[pod.uid].report
        return math.inf if seen is None else self.now - seen

    def unready_for(self, pod: Replica) -> float:
        """Return the seconds since the pod was created or deleted, or since it was last seen ready."""
        seen = self._seen[pod.uid].readiness
        return self.now + self._server_offset - pod.since if seen is None else self.now - seen

    def uptime(self, pod: Replica) -> float:
        """Return for how many seconds the container that has crashed is running again."""
        if pod.crash is None or pod.crash.restarted is None:
            return 0.0
        self._read(self._leases)
        time = self._heartbeats.clock_of(pod.node, self.now)
        return self.report_age(pod) if time is None else time - pod.crash.restarted

    def quiet_for(self, workload: Workload) -> float:
        """Return the seconds since the workload was edited, or one of its pods appeared or vanished."""
        return self.now - self._resized.get(workload, self._start)

    @functools.cached_property
    def _server_offset(self) -> float:
        """The API server has stamped the pods' creation, so their age is by its clock."""
        time = self.api.clock()
        return math.inf if time is None else time - waiting.CLOCK.now()

    def _read_pods(self) -> Mapping[str, Replica]:
        self._read(self._controllers["Deployment"])
        return self._read(self._pods)

    def _keep_pod(self, obj: Object) -> tuple[str, Replica]:
        """A ReplicaSet may belong to no Deployment, but to a custom kind such as a Rollout, or to nothing."""
        pod = replicas.replica_of(obj)
        is_known = (
            pod.workload != pod.controller and _key(pod.workload) in self._controllers["Deployment"].items
        )
        if pod.controller.kind == "ReplicaSet" and not is_known:
            pod = dataclasses.replace(pod, workload=self.owner_of(pod.controller) or pod.workload)
        return pod.uid, pod

    def owner_of(self, replica_set: Workload) -> Workload | None:
        """Return the workload to which a ReplicaSet belongs, or None if it has been deleted."""
        if replica_set not in self._owners:
            found = replica_set.get(self.api)
            self._owners[replica_set] = replicas.workload_of(found) if found else None
        return self._owners[replica_set]

    def _note_pod(self, old: Replica | None, new: Replica | None) -> None:
        now = waiting.CLOCK.now() if self._pods.is_listed else None
        seen = Seen(now, now)
        if old is not None:
            del self._on_node[old.node][old.uid]
            del self._of_workload[old.workload][old.uid]
            seen = self._seen.pop(old.uid, seen)
        if new is not None:
            self._on_node[new.node][new.uid] = new
            self._of_workload[new.workload][new.uid] = new
            is_same = old and (old.is_ready, old.is_terminating) == (new.is_ready, new.is_terminating)
            self._seen[new.uid] = Seen(
                seen.report if old and old.report == new.report else now, seen.readiness if is_same else now
            )
        if now is not None and (pod := new or old) and not (old and new):
            self._resized[pod.workload] = now

    # Controllers and budgets.

    def controller(self, workload: Workload, *, may_be_old: bool = False) -> Controller | None:
        """Return a workload's object, or None if it has been deleted. Only the usual kinds are watched."""
        if workload.api_version == "apps/v1" and workload.kind in _WATCHED_KINDS:
            return self._read(self._controllers[workload.kind]).get(_key(workload))
        if workload.kind == "Pod":
            pods = (pod for pod in self.replicas_of(workload) if not (pod.is_terminating or pod.has_ended))
            return next((Controller(workload=workload, is_exempt=pod.is_exempt) for pod in pods), None)
        known, read_at = self._unwatched.get(workload, (None, None))
        if read_at is None or not (may_be_old or self.now - read_at < _REREAD):
            found = unknown.attempt(lambda: workload.get(self.api), ApiError)
            if not isinstance(found, unknown.Unknown):
                known = replicas.controller_of(workload, found)
            elif read_at is None:  # Its conversion webhook may be down.
                known = Controller(workload=workload, wanted=None)
            self._unwatched[workload] = known, self.now
        return known

    def _note_controller(self, old: Controller | None, new: Controller | None) -> None:
        if old and new and old.generation != new.generation:
            self._resized[new.workload] = waiting.CLOCK.now()

    def budgets_in(self, namespace: str) -> Sequence[Budget]:
        """Return the budgets of a namespace."""
        return list(self._budgets_in[namespace].values()) if self._read(self._budgets) else ()

    def budget_of(self, pods: Sequence[Replica]) -> Budget | None:
        """Return the budget that covers all these pods of one workload, if there is one."""
        near = self._budgets_in[pods[0].namespace].values() if pods and self._read(self._budgets) else ()
        return next((b for b in near if all(selects_labels(b.selector, pod.labels) for pod in pods)), None)

    def _note_budget(self, old: Budget | None, new: Budget | None) -> None:
        if new is not None:
            self._budgets_in[new.namespace][new.name] = new
        elif old is not None:
            del self._budgets_in[old.namespace][old.name]

    # Nodes and volumes.

    @property
    def nodes(self) -> Mapping[str, NodeState]:
        return self._read(self._nodes)

    def is_silent(self, node: str) -> bool:
        """Return whether the Node's Lease has not changed for two renewals."""
        return self._heartbeats.is_silent(node, self.now)

    def has_renewed(self, node: str) -> bool:
        """Return whether the Node's Lease has changed since `begin`."""
        return self._heartbeats.has_renewed(node)

    @property
    def malformed_leases(self) -> Sequence[str]:
        """The Nodes whose Lease has a malformed time."""
        return [name for name, lease in self._read(self._leases).items() if lease.renewed is None]

    @property
    def places(self) -> Places:
        self._places = self._places or self.places_among(self.nodes.values())
        return self._places

    def places_among(self, nodes: Iterable[NodeState]) -> Places:
        """Return the places of pods if the Nodes were like these."""
        return Places(
            self.api,
            nodes,
            lambda pod: self.replicas_of(pod.workload),
            lambda: dict(self._read(self._volumes).values()),
        )

    def _forget_places(self, old: object, new: object) -> None:
        self._places = None

    @property
    def attachments(self) -> Sequence[Attachment]:
        return list(self._read(self._attachments).values())


def attachment_of(obj: Object) -> Attachment:
    """Return the record of a VolumeAttachment."""
    volume = obj["spec"].get("source", {}).get("persistentVolumeName") or ""
    return Attachment(obj["spec"]["nodeName"], obj["metadata"]["name"], volume)


def _key(workload: Workload) -> str:
    return f"{workload.namespace}/{workload.name}"


def _keeper_of(kind: str) -> Callable[[Object], tuple[str, Controller | None]]:
    def keep(obj: Object) -> tuple[str, Controller | None]:
        workload = Workload(obj["metadata"]["namespace"], obj["metadata"]["name"], kind, "apps/v1")
        return _key(workload), replicas.controller_of(workload, obj)

    return keep


def _keep_node(obj: Object) -> tuple[str, NodeState]:
    return obj["metadata"]["name"], placement.node_of(obj)


def _keep_volume(obj: Object) -> tuple[str, tuple[str, placement.Terms]]:
    return obj["metadata"]["name"], places.terms_of(obj)


def _keep_attachment(obj: Object) -> tuple[str, Attachment]:
    return obj["metadata"]["name"], attachment_of(obj)


def _keep_budget(obj: Object) -> tuple[str, Budget | None]:
    """A budget that has not counted its pods yet says nothing."""
    status, namespace = obj.get("status") or {}, obj["metadata"]["namespace"]
    is_closed = not status.get("disruptionsAllowed")
    budget = Budget(
        namespace,
        obj["metadata"]["name"],
        obj["spec"].get("selector"),
        status.get("desiredHealthy", 0),
        is_closed,
    )
    return full_name(obj), budget if status.get("expectedPods") else None
