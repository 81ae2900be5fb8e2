"""Finds running pods whose replacements could not start, by creating one for each controller in a dry run.

A pod outlives the conditions under which it started: a policy may be new, or a Secret may have been deleted.
"""

from __future__ import annotations

import functools
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Literal, NamedTuple

from kubeboot.base import unknown
from kubeboot.components.node import placement
from kubeboot.components.workloads import replicas, returns
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.components.workloads.shares import Standing
from kubeboot.config import built_in_kinds, syntax
from kubeboot.engine import known_causes
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, ApiView, Object
from kubeboot.kube.clients.cached import CONCURRENT_READS
from kubeboot.preflight.model import Finding

_FAILED = re.compile(r'failed calling webhook "[^"]+": .*', re.DOTALL)
_DENIED = re.compile(
    r'admission webhook "[^"]+" denied the request.*|(?<= is forbidden: ).*'
    r"|(?<= is invalid: )\[?spec\.\w+\[\d+\]\.resources.*",  # a LimitRange's default is below the request
    re.DOTALL,
)
_NO_DENIAL = re.compile(
    r'User "[^"]+" cannot |because it is being terminated|not yet ready to handle|status unknown for quota'
    r"|denied the request.*[Qq]uota"
)
_QUOTA = re.compile(r"is forbidden: exceeded quota: .*, used: (\S+), limited: (\S+)")
_COMPUTED = ("nodeName", "ephemeralContainers", "priority", "preemptionPolicy", "overhead")
"""The fields of a live pod that a new one must not bring along."""
_LIST_KEYS = {
    "env": ("name",),
    "hostAliases": ("ip",),
    "imagePullSecrets": ("name",),
    "ports": ("containerPort", "protocol"),
}
"""The lists in which a pod may repeat a key, but a server-side apply may not."""
_REFERENCES = {
    **dict.fromkeys(("configMap", "configMapRef", "configMapKeyRef"), "ConfigMap"),
    **dict.fromkeys(("secret", "secretRef", "secretKeyRef"), "Secret"),
    "persistentVolumeClaim": "PersistentVolumeClaim",
}
"""The fields of containers and volumes that refer to an object, with its kind."""
_BROKEN = re.compile("BackOff|ErrImage|ConfigError")
"""With these, a plan refuses. For any other pod that is not ready, the run decides by waiting."""


class _Obstacle(NamedTuple):
    kind: Literal["webhook", "denial", "start", "wait"]
    reason: str


def find_obstacles(api: ApiView, pods: Iterable[Replica]) -> Iterator[Finding]:
    """Check one pod of each controller. What is not ready now has nothing to lose."""
    ordered = sorted((pod for pod in pods if _is_replaced(pod)), key=_ordinal)
    samples = {pod.controller: pod for pod in ordered}.values()  # A StatefulSet's highest ordinal is last.
    with ThreadPoolExecutor(CONCURRENT_READS, thread_name_prefix="admission") as pool:
        trial = _Trial(api, replicas.by_workload(ordered))
        found = pool.map(trial.run, samples)
        yield from _findings(zip(samples, found, strict=True))


def find_homeless(places: Places, pods: Iterable[Replica]) -> Iterator[Finding]:
    """Check for pods that neither their own Node nor another one would accept."""
    found: dict[Workload, tuple[Replica, _Obstacle]] = {}
    for pod in pods:
        if pod.workload not in found and _is_replaced(pod) and (why := places.why_homeless(pod)):
            found[pod.workload] = pod, _Obstacle("start", f"{why}, and no other Node fits")
    return _findings(each for each in found.values() if not _is_exempt(places.api, each[0]))


def _is_exempt(api: ApiView, pod: Replica) -> bool:
    obj = unknown.attempt(lambda: pod.workload.get(api), ApiError, ApiAccessDenied)
    return not isinstance(obj, unknown.Unknown) and obj is not None and placement.is_exempt(obj)


def _is_replaced(pod: Replica) -> bool:
    return pod.is_ready and pod.is_lasting and pod.is_owned


