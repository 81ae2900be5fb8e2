"""`kubeboot etcd snapshot restore`: restores the cluster from a snapshot on this machine.

The machine need not be part of the snapshot's cluster. In that case, `kubeboot init` was run on it with a
copy of the cluster's CAs, and the data of that new cluster is discarded.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterable

from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.cluster.etcd import local
from kubeboot.cluster.machine import cluster_access, membership
from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.cluster.options import EtcdRepairResult, EtcdSnapshot
from kubeboot.cluster.pod_traffic.check import TrafficCheck
from kubeboot.cluster.protections import report, revocations
from kubeboot.cluster.protections.state import Comparison
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import foreign_cluster, identity
from kubeboot.components.credentials import admin_group
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.components.etcd import local_member, nodes, repair, set_aside
from kubeboot.components.etcd.local_member import LocalMember, Note
from kubeboot.components.etcd.repair_stage import Stage
from kubeboot.components.etcd.withdrawals import Withdrawals
from kubeboot.components.rotation.rotation_steps import ENCRYPTION, Use, current_pair
from kubeboot.components.runtime.external_runtime import advice
from kubeboot.config import existing_cluster, versions
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice, UndoneProtection
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients.api import ApiView, NoApi
from kubeboot.kube.etcd import etcd_snapshot as etcd_database
from kubeboot.kube.etcd.etcd_api import Etcd, Member
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects import personal_access
from kubeboot.migrations import formats
from kubeboot.operations.etcd import protections, remote_control_planes, scheduled
from kubeboot.operations.etcd import snapshot as etcd_snapshot
from kubeboot.operations.remove import leave_cluster
from kubeboot.pki import pem, stored_secret
from kubeboot.plans import etcd_plans, settings
from kubeboot.plans.etcd_plans import RestoredControlPlane

RESTORE = "restore"
_EARLIER_SETTINGS = (
    "the snapshot has other settings than the cluster; the next `kubeboot up` applies them to the machines, "
    "except for those that your Cluster file sets"
)
_NEW_MACHINE_HINT = (
    "copy /etc/kubernetes/pki of the snapshot's cluster to this machine, run `sudo kubeboot init`, and then "
    "repeat the restore"
)


@dataclasses.dataclass(frozen=True)
class _Situation:
    """The snapshot, and the state of this machine's member before the restore."""

    path: str
    snapshot: EtcdSnapshot
    stored: StoredCluster
    current: StoredCluster
    member: LocalMember
    has_leader: bool
    unfinished: Note | None
    revision: int
    """The last revision that the member has seen."""
    others: dict[str, str]
    """The names of the other current members, by address."""
    former: dict[str, str]
    """The same for the members in the snapshot."""
    is_new: bool
    """Whether this machine was not a member of the snapshot's cluster."""
    is_final: bool
    """Whether an unfinished restore has passed its point of no return."""
    dropped: dict[str, str]
    """The other members that were not removed first, and so could continue with the old data."""


def restore(path: str, emit: Emit, *, dry: bool) -> EtcdRepairResult:
    """Restore the cluster from a snapshot, with this machine's member alone.

    Nothing is stopped until the snapshot is verified and no other member can continue with the old data.
    """
    host = LocalView()
    foreign_cluster.require_none(host, hint=local.OTHERS_ETCD)
    found, access = _read_situation(host, _find_snapshot(host, path))
    record = found.unfinished or local.new_repair_note(host, RESTORE, found.path, found.member)
    control_plane = _control_plane(host, found)
    node = control_plane.node if control_plane else None
    name = node.name if node else leave_cluster.node_name(host)
    compared = _compare(host, found)
    plan = _plan(host, name, found, record, control_plane, revocations.find(compared))
    undone = _warn_of_losses(found, compared, access.etcd, emit)
    if found.is_final:
        local.warn_of_returned(host, found.dropped, emit)
    api = access.api
    if dry:
        dry_run(plan, name, host, api or NoApi(), emit, cluster=access)
        return EtcdRepairResult(0, 0, 0.0, "")
    target = LocalHost(name)
    outcome = run_plan(plan, target, api or NoApi(), emit, cluster=access)
    others = found.former | found.others if found.is_new else found.others
    for notice in (*_old_data_warnings(others), *report.reminder(undone)):
        emit(notice)
    lost, workers = _stranded_nodes(api, name) if api and found.is_new else ((), ())
    if api and control_plane and control_plane.spec:
        check = TrafficCheck(control_plane.spec, api, emit, absent={*others.values(), *lost, *workers})
        # An error would invite a second restore, and hide the steps that must follow this one.
        for error in check.run({name: target}).failures.values():
            emit(Notice("warning", f"{error.message}; run `kubeboot up`; if that fails too, {error.hint}"))
    return EtcdRepairResult(
        outcome.changed,
        outcome.ok,
        outcome.seconds,
        record.kept if record.had_data else "",
        tuple(others.values()),
        found.member.control_plane,
        lost,
        workers,
    )


