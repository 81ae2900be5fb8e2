"""Thousands of application pods and their controllers, at a fraction of the cost of the data centre's own.

They are kept beside the Store, whose history gets as many events as Kubernetes would send for them.
"""

from __future__ import annotations

import collections
import dataclasses
import heapq
import itertools
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from tests.bench import scale_objects as objects
from tests.bench.scale_objects import Stage, Workload
from tests.fakes.datacentre import applications, clock, controllers, pod_probe
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.history import Change

START, END = 20.0, 5.0
"""Seconds until a new pod or container is ready, and until an evicted pod is gone."""
_NODE_REPORT = 300.0
"""Seconds after which a kubelet posts its Node's status, even if that is unchanged."""
_SMALL = 10


class Sketch(NamedTuple):
    """Takes the place of an Entry. `obj` has only what selectors read."""

    template: str
    values: Mapping[str, Any]
    obj: Mapping[str, Any]
    revision: int = 1
    key: None = None

    @property
    def json(self) -> bytes:
        return (self.template % {**self.values, "revision": self.revision}).encode()

    def at(self, revision: int) -> Sketch:
        return self._replace(revision=revision)


_PLAIN: Mapping[str, Any] = {"metadata": {}}


@dataclasses.dataclass(eq=False)
class Pod:
    of: Workload
    name: str
    uid: int
    created: float
    node: str = ""
    stage: Stage = Stage.CREATED
    since: float = 0.0
    started: float = 0.0
    restarts: int = 0
    deleted: float | None = None

    @property
    def key(self) -> str:
        return f"{self.of.namespace}/{self.name}"