def _findings(found: Iterable[tuple[Replica, _Obstacle | None]]) -> Iterator[Finding]:
    affected: dict[_Obstacle, set[Workload]] = defaultdict(set)
    for pod, obstacle in found:
        if obstacle is not None:
            affected[obstacle].add(pod.workload)
    for (kind, reason), workloads in sorted(affected.items()):
        names = ", ".join(map(str, sorted(workloads)))
        if kind == "webhook":
            cause = known_causes.of_webhook(reason)
            message = f"{cause.meaning}, so no pod of {names} can be created: {reason}"
            yield Finding("WebhookDown", message, cause.fix)
        elif kind == "denial":
            message = f"a new pod of {names} would be denied: {reason}"
            yield Finding("PodDenied", message, "change the workload, or the rule that denies its pods")
        elif kind == "wait":
            hint = "repair the workload; the run waits for that, and otherwise stops before the eviction"
            yield Finding("PodCannotStart", f"{names} {reason}", hint, "warning")
        else:
            message = f"a new pod of {names} could not start: {reason}"
            yield Finding("PodCannotStart", message, "provide what the pod needs, or change the workload")


class _Trial:
    """Tries the replacements of pods. Each object to which they refer is read once."""

    def __init__(self, api: ApiView, evicted: Mapping[Workload, Sequence[Replica]]) -> None:
        self._api, self._evicted, self._is_webhook_down = api, evicted, False
        self._read_keys = functools.cache(self._read_keys_once)

    def run(self, pod: Replica) -> _Obstacle | None:
        live = self._api.get("v1", "Pod", pod.name, pod.workload.namespace)
        is_custom = built_in_kinds.is_custom(pod.controller.api_version)
        controller = {} if is_custom else pod.controller.get(self._api) or {}
        if live is None:
            return None
        new = _replacement(live, controller.get("spec") or {})
        admitted: Object | unknown.Unknown = new
        if not self._is_webhook_down:  # Each further request might wait for the webhook's timeout.
            admitted = unknown.attempt(lambda: self._api.dry_run(new), ApiError, ApiAccessDenied)
        if isinstance(admitted, unknown.Unknown):
            if denial := _read_denial(admitted.why, new):
                if _is_exempt(self._api, pod):
                    return None
                self._is_webhook_down |= denial.kind == "webhook"
                return denial
            admitted = new
        # A webhook may remove a reference, or add one to an object that it creates only outside a dry run.
        namespace, spec = pod.workload.namespace, admitted["spec"]
        missing = (
            each for each in self._missing(namespace, new["spec"]) if each in self._missing(namespace, spec)
        )
        problem = next(missing, None)
        obstacle = _Obstacle("start", problem) if problem else self._judge_siblings(pod, controller)
        return obstacle if obstacle and not _is_exempt(self._api, pod) else None

    def _missing(self, namespace: str, spec: Mapping[str, Any]) -> Iterator[str]:
        containers = (*(spec.get("initContainers") or ()), *(spec.get("containers") or ()))
        mounts = (each.get(field) or () for each in containers for field in ("volumeMounts", "volumeDevices"))
        used = {mount["name"] for listed in mounts for mount in listed}
        volumes = [volume for volume in spec.get("volumes") or () if volume["name"] in used]
        for kind, reference in _find_references([*containers, *volumes]):
            name = reference.get("name") or reference.get("secretName") or reference.get("claimName")
            if not name or reference.get("optional"):
                continue
            keys, subject = self._read_keys(kind, namespace, name), f"{kind} {namespace}/{name}"
            needed = {each["key"] for each in (reference, *(reference.get("items") or ())) if "key" in each}
            if isinstance(keys, str):
                yield f"{subject} {keys}"
            elif keys is not None and needed - keys:
                yield f"{subject} has no key {min(needed - keys)}"

    def _read_keys_once(self, kind: str, namespace: str, name: str) -> frozenset[str] | str | None:
        """Return the object's keys, or what is wrong with it; None if the user may not read it."""
        obj = unknown.attempt(lambda: self._api.get("v1", kind, name, namespace), ApiAccessDenied)
        if isinstance(obj, unknown.Unknown):
            return None
        if obj is None:
            return "does not exist"
        if kind == "PersistentVolumeClaim" and "deletionTimestamp" in obj["metadata"]:
            return "has been deleted, and disappears with the pod"
        return frozenset((*(obj.get("data") or ()), *(obj.get("binaryData") or ())))

    def _judge_siblings(self, pod: Replica, obj: Object) -> _Obstacle | None:
        """Find a StatefulSet's pod that holds up the later ones, or that shows a broken revision."""
        spec, status = obj.get("spec") or {}, obj.get("status") or {}
        if pod.controller.kind != "StatefulSet" or status.get("readyReplicas", 0) >= spec.get("replicas", 1):
            return None
        if not obj or (controller := replicas.controller_of(pod.workload, obj)) is None:
            return None
        labels = ",".join(map("=".join, (spec.get("selector", {}).get("matchLabels") or {}).items()))
        listed = self._api.list("v1", "Pod", pod.namespace, labels, keep=replicas.replica_of)
        own = [each for each in listed if each.controller == pod.controller]
        ready, unready = [each for each in own if each.is_ready], [each for each in own if not each.is_ready]
        standing = Standing(controller=controller, ready=ready, unready=unready, expected=len(own))
        found = [
            (each.cause, each.witness)
            for evicted in self._evicted[pod.workload]
            for each in returns.of_stateful_set(standing, evicted)
            if each.witness
        ]
        if broken := next((cause for cause, witness in found if _BROKEN.search(witness.problem)), None):
            return _Obstacle("start", f"its controller {broken}")
        return _Obstacle("wait", found[0][0]) if found else None