def _read_situation(host: HostView, path: str) -> tuple[_Situation, ClusterAccess]:
    """Read the snapshot and the member. Raise KubebootError if the snapshot cannot be restored here."""
    snapshot = etcd_snapshot.status(path)
    stored, members = etcd_snapshot.read_cluster(path)
    formats.of_cluster(stored.annotations, f"the cluster in {path}").known()
    member = _find_member(host)
    api = local.local_api(host, member)
    etcd = local.connect(host, api)
    resumed = local.resumed_repair(host, RESTORE, path)
    unfinished, is_final = (resumed.note, resumed.stage is Stage.FINAL) if resumed else (None, False)
    has_leader = local.has_leader(etcd, member) is True
    current = local.read_cluster(member, etcd if has_leader else None, unfinished, stored.prefix)
    formats.of_cluster(current.annotations).known()
    require_same_cluster(host, stored, current)
    former = local.former_members(host, member, unfinished) if unfinished else ()
    others = local.other_members(host, member, former or local.known_members(member, etcd) or members)
    _require_image(host, member)
    # With a leader, the other members are removed before the restore is recorded.
    dropped = {} if (len(former) == 1 if unfinished else has_leader) else others
    if unfinished is None:
        require_silent_members(host, dropped)
    elif not is_final:
        local.guard(unfinished, dropped)(host)
    found = _Situation(
        path, snapshot, stored, current, member, has_leader, unfinished,
        revision=local.last_revision(member, unfinished),
        others=others,
        former=local.other_members(host, member, members),
        is_new=bool(members) and not _was_member(host, members, member),
        is_final=is_final, dropped=dropped,
    )  # fmt: skip
    return found, ClusterAccess(api, etcd)


def _plan(
    host: HostView,
    name: str,
    found: _Situation,
    record: Note,
    control_plane: RestoredControlPlane | None,
    withdrawn: Withdrawals,
) -> Plan:
    """`name` is that of the machine's Node, because the steps that register the Node are on that name."""
    bump = repair.revision_bump(found.snapshot.revision, found.revision, time.time())
    token = f"kubeboot-{found.snapshot.sha256[:16]}-{bump}"  # etcd derives the new IDs from it.
    guard = None if found.is_final else local.guard(record, found.dropped)
    plan = etcd_plans.plan_restore(
        name, found.member, record, token, has_leader=found.has_leader and found.unfinished is None,
        progress=etcd_plans.Progress(found.is_final, guard),
        revision_bump=bump, nodes=nodes.kept_nodes(found.current, found.stored),
        withdrawn=withdrawn, control_plane=control_plane,
    )  # fmt: skip
    if found.member.control_plane and found.stored.settings and (cluster_id := identity.read(host)):
        # The snapshot may have no ID, or that of the cluster from which this one was restored.
        publish = identity.publish_step(cluster_id, {f"{name}:restore/finished"})
        publish = dataclasses.replace(publish, after=frozenset({f"{CLUSTER}:restore/"}))  # the same ConfigMap
        return dataclasses.replace(plan, steps=(*plan.steps, publish))
    return plan


def _compare(host: HostView, found: _Situation) -> Comparison:
    stored, current = found.stored, found.current
    # Without a leader, this member may have missed a revocation, or even be behind the snapshot.
    is_complete = found.has_leader and found.unfinished is None
    is_newer = current.uid == stored.uid and (is_complete or _reaches_snapshot(host, found))
    compared = protections.compare(
        host, stored, current if is_newer else None, is_complete=is_complete, is_new=found.is_new
    )
    return dataclasses.replace(compared, administrators=admin_group.issued_group(host))


