"""Whether an evicted pod has a Node to run on. This is no scheduler: free capacity is not considered."""

from __future__ import annotations

import functools
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence

from kubeboot.components.node.placement import NodeState, Terms
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.replicas import Replica
from kubeboot.kube.clients.api import ApiView, Object

_SHARED_MODES = frozenset({"ReadWriteMany", "ReadOnlyMany"})


def read_volume_terms(api: ApiView) -> Mapping[str, Terms]:
    """Return the node affinity of each bound volume that has one, by its claim (namespace/name)."""
    return {claim: terms for claim, terms in api.list("v1", "PersistentVolume", keep=terms_of) if terms}


def terms_of(volume: Object) -> tuple[str, Terms]:
    """Return the claim that is bound to a volume, and the volume's node affinity."""
    claim = volume["spec"].get("claimRef")
    if not claim or volume.get("status", {}).get("phase") != "Bound":
        return "", ()
    required = (volume["spec"].get("nodeAffinity") or {}).get("required") or {}
    return f"{claim['namespace']}/{claim['name']}", required.get("nodeSelectorTerms") or ()


class Places:
    """The Nodes on which pods can run.

    `siblings` returns the pods of a pod's workload, and `volumes` is like `read_volume_terms`. What the
    caller does not provide is read from the API.
    """

    def __init__(
        self,
        api: ApiView,
        nodes: Iterable[NodeState],
        siblings: Callable[[Replica], Iterable[Replica]] | None = None,
        volumes: Callable[[], Mapping[str, Terms]] | None = None,
    ) -> None:
        self.api, self.siblings = api, siblings or self._read_siblings
        self.nodes = {node.name: node for node in nodes}
        self._volumes = functools.cache(volumes or (lambda: read_volume_terms(api)))
        self._read_pods = functools.cache(
            lambda space: api.list("v1", "Pod", space, keep=replicas.replica_of)
        )
        self._is_exclusive = functools.cache(self._read_is_exclusive)

    def can_move(self, pod: Replica, away: Container[str] = ()) -> bool:
        """Return whether another Node can take the pod alone, apart from the Nodes that are `away`."""
        return self.find(pod, away) is not None

    def find(self, pod: Replica, away: Container[str] = ()) -> str | None:
        """Return such a Node."""
        return None if self.shares_volume(pod) else next(self._fitting(pod, away, moves_alone=True), None)

    def moves_with_others(self, pod: Replica) -> bool:
        """Return whether the pod can leave its Node, but only together with the other replicas there."""
        return not self.can_move(pod) and any(self._fitting(pod, (), moves_alone=False))

    def survives_removal(self, pod: Replica) -> bool:
        """Return whether the pod has a place once its Node is gone, and no longer counts in a spread."""
        return any(self._fitting(pod, (), moves_alone=False, is_removed=True))

    def why_homeless(self, pod: Replica) -> str:
        """Return why an evicted pod has no Node even when its own is back in service, or else ""."""
        own = self.nodes.get(pod.node)
        obstacle = pod.constraints.obstacle_on(own.after_maintenance()) if own and not pod.is_pinned else ""
        return obstacle if obstacle and not any(self._fitting(pod, (), moves_alone=False)) else ""

    def volume_terms(self, pod: Replica) -> list[Terms]:
        """Return the node affinities of the pod's volumes."""
        return [terms for claim in pod.constraints.claims if (terms := self._volumes().get(claim))]

    def shares_volume(self, pod: Replica) -> bool:
        """Return whether another replica on the pod's Node keeps one of its volumes attached there."""
        others = (
            (each for each in self._others(pod) if each.node == pod.node) if pod.constraints.claims else ()
        )
        shared = {claim for each in others for claim in each.constraints.claims if not each.is_terminating}
        return any(map(self._is_exclusive, shared.intersection(pod.constraints.claims)))

    def _fitting(
        self, pod: Replica, away: Container[str], *, moves_alone: bool, is_removed: bool = False
    ) -> Iterator[str]:
        if pod.is_pinned:
            return
        needs, volumes = pod.constraints, self.volume_terms(pod)
        siblings = self._others(pod) if needs.apart_by or needs.spread or needs.together_by else []
        placed = [self.nodes[each.node] for each in siblings if each.node in self.nodes]
        elsewhere = [node for node in placed if node.name != pod.node]
        full, keys = self._full_domains(pod, elsewhere, is_removed), (*needs.apart_by, *dict(needs.spread))
        anchors = placed if moves_alone else elsewhere
        near = {key: {node.labels.get(key) for node in anchors} for key in needs.together_by if anchors}
        for node in self._candidates(volumes):
            if (
                node.problem is None
                and node.name != pod.node
                and node.name not in away
                and not needs.obstacle_on(node)
                and all(map(node.satisfies, volumes))
                and not any((key, node.labels.get(key)) in full for key in keys)
                and all(node.labels.get(key) in domains for key, domains in near.items())
            ):
                yield node.name

    def _full_domains(
        self, pod: Replica, occupied: Sequence[NodeState], is_removed: bool
    ) -> set[tuple[str, str | None]]:
        """Return the labels of the Nodes that have enough of the pod's siblings."""
        needs = pod.constraints
        full: set[tuple[str, str | None]] = {
            (key, node.labels[key]) for node in occupied for key in needs.apart_by if key in node.labels
        }
        for key, skew in needs.spread:
            counted = (node for node in self.nodes.values() if not (is_removed and node.name == pod.node))
            domains = {
                node.labels[key] for node in counted if key in node.labels and not needs.mismatch_of(node)
            }
            counts = Counter(node.labels.get(key) for node in occupied)
            least = min((counts[domain] for domain in domains), default=0)
            full |= {(key, None), *((key, each) for each in domains if counts[each] + 1 - least > skew)}
        return full

    def _candidates(self, volumes: Sequence[Terms]) -> Iterable[NodeState]:
        """A local volume names its Node by a label, so the other Nodes need not be tried."""
        rules = volumes[0][0].get("matchExpressions") if volumes and len(volumes[0]) == 1 else None
        if rule := next((each for each in rules or () if each["operator"] == "In"), None):
            return (node for value in rule["values"] for node in self._by_label.get((rule["key"], value), ()))
        return self.nodes.values()

    @functools.cached_property
    def _by_label(self) -> Mapping[tuple[str, str], Sequence[NodeState]]:
        index = defaultdict(list)
        for node in self.nodes.values():
            for label in node.labels.items():
                index[label].append(node)
        return index

    def _others(self, pod: Replica) -> list[Replica]:
        return [each for each in self.siblings(pod) if each.name != pod.name and not each.has_ended]

    def _read_siblings(self, pod: Replica) -> Iterable[Replica]:
        return (each for each in self._read_pods(pod.namespace) if each.workload == pod.workload)

    def _read_is_exclusive(self, claim: str) -> bool:
        namespace, _, name = claim.partition("/")
        found = self.api.get("v1", "PersistentVolumeClaim", name, namespace) or {}
        modes = found.get("status", {}).get("accessModes") or found.get("spec", {}).get("accessModes")
        return bool(modes) and _SHARED_MODES.isdisjoint(modes)