class Applications:
    def __init__(self, centre: DataCentre, workers: Sequence[str]) -> None:
        self.centre, self.store, self._workers = centre, centre.cluster_of(workers[0]), workers
        self.tables: dict[str, dict[str, Sketch]] = collections.defaultdict(dict)
        self.pods: dict[str, Pod] = {}
        self.on: dict[str, dict[str, Pod]] = collections.defaultdict(dict)
        self.evictions = 0
        self._of: dict[Workload, list[Pod]] = {each: [] for each in objects.mix(len(workers))}
        self.namespaces = {each.namespace for each in self._of}
        self._random = random.Random(1)  # noqa: S311 - no secret
        self._serial, self._due, self._off = itertools.count(1), list[Any](), set[str]()
        self._addresses = {each: pod_probe.addresses(self.store.get("nodes", each), 9)[0] for each in workers}
        self._is_watched = False
        self.store.put("customresourcedefinitions", applications.DATABASES)
        for namespace in sorted(self.namespaces):
            self.store.ensure("v1", "Namespace", {"name": namespace})
        for workload in self._of:
            self._populate(workload)
        for node in self.store.tables["nodes"]:
            self._after(self._random.uniform(0, _NODE_REPORT), self._report_node, node)
        self._is_watched = True

    def _populate(self, of: Workload) -> None:
        for number in range(of.size):
            pod = self._new(of, f"{of.name}-{number}", created=-86400.0)
            some = self._random.sample(self._workers, min(len(self._workers), 4 + 2 * of.has_volumes))
            self._place(pod, [self._workers[number]] if of.kind == "DaemonSet" else some)
            pod.stage, pod.since, pod.started = Stage.READY, pod.created, pod.created
            self._publish(pod)
            if of.has_volumes:
                self._store("persistentvolumes", f"pvc-{pod.name}", pod)
                self._store("persistentvolumeclaims", f"{of.namespace}/data-{pod.name}", pod)
                self._store("volumeattachments", f"csi-{pod.name}", pod)
        self._count(of)

    # --- time ---

    def advance(self) -> None:
        """Let everything happen that is due."""
        off = {each for each in self._workers if self.centre.machines[each].unreachable}
        for node in sorted(off - self._off):
            self._after(controllers.NODE_GRACE, self._lose, node)
        for node in sorted(self._off - off):
            self._boot(node)
        self._off = off
        while self._due and self._due[0][0] <= self.centre.now:
            *_, action, arguments = heapq.heappop(self._due)
            action(*arguments)

    def _after(self, seconds: float, action: Callable[..., None], *arguments: object) -> None:
        heapq.heappush(self._due, (self.centre.now + seconds, next(self._serial), action, arguments))

    def _report_node(self, node: str) -> None:
        if node not in self._off:
            self.store.commit("nodes", node, self.store.tables["nodes"][node].at(self.store.beat()))
        self._after(_NODE_REPORT, self._report_node, node)

    def _lose(self, node: str) -> None:
        for pod in self.on[node].values() if node in self._off else ():
            self._reach(pod, Stage.STARTED)

    def _boot(self, node: str) -> None:
        for pod in self.on[node].values():
            pod.restarts += 1
            self._start(pod)

    # --- a pod's life ---

    def evict(self, pod: Pod) -> None:
        if pod.deleted is not None:
            return
        self.evictions += 1
        self._publish(pod)  # the condition DisruptionTarget
        pod.deleted = self.centre.now + 30
        self._publish(pod)
        self._count(pod.of)
        self._after(END, self._end, pod)
        if pod.of.kind == "Deployment":
            self._replace(pod.of, f"{pod.of.controller}-{next(self._serial)}")

    def _end(self, pod: Pod) -> None:
        pod.stage = Stage.ENDED
        self._publish(pod)
        self._publish(pod)  # the kubelet's deletion without a grace period
        self._commit("pods", pod.key, None)
        del self.pods[pod.key], self.on[pod.node][pod.key]
        self._of[pod.of].remove(pod)
        if pod.of.has_volumes:
            self._commit("volumeattachments", f"csi-{pod.name}", None)
            self._store("volumeattachments", f"csi-{pod.name}", self._replace(pod.of, pod.name))

    def _replace(self, of: Workload, name: str) -> Pod:
        pod, nodes = self._new(of, name, self.centre.now), self.store.tables["nodes"]
        self._publish(pod)
        self._count(of)
        able = (each for each in self._workers if not nodes[each].obj["spec"].get("unschedulable"))
        self._place(pod, [each for each in able if each not in self._off])
        self._reach(pod, Stage.BOUND)
        self._start(pod)
        return pod

    def _new(self, of: Workload, name: str, created: float) -> Pod:
        pod = Pod(of, name, next(self._serial), created)
        self.pods[pod.key] = pod
        self._of[of].append(pod)
        return pod

    def _place(self, pod: Pod, nodes: Sequence[str]) -> None:
        """Prefer a Node without another replica of a small workload, and then the emptiest."""
        taken = {each.node for each in self._of[pod.of]} if pod.of.size <= _SMALL else ()
        pod.node = min(nodes, key=lambda node: (node in taken, len(self.on[node]), self._random.random()))
        self.on[pod.node][pod.key] = pod

    def _start(self, pod: Pod) -> None:
        pod.started = self.centre.now + 2
        self._reach(pod, Stage.CREATING)
        self._after(2, self._reach, pod, Stage.STARTED)
        self._after(START, self._reach, pod, Stage.READY)

    def _reach(self, pod: Pod, stage: Stage) -> None:
        if pod.deleted is None and not (stage is Stage.READY and pod.node in self._off):
            is_counted = Stage.READY in (pod.stage, stage)
            pod.stage, pod.since = stage, self.centre.now
            self._publish(pod)
            if is_counted:
                self._count(pod.of)

    # --- what the API shows ---

    def _publish(self, pod: Pod) -> None:
        values = {"namespace": pod.of.namespace, "workload": pod.of.name, "name": pod.name, "uid": pod.uid}
        values |= {"node": pod.node, "ip": self._addresses.get(pod.node), "restarts": pod.restarts}
        for each in ("created", "since", "started", "deleted"):
            values[each] = clock.timestamp(getattr(pod, each) or 0)
        values["container"] = pod.uid << 16 | pod.restarts
        template = objects.pod_template(pod.of.kind, pod.stage, pod.deleted is not None)
        selected = {"metadata": {"labels": pod.of.selector}, "spec": {"nodeName": pod.node}}
        self._commit("pods", pod.key, Sketch(template, values, selected))

    def _count(self, of: Workload) -> None:
        ready = sum(each.stage is Stage.READY and each.deleted is None for each in self._of[of])
        values = {"namespace": of.namespace, "workload": of.name, "size": of.size, "ready": ready}
        names = {of.kind: of.name} | ({"ReplicaSet": of.controller} if of.kind == "Deployment" else {})
        for kind, name in names.items():
            sketch = Sketch(objects.workload_template(kind), values, _PLAIN)
            self._commit(f"{kind.lower()}s", f"{of.namespace}/{name}", sketch)

    def _store(self, resource: str, name: str, pod: Pod) -> None:
        values = {"namespace": pod.of.namespace, "name": pod.name, "node": pod.node}
        self._commit(resource, name, Sketch(objects.storage_template(resource), values, _PLAIN))

    def _commit(self, resource: str, name: str, sketch: Sketch | None) -> None:
        table, revision = self.tables[resource], self.store.beat()
        old, new = table.pop(name, None), sketch and sketch.at(revision)
        if new:
            table[name] = new
        if self._is_watched:
            self.store.history.add(resource, Change(revision, self.centre.now, name, old, new))
