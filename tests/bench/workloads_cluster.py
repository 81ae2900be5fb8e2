"""A large simulated cluster, which answers the requests of the wait for workloads and counts them."""

from __future__ import annotations

import dataclasses
import itertools
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, TypeVar
from urllib.parse import parse_qsl, urlsplit

from tests.bench import workloads_objects as objects
from tests.bench.workloads_objects import Workload
from tests.fakes.tls import Reply, Request, failure, reply

T = TypeVar("T")

PODS_PER_NODE = 30
START = 3.0
"""Seconds after a reboot until the pods of DaemonSets, and every tenth replacement, are ready."""
REBOOT = 60.0
"""By then, the other replacements have been ready for so many seconds. The reboot itself takes no time."""
SMALL = 10
"""The manual promises that Nodes are never in one batch if they share a workload of at most this size."""


def mix(nodes: int) -> Iterator[Workload]:
    """Yield workloads with PODS_PER_NODE pods for each Node. Most are in one namespace."""
    daemons = (("kube-system", "kube-proxy"), ("storage", "csi"), ("monitor", "logs"), ("monitor", "metrics"))
    yield from (Workload("DaemonSet", namespace, name, nodes) for namespace, name in daemons)
    large = [("Deployment", nodes * 3 // 2)] * 3 + [("Deployment", 50)] * (nodes // 25)
    stateful = [("StatefulSet", 3), ("StatefulSet", 5), ("Database", 3)] * (nodes // 5)
    small = (("Deployment", size) for size in itertools.cycle((1, 2, 2, 3, 3, 3, 5, 10)))
    left = nodes * (PODS_PER_NODE - len(daemons))
    for number, (kind, size) in enumerate(itertools.chain(large, stateful, small)):
        namespace = f"team-{number % 100}" if number % 5 == 4 else "production"
        yield Workload(kind, namespace, f"{kind.lower()}-{number}", min(size, left))
        if (left := left - size) <= 0:
            return


@dataclasses.dataclass(eq=False)
class Pod:
    """A pod, which becomes its own replacement when it is evicted."""

    workload: Workload
    name: str
    node: str = ""
    uid: int = 0
    container: int = 0
    ready_at: float = 0.0

    @property
    def is_ready(self) -> bool:
        return time.time() >= self.ready_at

    def encode(self) -> str:
        values = {"name": self.name, "node": self.node, "uid": self.uid, "container": self.container}
        since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(min(self.ready_at, time.time())))
        return objects.pod_template(self.workload) % {**values, "ready": self.is_ready, "since": since}


class Cluster:
    """Nodes and their pods. `POST /reboot` with a list of Nodes drains and reboots them at once."""

    def __init__(self, nodes: int) -> None:
        self.nodes = {f"worker-{n}": json.dumps(objects.node(f"worker-{n}")) for n in range(1, nodes + 1)}
        self.requests: Counter[str] = Counter()
        self.totals: Counter[str] = Counter()
        self.batches: list[int] = []
        self.delays: list[float] = []
        """Seconds from the recovery of each batch until the next one. They are negative if it came early."""
        self._names, self._serial, self._lock = list(self.nodes), itertools.count(1), threading.Lock()
        self._random = random.Random(1)  # noqa: S311 - no secret
        self._recovered_at = 0.0
        self._on: dict[str, list[Pod]] = {name: [] for name in self.nodes}
        self._of: dict[Workload, list[Pod]] = {each: [] for each in mix(nodes)}
        for workload, pods in self._of.items():
            for number in range(workload.size):
                pods.append(pod := Pod(workload, f"{workload.name}-{number}"))
                is_daemon = workload.kind == "DaemonSet"
                self._start(pod, self._names[number] if is_daemon else self._choose_node(pod, (), 4))
        self.pods = {pod.name: pod for pods in self._of.values() for pod in pods}
        self._workloads = {each.name: each for each in self._of}
        claimed = (pod for pod in self.pods.values() if pod.workload.has_volumes)
        self._volumes = [json.dumps(objects.volume(pod.workload.namespace, pod.name)) for pod in claimed]

    def _choose_node(self, pod: Pod, away: Collection[str], compared: int) -> str:
        """Prefer the emptiest of some Nodes, and one without another replica, as the scheduler does."""
        sample = self._random.sample(self._names, min(compared + len(away), len(self._names)))
        taken = {each.node for each in self._of[pod.workload]} if pod.workload.size <= SMALL else ()
        return min(sample, key=lambda name: (name in away, name in taken, len(self._on[name])))

    def _start(self, pod: Pod, node: str) -> None:
        pod.node, pod.uid, pod.container = node, next(self._serial), next(self._serial)
        self._on[node].append(pod)

    def reboot(self, batch: Collection[str]) -> None:
        """Replace the pods of these Nodes elsewhere, and restart the containers of their DaemonSets."""
        if self.batches:
            self.delays.append(round(time.time() - self._recovered_at, 1))
        self.batches.append(len(batch))
        small = Counter(each for node in batch for each in {pod.workload for pod in self._on[node]})
        self.totals["shared"] += sum(count > 1 and each.size <= SMALL for each, count in small.items())
        slow = []
        for number, pod in enumerate([pod for node in batch for pod in self._on[node]]):
            if pod.workload.kind == "DaemonSet":
                pod.container = next(self._serial)
            else:
                self._on[pod.node].remove(pod)
                self._start(pod, self._choose_node(pod, batch, 100))
            if pod.workload.kind == "DaemonSet" or number % 10 == 0:
                slow.append(pod)
            else:
                pod.ready_at = time.time() - REBOOT
        self._recovered_at = time.time() + START
        for pod in slow:
            pod.ready_at = self._recovered_at

    def answer(self, request: Request) -> Reply:
        url = urlsplit(request.path)
        with self._lock:
            if url.path == "/reboot":
                self.reboot(set(json.loads(request.body)))
                return reply({})
            _, is_namespaced, rest = url.path.partition("/namespaces/")
            parts = rest.split("/") if is_namespaced else ["", url.path.rpartition("/")[2]]
            namespace, resource, name = (*parts, "")[:3]
            self.requests[
                f"{'list' if request.method == 'GET' and not name else request.method} {resource}"
            ] += 1
            answer = self._route(request, namespace, resource, name, dict(parse_qsl(url.query)))
            self.totals["bytes"] += len(answer.body)
            return answer

    def _route(
        self, request: Request, namespace: str, resource: str, name: str, query: Mapping[str, str]
    ) -> Reply:
        if request.path == f"/apis/{objects.OPERATOR}":
            return reply({"resources": [{"name": "databases", "kind": "Database", "namespaced": True}]})
        if resource == "configmaps":
            return failure(404, "not found") if request.method == "GET" else reply({})
        if name and resource == "pods":
            return Reply(body=self._send_pod(self.pods[name]).encode())
        if name:
            workload = self._workloads[name]
            return reply(objects.workload(workload, sum(pod.is_ready for pod in self._of[workload])))
        if resource == "leases":
            spec = {"renewTime": time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime())}
            return _page(
                self._names, query, lambda node: json.dumps({"metadata": {"name": node}, "spec": spec})
            )
        if resource == "pods":
            return _page(self._select(namespace, query), query, self._send_pod)
        return _page(
            {"nodes": [*self.nodes.values()], "persistentvolumes": self._volumes}[resource], query, str
        )

    def _select(self, namespace: str, query: Mapping[str, str]) -> Sequence[Pod]:
        """Return the selected pods. A list of a whole namespace counts as one of all pods."""
        node = query.get("fieldSelector", "").partition("spec.nodeName=")[2]
        owner = query.get("labelSelector", "").partition("=")[2]
        if node:
            pods = [pod for pod in self._on[node] if owner in ("", pod.workload.name)]
        elif owner:
            pods = self._of[self._workloads[owner]]
        else:
            pods = [*self.pods.values()]
            self.totals["whole lists"] += "continue" not in query
        return [pod for pod in pods if pod.workload.namespace == namespace] if namespace else pods

    def _send_pod(self, pod: Pod) -> str:
        self.totals["pods"] += 1
        return pod.encode()


def _page(items: Sequence[T], query: Mapping[str, Any], encode: Callable[[T], str]) -> Reply:
    first = int(query.get("continue", 0))
    end = first + int(query.get("limit", len(items)))
    meta = json.dumps({"continue": str(end)} if end < len(items) else {})
    return Reply(
        body=f'{{"metadata": {meta}, "items": [{",".join(map(encode, items[first:end]))}]}}'.encode()
    )
