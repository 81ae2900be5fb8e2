"""Names the workloads that are unavailable during the work on a machine, and why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.components.node import volumes
from kubeboot.components.workloads import pauses, replicas
from kubeboot.components.workloads.replicas import Replica
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import addon_records
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import UpgradeContext


def evicted_workloads(context: UpgradeContext) -> Iterator[Finding]:
    """Check for workloads that lose their only ready pod, or pods that cannot move to another Node."""
    pods = [pod for pod in context.moving if pod.is_ready]
    stranded = [pod for pod in pods if not context.places.can_move(pod)]
    together = {pod.uid: pod for pod in stranded if context.places.moves_with_others(pod)}
    if together:
        yield Finding(
            "PodOutage",
            "the replicas of these workloads share a ReadWriteOnce volume or require each other's Node, so "
            f"they move together: {_describe(context, together.values())}",
            "plan for the outage; replicas that share a volume need a required podAffinity to each other, "
            "or the scheduler may separate them", "warning",
        )  # fmt: skip
    stuck = [pod for pod in stranded if pod.uid not in together]
    if local := [pod for pod in stuck if context.places.volume_terms(pod)]:
        yield Finding(
            "LocalVolumes",
            "the pods of these workloads have local volumes, so they are down while their Node is drained: "
            f"{_describe(context, local)}",
            "plan for the outage; the volumes keep their data", "warning",
        )  # fmt: skip
    if others := [pod for pod in stuck if not context.places.volume_terms(pod)]:
        yield _without_place(context, others)
    lasting = {pod.workload for pod in pods if pod.is_lasting and pod.workload.kind != "Pod"}
    movable = lasting - {pod.workload for pod in stranded}
    if single := sorted(each for each in movable if _count_ready(context.workloads[each]) == 1):
        yield Finding(
            "SingleReplica",
            "these workloads have only one ready pod, so they are unavailable while it is rescheduled: "
            f"{', '.join(map(str, single))}",
            "keep two replicas ready, with a preStop delay", "warning",
        )  # fmt: skip


def _without_place(context: UpgradeContext, pods: Sequence[Replica]) -> Finding:
    message = (
        "no other Node can take the pods of these workloads, so they are down during the work on"
        f" {shortened(sorted({pod.node for pod in pods}))}: {_describe(context, pods)}"
    )
    work = {pod.workload: pod.paused_work for pod in context.moving if pod.paused_work}
    controllers = [pod for pod in pods if pod.workload in work]
    hint = f"add a {'control plane' if len(controllers) == len(pods) else 'Node'} that can run these pods"
    hint += ", or plan for the outage"
    if controllers:
        message += f"; this pauses: {', '.join(sorted({work[pod.workload] for pod in controllers}))}"
    if obstacle := next(filter(None, map(context.places.why_homeless, controllers)), ""):
        message += f"; the pause lasts as long as {obstacle}"
        hint = "afterwards, end a cordon with `kubectl uncordon`, or tolerate a new taint with `kubeboot up`"
    return Finding("PodOutage", message, hint, "warning")


def arriving_controllers(context: UpgradeContext) -> Iterator[Finding]:
    """Check for controllers on workers, which an upgrade moves to the only control plane."""
    planes = [node.name for node in context.nodes if node.is_control_plane and node.is_schedulable]
    if context.source == context.target or len(planes) != 1 or planes[0] not in context.drained:
        return
    named = {"", *(pod.paused_work for pod in context.moving)}
    arriving = {pod.addon_work for pod in context.pods} - named
    staying = map(pauses.work_of_name, addon_records.read_unmanaged(context.api) if arriving else ())
    if work := sorted(arriving.difference(staying)):
        yield Finding(
            "PodOutage",
            f"the upgrade moves the addons' controllers to {planes[0]}, so they are down while it is "
            f"drained; this pauses: {', '.join(work)}",
            "add a control plane that can run these pods, or plan for the outage", "warning",
        )  # fmt: skip


def undrained_reboots(context: UpgradeContext) -> Iterator[Finding]:
    """Check for Nodes that reboot with their pods and volumes."""
    if not context.undrained:
        return
    pods = (pod for pod in context.pods if pod.node in context.undrained)
    lost = [pod for pod in pods if pod.is_ready and pod.is_lasting and not pod.workload.is_daemon_set]
    workloads = f": {_describe(context, lost)}" if lost else ""
    yield Finding(
        "PodOutage",
        f"all pods of {shortened(sorted(context.undrained))} are unavailable during a reboot{workloads}",
        "plan for the outage; only a drain to another Node avoids it", "warning",
    )  # fmt: skip
    if nodes := sorted(
        context.undrained.intersection(each.node for each in volumes.read_attachments(context.api))
    ):
        yield Finding(
            "AttachedVolumes",
            f"{shortened(nodes)} will reboot with attached volumes, which can hang the shutdown, and which "
            "no other Node can use meanwhile",
            "drain the Node, or stop the pods that use these volumes first", "warning",
        )  # fmt: skip


def _describe(context: UpgradeContext, pods: Iterable[Replica]) -> str:
    """List the workloads, each with the most pods that it loses with one Node."""
    parts = []
    for workload, lost in sorted(replicas.by_workload(pods).items()):
        most, ready = (
            max(Counter(pod.node for pod in lost).values()),
            _count_ready(context.workloads[workload]),
        )
        parts.append(f"{workload} ({'unavailable' if most == ready else f'{most} of {ready} ready pods'})")
    return ", ".join(parts)


def _count_ready(pods: Iterable[Replica]) -> int:
    return sum(pod.is_ready for pod in pods)


CHECKS = (evicted_workloads, arriving_controllers, undrained_reboots)
