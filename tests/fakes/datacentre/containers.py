"""The containers that a kubelet runs for the pods of the API, and the statuses that it reports for them."""

from __future__ import annotations

import dataclasses
import hashlib
import math
from typing import TYPE_CHECKING, Any

from tests.fakes.datacentre import attachments, cilium, clock, pods
from tests.fakes.datacentre.store import Store, name_of

if TYPE_CHECKING:
    from tests.fakes.datacentre.kubelet import Kubelet

FIRST_REPORT = 5.0
"""Seconds for which the statuses of applications stay as they were after the start of a kubelet."""
_FIRST_PROBE = 10.0
"""Seconds after its start until which a kubelet older than 1.35 takes a probed container for not ready."""


@dataclasses.dataclass(frozen=True)
class PodContainer:
    """The only container of a pod."""

    pod: str
    number: int
    started: float
    restarts: int
    delay: float
    image: pods.Image
    workload: str
    """The namespace and the label `app` of an application, else nothing."""
    skew: float = 0.0
    """By how much the machine's clock was ahead when the container started."""
    previous: Any = None
    """The terminated state of the container that this one replaces."""

    def stamp(self, moment: float) -> str:
        return clock.timestamp(moment + self.skew)

    def crashed(self) -> dict[str, Any]:
        times = {"startedAt": self.stamp(self.started), "finishedAt": self.stamp(self.crash)}
        return {"exitCode": 1, "reason": "Error", **times}

    @property
    def id(self) -> str:
        return hashlib.sha256(b"%d %d" % (self.number, self.restarts)).hexdigest()

    @property
    def crash(self) -> float:
        return self.started + self.delay + self.image.crashes_after

    @property
    def backoff(self) -> int:
        return min(10 * 2 ** min(self.restarts - 1, 5), 300) if self.restarts else 0

    def is_ready(self, now: float) -> bool:
        return self.started + self.delay <= now < self.crash


def status_of_pod(is_ready: bool) -> dict[str, Any]:
    return {
        "phase": "Running",
        "conditions": [{"type": "Ready", "status": str(is_ready)}],
        "containerStatuses": [
            {"name": "main", "ready": is_ready, "restartCount": 0, "state": {"running": {}}}
        ],
    }


def with_readiness(status: Any, is_ready: bool, old: Any, now: float) -> dict[str, Any]:
    """Return the status with the condition Ready, which keeps its time unless it differs from the old one."""
    ready = {"type": "Ready", "status": str(is_ready)}
    same = (each for each in old.get("conditions", ()) if ready.items() <= each.items())
    return {
        **status,
        "conditions": [next(same, None) or {**ready, "lastTransitionTime": clock.timestamp(now)}],
    }


def not_ready(status: Any, pod: Any, now: float) -> dict[str, Any]:
    """Return the status of a running pod whose readiness probe fails."""
    statuses = [{**each, "ready": False} for each in status["containerStatuses"]]
    return with_readiness({**status, "containerStatuses": statuses}, False, pod.get("status", {}), now)


def run(kubelet: Kubelet, store: Store, pod: Any) -> dict[str, Any] | None:
    """Start, restart or end the pod's container. Return the pod's status, or None if there is no news."""
    machine, uid = kubelet.machine, pod["metadata"]["uid"]
    now, old = machine.centre.now, pod.get("status", {})
    container, is_application = machine.pod_containers.get(uid), pods.is_application(pod)
    if pods.is_terminating(pod):
        meta = pod["metadata"]
        grace = meta.get("deletionGracePeriodSeconds", 0)
        needed = min(container.image.ends_within, grace) if container else 0
        if not needed or store.is_due(clock.seconds(meta["deletionTimestamp"]) - grace + needed, now):
            store.delete("pods", name_of(pod))
        return None
    is_known = is_application and "containerStatuses" in old
    if is_known and not store.is_due(kubelet.started + FIRST_REPORT, now):
        return None
    if pods.has_ended(pod) and is_application:
        return None
    if pods.image_of(pod) in machine.broken_images:
        machine.pod_containers.pop(uid, None)
        return _waiting(pod, now + machine.clock_skew, {"message": "exec format error"}, "Running")
    if container is None:
        if is_application and (waiting := _obstacle(kubelet, store, pod)):
            store.wake_at(now + 1)
            return _waiting(pod, now + machine.clock_skew, waiting, "Pending")
        if cilium.blocks(machine, pod):
            store.wake_at(now + 1)
            return _waiting(pod, now + machine.clock_skew, {"reason": "ContainerCreating"}, "Pending")
        container = _start(kubelet, pod)
    while container.crash < math.inf and store.is_due(container.crash + container.backoff, now):
        image = machine.centre.hazards.images.get(pods.image_of(pod), pods.Image())
        started, restarts = container.crash + container.backoff, container.restarts + 1
        renewed = {"image": image, "skew": machine.clock_skew, "previous": container.crashed()}
        container = dataclasses.replace(container, started=started, restarts=restarts, **renewed)
    machine.pod_containers[uid] = container
    return _running(kubelet, store, pod, container)


