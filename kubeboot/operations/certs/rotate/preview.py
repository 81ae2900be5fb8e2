"""`kubeboot certs rotate-ca --dry-run`: what each stage does, what restarts, and how long it takes."""

from __future__ import annotations

import dataclasses

from kubeboot.cluster.workloads import pool_checks
from kubeboot.components.rotation import rotation_steps
from kubeboot.engine.events import Emit
from kubeboot.fleet.access import login
from kubeboot.fleet.options import RotateOptions
from kubeboot.fleet.runs import outages, purpose, staged_run
from kubeboot.kube.records.rotation_record import STAGES, Rotation
from kubeboot.operations.certs.rotate import begin, checks
from kubeboot.operations.certs.rotate.stages import REREAD, find_disrupted, stages_left

_RESTART = 45.0
"""Seconds for an API server to restart and become ready, including the preceding health check."""
_FILES = 10.0
_TOKENS = 15.0
"""Seconds until all pods of a machine have new tokens."""
_CREDENTIALS = 30.0


@dataclasses.dataclass(frozen=True)
class StagePlan:
    """A planned stage. `restarts` lists the components that restart, on one machine at a time."""

    stage: str
    title: str
    restarts: str
    seconds: float


@dataclasses.dataclass(frozen=True)
class RotationPlan:
    """The plan of `certs rotate-ca`. `notes` lists its outages and the tasks that are left to the user."""

    subject: str
    description: str
    machines: tuple[str, ...]
    stages: tuple[StagePlan, ...]
    notes: tuple[str, ...]


def plan(options: RotateOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> RotationPlan:
    """Return the remaining stages without changing anything. Raises the same errors as a real run."""
    with staged_run.preview_cluster(purpose.ROTATION, options.fleet, emit, opener) as run:
        begin.connect(run, options.subject, dry_run=True)
        record, _ = begin.begin(run, options)
        tasks = begin.plan_tasks(run, record)
        disrupted = find_disrupted(record, options.until, tasks.values())
        pool_checks.refuse(run.disruptions.preview_checks(disrupted))
        api = staged_run.require_cluster(run).api
        planes = [name for name, machine in run.selected.items() if machine.role == "control_plane"]
        is_front_proxy = options.subject == rotation_steps.FRONT_PROXY
        has_aggregated = is_front_proxy and bool(checks.aggregated_services(api))
        stops_etcd = options.subject == rotation_steps.ETCD
        balancers = [name for name, task in tasks.items() if task.machine.role == "load_balancer"]
        restarted = (*planes, *(balancers if options.subject == rotation_steps.CA else ()))
        gaps = [
            each.message
            for each in outages.find(run, restarted, "restarts its components", stops_etcd=stops_etcd)
        ]
    roles = ("worker", "load_balancer") if options.subject in (rotation_steps.SA, rotation_steps.CA) else ()
    others = [name for name, machine in run.selected.items() if machine.role in roles]
    whole = describe(record, tuple(planes), len(others), has_aggregated=has_aggregated)
    reached = STAGES if record.undone else STAGES[: STAGES.index(options.until) + 1]
    stages = tuple(each for each in whole.stages if each.stage in reached)
    notes = (*(gaps if any(each.restarts for each in stages) else ()), *whole.notes)
    return dataclasses.replace(whole, machines=(*planes, *others), stages=stages, notes=notes)


def describe(
    record: Rotation, planes: tuple[str, ...], others: int, *, has_aggregated: bool = False
) -> RotationPlan:
    """Describe the remaining stages of a rotation for these control planes and `others` other machines."""
    restart = _RESTARTS[record.subject]
    files = _FILES * len(planes)
    seconds = _RESTART * len(planes) if restart else files
    renewal, restarts, renewing = {
        rotation_steps.SA: (
            "pods get new tokens",
            "kube-apiserver, kube-controller-manager, kubelet",
            _TOKENS * (len(planes) + min(others, 2)) + REREAD,
        ),
        rotation_steps.ENCRYPTION: ("all Secrets are re-encrypted", restart, 10.0),
        rotation_steps.FRONT_PROXY: ("the API servers get new certificates", "", REREAD * has_aggregated),
        rotation_steps.CA: (
            "all machines get new credentials",
            "kubelet, kube-controller-manager, kube-scheduler, haproxy; system and addon pods",
            _CREDENTIALS * (len(planes) + min(others, 2)),
        ),
        rotation_steps.ETCD: ("the etcd members and their clients get new certificates", "", 0.0),
    }[record.subject]
    signing = (seconds if restarts else files) + renewing
    used = "the old key is used again" if record.undone else "the new key is used"
    titles = {"sign": f"{used}, and {renewal}"}
    costs = {
        "create": ("", 10.0),
        "trust": (restart, seconds),
        "sign": (restarts, signing),
        "distrust": (restart, seconds),
    }
    stages = tuple(
        StagePlan(name, titles.get(name, title), *costs[name]) for name, title in stages_left(record).items()
    )
    description = rotation_steps.SUBJECTS[record.subject]
    return RotationPlan(
        record.subject, description, planes, stages, () if record.undone else _NOTES[record.subject]
    )


_RESTARTS = {
    rotation_steps.SA: "kube-apiserver",
    rotation_steps.ENCRYPTION: "kube-apiserver",
    rotation_steps.FRONT_PROXY: "",
    rotation_steps.CA: "kube-apiserver, kube-controller-manager",
    rotation_steps.ETCD: "kubelet, etcd, kube-apiserver",
}
_NOTES = {
    rotation_steps.SA: (
        "tokens that were copied out of the cluster (from Secrets, or by `kubectl create token`) are"
        " rejected after the last stage; stop before that stage with --until sign, and replace them",
    ),
    rotation_steps.ENCRYPTION: ("earlier snapshots need the old key, which stays on the control planes",),
    rotation_steps.FRONT_PROXY: (),
    rotation_steps.ETCD: (),
    rotation_steps.CA: (
        "users' kubeconfigs and client certificates are rejected after the last stage; stop before that"
        " stage with --until sign, and hand out new ones; `kubeboot access list` shows the personal ones",
        "earlier join commands stop working after the rotation; print new ones",
        "restart your own pods that use the API within a few months, and before a control plane joins,"
        " because most programs read the cluster's CA only when they start",
    ),
}
