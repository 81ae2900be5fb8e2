"""Plans for dedicated etcd machines, and for the repair of etcd."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from types import MappingProxyType

from kubeboot.artifacts.api import Source
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import api_server_pause, control_plane_pods
from kubeboot.components.credentials import admin_group, certificate_timer
from kubeboot.components.etcd import (
    data,
    defragmentation,
    etcd_machine,
    joining_member,
    member_wait,
    recovery,
    repair,
    repair_stage,
    repair_undo,
    snapshots,
    stacked_etcd,
    withdrawals,
)
from kubeboot.components.etcd.local_member import (
    ETCD,
    NOTE_FILE,
    PARKED_MANIFESTS,
    PODS,
    REPAIR_DIR,
    LocalMember,
    Note,
)
from kubeboot.components.etcd.nodes import KeepNodes
from kubeboot.components.etcd.withdrawals import Withdrawals
from kubeboot.components.kubelet import standalone
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes
from kubeboot.components.node import cleanup, node_registration
from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation.rotation_steps import Use
from kubeboot.config import endpoint
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Step
from kubeboot.engine.values import Secret
from kubeboot.host.model import EtcdRestore
from kubeboot.kube.objects import configmaps, names
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import addresses
from kubeboot.plans import every_machine, leave, step_order
from kubeboot.steps import files, objects

_BEFORE_ETCD = frozenset(
    {"images/", "runtime/", "kernel/", "etcd/description", "kubelet/binary", "kubelet/inputs",
     "kubelet/config"}
)  # fmt: skip
"""Steps that can fail locally. They run before the etcd membership is changed."""


def plan(
    spec: ClusterSpec, node: NodeSettings, source: Source, invited: EtcdInvitation | None = None
) -> Plan:
    """Plan `kubeboot etcd init`, or `etcd join` with an invitation, up to a voting member.

    `spec` is the result of `config.etcd_access.joined` if there is an invitation.
    """
    catalog = source.catalog()
    member_steps, before_kubelet = (
        (stacked_etcd.steps(spec, node, catalog), stacked_etcd.manifest_refs(spec))
        if invited is None
        else (joining_member.steps(spec, node, catalog, _BEFORE_ETCD), joining_member.before_kubelet(spec))
    )
    steps: tuple[Step, ...] = (
        *every_machine.steps(spec, node, source),
        *etcd_machine.pki_steps(spec, node, invited),
        *certificate_timer.steps(spec, node),
        etcd_machine.description_step(spec, node),
        *member_steps,
        *standalone.steps(node, catalog, source, requires=before_kubelet),
        member_wait.ready_step(node),
        *snapshots.steps(spec, node, after={member_wait.READY}),
        *defragmentation.steps(spec, node, after={member_wait.READY}),
    )
    command = "etcd-init" if invited is None else "etcd-join"
    title = f"etcd machine {node.name} ({node.address}), for Kubernetes {spec.kubernetes_version}"
    return Plan(
        command,
        title,
        step_order.with_common_order(steps, is_running=node.keeps_timeouts),
        {node.name: node.role},
    )


def of_member(plan: Plan) -> Plan:
    """Return the plan without the joining steps, for a machine that is already an etcd member.

    Those steps query the other members, and none may be available while this one restarts.
    """
    steps = (
        dataclasses.replace(step, requires=step.requires - joining_member.JOINING, consumes=frozenset())
        if step.id == stacked_etcd.MANIFEST
        else step
        for step in plan.steps
    )
    return dataclasses.replace(plan, steps=tuple(steps)).without(joining_member.JOINING)


def plan_removal(host: str, name: str, machine: MachineIdentity, *, checks_clients: bool = False) -> Plan:
    """Remove a machine's member. `name` is its display name, and `host` is any remaining etcd machine."""
    steps = (leave.leave_etcd("remove", name, machine, checks_clients=checks_clients),)
    return Plan("etcd-remove", f"{name}: remove it from etcd", steps, {host: "etcd"})


