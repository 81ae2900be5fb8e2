"""The plans of `kubeboot restore`: the plans of `up`, with the backup's keys and data installed first."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping, Sequence
from typing import IO

from kubeboot.components.backup import restore_steps
from kubeboot.components.backup.archive import SavedFile
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import admin_group, shared_certs
from kubeboot.components.etcd import data, member_wait, stacked_etcd, withdrawals
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes
from kubeboot.components.network import coredns, providers
from kubeboot.components.node import drain, leave
from kubeboot.components.optional_addons import enabled_addons
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Step
from kubeboot.host.model import EtcdRestore
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.plans.step_order import KUBELET, ids
from kubeboot.steps import files

COMMAND = "restore"
DATA, LEASES = "restore/data", "restore/leases"
_NEED_OTHER_NODES = (coredns.ANSWERS, enabled_addons.GROUP, "hook/after_init", "hook/after_host")
_LEADERS = ("control-plane/kube-controller-manager", control_plane_pods.SCHEDULER)


@dataclasses.dataclass(frozen=True)
class Snapshot:
    """The data that the first etcd member starts with. For `leases`, see `ExpireLeases`."""

    file: IO[bytes]
    sha256: str
    revision_bump: int
    leases: Mapping[str, bytes]


def with_steps(plan: Plan, new: Sequence[Step], before: Iterable[str] = ()) -> Plan:
    """Add new steps to the plan, and make the steps with the ids in `before` require them."""
    refs, later = frozenset(f"{step.on}:{step.id}" for step in new), frozenset(before)
    steps = [
        dataclasses.replace(step, requires=step.requires | refs) if step.id in later else step
        for step in plan.steps
    ]
    place = next((number for number, step in enumerate(steps) if step.id in later), len(steps))
    return dataclasses.replace(plan, steps=(*steps[:place], *new, *steps[place:]))


def with_last_step(plan: Plan, step: Step) -> Plan:
    """Add a step that requires all others."""
    others = frozenset(f"{each.on}:{each.id}" for each in plan.steps)
    return with_steps(plan, (dataclasses.replace(step, requires=others),))


def with_start_record(plan: Plan, host: str, identifier: str) -> Plan:
    """Add a first step that lets a later run distinguish this machine from one of the former cluster."""
    return _with_first_record(plan, "restore/started", host, restore_steps.STARTED, identifier)


def plan_end(host: str, identifier: str) -> Plan:
    """Record that a rerun must not apply the backup's settings again."""
    step = _record(
        "restore/finished", "Record the end of the restore", host, restore_steps.FINISHED, identifier
    )
    return Plan(COMMAND, "finish the restore", (step,), {host: "control_plane"})


def with_files(plan: Plan, host: str, saved: Mapping[str, SavedFile]) -> Plan:
    """Add steps that write these files before anything reads them."""
    steps = [
        restore_steps.RestoreFile(
            id=f"restore/file{path}",
            title=f"Restore {path}",
            on=host,
            requires=frozenset({"trees/"}),
            path=path,
            data=file.data,
            mode=file.mode,
            secret=True,
        )
        for path, file in saved.items()
    ]
    return with_steps(plan, steps, (step.id for step in plan.steps if "trees/" in step.requires))


def with_keys(plan: Plan, spec: ClusterSpec, node: NodeSettings, shared_files: Mapping[str, bytes]) -> Plan:
    """Change the plan of `init` to install these keys instead of creating new ones.

    It leaves out the waits for pods that may be on machines which have not joined yet.
    """
    given = (
        *shared_certs.steps(node.name, shared_files),
        *shared_certs.encryption_steps(spec, node, shared_files),
    )
    installs = {step.id: step for step in given}
    steps = tuple(
        dataclasses.replace(installs[step.id], requires=step.requires) if step.id in installs else step
        for step in plan.steps
    )
    return dataclasses.replace(plan, steps=steps).without(_NEED_OTHER_NODES)


