"""Whether an evicted pod has a Node to run on. This is no scheduler: free capacity is not considered."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence

from kubeboot.components.node.placement import NodeState, Terms
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.replicas import Replica
from kubeboot.kube.clients.api import ApiView, Object


def read_volume_terms(api: ApiView) -> Mapping[str, Terms]:
    """Return the node affinity of each bound volume that has one, by its claim (namespace/name)."""
    return {claim: terms for claim, terms in api.list("v1", "PersistentVolume", keep=_terms) if terms}


def _terms(volume: Object) -> tuple[str, Terms]:
    claim = volume["spec"].get("claimRef")
    if not claim or volume.get("status", {}).get("phase") != "Bound":
        return "", ()
    required = (volume["spec"].get("nodeAffinity") or {}).get("required") or {}
    return f"{claim['namespace']}/{claim['name']}", required.get("nodeSelectorTerms") or ()


class Places:
    """The Nodes on which pods can run. `siblings` returns the pods of a pod's workload, if they are known."""

    def __init__(
        self,
        api: ApiView,
        nodes: Iterable[NodeState],
        siblings: Callable[[Replica], Sequence[Replica]] | None = None,
    ) -> None:
        self._api, self._siblings = api, siblings or self._read_siblings
        self.nodes = {node.name: node for node in nodes}

    def can_move(self, pod: Replica, away: Container[str] = (), *, is_removed: bool = False) -> bool:
        """Return whether another Node can take the pod, apart from those that are `away`.

        `is_removed`: the pod's own Node is not merely cordoned, and no longer counts in a spread.
        """
        needs, volumes = pod.constraints, self.volume_terms(pod)
        siblings = self._siblings(pod) if needs.apart_by or needs.spread else ()
        others = (each.node for each in siblings if each.node != pod.node and not each.has_ended)
        occupied = [self.nodes[name] for name in others if name in self.nodes]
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
        return any(
            not needs.obstacle_on(node)
            and all(map(node.satisfies, volumes))
            and not any((key, node.labels.get(key)) in full for key in (*needs.apart_by, *dict(needs.spread)))
            for node in self.nodes.values()
            if node.problem is None and node.name != pod.node and node.name not in away
        )

    def is_down(self, node: str) -> bool:
        """Return whether the Node does not work, whatever the status of its pods says."""
        return node not in self.nodes or self.nodes[node].problem is not None

    def why_homeless(self, pod: Replica) -> str:
        """Return why an evicted pod has no Node even when its own is back in service, or else ""."""
        own = self.nodes.get(pod.node)
        obstacle = pod.constraints.obstacle_on(own.after_maintenance()) if own else ""
        return obstacle if obstacle and not self.can_move(pod) else ""

    def volume_terms(self, pod: Replica) -> list[Terms]:
        """Return the node affinities of the pod's volumes."""
        return [self._volumes[claim] for claim in pod.constraints.claims if claim in self._volumes]

    @functools.cached_property
    def _volumes(self) -> Mapping[str, Terms]:
        return read_volume_terms(self._api)

    def _read_siblings(self, pod: Replica) -> Sequence[Replica]:
        state = replicas.read(self._api, pod.workload, pod.node, pod.owner_label)
        return state.pods if state else ()