def _start(kubelet: Kubelet, pod: Any) -> PodContainer:
    centre, spec, meta = kubelet.machine.centre, pod["spec"]["containers"][0], pod["metadata"]
    is_application = pods.is_application(pod)
    earlier = pod.get("status", {}).get("containerStatuses", [{}])[0]
    centre.containers += 1
    is_restart, skew = is_application and "containerID" in earlier, kubelet.machine.clock_skew
    previous = earlier.get("lastState", {}).get("terminated")
    if is_restart and (running := earlier["state"].get("running")):  # It ended with its machine.
        ended = {"exitCode": 255, "reason": "Unknown", "finishedAt": clock.timestamp(centre.now + skew)}
        previous = running | ended
    return PodContainer(
        name_of(pod),
        centre.containers,
        centre.now,
        earlier["restartCount"] + 1 if is_restart else 0,
        spec.get("readinessProbe", {}).get("initialDelaySeconds", 0) * is_application,
        centre.hazards.images.get(pods.image_of(pod), pods.Image()),
        f"{meta['namespace']}/{pods.labels_of(pod).get('app', meta['name'])}" * is_application,
        skew,
        previous,
    )


def _obstacle(kubelet: Kubelet, store: Store, pod: Any) -> dict[str, str]:
    """Return the state of a container that cannot be created. A missing volume shows only in an Event."""
    centre, namespace, image = kubelet.machine.centre, pod["metadata"]["namespace"], pods.image_of(pod)

    def missing(kind: str, source: Any) -> str:
        name = source and not source.get("optional") and (source.get("secretName") or source["name"])
        return (
            f'{kind} "{name}" not found' if name and not store.get(f"{kind}s", f"{namespace}/{name}") else ""
        )

    if attachments.is_waiting(store, pod, centre.now):
        return {"reason": "ContainerCreating"}
    for each in pod["spec"].get("volumes", ()):
        if problem := missing("secret", each.get("secret")) or missing("configmap", each.get("configMap")):
            message = f'MountVolume.SetUp failed for volume "{each["name"]}" : {problem}'
            pods.record_event(store, pod, "FailedMount", message, centre.now)
            return {"reason": "ContainerCreating"}
    if not centre.hazards.images.get(image, pods.Image()).can_be_pulled:
        problem = f'failed to resolve reference "{image}": not found'
        pods.record_event(store, pod, "Failed", f'Failed to pull image "{image}": {problem}', centre.now)
        return {
            "reason": "ImagePullBackOff",
            "message": f'Back-off pulling image "{image}": ErrImagePull: {problem}',
        }
    for each in pod["spec"]["containers"][0].get("envFrom", ()):
        if problem := missing("secret", each.get("secretRef")) or missing(
            "configmap", each.get("configMapRef")
        ):
            pods.record_event(store, pod, "Failed", f"Error: {problem}", centre.now)
            return {"reason": "CreateContainerConfigError", "message": problem}
    return {}


def _waiting(pod: Any, now: float, state: dict[str, str], phase: str) -> dict[str, Any]:
    status = status_of_pod(False) | {"phase": phase}
    status["containerStatuses"][0]["state"] = {"waiting": state}
    return with_readiness(status, False, pod.get("status", {}), now)


def _running(kubelet: Kubelet, store: Store, pod: Any, container: PodContainer) -> dict[str, Any]:
    now, spec = kubelet.machine.centre.now, pod["spec"]["containers"][0]
    has_crashed = store.is_due(container.crash, now)
    is_ready = store.is_due(container.started + container.delay, now) and not has_crashed
    is_forgotten = container.workload and "readinessProbe" in spec and container.started < kubelet.started
    if is_forgotten and kubelet.version < "v1.35":
        is_ready &= store.is_due(kubelet.started + _FIRST_PROBE, now)
    own = {
        "name": spec.get("name", "main"),
        "containerID": f"containerd://{container.id}",
        "ready": is_ready,
        "restartCount": container.restarts,
        "state": {"running": {"startedAt": container.stamp(container.started)}},
    }
    if ended := container.crashed() if has_crashed else container.previous:
        own["lastState"] = {"terminated": ended}
    if has_crashed:
        message = f"back-off {container.backoff}s restarting failed container={own['name']}"
        own["state"] = {"waiting": {"reason": "CrashLoopBackOff", "message": message}}
        pods.record_event(store, pod, "BackOff", f"Back-off restarting failed container {own['name']}", now)
    elif not is_ready:
        pods.record_event(store, pod, "Unhealthy", "Readiness probe failed: connection refused", now)
    old, skew = pod.get("status", {}), kubelet.machine.clock_skew
    status = {"phase": "Running", "containerStatuses": [own]}
    if container.workload:
        status["startTime"] = old.get("startTime") or container.stamp(container.started)
    # The kubelet would have reported at that moment, although the data centre may settle later.
    before = old.get("containerStatuses", [{}])[0]
    is_another = before.get("containerID") != own["containerID"]
    if is_ready and (is_another or not (before["ready"] or is_forgotten)):
        return with_readiness(status, True, {}, container.started + container.delay + skew)
    return with_readiness(status, is_ready, old, (container.crash if has_crashed else now) + skew)
