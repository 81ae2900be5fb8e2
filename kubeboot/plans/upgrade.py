"""The stages of an upgrade, selected from the plans with which `up` changes a machine.

The stages use the same steps as `up`. So `up` has nothing left to do on a machine that has passed all stages,
and repeating a stage changes nothing.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Container, Iterable

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.components.cluster import addons
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd import etcd_version, snapshots, stacked_etcd, upgrade_snapshot
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.components.kubelet import checkpoint_change, version_change
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.node import drain, pool_steps
from kubeboot.components.upgrade import kubelet_restart, upgrade_steps
from kubeboot.components.workloads.turns import Turn
from kubeboot.config.node import NodeSettings
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Part, Step
from kubeboot.kube.records.upgrade_record import CORDONED, Upgrade
from kubeboot.plans.parts import is_cluster_object, part_of
from kubeboot.plans.pause import Pause, restored_on_failure, static_pod, with_order
from kubeboot.steps import waits
from kubeboot.steps.artifacts import EnsureBinary
from kubeboot.steps.change_record import RecordChange

PHASE = "upgrade"
KUBELET = "kubelet/binary"


def plan_preparation(plan: Plan, node: NodeSettings, source: Source, also: Container[str] = ()) -> Plan:
    """Import the images, and copy the executables beside the old ones. `also`: ids of further steps."""
    binaries = tuple(
        step.binary
        for step in plan.steps
        if isinstance(step, EnsureBinary) and not step.is_shared and step.id not in also
    )
    kept = plan.only(lambda step: part_of(step) is Part.PREPARATION or step.id in also)
    stage = upgrade_steps.StageBinaries(
        id="upgrade/binaries",
        title="Copy the new executables next to the old ones",
        on=node.name,
        requires=frozenset({"artifacts/"}),
        binaries=binaries,
        source=source,
        cost=5.0,
    )
    return _upgrade(kept, (*kept.steps, stage))


def without_pool_software(plan: Plan) -> Plan:
    """Leave a pool's packages and services to `up`."""
    return plan.only(lambda step: not step.id.startswith((pool_steps.PACKAGES, pool_steps.SERVICE)))


def plan_clients(plan: Plan) -> Plan:
    """Replace the controller manager and the scheduler. In a rollback, they are replaced first."""
    return _upgrade(plan.only(lambda step: part_of(step) is Part.CONTROLLERS))


def plan_clients_on_old_kubelet(plan: Plan, node: NodeSettings) -> Plan:
    """Replace the controller manager and the scheduler in a minor version that the kubelet skips."""
    kept = plan_clients(plan)
    manifests = [step for step in kept.steps if isinstance(step, EnsureStaticPod)]
    restart = kubelet_restart.RestartKubelet(
        id="upgrade/kubelet-restarted",
        title="Restart the kubelet",
        on=node.name,
        requires=frozenset(step.id for step in manifests),
        components=frozenset(step.pod.name for step in manifests),
    )
    waiting = {step.id: (restart,) for step in kept.steps if isinstance(step, waits.Await)}
    return _upgrade(kept, (*with_order(kept.steps, waiting), restart))


def plan_control_plane(
    plan: Plan, node: NodeSettings, port: int, *, has_clients: bool = True, phase: str = PHASE
) -> Plan:
    """Replace the API server, then with `has_clients` the controller manager and the scheduler."""
    parts = {Part.PREREQUISITES, Part.API_SERVER, *((Part.CONTROLLERS,) if has_clients else ())}
    kept = plan.only(lambda step: step.on != CLUSTER and part_of(step) in parts)
    pause = Pause(phase, node, port)
    stop = pause.stop(static_pod(plan, control_plane_pods.API_SERVER), after={"pki/"})
    # A changed configuration file rewrites the manifest too, which could end the pause.
    writers = (control_plane_pods.API_SERVER, *control_plane_pods.CONFIG_STEPS)
    steps = with_order(kept.steps, dict.fromkeys(writers, stop))
    return _upgrade(kept, (*stop, *steps, pause.resume(control_plane_pods.API_SERVER)))


