"""Checks whether a CA or key can be rotated now, and finds or creates the old and the new key pair."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.rotation import rotation_steps, secret_encryption
from kubeboot.components.rotation.rotation_steps import Pairs
from kubeboot.config.node import Role
from kubeboot.fleet.discovery import left_out, members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.options import RotateOptions
from kubeboot.fleet.runs import health, staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster, use_version
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.pki import build
from kubeboot.preflight import external_etcd

_LOCKED_OUT: Mapping[str, tuple[Role, ...]] = {
    rotation_steps.CA: ("control_plane", "worker", "load_balancer"),
    rotation_steps.SA: ("control_plane", "load_balancer"),
}
"""The members that a rotation locks out unless it reaches them. The other rotations need control planes."""


def connect(run: FleetRun, subject: str, *, dry_run: bool = False) -> None:
    """Connect to the machines that this rotation affects. They keep their Kubernetes version."""
    if subject in (rotation_steps.SA, rotation_steps.CA):
        run.connect_pending()
    version = require_cluster(run).facts.spec.kubernetes_version
    use_version(run, version, dry_run=dry_run)


def begin(run: FleetRun, options: RotateOptions) -> tuple[Rotation, Pairs | None]:
    """Return the record of the new or resumed rotation, and both key pairs.

    The pairs are None if the only remaining work is to remove their copies.
    """
    record, pairs = _record_and_pairs(run, options)
    if record.subject == rotation_steps.CA and pairs and not (record.undone or record.has_begun("sign")):
        rotation_steps.require_bridge(pairs)
    return record, pairs


def plan_tasks(run: FleetRun, record: Rotation) -> dict[str, Task]:
    """Return each machine's task. Raise KB_ROTATION unless the run has every member that needs the change."""
    tasks = staged_run.plan_tasks(run, "KB_ROTATION")
    if record.has_begun("clean") or (record.undone and not record.has_begun("sign")):
        return tasks
    roles = _LOCKED_OUT.get(record.subject, ("control_plane",))
    if absent := [member for member in run.find_absent(tasks, run.members) if member.role in roles]:
        raise errors.KubebootError(
            f"{describe_lockout(absent)}; nothing was changed",
            hint=f"start them, and use --from or {left_out.remedy(absent)}",
            reason="KB_ROTATION",
        )
    return tasks


def describe_lockout(absent: Sequence[members.Member]) -> str:
    """Return why a rotation does not continue without these members."""
    return f"these members are not part of this run and would be locked out: {members.describe(absent)}"


def _record_and_pairs(run: FleetRun, options: RotateOptions) -> tuple[Rotation, Pairs | None]:
    cluster = require_cluster(run)
    _require_all_control_planes(run, cluster)
    current = cluster.facts.rotation
    if current is None or current.finished:
        if options.undo:
            raise errors.ConfigInvalid(
                f"no rotation of {options.subject} is in progress, so there is nothing to undo",
                hint=f"to start a new rotation, run `kubeboot certs rotate-ca {arg(options.subject)}`",
                reason="KB_ROTATION",
            )
        if options.subject == rotation_steps.ENCRYPTION:
            key = rotation_steps.current_pair(options.subject, cluster.shared_files)
            _require_readable_etcd(run, cluster, key)
        if options.subject == rotation_steps.ETCD and cluster.facts.spec.etcd.external is not None:
            raise errors.ConfigInvalid(
                "kubeboot cannot rotate the CA of an etcd that is external or runs on dedicated machines",
                hint="create new certificates manually, and restart the members one at a time",
                reason="KB_ROTATION",
            )
        return _new(cluster, options.subject)
    if current.subject != options.subject or (current.undone and not options.undo):
        raise current.refusal()
    if options.undo and not current.undone:
        _require_rollback_possible(current)
        current = dataclasses.replace(current, undone=True)
    pairs = _find_pairs(run, current)
    if pairs is None and not current.has_begun("trust") and not current.undone:
        return _new(cluster, options.subject)
    if pairs is None and not current.has_begun("clean"):
        raise errors.KubebootError(
            f"no control plane has the copies of {current.subject} in {rotation_steps.DIRECTORY}",
            hint=f"copy that directory back to {run.lead.name} from a backup, and repeat the command",
            reason="KB_PKI",
        )
    return current, pairs


def _new(cluster: Cluster, subject: str) -> tuple[Rotation, Pairs]:
    old = rotation_steps.current_pair(subject, cluster.shared_files)
    pairs = Pairs(old, rotation_steps.new_pair(subject, cluster.facts.spec, old))
    by, now = started_now()
    sums = rotation_steps.fingerprint(pairs.old), rotation_steps.fingerprint(pairs.new)
    return Rotation(subject, *sums, started_by=by, started_at=now), pairs


def _find_pairs(run: FleetRun, record: Rotation) -> Pairs | None:
    planes = (machine for machine in run.discovered.machines if machine.role == "control_plane")
    return next(filter(None, (rotation_steps.read_pairs(plane.host, record) for plane in planes)), None)


def _require_rollback_possible(current: Rotation) -> None:
    if current.has_begun("distrust"):
        raise errors.Occupied(
            f"{current.sentence}, can no longer be rolled back: servers already reject the old CA or key",
            hint=f"finish it with `{current.resume_command}`; after that you can start another rotation",
            reason="KB_ROTATION",
        )


def _require_all_control_planes(run: FleetRun, cluster: Cluster) -> None:
    """Require all control planes, because one that is left out would reject what the others sign."""
    planes = [machine for machine in run.discovered.machines if machine.role == "control_plane"]
    nodes = [node for machine in planes if (node := cluster.node_of(machine.facts))]
    reached = {address for node in nodes for address in node.addresses}
    missing = {address for address, _ in cluster.facts.control_planes} | cluster.facts.unavailable
    if missing - reached:
        hint = (
            "specify all machines with --config, -i or --from, and start or remove the unreachable ones; "
            "a Node's label proves nothing, so list each machine with the role that you gave it"
        )
        raise errors.Unreachable(
            f"the control planes at {', '.join(sorted(missing - reached))} are not part of this run, or "
            "are unreachable; nothing was changed",
            hint=health.advise(run.verdict, hint) if run.discovered.failures else hint,
            reason="KB_ROTATION",
        )


def _require_readable_etcd(run: FleetRun, cluster: Cluster, key: build.KeyPair) -> None:
    """Require access to etcd, since the last stage must verify that no Secret uses the old key."""
    try:
        access = run.etcd.access if run.etcd else cluster.access(cluster.lead.name)
        access.etcd.members()
    except errors.KubebootError as error:
        if error.is_temporary or isinstance(error, errors.Interrupted):
            raise
        raise errors.ConfigInvalid(
            f"kubeboot cannot read etcd to check which key encrypts the Secrets: {error.message}",
            hint="if etcd is not managed by kubeboot, rotate the key manually",
            reason="KB_ROTATION",
        ) from None
    prefix, resources = external_etcd.prefix(cluster.facts.spec), rotation_steps.encrypted_resources(key)
    hidden = secret_encryption.find_hidden_object(cluster.api, access.etcd, prefix, resources)
    if hidden is not None:
        raise errors.ConfigInvalid(
            f"the API has an object that was not found in etcd at {hidden}, so kubeboot cannot check which "
            "key encrypts it; nothing was changed",
            hint=secret_encryption.HIDDEN_HINT,
            reason="KB_ROTATION",
        )
