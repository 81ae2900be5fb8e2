"""The entry point of `kubeboot certs rotate-ca`, which rotates a CA or key stage by stage."""

from __future__ import annotations

from kubeboot.components.rotation import rotation_steps
from kubeboot.engine.events import Emit
from kubeboot.fleet.access import login
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.options import FleetResult, RotateOptions
from kubeboot.fleet.runs import purpose, staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.operations.certs.rotate import begin
from kubeboot.operations.certs.rotate.authority import KubernetesCaRotation
from kubeboot.operations.certs.rotate.etcd import EtcdRotation
from kubeboot.operations.certs.rotate.stages import ClusterRotation, find_disrupted

_KINDS = {rotation_steps.CA: KubernetesCaRotation, rotation_steps.ETCD: EtcdRotation}


def rotate(options: RotateOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Run all stages up to `until`, or the rollback. Work that an earlier run finished is not repeated."""

    def change(run: FleetRun, locks: Locks) -> None:
        begin.connect(run, options.subject)
        record, pairs = begin.begin(run, options)
        tasks = begin.plan_tasks(run, record)
        run.disruptions.require_checks(find_disrupted(record, options.until, tasks.values()))
        rotation = _KINDS.get(options.subject, ClusterRotation)(run, tasks, record, pairs)
        rotation.run(rotation.stages(options.until), locks)

    return staged_run.change_cluster(purpose.ROTATION, options.fleet, emit, opener, change)
