"""Collects what the surviving machines reveal about the protections that a restore undoes."""

from __future__ import annotations

from collections.abc import Collection, Set

from kubeboot.cluster.protections.state import Comparison, State
from kubeboot.components.rotation.rotation_steps import CA, ENCRYPTION, ETCD, SUBJECTS
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.survey import MachineState
from kubeboot.operations.backup.tasks import RestoreTasks


def compare(
    saved: Backup, factory: RestoreTasks, nodes: Set[str], workers: Collection[MachineState]
) -> Comparison:
    """Compare the backup, as it was `saved`, with the surviving `workers`. `nodes` are all of the run's."""
    keys = _returning_keys(saved, factory, workers)
    if not factory.restores_data:
        unchanged = State(StoredCluster())
        return Comparison(unchanged, unchanged, is_complete=True, keys=keys)
    # An earlier run may have changed the workers. Only the backend is the same on all Nodes.
    untouched = [each for each in workers if each.cluster_id != factory.cluster_id]
    seen: dict[str, object] = {}
    if any(each.has_wireguard for each in workers):
        seen["networking.encryption"] = "wireguard"
    elif untouched:
        seen["networking.encryption"] = "none"
    if any(each.restricts_ports for each in workers):
        seen["networking.restrictPorts"] = True
    restored = State(saved.stored, (saved.encryption,), factory.spec)
    return Comparison(
        restored,
        seen_settings=seen,
        kept_nodes=nodes,
        keys=keys,
        reaches_workers=True,
        administrators=factory.administrators,
    )


def _returning_keys(
    saved: Backup, factory: RestoreTasks, workers: Collection[MachineState]
) -> dict[str, bool]:
    """A surviving etcd records the last rotation only, and has proved its CA and encryption key."""
    spec, authority = factory.spec, saved.shared_files["ca.crt"]
    is_newer = not factory.restores_data and factory.backup.api is not saved.api
    latest = Rotation.read(factory.backup.api) if is_newer else None
    if is_newer and latest == Rotation.read(saved.api):
        return {}
    is_unaffected = {
        CA: is_newer or any(each.member and each.member.authority == authority for each in workers),
        ENCRYPTION: is_newer or not spec.api_server.encrypt_secrets,
        ETCD: spec.etcd.external is not None,
    }
    keys = {subject: False for subject in SUBJECTS if not is_unaffected.get(subject)}
    if latest and latest.finished and not latest.undone:
        keys[latest.subject] = True
    return keys