# `kubeboot etcd snapshot restore` and `kubeboot etcd recover`: etcd continues with one member.


@dataclasses.dataclass(frozen=True)
class RestoredControlPlane:
    """The settings that this control plane needs to run the cluster of a snapshot.

    `encryption`: the keys that encryption.yaml lacks. The rest is unknown for a cluster that kubeboot did not
    create: `spec` is the snapshot's, `authority` is this machine's CA (PEM), and `others` are the addresses
    of other control planes, away from which the cluster's endpoint must move.
    """

    encryption: Use | None = None
    spec: ClusterSpec | None = None
    node: NodeSettings | None = None
    authority: bytes = b""
    others: frozenset[str] = frozenset()


@dataclasses.dataclass(frozen=True)
class Progress:
    """A repair has passed its point of no return, or else its `guard` is checked just before that point."""

    is_final: bool = False
    guard: repair.Guard | None = None


_BEGINNING = Progress()


def plan_restore(
    host: str,
    member: LocalMember,
    note: Note,
    token: str,
    *,
    has_leader: bool,
    revision_bump: int,
    nodes: Mapping[str, bytes | None] = MappingProxyType({}),
    withdrawn: Withdrawals | None = None,
    control_plane: RestoredControlPlane | None = None,
    progress: Progress = _BEGINNING,
) -> Plan:
    """Plan all phases of `kubeboot etcd snapshot restore`, in order.

    `has_leader`: etcd has a leader, so the other members can be removed. `nodes`: the Nodes that the snapshot
    lacks (`components.etcd.nodes`).
    """
    tool = EtcdRestore(member.image, member.name, member.peer_url, token, revision_bump)
    etcd_step, *control_plane_steps = _start(host, member, note, "restore/data-marker", progress)
    encryption, kept_nodes = _encryption(host, control_plane), _kept_nodes(host, nodes, etcd_step.id)
    withdrawn = withdrawn or Withdrawals()
    started = {step.id for step in (etcd_step, *encryption)}
    repeated = withdrawals.steps(host, withdrawn, started, PARKED_MANIFESTS)
    before = frozenset(step.id for step in (*encryption, *kept_nodes, *repeated))
    steps: tuple[Step, ...] = (
        repair.PrepareData(
            id="restore/prepared", title="Prepare the etcd data from the snapshot", on=host,
            data_dir=member.data_dir, note=note, tool=tool, cost=3.0,
        ),
        repair.RemoveOtherMembers(
            id="restore/others", title="Remove the other machines from etcd", on=CLUSTER,
            requires=frozenset({f"{host}:restore/prepared"}), member=member.name, had_leader=has_leader,
        ),
        _record_repair(host, note, f"{CLUSTER}:restore/others"),
        *_stop(host, member, note, progress),
        repair.RestoreData(
            id="restore/data", title="Restore the etcd data from the snapshot", on=host,
            requires=frozenset({"restore/stopped"}), data_dir=member.data_dir, note=note,
        ),
        data.repair_step(
            host, member.data_dir, "restore/data", "restore/data-marker", "etcd snapshot restore --undo"
        ),
        etcd_step,
        *encryption,
        *kept_nodes,
        *repeated,
        *(dataclasses.replace(step, requires=step.requires | before) for step in control_plane_steps),
    )  # fmt: skip
    group = _admin_group(host, member, note, withdrawn.administrators)
    joining = (
        dataclasses.replace(step, after=step.after | {f"{host}:{each.id}" for each in group})
        for step in _join_cluster(host, member, control_plane)
    )
    steps = (*_with_cleanup(host, note.verb, steps, *kept_nodes), *group, *joining)
    title = f"{host}: restore etcd from {note.source}"
    return Plan("etcd-snapshot-restore", title, steps, {host: _role(member)})