def _reaches_snapshot(host: HostView, found: _Situation) -> bool:
    """Return whether the former data is at least as new. Data that was restored already is no evidence."""
    note, revision = found.unfinished, found.revision
    if note is not None and (host.stat(note.kept) or not note.had_data):
        try:
            revision = etcd_database.read_revision(note.kept_database)
        except (OSError, ValueError):
            return False
    return revision >= found.snapshot.revision


def _warn_of_losses(
    found: _Situation, compared: Comparison, etcd: Etcd, emit: Emit
) -> tuple[UndoneProtection, ...]:
    """Report what the restore undoes. Return the warnings about protections, for a reminder at the end."""
    stored, current = found.stored, found.current
    if not found.member.control_plane:
        for warning in remote_control_planes.check(stored, current, etcd if found.has_leader else None):
            emit(Notice("warning", warning))
    undone, is_newer = report.warnings(compared), compared.current is not None
    for notice in (
        *revocations.notices(compared),
        *undone,
        *(_lost_access(stored, current) if is_newer else ()),
    ):
        emit(notice)
    if is_newer and stored.settings and current.settings and stored.settings != current.settings:
        emit(Notice("info", _EARLIER_SETTINGS))
    return undone


def _old_data_warnings(others: dict[str, str]) -> Iterable[Notice]:
    for address, name in others.items():
        remedy = f"run `{set_aside.COMMAND}` there before it is used again"
        yield Notice("warning", f"{name} ({address}) still has the old data: {remedy}")


def _lost_access(stored: StoredCluster, current: StoredCluster) -> Iterable[Notice]:
    if newer := current.holders - stored.holders:
        text = f"{personal_access.describe(newer)} that are newer than the restored data lose their rights"
        yield Notice("warning", f"{text}; issue them again")


def _was_member(host: HostView, members: Iterable[Member], own: LocalMember) -> bool:
    """Return whether this machine, or its address, was a member of the snapshot's cluster."""
    member_id = local_member.read_member_id(host, own.data_dir)
    return any(member_id == each.id or each.has_peer(own.address) for each in members)


