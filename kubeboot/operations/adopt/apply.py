"""The entry point of `kubeboot adopt`, which takes over a kubeadm cluster while its pods keep running."""

from __future__ import annotations

import dataclasses

from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.fleet.access import login
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.kube.records.change_record import started_now
from kubeboot.operations.adopt import begin, checks
from kubeboot.operations.adopt.stages import ClusterAdoption


def adopt(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Take over the cluster machine by machine. Work that an earlier run finished is not repeated.

    Machines that were left out, or that `kubeadm join` has added since, are adopted by a later run.
    Raises before any change if some part of the cluster could not be preserved.
    """

    def change(run: FleetRun, locks: Locks) -> None:
        run.connect_pending()
        record = begin.require_foreign(run)
        found = begin.read_cluster(run, record)
        if record.finished and not found.foreign:
            emit(Notice("info", "this cluster has already been adopted; use `kubeboot up` to change it"))
            for name in run.results.without_failed(run.selected):
                run.results.add(HostFinished(name, "ok"))
            return
        run.disruptions.require_checks(task for task in found.tasks.values() if task.name in found.foreign)
        if not record.is_under_way:
            checks.require_ready(run, found)
            record = Adoption(*started_now())
        adoption = ClusterAdoption(run, found, dataclasses.replace(record, undone=False))
        adoption.run(adoption.stages(), locks)
        run.check_endpoint()

    return staged_run.change_cluster(begin.ADOPTION, options, emit, opener, change)
