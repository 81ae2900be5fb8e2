"""What several parts read from a pod, and what a test can do to the user's applications.

An application is a pod whose image has a bare name, such as `web`. All other pods start and end at once.
"""

from __future__ import annotations

import dataclasses
import math
import re
from collections.abc import Mapping
from typing import Any

from tests.fakes.datacentre.clock import timestamp
from tests.fakes.datacentre.store import Store, name_of

_TERM = re.compile(r"\s*(!?)([^\s,=!]+)\s*(?:(==?|!=)\s*([^\s,]*)|\s(in|notin)\s*\(([^)]*)\))?")


@dataclasses.dataclass(frozen=True)
class Image:
    """How the containers behave that start from now on."""

    can_be_pulled: bool = True
    crashes_after: float = math.inf
    """Seconds from the moment at which the container would be ready."""
    ends_within: float = 0.0
    """Seconds from SIGTERM until the process ends."""


@dataclasses.dataclass
class Hazards:
    """The circumstances of applications that no object of the API shows. The keys are images."""

    images: dict[str, Image] = dataclasses.field(default_factory=dict)
    denials: dict[str, str] = dataclasses.field(default_factory=dict)
    """What denies new pods: a key of `admission.DENIALS`."""
    postponed: dict[str, float] = dataclasses.field(default_factory=dict)
    """For how many seconds after a pod's first eviction a webhook answers with 429."""
    rolled: dict[str, float] = dataclasses.field(default_factory=dict)
    """A webhook denies every eviction with 500. The pod is deleted so many seconds after the first."""
    room: dict[str, int] = dataclasses.field(default_factory=dict)
    """For how many application pods a Node has the CPU, by its name."""
    leaderless_until: float = -math.inf
    """The time until which no controller manager holds the Lease, although its pod is Ready."""


def image_of(pod: Any) -> str:
    return str((pod["spec"].get("containers") or [{}])[0].get("image", "/"))


def is_application(pod: Any) -> bool:
    return "/" not in image_of(pod)


def is_ready(obj: Any) -> bool:
    conditions = obj.get("status", {}).get("conditions", ())
    return any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)


def is_terminating(pod: Any) -> bool:
    return "deletionTimestamp" in pod["metadata"]


def has_ended(pod: Any) -> bool:
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def claims(store: Store, pod: Any) -> dict[str, Any]:
    """Return an application's claims by name, with None for a missing one."""
    sources = filter(None, (each.get("persistentVolumeClaim") for each in pod["spec"].get("volumes", ())))
    names = (each["claimName"] for each in sources if is_application(pod))
    namespace = pod["metadata"]["namespace"]
    return {each: store.get("persistentvolumeclaims", f"{namespace}/{each}") for each in names}


def volumes(store: Store, pod: Any) -> list[Any]:
    names = (each["spec"].get("volumeName") for each in claims(store, pod).values() if each)
    return [volume for name in names if (volume := store.get("persistentvolumes", name))]


def labels_of(obj: Any) -> Mapping[str, str]:
    return obj["metadata"].get("labels") or {}


def selects(selector: Any, labels: Mapping[str, str]) -> bool:
    def holds(rule: Any) -> bool:
        is_found = labels.get(rule["key"]) in rule["values"] if rule.get("values") else rule["key"] in labels
        return is_found == (rule["operator"] in ("In", "Exists"))

    has_labels = selector.get("matchLabels", {}).items() <= labels.items()
    return has_labels and all(map(holds, selector.get("matchExpressions", ())))


def parse_selector(text: str) -> dict[str, Any]:
    """Return the selector that a query such as `a=b,c in (d,e),!f` stands for."""
    rules = []
    for negation, key, sign, value, word, listed in _TERM.findall(text):
        is_negated = negation or sign == "!=" or word == "notin"
        values = [value] if sign else [each.strip() for each in listed.split(",")] if word else []
        names = ("In", "NotIn") if values else ("Exists", "DoesNotExist")
        rules.append({"key": key, "operator": names[bool(is_negated)], "values": values})
    return {"matchExpressions": rules}


def selected(store: Store, namespace: str, selector: Any) -> list[Any]:
    inside = (pod for pod in store.list("pods") if pod["metadata"]["namespace"] == namespace)
    return [pod for pod in inside if selects(selector, labels_of(pod))]


def terminate(store: Store, pod: Any, now: float) -> None:
    """Begin a graceful deletion. The pod's kubelet completes it."""
    grace = pod["spec"].get("terminationGracePeriodSeconds", 30)
    if not is_application(pod) or not pod["spec"].get("nodeName") or has_ended(pod) or not grace:
        store.delete("pods", name_of(pod))
    elif not is_terminating(pod):
        deletion = {"deletionTimestamp": timestamp(now + grace), "deletionGracePeriodSeconds": grace}
        store.put("pods", {**pod, "metadata": pod["metadata"] | deletion})


def record_event(store: Store, obj: Any, reason: str, message: str, now: float) -> None:
    """Record a warning about an object, once."""
    meta = obj["metadata"]
    own = {"name": f"{meta['name']}.{meta['uid']}-{reason.lower()}", "namespace": meta["namespace"]}
    if (store.get("events", name_of({"metadata": own})) or {}).get("message") != message:
        about = {"apiVersion": obj["apiVersion"], "kind": obj["kind"]}
        about |= {key: meta[key] for key in ("name", "namespace", "uid")}
        times = dict.fromkeys(("firstTimestamp", "lastTimestamp"), timestamp(now))
        fields = {"involvedObject": about, "type": "Warning", "reason": reason, "message": message}
        store.ensure("v1", "Event", own, count=1, **fields, **times)
