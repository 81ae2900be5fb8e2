"""The stages of an adoption, selected from the plans of `up`, and the rollback of an adoption.

The machine runs the same version of Kubernetes before and after it, so no container of a workload restarts.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Container, Iterable, Iterator

from kubeboot.artifacts.api import Source
from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR
from kubeboot.components.control_plane import control_plane_pods, static_pod
from kubeboot.components.credentials import admin_group
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes, haproxy_stand_in
from kubeboot.components.network import packet_rules, policy_gate, policy_labels, restricted_ports
from kubeboot.components.node import cleanup
from kubeboot.components.runtime import containerd as runtime_steps
from kubeboot.components.upgrade import kubelet_restart, upgrade_steps
from kubeboot.config import containerd, versions
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Part, Step
from kubeboot.engine.undo import Undo
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_PUBLIC, KUBE_SYSTEM
from kubeboot.kube.clients.api import describe_object
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.environment import ENVIRONMENT_SECRET
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.adopt.steps import held_endpoints
from kubeboot.operations.adopt.steps.adopted_objects import (
    SECRET,
    DeleteNewObject,
    FormerObjects,
    KeepObjects,
    OwnFields,
    RecordAdoption,
    RemoveOwnLabels,
)
from kubeboot.plans import upgrade
from kubeboot.plans.pause import Pause, with_order
from kubeboot.steps import restarts, undo, waits
from kubeboot.steps.objects import EnsureObject, object_key
from kubeboot.steps.restarts import KUBELET_UNIT
from kubeboot.steps.units import RestartUnit

PHASE = "adopt"
DIRECTORIES = frozenset(
    {
        "/etc/cni/net.d",
        KUBERNETES_DIR,
        "/run/flannel",
        "/var/lib/cni",
        KUBELET_DIR,
        "/var/log/containers",
        "/var/log/pods",
    }
)
"""The directories of a kubeadm cluster on a machine, apart from the etcd data."""
_ADMIN = ("kubeconfig/admin", admin_group.STEP)
_CLUSTER_INFO = ("v1", "ConfigMap", configmaps.CLUSTER_INFO, KUBE_PUBLIC)
"""The key of cluster-info, whose step builds its object only at run time. It gets haproxy's address."""
_KUBECONFIGS = ("kubeconfig/controller-manager", "kubeconfig/scheduler")
_RBAC_KINDS = ("clusterrole", "clusterrolebinding", "namespace", "role", "rolebinding")
"""The kinds of objects that a machine managed by kubeboot needs in order to work."""


