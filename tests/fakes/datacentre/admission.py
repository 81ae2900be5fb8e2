"""Why an API server refuses to create or to evict a pod, and the budgets that decide about evictions."""

from __future__ import annotations

import math
from typing import Any

from tests.fakes.datacentre import pods
from tests.fakes.datacentre.store import Store, name_of, plural


class Status(Exception):
    """An error response: its code, its message, and optionally its cause."""


DENIALS = {
    "webhook": (400, 'admission webhook "check.example.org" denied the request: an owner is required'),
    "silent webhook": (
        500,
        'Internal error occurred: failed calling webhook "check.example.org": failed to call webhook: '
        'Post "https://check.policy.svc:443/?timeout=10s": no endpoints available for service "check"',
    ),
    "policy": (
        422,
        "pods \"{}\" is forbidden: ValidatingAdmissionPolicy 'limits' with binding 'limits' denied request: "
        "every container needs limits",
    ),
}
_PROTECTED = "Cannot evict pod as it would violate the pod's disruption budget."


def admit(store: Store, hazards: pods.Hazards, pod: Any) -> None:
    """Raise the error with which the creation of a pod fails, also in a dry run."""
    if not pods.is_application(pod):
        return
    meta, spec = pod["metadata"], pod["spec"]
    namespace, name = meta["namespace"], meta.get("name") or meta["generateName"]
    forbidden = f'pods "{name}" is forbidden: '
    account = spec.get("serviceAccountName", "default")
    if account != "default" and not store.get("serviceaccounts", f"{namespace}/{account}"):
        missing = f'service account {namespace}/{account}: serviceaccount "{account}" not found'
        raise Status(403, f"{forbidden}error looking up {missing}")
    space = store.get("namespaces", namespace) or {"metadata": {}}
    is_restricted = pods.labels_of(space).get("pod-security.kubernetes.io/enforce") == "restricted"
    if is_restricted and not spec.get("securityContext", {}).get("runAsNonRoot"):
        raise Status(403, f'{forbidden}violates PodSecurity "restricted:latest": runAsNonRoot != true')
    if denial := hazards.denials.get(pods.image_of(pod)):
        code, message = DENIALS[denial]
        raise Status(code, message.format(name))
    for quota in store.list("resourcequotas"):
        used, limit = len(pods.selected(store, namespace, {})), quota["spec"]["hard"].get("pods")
        if quota["metadata"]["namespace"] == namespace and limit and used >= int(limit):
            amounts = f"requested: pods=1, used: pods={used}, limited: pods={limit}"
            raise Status(403, f"{forbidden}exceeded quota: {quota['metadata']['name']}, {amounts}")


def admit_eviction(store: Store, hazards: pods.Hazards, pod: Any, now: float) -> None:
    """Raise the error with which the eviction of a pod fails."""
    delay = hazards.postponed.get(pods.image_of(pod))
    if delay and now < store.since.setdefault(f"eviction {pod['metadata']['uid']}", now) + delay:
        raise Status(429, 'admission webhook "move.example.org" denied the request: it is being migrated')
    if pods.image_of(pod) in hazards.rolled:  # as Strimzi's Drain Cleaner
        store.wake_at(store.since.setdefault(f"roll {pod['metadata']['uid']}", now))
        raise Status(
            500, 'admission webhook "roll.example.org" denied the request: the operator will roll it'
        )
    if pods.is_terminating(pod) or pod.get("status", {}).get("phase") != "Running":
        return
    budgets = [each for each in store.list("poddisruptionbudgets") if pod in _covered(store, each)]
    if len(budgets) > 1:
        raise Status(500, "This pod has more than one PodDisruptionBudget")
    for budget in budgets:
        status = _status(store, budget)
        healthy, needed = status["currentHealthy"], status["desiredHealthy"]
        lets_unready_go = budget["spec"].get("unhealthyPodEvictionPolicy") == "AlwaysAllow"
        is_spare = not pods.is_ready(pod) and (lets_unready_go or healthy >= needed > 0)
        if not status["disruptionsAllowed"] and not is_spare:
            name = budget["metadata"]["name"]
            cause = f"The disruption budget {name} needs {needed} healthy pods and has {healthy} currently"
            raise Status(429, _PROTECTED, {"reason": "DisruptionBudget", "message": cause})


def roll_pods(store: Store, hazards: pods.Hazards, now: float) -> None:
    """Delete the pods whose evictions the webhook has passed on to their operator."""
    for pod in store.list("pods") if hazards.rolled else ():
        asked = store.since.get(f"roll {pod['metadata']['uid']}")
        if asked and store.is_due(asked + hazards.rolled.get(pods.image_of(pod), math.inf), now):
            pods.terminate(store, pod, now)


def report_budgets(store: Store) -> None:
    for budget in store.list("poddisruptionbudgets"):
        store.put("poddisruptionbudgets", {**budget, "status": _status(store, budget)})


def _covered(store: Store, budget: Any) -> list[Any]:
    selector = budget["spec"].get("selector")
    return [] if selector is None else pods.selected(store, budget["metadata"]["namespace"], selector)


def _status(store: Store, budget: Any) -> dict[str, int]:
    spec, covered = budget["spec"], _covered(store, budget)
    healthy = sum(pods.is_ready(pod) and not pods.is_terminating(pod) for pod in covered)
    limit = spec.get("maxUnavailable", spec.get("minAvailable", 0))
    is_absolute = "maxUnavailable" not in spec and isinstance(limit, int)
    expected = len(covered) if is_absolute else _scale(store, covered)
    number = limit if isinstance(limit, int) else math.ceil(expected * int(limit.rstrip("%")) / 100)
    needed = max(expected - number, 0) if "maxUnavailable" in spec else number
    return {
        "currentHealthy": healthy,
        "desiredHealthy": needed,
        "expectedPods": expected,
        "disruptionsAllowed": max(healthy - needed, 0) if expected else 0,
        "observedGeneration": budget["metadata"]["generation"],
    }


def _scale(store: Store, covered: list[Any]) -> int:
    """Return how many pods the controllers of these pods want."""
    owners = (_top(store, pod) for pod in covered if "ownerReferences" in pod["metadata"])
    return sum({name_of(each): each["spec"].get("replicas", 0) for each in owners if each}.values())


def _top(store: Store, obj: Any) -> Any:
    """Return the owner, or the Deployment of a ReplicaSet."""
    meta = obj["metadata"]
    reference = meta["ownerReferences"][0]
    owner = store.get(plural(reference["kind"]), f"{meta['namespace']}/{reference['name']}")
    above = owner["metadata"].get("ownerReferences") if owner else None
    return _top(store, owner) if above and above[0]["kind"] == "Deployment" else owner