def with_data(plan: Plan, node: NodeSettings, snapshot: Snapshot) -> Plan:
    """Change the plan of the first etcd member so that it starts with the snapshot's data."""
    etcd = next(step for step in plan.steps if isinstance(step, stacked_etcd.EnsureEtcd))
    token = f"kubeboot-{snapshot.sha256[:16]}-{snapshot.revision_bump}"
    create = restore_steps.CreateData(
        id=DATA,
        title="Restore the etcd data from the backup",
        on=node.name,
        requires=frozenset({data.MARKED, "images/etcd", "runtime/"}),
        data_dir=etcd.data_dir.rstrip("/"),
        log_dir=stacked_etcd.log_directory(etcd.pod, etcd.data_dir),
        snapshot=snapshot.file,
        sha256=snapshot.sha256,
        tool=EtcdRestore(
            etcd.pod.image, node.name, stacked_etcd.peer_url(etcd.pod), token, snapshot.revision_bump
        ),
        cost=3.0,
    )
    plan = with_steps(plan, (create,), (etcd.id,))
    if node.role == "etcd":
        return plan
    expire = restore_steps.ExpireLeases(
        id=LEASES,
        title="Expire the leases of the former control planes",
        on=node.name,
        requires=frozenset({member_wait.READY}),
        leases={key: value for key, value in snapshot.leases.items() if not key.endswith(f"/{node.address}")},
    )
    return with_steps(plan, (member_wait.ready_step(node), expire), _LEADERS)


def with_withdrawals(plan: Plan, node: NodeSettings, withdrawn: withdrawals.Withdrawals) -> Plan:
    """Change the restored data before the first API server starts.

    A stacked etcd needs the kubelet, which then cannot wait for the API server's manifest.
    """
    plan, api_server = admin_group.keeping(plan, withdrawn.administrators), control_plane_pods.API_SERVER
    etcd = ids(plan.steps) & {member_wait.READY}
    if not (new := withdrawals.steps(node.name, withdrawn, etcd)):
        return plan
    steps = (
        dataclasses.replace(step, requires=step.requires - {api_server})
        if etcd and step.id == KUBELET
        else step
        for step in plan.steps
    )
    return with_steps(dataclasses.replace(plan, steps=tuple(steps)), new, (api_server,))


def with_inventory(plan: Plan, fields: Mapping[str, str]) -> Plan:
    """Replace the stored machines once the API runs, and before the cluster gets its new identity."""
    step = restore_steps.ReplaceMachines(
        id="restore/machines",
        title="Replace the stored inventory",
        on=CLUSTER,
        requires=frozenset({control_plane_pods.READY}),
        fields=fields,
    )
    return with_steps(plan, (step,), (each.id for each in plan.steps if each.id.startswith("cluster/")))


def with_pending(plan: Plan, host: str, work: restore_steps.Work, identifier: str) -> Plan:
    """Add a first step that makes a later run finish this work, instead of only reconnecting the machine."""
    return _with_first_record(plan, "restore/pending", host, restore_steps.PENDING, f"{work} {identifier}")


def without_pending(plan: Plan, host: str) -> Plan:
    """Add a last step that removes the record of `with_pending`."""
    step = restore_steps.RemoveRecord(
        id="restore/complete",
        title="Record that the machine is complete",
        on=host,
        path=restore_steps.PENDING,
    )
    return with_last_step(plan, step)


def plan_removal(host: str, lost: Iterable[NodeInfo], spec: ClusterSpec) -> Plan:
    """Delete the Nodes of lost machines, and their pods, which their controllers then create elsewhere."""
    steps: list[Step] = []
    for node in lost:
        name, prefix = node.name, f"restore/{node.name}"
        same_config_map = frozenset(step.id for step in steps if step.id.endswith("/servers"))
        steps += (
            haproxy_kubeadm_nodes.remove_server_step(prefix, name, same_config_map),
            leave.DeleteNode(id=f"{prefix}/node", title=f"Delete Node {name}", on=CLUSTER, node=name),
        )
    # A pod that is deleted earlier could be scheduled to the next lost Node.
    deleted = frozenset(step.id for step in steps)
    steps += (
        drain.DeletePods(
            id=f"restore/{step.node}/pods",
            title=f"Delete the pods of {step.node}",
            on=CLUSTER,
            requires=deleted,
            node=step.node,
        )
        for step in tuple(steps)
        if isinstance(step, leave.DeleteNode)
    )
    adapting = providers.of(spec).departure_steps(COMMAND) if steps else ()
    steps += (dataclasses.replace(step, requires=deleted) for step in adapting)
    return Plan(COMMAND, "remove the lost machines", tuple(steps), {host: "control_plane"})


def _with_first_record(plan: Plan, step_id: str, host: str, path: str, text: str) -> Plan:
    step = _record(step_id, "Record the restore, so that it can be resumed", host, path, text)
    return with_steps(plan, (step,), (each.id for each in plan.steps))


def _record(step_id: str, title: str, host: str, path: str, text: str) -> Step:
    return files.EnsureFile(id=step_id, title=title, on=host, path=path, data=text.encode(), mode=0o600)