@dataclasses.dataclass(frozen=True)
class AdoptedMachine:
    """A machine, and the plan with which `up` would change it. `founded`: `kubeadm init` was run on it."""

    plan: Plan
    node: NodeSettings
    spec: ClusterSpec
    founded: bool = False
    first_steps: tuple[Step, ...] = ()
    """The steps from `adopted_machine`, which run before the kubelet changes."""

    def prepare(self, source: Source) -> Plan:
        """Copy images and executables; nothing is restarted."""
        runtime = (runtime_steps.CLIENT, runtime_steps.KEPT_STEP, runtime_steps.SERVICE)
        also = runtime if self.node.keeps_containerd else ()
        return self._adopt(upgrade.plan_preparation(self.plan, self.node, source, also))

    def approve_kubelets(self) -> Plan:
        """Start the kubelet certificate approver, before the first kubelet requests a certificate."""
        kept = self.plan.only(lambda step: step.id.startswith(("approver/", "pki/")) or step.id in _ADMIN)
        return self._adopt(kept)

    def replace_kubelet(self) -> Plan:
        """Replace the kubelet under running pods, and everything else but the static pods.

        A failure rolls back kubelet.conf with the unit: the new file points to a haproxy that may not run.
        """
        version, port = self.spec.kubernetes_version, self._port
        controllers = (step.id for step in self.plan.steps if step.part is Part.CONTROLLERS)
        plan = self.plan.without({*controllers, haproxy_stand_in.START})
        part = upgrade.plan_machine(plan, self.node, version, port, phase=PHASE)
        restored = (
            dataclasses.replace(step, configures=kubelet_service.RUNS)
            if step.id == "kubeconfig/kubelet"
            else step
            for step in part.steps
        )
        steps = with_order(
            tuple(restored), dict.fromkeys(("kubelet/unit", "kubeconfig/kubelet"), self.first_steps)
        )
        return self._adopt(dataclasses.replace(part, steps=(*self.first_steps, *steps)))

    def replace_pods(self) -> Plan:
        """Replace the API server, the controller manager and the scheduler.

        A failure rolls back the kubeconfigs with the manifests: kubeadm's pods cannot see the new files.
        """
        part = upgrade.plan_control_plane(self.plan, self.node, self._port, phase=PHASE)
        server = self.plan.only(lambda step: step.id == haproxy_kubeadm_nodes.SERVER)
        restored = (
            dataclasses.replace(step, configures=static_pod.RUNS) if step.id in _KUBECONFIGS else step
            for step in part.steps
        )
        steps = (*restored, *server.steps)
        return self._adopt(
            dataclasses.replace(part, steps=steps, skipped=part.skipped - {step.id for step in steps})
        )

    def replace_etcd(self, *, is_only_control_plane: bool) -> Plan:
        """Replace etcd's static pod, and wait until the cluster sees it and the controllers as ready.

        The kubelet of the only control plane has now lost the API twice, and would back off for about a
        minute before it watches pods again. It is restarted instead, if its pods stay ready meanwhile.
        """
        part = upgrade.plan_etcd(self.plan, self.node, self._port, phase=PHASE)
        restart = kubelet_restart.RestartKubelet(
            id=f"{PHASE}/kubelet-restarted",
            title="Restart the kubelet",
            on=self.node.name,
            requires=frozenset({control_plane_pods.READY}),
            components=frozenset({"etcd"}),
        )
        keeps_readiness = not versions.resets_readiness(self.spec.kubernetes_version)
        restarted = (restart,) if is_only_control_plane and keeps_readiness else ()
        seen = waits.Await(
            id=f"{PHASE}/etcd-pod",
            title="Wait for the etcd pod",
            on=self.node.name,
            requires=frozenset({control_plane_pods.READY, *(step.id for step in restarted)}),
            condition=restarts.StaticPodReady(self.node.name, "etcd"),
        )
        clients = (  # They exit if they lose their Leases during the pause.
            dataclasses.replace(
                step,
                id=f"{PHASE}/{step.id.partition('/')[2]}",
                requires=frozenset({seen.id}),
                rollback_on_failure=False,
            )
            for step in self.plan.steps
            if isinstance(step, waits.Await) and step.part is Part.CONTROLLERS
        )
        return self._adopt(dataclasses.replace(part, steps=(*part.steps, *restarted, seen, *clients)))

    @property
    def _port(self) -> int:
        return self.spec.api_server.bind_port

    def _adopt(self, part: Plan) -> Plan:
        """Label a partial plan as `init` or `join`, the commands by which the journal knows a machine."""
        adopted = DIRECTORIES | {self.spec.etcd.data_dir, KUBELET_UNIT}
        return dataclasses.replace(part, command="init" if self.founded else "join", adopted=adopted)


def plan_record(host: str, plan: Plan, record: Adoption) -> Plan:
    """Save the cluster's objects and record the adoption. `plan` is that of the lead.

    The record has the configuration with which later runs resume, and a Secret has its variables' values.
    """
    steps = tuple(_object_steps(plan))
    description = next(step.obj for step in steps if step.obj["metadata"]["name"] == configmaps.KUBEBOOT)
    keep = KeepObjects(
        id=f"{PHASE}/objects",
        title="Save a copy of the cluster's objects",
        on=CLUSTER,
        objects=(*(object_key(step.obj) for step in steps), _CLUSTER_INFO),
    )
    variables = tuple(
        dataclasses.replace(step, requires=frozenset({keep.id}), after=frozenset())
        for step in steps
        if step.obj["metadata"]["name"] == ENVIRONMENT_SECRET and not record.undone
    )
    recorded = RecordAdoption(
        id=f"{PHASE}/record",
        title="Record the adoption",
        on=CLUSTER,
        requires=frozenset(step.id for step in (keep, *variables)),
        description=description,
        record=record,
    )
    return Plan(PHASE, record.sentence, (keep, *variables, recorded), {host: "control_plane"})


