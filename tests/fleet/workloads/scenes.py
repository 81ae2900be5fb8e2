"""The commands that disrupt machines, and clusters with applications for them."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from tests.fakes.datacentre import applications, pods
from tests.fakes.datacentre.clusters import NEW, OLD, WORKERS, Cluster, Listener, Report, by_kubeadm, created

SLOW = 45
"""Seconds for which a slow application starts. This is longer than a reboot."""
LIMIT = "--workload-timeout 2m"
FORGETFUL = "v1.34.12"
"""A kubelet of this version reports probed pods as not ready for a moment after its restart."""


@dataclasses.dataclass(frozen=True)
class Operation:
    line: str
    settings: Mapping[str, object] | None = None
    machines: str = ""
    """The machines in the Cluster file, if they are not the present ones."""
    version: str = OLD

    def cluster(self, *objects: Any, machines: str = WORKERS) -> Cluster:
        """Return a cluster in which the command has work to do, and the objects have had time to start."""
        cluster = (by_kubeadm if self.line == "adopt" else created)(machines, self.version)
        for name in cluster.names:
            cluster[name].outdated = ("kernel",)
        return start(cluster, *objects)

    @property
    def is_local(self) -> bool:
        return self.line.startswith("node")

    @property
    def failure_code(self) -> int:
        return 6 if self.is_local else 1

    def run(self, cluster: Cluster, options: str = "", **more: Any) -> Report:
        if self.is_local:
            return cluster.run_on("cp-1", f"{self.line} {options}", **more)
        listed = cluster.only(self.machines or cluster.machines)
        return listed.run(f"{self.line} {options}", self.settings, **more)


REBOOT = Operation("os reboot")
UPDATE = Operation("os upgrade")
UPGRADE = Operation(f"upgrade apply {NEW}")
REPLACE = Operation("up --yes", machines="cp-1 w-3 w-4 w-5")
REMOVE = Operation("node remove w-1")
RESTART = Operation("up", {"kubelet": {"maxPods": 60}}, version=FORGETFUL)
PATCH = Operation("upgrade apply v1.34.13", version=FORGETFUL)
SWITCH = Operation("up --network-encryption wireguard")
ADOPT = Operation("adopt", version=FORGETFUL)
_NAMES = {name.lower(): value for name, value in globals().items() if isinstance(value, Operation)}


def for_operations(quick: str, exhaustive: str = "") -> Any:
    """Run a test for the operations with these names. The second list is only for `tests/run --all`."""
    cases = [
        pytest.param(_NAMES[name], id=name, marks=marks)
        for names, marks in ((quick, ()), (exhaustive, pytest.mark.long))
        for name in names.split()
    ]
    return pytest.mark.parametrize("operation", cases)


def web(replicas: int = 3, kind: str = "Deployment", **more: Any) -> dict[str, Any]:
    """Return a slowly starting application without a budget."""
    return applications.workload(kind, "web", replicas, **{"starts_in": SLOW, **more})


def on(node: str) -> dict[str, Any]:
    return {"nodeSelector": {"kubernetes.io/hostname": node}}


def plain(kind: str, name: str, version: str = "v1", **fields: object) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "default"}, **fields}


def start(cluster: Cluster, *objects: Any) -> Cluster:
    for obj in objects:
        cluster.put(obj)
    for _ in range(3):  # a StatefulSet starts its pods in turn
        cluster.centre.wait(2 * SLOW)
    return cluster


def pods_of(cluster: Cluster, app: str = "web") -> list[Any]:
    return pods.selected(cluster.store, "default", {"matchLabels": {"app": app}})


def delete(cluster: Cluster, resource: str, name: str) -> None:
    """Delete an object, also while a command runs."""
    cluster.store.delete(resource, name)
    cluster.centre.invalidate()


def edit(cluster: Cluster, resource: str, name: str, **spec: object) -> None:
    """Change an object's spec, also while a command runs."""
    obj = cluster.store.get(resource, name)
    cluster.store.put(resource, {**obj, "spec": obj["spec"] | spec})
    cluster.centre.invalidate()


def lose_image(cluster: Cluster) -> None:
    cluster.centre.hazards.images["web"] = pods.Image(can_be_pulled=False)


def break_on(cluster: Cluster, *machines: str) -> None:
    """Let the pods of `web` fail on exactly these machines, also those that are running."""
    for name in cluster.names:
        cluster[name].broken_images = {"web"} if name in machines else set()
    cluster.store.wake_at(0)
    cluster.centre.invalidate()


def restarts(cluster: Cluster) -> Callable[[], list[str]]:
    """Return a function that lists the workers whose kubelet or flannel has restarted since this call."""

    def identity(name: str) -> object:
        return cluster[name].programs.get("kubelet"), tuple(cluster[name].flannel_pod)

    old = {name: identity(name) for name in cluster.names if name.startswith("w-")}
    return lambda: [name for name in old if identity(name) != old[name]]


def once(condition: Callable[[Any], object], action: Callable[[], object]) -> Listener:
    """Return a listener that acts at the first event for which the condition holds."""
    pending = [action]

    def listen(event: Any) -> None:
        if pending and condition(event):
            pending.pop()()

    return listen


def is_waiting(event: Any) -> bool:
    """Return whether the event tells the user that kubeboot waits for `web`."""
    text = json.dumps(event)
    return "wait" in text and "default/web" in text and event["kind"] in ("Notice", "HostStage", "Waiting")


def evicted_from(report: Report, app: str = "web") -> list[str]:
    return list(dict.fromkeys(report.disrupted("evict", f"default/{app}")))


def complaint(report: Report) -> str:
    """Return the text of the errors with which the command ended."""
    failed = [each for each in report.last.get("hosts", ()) if each["state"] == "failed"]
    return json.dumps(failed or report.last).replace('\\"', '"')


def require_stop(report: Report, operation: Operation, *words: str) -> None:
    assert report.code == operation.failure_code, report.last
    assert [each for each in words if each not in complaint(report)] == [], complaint(report)