def _ordinal(pod: Replica) -> tuple[int, str]:
    """Order the pods of a StatefulSet."""
    return len(pod.name), pod.name


def _partition(controller: Mapping[str, Any]) -> int:
    return int(((controller.get("updateStrategy") or {}).get("rollingUpdate") or {}).get("partition") or 0)


def _replacement(pod: Object, controller: Mapping[str, Any]) -> Object:
    """Return the pod that the controller's template describes, or else an unbound copy of the pod."""
    meta = pod["metadata"]
    kept = {
        key: meta[key] for key in ("namespace", "labels", "annotations", "ownerReferences") if key in meta
    }
    spec = {key: value for key, value in pod["spec"].items() if key not in _COMPUTED}
    if (template := controller.get("template")) and not _partition(controller):
        claims = {each["metadata"]["name"] for each in controller.get("volumeClaimTemplates") or ()}
        volumes = [each for each in template["spec"].get("volumes") or () if each["name"] not in claims]
        volumes += [each for each in spec.get("volumes") or () if each["name"] in claims]
        spec = {**template["spec"], "volumes": volumes}
        kept["annotations"] = template.get("metadata", {}).get("annotations") or {}
    name = f"{meta['name'][:200].rstrip('.-')}-dry-run"
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {**kept, "name": name},
        "spec": _without_repeats(spec),
    }


def _without_repeats(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec of a pod or a container, in which the last entry of a list with each key remains."""
    result = dict(fields)
    for name in _LIST_KEYS.keys() & fields.keys():
        result[name] = [
            *{tuple(map(each.get, _LIST_KEYS[name])): each for each in fields[name] or ()}.values()
        ]
    for name in {"containers", "initContainers"} & fields.keys():
        result[name] = [_without_repeats(each) for each in fields[name] or ()]
    return result


def _read_denial(message: str, pod: Object) -> _Obstacle | None:
    """Return what admission has objected to. A quota counts only if it is exceeded without the old pod."""
    if failed := _FAILED.search(message):
        return _Obstacle("webhook", failed[0].removesuffix(" (500)"))
    denied = _DENIED.search(message)
    if denied is None or _NO_DENIAL.search(message):
        return None
    if quota := _QUOTA.search(message):
        used, limited = (dict(pair.split("=") for pair in listed.split(",")) for listed in quota.groups())
        amounts = ((syntax.parse_quantity(used[key]), syntax.parse_quantity(limited[key])) for key in used)
        if not any(have is not None and most is not None and have > most for have, most in amounts):
            return None
    reason = re.sub(r" \(\d{3}\)$", "", denied[0]).replace(pod["metadata"]["name"], "NAME")
    return _Obstacle("denial", " ".join(reason.split()))


def _find_references(value: object) -> Iterator[tuple[str, Mapping[str, Any]]]:
    if isinstance(value, list):
        for item in value:
            yield from _find_references(item)
    elif isinstance(value, dict):
        for field, inner in value.items():
            if field in _REFERENCES and isinstance(inner, dict):
                yield _REFERENCES[field], inner
            else:
                yield from _find_references(inner)