def plan_endpoints(host: str, services: frozenset[str]) -> Plan:
    """Freeze the endpoints of exactly these Services while a kubelet starts."""
    step = held_endpoints.HoldEndpoints(
        id=f"{PHASE}/endpoints",
        title="Freeze the endpoints of Services" if services else "Unfreeze the endpoints of Services",
        on=CLUSTER,
        services=services,
    )
    return Plan(PHASE, "the endpoints of Services", (step,), {host: "control_plane"})


def plan_rights(plan: Plan) -> Plan:
    """Apply the RBAC objects that kubeboot's machines need."""
    kept = plan.only(
        lambda step: (
            isinstance(step, EnsureObject)
            and step.id.startswith("cluster/")
            and str(step.obj.get("kind", "")).lower() in _RBAC_KINDS
        )
    )
    return dataclasses.replace(kept, command=PHASE)


def plan_cluster_objects(plan: Plan) -> Plan:
    """Apply the addons and the cluster's settings, whose fields kubeboot then owns."""
    kept = upgrade.plan_cluster_objects(plan)
    objects = {step.id: step.obj for step in _object_steps(kept)}
    objects["cluster/info"] = configmaps.cluster_info(b"", "")  # Only the names of its fields matter.
    owned = tuple(
        OwnFields(
            id=f"{PHASE}/own-{step_id.replace('/', '-')}",
            title=f"Take ownership of the fields of {describe_object(obj)}",
            on=CLUSTER,
            obj=obj,
        )
        for step_id, obj in objects.items()
    )
    first = frozenset(step.id for step in owned)
    steps = tuple(
        dataclasses.replace(step, requires=step.requires | first) if isinstance(step, EnsureObject) else step
        for step in kept.steps
    )
    return dataclasses.replace(kept, command=PHASE, steps=(*owned, *steps))


def plan_former_objects(host: str, former: FormerObjects) -> Plan:
    """Roll back the cluster's objects, and delete those that the adoption created.

    The record is kept until the end, so that other runs know that a rollback is in progress.
    """
    restored = tuple(
        EnsureObject(
            id=f"{PHASE}/restore-{number}",
            title=f"Restore {describe_object(obj)}",
            on=CLUSTER,
            obj=obj,
        )
        for number, obj in enumerate(former.existing)
    )
    deleted = (
        DeleteNewObject(
            id=f"{PHASE}/delete-{number}",
            title=f"Delete {key[1]} {key[2]}",
            on=CLUSTER,
            after=frozenset(step.id for step in restored),
            key=key,
        )
        for number, key in enumerate(former.missing)
        if key[2] != configmaps.KUBEBOOT
    )
    rolled_out = waits.Await(
        id=f"{PHASE}/rolled-out",
        title="Wait for the pods on every Node",
        on=CLUSTER,
        requires=frozenset(step.id for step in restored),
        condition=upgrade_steps.DaemonSetsRolledOut(),
    )
    steps = (*restored, *deleted, rolled_out)
    return Plan(PHASE, "restore the cluster's original objects", steps, {host: "control_plane"})


def _object_steps(plan: Plan) -> Iterable[EnsureObject]:
    return (step for step in plan.steps if isinstance(step, EnsureObject) and step.obj)


# Rollback.


