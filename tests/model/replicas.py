"""The true state of each application in the namespace `default`. The machines say whether a pod serves."""

from __future__ import annotations

import dataclasses
import math
from typing import Any

from tests.fakes.datacentre import clock, pods, scheduler
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.store import name_of, plural

KINDS = ("Deployment", "StatefulSet", "DaemonSet", "Database", "Rollout")
_ELSEWHERE = ("persistentVolumeClaim", "podAffinity")
"""The fields with which generated applications tie their pods to a Node or to each other."""


@dataclasses.dataclass(frozen=True)
class Replica:
    obj: Any
    node: str
    serves: bool
    is_doomed: bool
    """Its container has crashed or will crash, or its image cannot be pulled."""
    has_failed: bool
    """It is doomed, and the API has shown that."""

    @property
    def uid(self) -> str:
        return str(self.obj["metadata"]["uid"])

    @property
    def has_crashed(self) -> bool:
        return self.has_failed and not _lacks_image(self.obj)

    @property
    def is_leaving(self) -> bool:
        return pods.is_terminating(self.obj)

    @property
    def looks_ready(self) -> bool:
        return pods.is_ready(self.obj) and not self.is_leaving

    @property
    def has_no_place(self) -> bool:
        return not self.node and "Unschedulable" in str(self.obj.get("status"))

    @property
    def ordinal(self) -> int:
        return int(self.obj["metadata"]["name"].rpartition("-")[2])

    @property
    def template(self) -> object:
        """What its controller made it from, and its image, which a user may have edited since."""
        revision = pods.labels_of(self.obj).get("controller-revision-hash")
        return self.obj["metadata"]["ownerReferences"][0]["name"], revision, pods.image_of(self.obj)

    @property
    def born(self) -> float:
        return clock.seconds(self.obj["metadata"]["creationTimestamp"])


@dataclasses.dataclass(frozen=True)
class Application:
    name: str
    kind: str
    wanted: int
    replicas: tuple[Replica, ...]
    allowance: int | None
    """How many of the wanted replicas its budget lets be missing, if it has one."""
    is_ordered: bool = False
    """Whether it creates a pod only while all earlier ones are ready."""


class Reader:
    """Remembers with how many restarts each container began, because a reboot is no crash."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        machines = cluster.centre.machines.values()
        self._restarts = {each.number: 0 for machine in machines for each in machine.pod_containers.values()}

    def read(self) -> dict[str, Application]:
        store, found = self._cluster.store, {}
        own = [each for each in store.list("pods") if each["metadata"]["namespace"] == "default"]
        for obj in (each for kind in KINDS for each in store.list(plural(kind))):
            name, kind, spec = obj["metadata"]["name"], obj["kind"], obj["spec"]
            if obj["metadata"]["namespace"] != "default":
                continue
            if kind == "DaemonSet":
                wanted = sum(scheduler.fits(spec["template"]["spec"], each) for each in store.list("nodes"))
            else:
                wanted = spec.get("replicas", spec.get("instances"))
            replicas = tuple(self._replica(each) for each in own if pods.labels_of(each).get("app") == name)
            budget = store.get("poddisruptionbudgets", f"default/{name}")
            is_ordered = spec.get("podManagementPolicy") == "OrderedReady"
            allowance = budget and _allowance(budget, wanted)
            found[name] = Application(name, kind, wanted, replicas, allowance, is_ordered)
        return found

    def _replica(self, pod: Any) -> Replica:
        centre, node = self._cluster.centre, pod["spec"].get("nodeName", "")
        container = centre[node].pod_containers.get(pod["metadata"]["uid"]) if node else None
        if container is None:
            return Replica(pod, node, False, _lacks_image(pod), _lacks_image(pod))
        is_doomed = container.crash < math.inf
        has_restarted = container.restarts > self._restarts.setdefault(container.number, container.restarts)
        has_crashed = has_restarted or (container.crash <= centre.now and not pods.is_ready(pod))
        serves = container.is_ready(centre.now) and not pods.is_terminating(pod)
        return Replica(pod, node, serves, is_doomed, is_doomed and has_crashed)

    def cannot_leave(self, replica: Replica) -> bool:
        """Return whether the pod is tied to its Node, or no other Node that suits it is in service."""
        spec, nodes = replica.obj["spec"], self._cluster.store.list("nodes")
        others = (each for each in nodes if name_of(each) not in (replica.node, *self._cluster.cordoned))
        is_tied = any(each in str(spec) for each in _ELSEWHERE)
        return is_tied or not any(scheduler.fits(spec, each) for each in others)


def _lacks_image(pod: Any) -> bool:
    return "ImagePullBackOff" in str(pod.get("status"))


def _allowance(budget: Any, wanted: int) -> int:
    spec = budget["spec"]
    return int(spec["maxUnavailable"] if "maxUnavailable" in spec else wanted - spec["minAvailable"])