def plan_cluster_objects(plan: Plan) -> Plan:
    """Apply the addons, the RBAC objects and the ConfigMaps, and wait until every Node has the new pods."""
    kept = plan.only(is_cluster_object)
    rolled_out = waits.Await(
        id="upgrade/addons",
        title="Wait for the addons on every Node",
        on=CLUSTER,
        requires=frozenset(f"{phase}/" for phase in addons.PHASES),
        condition=upgrade_steps.DaemonSetsRolledOut(),
        cost=30.0,
    )
    return _upgrade(kept, (*kept.steps, rolled_out))


def plan_settings(plan: Plan) -> Plan:
    """Apply the RBAC objects and the ConfigMaps, but no addon: no pod is replaced."""
    return _upgrade(plan.only(lambda step: step.id.startswith("cluster/")))


def plan_kubectl(plan: Plan) -> Plan:
    """Replace kubectl alone: unlike the kubelet, it may be only one minor older than the API servers."""
    return _upgrade(plan.only(lambda step: step.id == "kubelet/kubectl"))


def plan_machine(
    plan: Plan,
    node: NodeSettings,
    version: str,
    port: int = 0,
    *,
    restarts_pods: bool = False,
    phase: str = PHASE,
    agents: frozenset[tuple[str, str]] = frozenset(),
) -> Plan:
    """Replace the kubelet, and everything else on the machine but the control plane's pods.

    `restarts_pods`: a kubelet of another minor version restarts all static pods. So they are stopped first,
    all but the API server are replaced too, and the API server (at `port`) restarts once etcd responds.
    `agents`: see `NodeUpgraded`.
    """
    plan = checkpoint_change.with_handling(plan, checkpoint_change.Handling.WARNS)
    kept = version_change.permit(plan).only(
        lambda step: (
            _is_machine_step(step)
            or (restarts_pods and (_is_controller_pod(step) or part_of(step) is Part.ETCD))
        )
    )
    if not node.is_node:
        return _upgrade(kept)
    steps = kept.steps
    if node.role == "control_plane":
        steps = _with_pause(plan, steps, Pause(phase, node, port), restarts_pods=restarts_pods)
    ready = waits.Await(
        id=f"{phase}/node",
        title=f"Wait for {node.name} to run {version}",
        on=node.name,
        requires=frozenset({"kubelet/service"}),
        condition=upgrade_steps.NodeUpgraded(node.name, version=version, agents=agents),
        cost=10.0,
    )
    return _upgrade(kept, (*steps, ready))


def _with_pause(plan: Plan, steps: Iterable[Step], pause: Pause, *, restarts_pods: bool) -> tuple[Step, ...]:
    """Order a control plane's kubelet and static pod steps so that they run while the API server is stopped.

    The API server restarts once etcd is running. The controller manager and the scheduler do not wait for it.
    """
    has_etcd = any(step.id == stacked_etcd.MANIFEST for step in plan.steps)
    before = _stop_pods(plan, pause, has_etcd=has_etcd) if restarts_pods else ()
    back = (pause.etcd_runs("kubelet/service", restores=restarts_pods),) if has_etcd else ()
    kubelet = pause.start_kubelet("kubelet/service")
    resume = pause.resume(kubelet.id, *(step.id for step in back))
    waited = {control_plane_pods.READY, control_plane_pods.RBAC_READY}
    steps = tuple(
        dataclasses.replace(step, requires=step.requires - waited) if _is_controller_pod(step) else step
        for step in steps
    )
    clients = tuple(step for step in steps if _is_controller_pod(step))
    after = {
        **dict.fromkeys((stacked_etcd.MANIFEST, KUBELET, "kubelet/inputs"), before),
        **{step.id: before for step in clients},
        "kubelet/service": (*before, *clients),
        control_plane_pods.READY: (resume,),
    }
    return (*before, *with_order(restored_on_failure(steps), after), kubelet, *back, resume)