def _kept_nodes(host: str, nodes: Mapping[str, bytes | None], requires: str) -> tuple[Step, ...]:
    if not nodes:
        return ()
    step = KeepNodes(
        id="restore/nodes",
        title=f"Keep Nodes that the snapshot lacks: {names.shortened(key.split('/')[-1] for key in nodes)}",
        on=host,
        requires=frozenset({requires}),
        nodes=nodes,
    )
    return (step,)


def _admin_group(host: str, member: LocalMember, note: Note, kept: str = "") -> tuple[Step, ...]:
    """The data may be older or newer than admin.conf. A refusal must not leave the repair unfinished."""
    return (admin_group.step(host, {f"{note.verb}/finished"}, kept),) if member.control_plane else ()


def _encryption(host: str, control_plane: RestoredControlPlane | None) -> tuple[Step, ...]:
    if control_plane is None or control_plane.encryption is None:
        return ()
    step = rotation_steps.InstallShared(
        id="restore/encryption",
        title="Add the key of the snapshot's Secrets to encryption.yaml",
        on=host,
        requires=frozenset({"restore/etcd"}),
        subject=rotation_steps.ENCRYPTION,
        use=Secret(control_plane.encryption),
    )
    return (step,)


def _join_cluster(
    host: str, member: LocalMember, control_plane: RestoredControlPlane | None
) -> tuple[Step, ...]:
    """Return the steps that point the cluster's settings to this control plane and register its Node."""
    if control_plane is None or control_plane.spec is None or control_plane.node is None:
        return ()
    spec, requires = control_plane.spec, frozenset({f"{host}:restore/finished"})
    name, port = addresses.split(spec.control_plane_endpoint or "", endpoint.default_port(spec))
    is_lost = name in control_plane.others and name != endpoint.virtual_ip(spec)
    server = addresses.join(member.address if is_lost else name, port)
    settings = (
        configmaps.kubeadm_config(spec, server),
        configmaps.kubeboot_config(spec, server),
        configmaps.cluster_info(control_plane.authority, server),
    )
    stored = [objects.ensure_object(obj, "restore", requires) for obj in settings]
    # The check of the Node's flannel backend reads the stored settings.
    node_steps = (
        dataclasses.replace(step, after=step.after | {f"{each.on}:{each.id}" for each in stored})
        for step in node_registration.restored_steps(spec, control_plane.node, requires)
    )
    return (
        *stored,
        dataclasses.replace(
            cluster_description.step(spec, control_plane.node, server),
            requires=requires,
            configures=None,
        ),
        *node_steps,
        *haproxy_kubeadm_nodes.server_steps(spec, control_plane.node, requires),
    )


def plan_recovery(
    host: str,
    member: LocalMember,
    note: Note,
    lost: tuple[str, ...],
    authority: bytes = b"",
    former_address: str | None = None,
    progress: Progress = _BEGINNING,
) -> Plan:
    """Plan all phases of `kubeboot etcd recover`, in order.

    `lost`: addresses of the control planes that are lost; the cluster's endpoint moves away from them.
    `authority`: the cluster's CA certificate (PEM). `former_address`: the machine's, if it has moved since.
    """
    moved = (former_address, member.address) if former_address else None
    steps: tuple[Step, ...] = (
        _record_repair(host, note),
        *_stop(host, member, note, progress, moved),
        *recovery.steps(host, member, note),
        *_start(host, member, note, recovery.DONE, progress),
        *(_move_endpoint(host, member, lost, authority) if member.control_plane else ()),
    )  # fmt: skip
    title = f"{host}: recover etcd with this machine as its only member"
    steps = (*_with_cleanup(host, note.verb, steps), *_admin_group(host, member, note))
    return Plan("etcd-recover", title, steps, {host: _role(member)})


