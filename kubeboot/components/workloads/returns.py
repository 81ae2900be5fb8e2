"""Whether its controller can bring back a pod that is evicted now. Pure functions judge by its siblings.

The rules for StatefulSets follow `processReplica` and `newVersionedStatefulSetPod` in Kubernetes. A
Deployment's pod returns from its own ReplicaSet, which a stuck rollout does not scale down any further.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from kubeboot.base.quoting import arg
from kubeboot.components.workloads.replicas import UNSCHEDULABLE, Members, Replica
from kubeboot.components.workloads.shares import Obstacle, Standing
from kubeboot.kube.objects import member_names


def find_obstacle(
    standing: Standing, going: Sequence[Replica], tied: Collection[str] = (), *, needs_room: bool = False
) -> Obstacle | None:
    """Return why one of these ready pods must not be evicted, if they all go now.

    `tied` names the siblings that only the return of their Node can restore. `needs_room`: it never returns.
    """
    names = {pod.name for pod in going}
    is_last = all(pod.name in names for pod in standing.ready)
    for pod in going:
        found = (
            *_refusals(standing, pod),
            *of_stateful_set(standing, pod, names, tied),
            *_failures(standing, pod, tied, is_last=is_last, needs_room=needs_room),
        )
        if found:
            return found[0]
    return None


def of_stateful_set(
    standing: Standing, pod: Replica, going: Collection[str] = (), tied: Collection[str] = ()
) -> Iterator[Obstacle]:
    """Yield what keeps a StatefulSet from creating the pod again, or from creating one that works."""
    if (members := standing.controller.members) and pod.ordinal is not None:
        unready = [each for each in standing.unready if each.name not in going and each.name not in tied]
        if members.is_ordered:
            yield from _out_of_order(standing, pod, unready)
        yield from _gaps(standing, members, pod)
        yield from _other_revision(standing, pod, members.revision_for(pod.ordinal), unready)


def _refusals(standing: Standing, pod: Replica) -> Iterator[Obstacle]:
    """An exhausted quota is no obstacle, because the eviction frees the pod's part of it."""
    refusal = standing.controller.refusal
    if refusal and "exceeded quota" not in refusal:
        yield Obstacle(_lost(pod, f"its controller cannot create pods: {refusal}"), _repair(standing))


def _out_of_order(standing: Standing, pod: Replica, unready: Sequence[Replica]) -> Iterator[Obstacle]:
    for other in sorted(unready, key=lambda each: each.ordinal or 0):
        if (other.ordinal or 0) < (pod.ordinal or 0):
            cause = f"it is created only once {other.name} is ready: {_problem(standing, other)}"
            yield Obstacle(_lost(pod, cause), _restore(standing, other), other)
        elif other in standing.leaving:
            cause = f"{other.name} is terminating, and is created again only while {pod.name} is ready"
            yield Obstacle(f"cannot spare pod {pod.name} yet, because {cause}", _repair(standing), other)


def _gaps(standing: Standing, members: Members, pod: Replica) -> Iterator[Obstacle]:
    """Find a pod that is due, and that the controller has not created."""
    ready, unready = ({each.ordinal for each in group} for group in (standing.ready, standing.unready))
    for ordinal in members.ordinals:
        if ordinal in unready and members.is_ordered:
            return
        if ordinal not in ready and ordinal not in unready:
            cause = f"its controller has not even created {standing.workload.name}-{ordinal}"
            yield Obstacle(_lost(pod, cause), _repair(standing))
            return


def _other_revision(
    standing: Standing, pod: Replica, revision: str, unready: Sequence[Replica]
) -> Iterator[Obstacle]:
    """A pod on a Node that is down says nothing against a revision with which another one is ready."""
    if not revision or revision == pod.revision:
        return
    works = any(each.revision == revision for each in standing.ready)
    for other in unready:
        if other.revision == revision and not (works and other in standing.cut_off):
            cause = f"it would get the revision with which {other.name} is not ready: "
            advice = _restore(standing, other)
            if other not in standing.cut_off:
                advice += (
                    f", or return to the previous revision with `{standing.workload.kubectl('rollout undo')}`"
                    f" and then `kubectl -n {arg(other.namespace)} delete pod {arg(other.name)}`"
                )
            yield Obstacle(_lost(pod, cause + _problem(standing, other)), advice, other)


def _failures(
    standing: Standing, pod: Replica, tied: Collection[str], *, is_last: bool, needs_room: bool
) -> Iterator[Obstacle]:
    """Find a failing pod that is made like this one. A younger one that works outweighs it."""
    members = standing.controller.members
    revision = members.revision_for(pod.ordinal) if members and pod.ordinal is not None else ""
    if not standing.failing or (revision and revision != pod.revision):
        return
    newest = max((each.since for each in standing.proven if each.is_made_like(pod)), default=0.0)
    for other in standing.failing:
        is_evidence = not other.is_terminating and (needs_room or other.reason != UNSCHEDULABLE)
        is_outweighed = newest > other.since and not is_last
        if other.is_made_like(pod) and other.name not in tied and is_evidence and not is_outweighed:
            cause = f"{other.name} fails with the same template: {_problem(standing, other)}"
            yield Obstacle(_lost(pod, cause), _restore(standing, other), other)


def _lost(pod: Replica, cause: str) -> str:
    return f"could not bring back pod {pod.name} after an eviction, because {cause}"


def _problem(standing: Standing, pod: Replica) -> str:
    if pod in standing.cut_off:
        return f"its Node {pod.node} is down"
    return pod.problem or "it has yet to stay ready"


def _restore(standing: Standing, pod: Replica) -> str:
    if pod in standing.cut_off:
        removal = f"`sudo kubeboot node remove {arg(member_names.of_node(pod.node))}` on a control plane"
        return f"bring back {pod.node}; if that is impossible, run {removal}"
    return f"repair that pod (see `kubectl -n {arg(pod.namespace)} describe pod {arg(pod.name)}`)"


def _repair(standing: Standing) -> str:
    return f"repair it (see `{standing.workload.kubectl('describe')}`)"