def plan_return(host: str, node: NodeSettings, port: int, undo_list: tuple[tuple[str, Undo], ...]) -> Plan:
    """Roll a machine back to kubeadm: undo each change, newest first, then restart the original services.

    Services that the adoption has not changed yet are not restarted.
    """
    title, changed = f"{host}: roll it back to kubeadm", {step for step, _ in undo_list}
    pause, adopted, ended = Pause(PHASE, node, port), _Adopted(), tuple[Step, ...]()
    if node.role == "control_plane" and has_own_kubelet(undo_list):
        # otherwise kubeadm's static pods start while these still hold the ports
        stop, end = pause.stop(adopted, after=(), kubelet_stays=False)
        ended = (stop, end, pause.end_pods(adopted, end))
    undo_list = policy_gate.without_plugin(undo_list)
    changes = undo.undo_steps(host, undo_list, frozenset(step.id for step in ended))
    restarted: tuple[Step, ...] = ()
    if "runtime/unit" in changed:
        restarted += (_restart(host, containerd.UNIT, restarted),)
    if has_own_kubelet(undo_list):
        restarted += (_restart(host, KUBELET_UNIT, restarted),)
    resumed = (pause.resume(restarted[-1].id),) if ended else ()
    ready = waits.Await(
        id=f"{PHASE}/node",
        title=f"Wait for {node.name} to be Ready",
        on=host,
        requires=frozenset({"undo/", *(step.id for step in (*restarted, *resumed))}),
        condition=waits.NodeReady(node.name),
    )
    opened = tuple(_delete_tables(host, changed))
    remove_journal = _remove_journal(host, ready, *opened)
    steps = (*ended, *changes, *opened, *restarted, *resumed, ready, remove_journal)
    return Plan("reset", title, steps, {host: node.role})


def has_own_kubelet(undo_list: Iterable[tuple[str, Undo]]) -> bool:
    """Return whether the adoption has changed the kubelet of the machine with this journal."""
    return any(step.startswith("kubelet/") for step, _ in undo_list)


def _remove_journal(host: str, *before: Step) -> Step:
    return cleanup.EnsureAbsent(
        id=f"{PHASE}/journal",
        title="Remove the journal",
        on=host,
        requires=frozenset(step.id for step in before),
        path=journal.STATE_DIR,
    )


def _delete_tables(host: str, changed: Container[str]) -> Iterator[Step]:
    """Yield a step for each nftables table whose service the adoption has installed."""
    delete = functools.partial(cleanup.DeleteNftTables, on=host, requires=frozenset({"undo/"}))
    if restricted_ports.SERVICE_STEP in changed:
        title = "Stop restricting internal ports"
        yield delete(id=f"{PHASE}/ports", title=title, names=(restricted_ports.TABLE[1],))
    if packet_rules.SERVICE_STEP in changed:
        title = "Stop labelling accepted connections"
        names = (policy_labels.TABLE[1], policy_gate.TABLE[1])
        yield delete(id=f"{PHASE}/policy-labels", title=title, names=names)


def _restart(host: str, unit: str, after: Iterable[Step]) -> Step:
    name = unit.removesuffix(".service")
    return RestartUnit(
        id=f"{PHASE}/{name}",
        title=f"Start the original {name}",
        on=host,
        requires=frozenset({"undo/", *(step.id for step in after)}),
        unit=unit,
    )


@dataclasses.dataclass(frozen=True)
class _Adopted:
    """The manifests count as kubeboot's for as long as the machine has a journal."""

    def is_current(self, host: HostView) -> bool:
        return host.stat(journal.PATH) is None


def plan_end_of_return(host: str, nodes: Iterable[str]) -> Plan:
    """Remove kubeboot's Node labels and its own objects. The record is removed last."""
    labels = (
        RemoveOwnLabels(
            id=f"{PHASE}/labels-{node}", title=f"Remove kubeboot's labels from {node}", on=CLUSTER, node=node
        )
        for node in nodes
    )
    fleet, kept, record = (
        DeleteNewObject(
            id=f"{PHASE}/forget-{name}",
            title=f"Delete {kind} {name}",
            on=CLUSTER,
            key=("v1", kind, name, KUBE_SYSTEM),
        )
        for kind, name in (
            ("Secret", configmaps.FLEET),
            ("Secret", SECRET),
            ("ConfigMap", configmaps.KUBEBOOT),
        )
    )
    before = (*labels, fleet, kept)
    last = dataclasses.replace(record, requires=frozenset(step.id for step in before))
    steps = (*before, last, _remove_journal(host, last))  # running this plan has started a new journal
    return Plan("reset", "remove kubeboot's records from the cluster", steps, {host: "control_plane"})