def _stop_pods(plan: Plan, pause: Pause, *, has_etcd: bool) -> tuple[Step, ...]:
    """Stop a control plane's static pods: the API server first, and etcd without causing an election."""
    kubelet = _kubelet_step(plan)
    members = (static_pod(plan, stacked_etcd.MANIFEST),) if has_etcd else ()
    lead = (pause.move_leader(kubelet, *members),) if has_etcd else ()
    after = ("trees/", *(step.id for step in lead))
    stop, end = pause.stop(kubelet, *members, after=after, kubelet_stays=False)
    return (*lead, stop, end, pause.end_pods(kubelet, end))


def _kubelet_step(plan: Plan) -> EnsureBinary:
    return next(step for step in plan.steps if isinstance(step, EnsureBinary) and step.id == KUBELET)


def _is_machine_step(step: Step) -> bool:
    """Return whether a step belongs to the machine stage, which only waits for the control plane's pods."""
    if step.on == CLUSTER or _is_controller_pod(step):
        return False
    part = part_of(step)
    return isinstance(step, waits.Await) if part is Part.API_SERVER else part is not Part.ETCD


def _is_controller_pod(step: Step) -> bool:
    return step.part is Part.CONTROLLERS and isinstance(step, EnsureStaticPod)


def plan_etcd(plan: Plan, node: NodeSettings, port: int, *, phase: str = PHASE) -> Plan:
    """Replace etcd on a control plane, whose API server is stopped in the meantime."""
    kept = plan.only(lambda step: part_of(step) is Part.ETCD or step.id == control_plane_pods.READY)
    pause, replaced = Pause(phase, node, port), static_pod(plan, stacked_etcd.MANIFEST)
    lead, back = pause.move_leader(replaced), pause.etcd_runs()
    before, resume = (lead, *pause.stop(replaced, after={lead.id})), pause.resume(back.id)
    steps = with_order(kept.steps, {stacked_etcd.MANIFEST: before, control_plane_pods.READY: (resume,)})
    return _upgrade(kept, (*before, *restored_on_failure(steps), back, resume))


def plan_etcd_machine(plan: Plan, node: NodeSettings, *, restarts_pods: bool = True) -> Plan:
    """Replace everything on a dedicated etcd machine."""
    pause, kubelet = Pause(PHASE, node), _kubelet_step(plan)
    move = pause.move_leader(kubelet, static_pod(plan, stacked_etcd.MANIFEST))
    before = (move, *((pause.end_pods(kubelet, move),) if restarts_pods else ()))
    steps = with_order(
        plan.steps,
        dict.fromkeys((stacked_etcd.MANIFEST, KUBELET, "kubelet/inputs", "kubelet/service"), before),
    )
    after = (pause.start_kubelet("kubelet/service"), pause.etcd_runs("kubelet/service"))
    return _upgrade(plan, (*before, *restored_on_failure(steps), *after))


def plan_drain(
    host: str,
    node: str,
    seconds: float,
    turn: Turn | None = None,
    *,
    warns: bool = True,
    ignored: frozenset[str] = frozenset(),
) -> Plan:
    """Cordon the Node, and move its pods. `ignored` are the preflight errors that the user ignores."""
    bypass = "run `kubeboot upgrade apply` or `upgrade node` with --no-drain to keep the pods in place"
    steps = drain.steps(
        PHASE, node, seconds, ignored=ignored, mark=CORDONED, bypass=bypass, turn=turn, warns=warns
    )
    return Plan("upgrade", f"{node}: drain it", steps, {host: "control_plane"})


def plan_reconnection(plan: Plan, node: str, running: str) -> Plan:
    """Point a worker at the current API servers, and wait for its kubelet, which a drain needs."""
    kept = plan.only(lambda step: step.id == haproxy.SERVERS)
    reports = waits.Await(
        id="upgrade/reconnected",
        title=f"Wait for the kubelet of {node} to reach the API",
        on=node,
        requires=frozenset({"load-balancer/"}),
        condition=version_change.KubeletReports(node, version=running),
    )
    return _upgrade(kept, (*kept.steps, reports))