def _stranded_nodes(api: ApiView, own_name: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the other control planes and the workers, none of which knows this machine's address."""
    others = [node for node in kube_cluster.read_nodes(api) if node.name != own_name]
    return (
        tuple(node.name for node in others if node.control_plane),
        tuple(node.name for node in others if not node.control_plane),
    )


def _find_member(host: HostView) -> LocalMember:
    """Return the local member. On a new machine, raise PreflightFailed with the steps to take first."""
    try:
        return local.find_local_member(host)
    except errors.PreflightFailed as error:
        if error.reason == "KB_NO_ETCD" and membership.find(host) is None:
            error.hint = f"for a new machine: {_NEW_MACHINE_HINT}"
        raise


def _find_snapshot(host: HostView, text: str) -> str:
    """Return the snapshot's path. An unfinished restore of `latest` resumes with the same snapshot."""
    note = local_member.read_note(host) if text == scheduled.LATEST and host.facts().uid == 0 else None
    return note.source if note is not None and note.verb == RESTORE else scheduled.find_path(host, text)


# Checks that run before anything is stopped.


def require_same_cluster(host: HostView, stored: StoredCluster, current: StoredCluster) -> None:
    """Raise KubebootError if the snapshot's cluster has different CAs, so that its tokens are invalid here.

    One matching CA of the two is enough, because the other may have been rotated since the snapshot.
    """
    files = protections.read_authorities(host)
    is_other = pem.share_certificate(files, stored.authorities) is False
    if is_other and (not stored.uid or stored.uid != current.uid):
        raise errors.KubebootError(
            "the snapshot is from another cluster: its CAs differ from the CAs on this machine",
            hint=f"to restore that cluster here, run `sudo kubeboot reset --yes`, {_NEW_MACHINE_HINT}",
            reason="KB_OTHER_CLUSTER",
        )


def _require_image(host: HostView, member: LocalMember) -> None:
    if member.image not in {image.name for image in host.images()}:
        raise errors.PreflightFailed(
            f"the image {member.image}, which contains etcdutl, is not on this machine",
            hint=f"pull it: `{advice.pull_command(host.cri_socket())} {arg(member.image)}`",
        )


def require_silent_members(host: HostView, others: dict[str, str]) -> None:
    """Raise Occupied if another member responds. Without quorum, that member cannot be removed first."""
    if names := local.answering_machines(host, others):
        raise errors.Occupied(
            f"the local etcd member has no leader, and {names} is still running and would keep the old data",
            hint=local.ANSWERS_HINT,
            reason="KB_ETCD_ANSWERS",
        )


# The control plane on this machine, with the cluster of the snapshot.


def _control_plane(host: HostView, situation: _Situation) -> RestoredControlPlane | None:
    """Return None on a dedicated etcd machine."""
    member, stored = situation.member, situation.stored
    if not member.control_plane:
        return None
    encryption = find_encryption_keys(host, stored.encrypted)
    own = existing_settings.read_local_spec(host)
    if not stored.settings or own is None:
        return RestoredControlPlane(encryption)
    spec = kube_cluster.parse_spec(stored.settings, "the snapshot's ConfigMap kubeboot-config")
    if stored.uid != situation.current.uid:
        # A member that has lost its data may have taken part in a network switch since the snapshot.
        unswitched = existing_cluster.with_networking(own, encryption=spec.networking.encryption)
        require_same_settings(own if situation.is_new else unswitched, spec)
    spec = spec.model_copy(update={"kubernetes_version": own.kubernetes_version})
    facts, found = host.facts(), membership.find(host)
    machine = settings.Machine(
        facts, "control_plane", existing_settings.read_node(host, found), member.address
    )
    _, node = settings.resolve_machine(spec, machine, stored=own)
    authority = cluster_access.read_shared_files(host)["ca.crt"]
    others = frozenset({*situation.others, *situation.former})
    return RestoredControlPlane(encryption, spec, node, authority, others)


def require_same_settings(own: ClusterSpec, stored: ClusterSpec) -> None:
    """Raise ConfigInvalid if this machine and the snapshot's cluster differ in an immutable setting."""
    differing = [
        f"{fixed.field} is {fixed.value(stored)} in the snapshot and {fixed.value(own)} here"
        for fixed in existing_cluster.FIXED
        if fixed.value(own) != fixed.value(stored)
        and (
            fixed.field != "kubernetesVersion"
            or versions.is_other_minor(fixed.value(own), fixed.value(stored))
        )
    ]
    if differing:
        raise errors.ConfigInvalid(
            f"this machine's settings differ from those of the snapshot's cluster: {'; '.join(differing)}",
            hint="set the machine up with the snapshot's settings: run `sudo kubeboot reset --yes` and "
            "`sudo kubeboot init --config FILE`, then repeat the restore",
            reason="KB_IMMUTABLE",
        )


def find_encryption_keys(host: HostView, encrypted: Iterable[bytes]) -> Use | None:
    """Return the keys that encryption.yaml needs to decrypt these values; None if it has them already."""
    directory = PKI_DIR
    current = host.read(ENCRYPTION_CONFIG) or b""
    unreadable = [value for value in encrypted if not stored_secret.can_decrypt(current, value)]
    if not unreadable:
        return None
    former = protections.former_encryption(host)
    needed = {next((f for f in former if stored_secret.can_decrypt(f, value)), b"") for value in unreadable}
    if b"" in needed:
        raise errors.KubebootError(
            f"the Secrets of the snapshot are encrypted with a key that is not in {ENCRYPTION_CONFIG}",
            hint=f"copy the encryption.yaml that was in use at that time from a backup of {directory} to "
            f"{directory}/encryption-until-restore.yaml; then run the same command again",
            reason="KB_ENCRYPTION_KEY",
        )
    pairs = (current_pair(ENCRYPTION, {"encryption.yaml": data}) for data in sorted(needed))
    if not current:
        signer, *accepted = pairs
        return Use(signer, tuple(accepted))
    return Use(current_pair(ENCRYPTION, {"encryption.yaml": current}), tuple(pairs))
