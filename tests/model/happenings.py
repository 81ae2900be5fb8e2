"""What users, autoscalers and accidents do to applications, before or during a command."""

from __future__ import annotations

from typing import Any

from tests.fakes.api import merge
from tests.fakes.datacentre import applications, pods
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.store import plural
from tests.model.replicas import KINDS

FAULTS = {
    "flapping": pods.Image(crashes_after=10),
    "crashing": pods.Image(crashes_after=0),
    "withdrawn": pods.Image(can_be_pulled=False),
}
"""The images with which a single pod fails."""


def pods_of(cluster: Cluster, app: str) -> list[Any]:
    found = pods.selected(cluster.store, "default", {"matchLabels": {"app": app}})
    return [each for each in found if not pods.is_terminating(each)]


def owner_of(cluster: Cluster, app: str) -> Any:
    return next(filter(None, (cluster.store.get(plural(kind), f"default/{app}") for kind in KINDS)))


def edit(cluster: Cluster, app: str, **spec: object) -> None:
    owner = owner_of(cluster, app)
    cluster.store.put(plural(owner["kind"]), merge(owner, {"spec": spec}))


def scale(cluster: Cluster, app: str, replicas: int) -> None:
    field = "instances" if owner_of(cluster, app)["kind"] == "Database" else "replicas"
    edit(cluster, app, **{field: replicas})


def roll_out(cluster: Cluster, app: str) -> None:
    edit(cluster, app, **applications.restart(cluster.centre.now))


def delete_pod(cluster: Cluster, pod: Any) -> None:
    pods.terminate(cluster.store, pod, cluster.centre.now)
    cluster.centre.invalidate()


def spoil_pod(cluster: Cluster, pod: Any, fault: str) -> None:
    """Do what `kubectl set image` does to one pod. Its replacement is healthy."""
    cluster.centre.hazards.images[fault] = FAULTS[fault]
    spec = {**pod["spec"], "containers": [{**pod["spec"]["containers"][0], "image": fault}]}
    cluster.store.put("pods", {**pod, "spec": spec})
    if node := spec.get("nodeName"):
        cluster[node].pod_containers.pop(pod["metadata"]["uid"], None)
    cluster.centre.invalidate()


def fill(cluster: Cluster, spare: int = 0) -> None:
    """Leave the workers no room for further pods, apart from `spare` on the last one."""
    nodes = [each["spec"].get("nodeName") for each in cluster.store.list("pods") if pods.is_application(each)]
    workers = [name for name in cluster.names if name.startswith("w-")]
    cluster.centre.hazards.room = {
        name: nodes.count(name) + spare * (name == workers[-1]) for name in workers
    }


def restart_api_server(cluster: Cluster, seconds: float = 8.0) -> None:
    """Kill the API server of cp-1, which ends its watches and empties its watch cache."""
    machine = cluster["cp-1"]
    if server := machine.programs.get("kube-apiserver"):
        machine._backoff["kube-apiserver"] = cluster.centre.now + seconds
        machine.end(server)
        machine.react()


def repair(cluster: Cluster) -> None:
    """Restore the images, make room, and replace the pods that have failed or will fail."""
    centre = cluster.centre
    centre.hazards.images.clear()
    centre.hazards.room.clear()
    centre.hazards.denials.clear()
    for machine in centre.machines.values():
        for container in tuple(machine.pod_containers.values()):
            if container.image != pods.Image() and (pod := cluster.store.get("pods", container.pod)):
                delete_pod(cluster, pod)
    cluster.store.wake_at(0)
    centre.wait(5)
