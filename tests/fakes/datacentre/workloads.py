"""The controllers of workloads, and the operators of the custom kinds Database and Rollout."""

from __future__ import annotations

import json
import math
import zlib
from collections import defaultdict
from typing import Any

from tests.fakes.datacentre import admission, attachments, pods, rollouts, scheduler
from tests.fakes.datacentre.store import Store, name_of

SWITCHOVER = 15.0
"""Seconds from the cordon of its Node until a Database has another primary."""
_HASHES = {"Deployment": "pod-template-hash", "Rollout": "rollouts-pod-template-hash"}
_REVISION = "controller-revision-hash"


class Workloads:
    """One pass of all controllers."""

    def __init__(self, store: Store, hazards: pods.Hazards, now: float) -> None:
        self.store, self.hazards, self.now = store, hazards, now
        self._owned: dict[str, list[Any]] = defaultdict(list)
        """The pods and ReplicaSets by their owner's uid, until that owner has been visited."""
        for obj in (*store.list("replicasets"), *store.list("pods")):
            for owner in obj["metadata"].get("ownerReferences", ()):
                if owner["kind"] != "Node":
                    self._owned[owner.get("uid", "")].append(obj)

    def reconcile(self) -> None:
        store = self.store
        for resource, run in (
            ("daemonsets", self._daemon_set),
            ("deployments", self._deployment),
            ("rollouts", self._deployment),
            ("statefulsets", self._stateful_set),
            ("databases", self._database),
            ("jobs", self._job),
        ):
            for owner in store.list(resource):
                status = run(owner, self._take(owner))
                generation = {"observedGeneration": owner["metadata"]["generation"]}
                store.put(resource, {**owner, "status": status | generation})
        for orphan in (each for owned in self._owned.values() for each in owned):
            if orphan["kind"] == "Pod":
                pods.terminate(store, orphan, self.now)
            else:
                store.delete("replicasets", name_of(orphan))
        for pod in store.list("pods"):
            if (node := pod["spec"].get("nodeName")) and node not in store.tables["nodes"]:
                store.delete("pods", name_of(pod))
        scheduler.schedule(store, self.hazards, self.now)
        attachments.reconcile(store)
        admission.roll_pods(store, self.hazards, self.now)
        admission.report_budgets(store)

    def _take(self, owner: Any) -> list[Any]:
        return self._owned.pop(owner["metadata"]["uid"], [])

    def _create(self, owner: Any, name: str, labels: Any = None, **spec: object) -> str:
        """Create a pod from the owner's template. Return the reason if that is denied."""
        template = owner["spec"]["template"]
        meta = {**template["metadata"], **_child(owner, name)}
        meta["labels"] = {**meta.get("labels", {}), **(labels or {})}
        spec = {"restartPolicy": "Always", **template["spec"], **spec}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec}
        if self.store.get("pods", name_of(pod)):
            return ""
        try:
            # A message that changed with each attempt would keep the controllers busy forever.
            stable = {**meta, "name": f"{owner['metadata']['name']}-"}
            admission.admit(self.store, self.hazards, {**pod, "metadata": stable})
        except admission.Status as error:
            pods.record_event(self.store, owner, "FailedCreate", f"Error creating: {error.args[1]}", self.now)
            self.store.wake_at(self.now + 1)
            return str(error.args[1])
        self.store.put("pods", {**pod, "status": {"phase": "Pending"}})
        return ""

    def _end(self, surplus: list[Any]) -> None:
        for pod in surplus:
            pods.terminate(self.store, pod, self.now)

    def _daemon_set(self, owner: Any, owned: list[Any]) -> dict[str, Any]:
        spec, meta = owner["spec"]["template"]["spec"], owner["metadata"]
        nodes = [name_of(each) for each in self.store.list("nodes") if scheduler.fits(spec, each)]
        prefixes = {node: f"{meta['name']}-{meta['generation']}-{node}-" for node in nodes}
        current, old = [], []
        for each in owned:
            is_current = each["metadata"]["name"].startswith(prefixes.get(_node(each), " "))
            (current if is_current else old).append(each)
        if pods.is_application(owner["spec"]["template"]):
            self._end([each for each in old if _node(each) not in prefixes])
            old = [each for each in old if _node(each) in prefixes]
            self._roll_daemons(owner, old, len(nodes), len(nodes) - _ready([*current, *old]))
        else:
            self._end(old)
            old = []
        taken = {_node(each) for each in (*current, *old)}
        for node in nodes:
            if node not in taken:
                self._create(owner, f"{prefixes[node]}{self.store.writes}", nodeName=node)
        status = dict.fromkeys(("desiredNumberScheduled", "currentNumberScheduled"), len(nodes))
        status |= dict.fromkeys(("numberAvailable", "numberReady"), _ready([*current, *old]))
        return status | {"updatedNumberScheduled": len(nodes) - len(old)}

    def _roll_daemons(self, owner: Any, old: list[Any], wanted: int, missing: int) -> None:
        strategy = owner["spec"].get("updateStrategy", {})
        if strategy.get("type") != "OnDelete":
            limit = rollouts.resolve(
                strategy.get("rollingUpdate", {}).get("maxUnavailable", 1), wanted, math.ceil
            )
            self._end([each for each in old if not _ready([each])])
            self._end([each for each in old if _ready([each])][: max(limit - missing, 0)])

    def _deployment(self, owner: Any, sets: list[Any]) -> dict[str, Any]:
        """Only an application is replaced in steps, and keeps its old ReplicaSets."""
        template, digest = owner["spec"]["template"], _hash(owner["spec"]["template"])
        meta = _child(owner, f"{owner['metadata']['name']}-{digest}")
        meta["labels"] = {**pods.labels_of(template), _HASHES[owner["kind"]]: digest}
        new = next((each for each in sets if each["metadata"]["name"] == meta["name"]), None)
        old = [each for each in sets if each is not new]
        if not pods.is_application(template):
            for each in old:
                self.store.delete("replicasets", name_of(each))
                self._end(self._take(each))
            old = []
        size, *sizes = rollouts.next_sizes(owner["spec"], self._size(new), [*map(self._size, old)])
        is_recreated = owner["spec"].get("strategy", {}).get("type") == "Recreate"
        if is_recreated and any(self._owned.get(each["metadata"]["uid"]) for each in old):
            size = 0
        spec = {
            "replicas": size,
            "minReadySeconds": owner["spec"].get("minReadySeconds", 0),
            "selector": {"matchLabels": meta["labels"]},
            "template": {**template, "metadata": {**template["metadata"], "labels": meta["labels"]}},
        }
        status = self._replica_set(self.store.ensure("apps/v1", "ReplicaSet", meta, spec=spec))
        status = {**status, "updatedReplicas": status["replicas"]}
        for each, kept in zip(old, sizes, strict=True):
            counts = self._replica_set({**each, "spec": {**each["spec"], "replicas": kept}})
            status |= {key: status[key] + counts[key] for key in counts.keys() - {"conditions"}}
        return status

    def _size(self, owner: Any) -> rollouts.Size:
        if owner is None:
            return rollouts.Size(0, 0)
        return rollouts.Size(owner["spec"]["replicas"], _ready(self._owned.get(owner["metadata"]["uid"], [])))

    def _replica_set(self, owner: Any) -> dict[str, Any]:
        active = [each for each in self._take(owner) if not pods.is_terminating(each)]
        active.sort(key=lambda pod: (not pods.is_ready(pod), not _node(pod)))
        wanted, denial = owner["spec"]["replicas"], ""
        self._end(active[wanted:])
        for _ in range(wanted - len(active)):
            denial = self._create(owner, f"{owner['metadata']['name']}-{self.store.writes}")
        status: dict[str, Any] = _counts(active[:wanted])
        if denial:
            failure = {
                "type": "ReplicaFailure",
                "status": "True",
                "reason": "FailedCreate",
                "message": denial,
            }
            status["conditions"] = [failure]
        self.store.put("replicasets", {**owner, "status": status})
        return status

    def _stateful_set(self, owner: Any, owned: list[Any]) -> dict[str, Any]:
        """As updateStatefulSet. Below the partition, a new pod gets the current revision."""
        spec, present = owner["spec"], {each["metadata"]["name"]: each for each in owned}
        own, start = owner["metadata"]["name"], spec.get("ordinals", {}).get("start", 0)
        names = [f"{own}-{start + index}" for index in range(spec.get("replicas", 1))]
        revision = f"{own}-{_hash(spec['template'])}"
        self.store.ensure("apps/v1", "ControllerRevision", _child(owner, revision), template=spec["template"])
        current = owner.get("status", {}).get("currentRevision", revision)
        partition = spec.get("updateStrategy", {}).get("rollingUpdate", {}).get("partition", 0)
        is_parallel = spec.get("podManagementPolicy") == "Parallel"
        outdated = {name for name, pod in present.items() if pods.labels_of(pod).get(_REVISION) != revision}
        for index, name in enumerate(names):
            if name not in present:
                self._create_member(owner, name, current if index < partition else revision)
            if not is_parallel and not (name in present and _ready([present[name]])):
                break
        else:
            surplus = sorted(present.keys() - names, key=lambda name: -int(name.rpartition("-")[2]))
            self._end([present[name] for name in (surplus if is_parallel else surplus[:1])])
            if is_parallel or not surplus:
                self._roll_members(spec, [present.get(name) for name in names], outdated)
        is_complete = not outdated and _ready(owned) == len(owned) == len(names)
        revisions = {"currentRevision": revision if is_complete else current, "updateRevision": revision}
        return _counts(owned) | revisions | {"updatedReplicas": len(owned) - len(outdated)}

    def _create_member(self, owner: Any, name: str, revision: str) -> None:
        stored = self.store.get("controllerrevisions", f"{owner['metadata']['namespace']}/{revision}")
        owner = {**owner, "spec": {**owner["spec"], "template": stored["template"]}} if stored else owner
        labels = {"statefulset.kubernetes.io/pod-name": name, _REVISION: revision}
        self._create(owner, name, labels, volumes=_volumes(owner, name))

    def _roll_members(self, spec: Any, members: list[Any], outdated: set[str]) -> None:
        """Delete the last outdated pod, once all later ones are ready."""
        strategy = spec.get("updateStrategy", {})
        first = strategy.get("rollingUpdate", {}).get("partition", 0)
        for pod in () if strategy.get("type") == "OnDelete" else reversed(members[first:]):
            if pod and pod["metadata"]["name"] in outdated:
                self._end([pod])
                return
            if not pod or not _ready([pod]):
                return

    def _job(self, owner: Any, owned: list[Any]) -> dict[str, Any]:
        if all(map(pods.is_terminating, owned)):
            self._create(owner, f"{owner['metadata']['name']}-{self.store.writes}")
        return {"active": 1}

    def _database(self, owner: Any, owned: list[Any]) -> dict[str, Any]:
        """Like CloudNativePG, it protects its primary with a budget, and moves that role after a cordon."""
        store, own, count = self.store, owner["metadata"]["name"], owner["spec"]["instances"]
        present = {each["metadata"]["name"]: each for each in owned}
        names = [f"{own}-{index + 1}" for index in range(count)]
        self._end([present[name] for name in present if name not in names])
        primary = owner.get("status", {}).get("currentPrimary", names[0])
        cordoned = {name_of(each) for each in store.list("nodes") if each["spec"].get("unschedulable")}
        able = [name for name in names if name in present and _ready([present[name]])]
        able = [name for name in able if _node(present[name]) not in cordoned]
        if primary in able or not able:
            store.since.pop(f"switchover {own}", None)
        elif store.is_due(store.since.setdefault(f"switchover {own}", self.now) + SWITCHOVER, self.now):
            primary = able[0]
        for name in names:
            role = {"role": "primary" if name == primary else "replica"}
            if pod := present.get(name):
                labels = {**pods.labels_of(pod), **role}
                store.put("pods", {**pod, "metadata": {**pod["metadata"], "labels": labels}})
            else:
                self._create(owner, name, role, volumes=_volumes(owner, name))
        for role, needed in (("primary", 1), ("replica", count - 2)):
            if needed > 0:
                spec = {"minAvailable": needed, "selector": {"matchLabels": {"app": own, "role": role}}}
                store.ensure("policy/v1", "PodDisruptionBudget", _child(owner, f"{own}-{role}"), spec=spec)
        return {"currentPrimary": primary, "readyInstances": _ready(owned)}


def _child(owner: Any, name: str) -> dict[str, Any]:
    meta = owner["metadata"]
    reference = {
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "name": meta["name"],
        "uid": meta["uid"],
    }
    return {
        "name": name,
        "namespace": meta["namespace"],
        "ownerReferences": [{**reference, "controller": True}],
    }


def _hash(template: Any) -> str:
    return f"{zlib.crc32(json.dumps(template, sort_keys=True).encode()):08x}"


def _volumes(owner: Any, pod: str) -> list[Any]:
    names = [each["metadata"]["name"] for each in owner["spec"].get("volumeClaimTemplates", ())]
    claimed = ({"name": each, "persistentVolumeClaim": {"claimName": f"{each}-{pod}"}} for each in names)
    return [*claimed, *owner["spec"]["template"]["spec"].get("volumes", ())]


def _node(pod: Any) -> str:
    return str(pod["spec"].get("nodeName", ""))


def _ready(owned: list[Any]) -> int:
    return sum(pods.is_ready(each) and not pods.is_terminating(each) for each in owned)


def _counts(owned: list[Any]) -> dict[str, int]:
    return {"replicas": len(owned), "readyReplicas": _ready(owned), "availableReplicas": _ready(owned)}