def plan_hold(host: str, nodes: Iterable[str], version: str) -> Plan:
    """Cordon these Nodes until their machines have this version."""
    steps = (
        upgrade_steps.HoldPods(
            id=f"upgrade/hold-{node}", title=f"Cordon {node}", on=CLUSTER, node=node, version=version
        )
        for node in nodes
    )
    return Plan("upgrade", "cordon the machines that are off", tuple(steps), {host: "control_plane"})


def plan_uncordon(host: str, node: str, version: str) -> Plan:
    """Uncordon the Node if the upgrade cordoned it. `version` is the machines' version afterwards."""
    step = upgrade_steps.Uncordon(
        id="upgrade/uncordon", title=f"Uncordon {node}", on=CLUSTER, node=node, version=version
    )
    return Plan("upgrade", f"{node}: uncordon it", (step,), {host: "control_plane"})


def leftover_cordon_step(node: str, version: str) -> Step:
    """Return the step with which `up` notices the cordon of an interrupted kubelet replacement."""
    (step,) = plan_uncordon(node, node, version).steps
    return dataclasses.replace(
        step, id="node/uncordon", on=node, requires=frozenset({"node/ready", f"{PHASE}/"})
    )


def plan_record(host: str, record: Upgrade, catalogs: Iterable[Catalog] = ()) -> Plan:
    """Record the upgrade in the cluster. `catalogs` describes the artifacts that were in use before it."""
    by_arch = {catalog.arch: catalog for catalog in catalogs}
    keep = upgrade_steps.KeepCatalogs(
        id="upgrade/catalogs", title="Store the artifact list for a rollback", on=CLUSTER, catalogs=by_arch
    )
    step = RecordChange(
        id="upgrade/record",
        title="Record the upgrade",
        on=CLUSTER,
        requires=frozenset({keep.id} if by_arch else ()),
        record=record,
    )
    return Plan("upgrade", record.sentence, (*((keep,) if by_arch else ()), step), {host: "control_plane"})


def plan_snapshot(host: str, member: LocalMember, directory: str, version: str) -> Plan:
    """Save this member's data, before an upgrade to `version` changes the first member."""
    create = snapshots.EnsureSnapshotDir(
        id="snapshots/directory", title="Create the etcd snapshot directory", on=host, path=directory
    )
    save = upgrade_snapshot.SaveData(
        id="upgrade/snapshot",
        title="Back up the etcd data",
        on=host,
        requires=frozenset({create.id}),
        member=member,
        directory=directory,
        version=version,
        cost=10.0,
    )
    role = "control_plane" if member.control_plane else "etcd"
    return Plan("upgrade", f"{host}: back up the etcd data", (create, save), {host: role})


def plan_storage(host: str, image: str) -> Plan:
    """Make etcd write data that this earlier image can read."""
    version = etcd_version.version_of_image(image)
    condition = etcd_version.StorageVersion(version)
    step = etcd_version.DowngradeStorage(
        id="upgrade/storage",
        title=f"Downgrade the etcd data to the format of {version}",
        on=CLUSTER,
        condition=condition,
        settle=condition,
        cost=10.0,
    )
    return Plan("upgrade", f"etcd: downgrade to {version}", (step,), {host: "control_plane"})


def plan_end(node: str, role: str, current: Catalog, kept: Iterable[Catalog]) -> Plan:
    """Unpin the old images, and remove the copies of executables that a rollback does not need."""
    sums = frozenset(binary.sha256 for catalog in kept for binary in catalog.binaries)
    images = upgrade_steps.UnpinImages(
        id="upgrade/images",
        title="Unpin the old images",
        on=node,
        images=tuple(image.name for image in current.images),
    )
    binaries = upgrade_steps.RemoveStagedBinaries(
        id="upgrade/copies", title="Remove copies of executables", on=node, kept=sums
    )
    return Plan("upgrade", f"{node}: finish the upgrade", (images, binaries), {node: role})


def _upgrade(plan: Plan, steps: tuple[Step, ...] | None = None) -> Plan:
    return dataclasses.replace(plan, command="upgrade", steps=plan.steps if steps is None else steps)
