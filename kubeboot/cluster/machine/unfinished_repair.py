"""Finds an interrupted etcd repair or restore, during which a machine can look new or damaged."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from kubeboot.base import errors
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.components.cluster import cluster_description, drill_machine, identity
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.etcd import etcd_machine, local_member, repair_stage, stacked_etcd
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView


def find(host: HostView) -> errors.Occupied | None:
    """Return the error that says how to finish this machine's repair or restore, if it has one."""
    reads = (functools.partial(each, host) for each in (_find_repair, _find_restore))
    return next(filter(None, batch_reads.read_together(reads)), None)


def examine(host: HostView) -> errors.Occupied | None:
    """Like `find`, but ask from this machine whether the other etcd members have returned."""
    try:
        if found := find(host):
            etcd_local.require_no_repair(host)
    except etcd_local.RepairUnfinished as error:
        return error
    return found


def with_returned(error: errors.Occupied, names: Iterable[str]) -> errors.Occupied:
    """Return a result of `find` with the advice for the case that etcd runs on these other machines."""
    if isinstance(error, etcd_local.RepairUnfinished):
        return error.repair.refusal(returned=", ".join(names))
    return error


def require_none(host: HostView) -> None:
    """Raise Occupied if a repair or restore is unfinished on this machine."""
    if error := examine(host):
        raise error


def is_final(host: HostView) -> bool:
    """Return whether this machine has an etcd repair that has passed its point of no return."""
    note = local_member.read_note(host)
    return note is not None and repair_stage.read(host, note) is repair_stage.Stage.FINAL


def holds_manifests(error: errors.Occupied) -> bool:
    """Return whether this is a repair, which undoes other changes of the manifests when it finishes."""
    return error.reason == "KB_ETCD_REPAIR"


def _find_repair(host: HostView) -> errors.Occupied | None:
    note = local_member.read_note(host)
    return etcd_local.describe_repair(host, note).refusal() if note else None


def _find_restore(host: HostView) -> errors.Occupied | None:
    if host.stat(identity.RESTORED) is None or _has_keys_and_data(host) or drill_machine.is_drill(host):
        return None
    return errors.Occupied(
        f"`kubeboot restore` was started on {host.name} and did not finish",
        hint="repeat that `kubeboot restore` command with the same backup",
        reason="KB_RESTORE_UNFINISHED",
        host=host.name,
    )


def _has_keys_and_data(host: HostView) -> bool:
    """A restore starts the steps that write the manifests only after it has installed both."""
    started = {entry.get("step") for entry in journal.read_entries(host)}
    has_data = stacked_etcd.MANIFEST in started
    if host.stat(etcd_machine.DESCRIPTION):
        return has_data
    if control_plane_pods.API_SERVER not in started:
        return False
    spec = None if has_data else cluster_description.read_description(host)
    return has_data or (spec is not None and spec.etcd.external is not None)
