"""On lab machines, time how soon `os reboot` drains the next worker after the workloads have recovered.

The times are those at which a watch from outside the cluster receives each change.
"""

from __future__ import annotations

import contextlib
import dataclasses
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tests.bench import failover_cluster, fleet_lab, machines, observe
from tests.bench.machines import Failed, say

LIMIT = 5.0
WORKERS = 3
WITHIN = 900
SLOW = "slow"
"""The namespace of the workloads."""
APART = {
    "podAntiAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "apart"}}}
        ]
    }
}
WORKLOADS: Sequence[tuple[str, str, str, Mapping[str, Any]]] = (
    ("Deployment", "moving", "sleep 5", {}),
    ("Deployment", "apart", "sleep 15", {"affinity": APART}),
    ("DaemonSet", "agent", '[ "$NODE" != worker-2 ] || sleep 50', {}),
)
"""The kind, name, start-up command and placement of each workload.

A pod of `apart` can start only after the uncordon, so it recovers last on worker-1. On worker-2, the last one
is the container of `agent`, which the reboot has restarted.
"""
PODS = WORKERS * len(WORKLOADS)


@dataclasses.dataclass(frozen=True)
class Change:
    """An event of a watch, and when it arrived."""

    at: float
    type: str
    obj: Mapping[str, Any]


@dataclasses.dataclass(frozen=True)
class Delay:
    """Seconds from the readiness of the `last` workload until the cordon and first eviction of `node`."""

    node: str
    last: str
    cordon: float
    eviction: float


def measure() -> dict[str, Any]:
    """Reboot the workers of a new cluster, one at a time."""
    with machines.booted(WORKERS, "workloads") as lab:
        name, api = lab["cp-1"].lab, observe.Api(lab["cp-1"])
        firmware = ("docker", "update", "--restart=always", *(each.container for each in lab.values()))
        subprocess.run(firmware, capture_output=True, check=True)
        config = failover_cluster.FULL_DISK.decode()
        fleet_lab.kubeboot(name, "up", "--config", "-", *failover_cluster.SHARED_DISK, stdin=config)
        _deploy(api)
        say("the workloads are ready; rebooting the workers")
        changes, load = _follow(api), machines.load()
        seconds = fleet_lab.kubeboot(name, "os", "reboot", "--limit", "worker")
        delays = list(find_delays(sorted(changes, key=lambda change: change.at), PODS))
    if len(delays) != WORKERS - 1:
        raise Failed(f"the watch saw {len(delays)} of {WORKERS - 1} later drains")
    return {
        "delays": [dataclasses.asdict(each) for each in delays],
        "seconds": round(seconds, 1),
        "load": load,
        "held": {"delay": all(each.eviction <= LIMIT for each in delays)},
    }


def _deploy(api: observe.Api) -> None:
    api.ask("POST", "/api/v1/namespaces", {"metadata": {"name": SLOW}})
    for kind, name, start, placement in WORKLOADS:
        container = {
            "name": name,
            "image": "docker.io/library/httpd:2.4-alpine",
            "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", f"{start}; exec httpd-foreground"],
            "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
            "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1},
        }
        pod = {"containers": [container], "terminationGracePeriodSeconds": 1, **placement}
        spec = {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
            **({"replicas": WORKERS} if kind == "Deployment" else {}),
        }
        path = f"/apis/apps/v1/namespaces/{SLOW}/{kind.lower()}s"
        status, answer = api.ask("POST", path, {"metadata": {"name": name}, "spec": spec})
        if status != 201:
            raise Failed(f"{kind} {name} was not created: {answer}")

    def lacking() -> str | None:
        ready = sum(map(_serves, api.ask("GET", f"/api/v1/namespaces/{SLOW}/pods")[1]["items"]))
        return None if ready == PODS else f"{ready} of {PODS} pods are ready"

    failover_cluster.await_(lacking, 180, "the workloads", pause=2)


def _follow(api: observe.Api) -> list[Change]:
    """Return a list to which all changes of pods and Nodes are added, until the lab is removed."""
    changes: list[Change] = []

    def follow(path: str) -> None:
        with contextlib.suppress(*failover_cluster.Unready):
            for event in api.watch(path, WITHIN):
                changes.append(Change(time.monotonic(), event["type"], event["object"]))

    for path in ("/api/v1/pods", "/api/v1/nodes"):
        threading.Thread(target=follow, args=(path,), daemon=True).start()
    return changes


def find_delays(changes: Sequence[Change], pods: int) -> Iterator[Delay]:
    """Yield the delay before each drain but the first. Raise Failed if one began before the recovery."""
    ready: set[str] = set()
    cordons: dict[str, float] = {}
    drained: set[str] = set()
    recovered, last = 0.0, ""
    for change in changes:
        meta, spec = change.obj["metadata"], change.obj["spec"]
        if change.obj["kind"] == "Node":
            if spec.get("unschedulable") and meta["name"] not in cordons:
                if cordons and len(ready) < pods:
                    raise Failed(f"{meta['name']} was cordoned while {len(ready)} of {pods} pods were ready")
                cordons[meta["name"]] = change.at
            continue
        node = spec.get("nodeName")
        if "deletionTimestamp" in meta and node in cordons.keys() - drained:
            if drained:
                yield Delay(node, last, round(cordons[node] - recovered, 2), round(change.at - recovered, 2))
            drained.add(node)
        if change.type == "DELETED" or not _serves(change.obj):
            ready.discard(meta["uid"])
        elif meta["namespace"] == SLOW and meta["uid"] not in ready:
            ready.add(meta["uid"])
            recovered, last = change.at, meta["labels"]["app"]


def _serves(pod: Mapping[str, Any]) -> bool:
    return failover_cluster.is_ready(pod) and "deletionTimestamp" not in pod["metadata"]


def describe(found: Mapping[str, Any]) -> str:
    """Format the results as human-readable text."""
    kinds = {name: kind for kind, name, _, _ in WORKLOADS}
    return "\n".join(
        f"after {kinds[each['last']]} {each['last']} had recovered, {each['node']} was cordoned in"
        f" {each['cordon']} s, and its first pod was evicted in {each['eviction']} s;"
        f" the limit is {LIMIT:g} s"
        for each in found["delays"]
    )