def plan_undo(host: str, member: LocalMember, note: Note, *, stops: bool) -> Plan:
    """Plan to abandon a repair. It `stops` etcd, if that may run with other data than before."""
    begun = _record(host, note, "undo/begun", "Record the undo", repair_stage.UNDOING_FILE)
    steps = (begun, *repair_undo.steps(host, member, note, begun.id, stops=stops))
    title = f"{host}: put the etcd member back as it was before the repair"
    return Plan("etcd-repair-undo", title, _with_cleanup(host, "undo", steps), {host: _role(member)})


def _role(member: LocalMember) -> str:
    return "control_plane" if member.control_plane else "etcd"


def _move_endpoint(
    host: str, member: LocalMember, lost: tuple[str, ...], authority: bytes
) -> tuple[Step, ...]:
    endpoint = repair.MoveEndpointHere(
        id="recover/endpoint",
        title="Point the cluster's endpoint to this control plane",
        on=CLUSTER,
        requires=frozenset({f"{host}:recover/control-plane"}),
        removed=lost,
        target=member.address,
        authority=authority,
    )
    return (endpoint,)


def _record_repair(host: str, note: Note, *requires: str) -> Step:
    title = "Record the repair, so that it can be resumed"
    return _record(host, note, f"{note.verb}/note", title, NOTE_FILE, *requires)


def _record(host: str, note: Note, step_id: str, title: str, path: str, *requires: str) -> Step:
    return files.EnsureFile(
        id=step_id,
        title=title,
        on=host,
        requires=frozenset(requires),
        path=path,
        data=note.encode(),
        mode=0o600,
    )


def _stop(
    host: str, member: LocalMember, note: Note, progress: Progress, moved: tuple[str, str] | None = None
) -> tuple[Step, ...]:
    """A stopped kubelet is started only once it has no manifests, and so cannot start the old member."""
    noted, title = f"{note.verb}/note", "Record that the repair can no longer be abandoned"
    final = _record(host, note, f"{note.verb}/final", title, repair_stage.FINAL_FILE, noted)
    stop = repair.StopStaticPods(
        id=f"{note.verb}/stopped",
        title="Stop the local control plane" if member.control_plane else "Stop the local etcd member",
        on=host,
        requires=frozenset({final.id if progress.is_final else noted}),
        settle=repair.PodsEnded(),
        cost=10.0,
        moved=moved,
    )
    kubelet = api_server_pause.StartKubelet(
        id=f"{note.verb}/kubelet", title="Start the kubelet", on=host, requires=frozenset({stop.id})
    )
    return (final, stop, kubelet) if progress.is_final else (stop, kubelet)


def _start(host: str, member: LocalMember, note: Note, requires: str, progress: Progress) -> tuple[Step, ...]:
    etcd = repair.ServeNewData(
        id=f"{note.verb}/etcd",
        title="Start etcd",
        on=host,
        requires=frozenset({requires, f"{note.verb}/kubelet"}),
        names=(ETCD,),
        note=note,
        guard=progress.guard,
        settle=repair.SingleMember(host, member.name),
        cost=5.0,
    )
    if not member.control_plane:
        return (etcd,)
    control_plane_steps = repair.StartStaticPods(
        id=f"{note.verb}/control-plane",
        title="Start the control plane",
        on=host,
        requires=frozenset({etcd.id}),
        names=tuple(name for name in reversed(PODS) if name != ETCD),
        settle=control_plane_pods.ApiServerReady(host, was_stopped=True),
        cost=10.0,
    )
    return (etcd, control_plane_steps)


def _with_cleanup(host: str, verb: str, steps: tuple[Step, ...], *also: Step) -> tuple[Step, ...]:
    """Append a final step that removes the record of this repair."""
    finished = cleanup.EnsureAbsent(
        id=f"{verb}/finished",
        title="Remove the record of the repair",
        on=host,
        requires=frozenset(f"{step.on}:{step.id}" for step in (steps[-1], *also)),
        path=REPAIR_DIR,
    )
    return (*steps, finished)
