"""The plans of `kubeboot node remove` and `kubeboot reset`."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes, registration
from kubeboot.components.network import providers
from kubeboot.components.network.interface import PodNetwork
from kubeboot.components.node import cleanup, pod_mounts, server_clients, unmanaged_pods, volumes
from kubeboot.components.node import drain as drain_component
from kubeboot.components.node import leave as leave_component
from kubeboot.components.node.local_volumes import RequireNoLocalVolumes
from kubeboot.components.node.presence import Presence
from kubeboot.components.other_software.packages import InstallDeclined
from kubeboot.components.other_software.scope import ResetScope
from kubeboot.components.workloads.turns import Turn
from kubeboot.config import syntax
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Blocked, Check, CheckOnly, Ok, Step, StepRef, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.kube.records import load_balancers
from kubeboot.preflight import replacements
from kubeboot.preflight.checks import with_level
from kubeboot.steps import pool_files, undo

LOCAL_VOLUMES = "remove/local-volumes"
_REMOVAL_GUARDS = (LOCAL_VOLUMES, "remove/workloads", "remove/volumes", "remove/clients", "remove/etcd")
RELEASE = frozenset({"remove/access", "remove/node", "remove/pods"})
"""The last steps of a removal, after which other Nodes may use the volumes of the machine's pods."""
BY_NAME = frozenset({"remove/servers", "remove/access"})
"""The steps that would also affect a control plane with the same name."""


@dataclasses.dataclass(frozen=True)
class LeavingMachine:
    """A machine that leaves its cluster.

    `node`: the name of its Node. `successor`: the address of a control plane that takes over the endpoint.
    `authority`: the cluster's CA certificate (PEM). `stacked`: etcd runs on the control planes.
    `clients`: set for a control plane whose clients must be able to use another one.
    `may_be_endpoint`: false for a worker, whose Node can claim any address.
    `network`: the cluster's pod network, if it is known.
    `claimed`: further addresses at which the machine may still run. They select nothing else.
    """

    node: str
    identity: MachineIdentity
    successor: str
    authority: bytes = dataclasses.field(repr=False)
    stacked: bool = True
    clients: server_clients.CheckedClients | None = None
    may_be_endpoint: bool = True
    network: PodNetwork | None = None
    claimed: tuple[str, ...] = ()


def describe(
    node: str,
    identity: MachineIdentity,
    staying: Sequence[str],
    authority: bytes,
    spec: ClusterSpec | None,
    *,
    is_server: bool,
    stacked: bool,
    clients: server_clients.CheckedClients | None,
    claimed: Sequence[str] = (),
) -> LeavingMachine:
    """Describe a machine for `reset`, `node remove` and `up`. `is_server`: it is or was a control plane.

    `staying`: addresses of the remaining control planes, in the order of preference for the endpoint. The
    chosen one never counts as the machine's, although that may have had it before.
    Without `clients`, it leaves even if other machines depend on it.
    """
    successor = next((each for each in staying if each not in identity.addresses), staying[0])
    own = tuple(each for each in identity.addresses if each != successor)
    return LeavingMachine(
        node,
        dataclasses.replace(identity, addresses=own),
        successor,
        authority,
        stacked,
        clients if is_server else None,
        may_be_endpoint=is_server,
        network=providers.of(spec) if spec and is_server else None,
        claimed=tuple(each for each in claimed if each != successor),
    )


@dataclasses.dataclass(frozen=True)
class Draining:
    """How the pods of a leaving machine move to other Nodes."""

    seconds: float
    """How long budgets may block the drain."""
    ignored: frozenset[str] = frozenset()
    """The preflight errors that do not stop it."""
    turn: Turn | None = None
    may_be_running: bool = True
    """False if the machine is known to run no containers once its kubelet is silent."""
    is_reached: bool = False
    """Whether the command has logged in to the machine."""


class RequireReplacements(CheckOnly):
    """The Node's pods have controllers, and the replacements of those that a drain evicts can start."""

    node: str
    ignored: frozenset[str]
    presence: Presence = Presence()

    def check(self, view: View, values: Values) -> Check:
        pods = drain_component.evictable(view.api, self.node)
        refusal = unmanaged_pods.refusal(self.node, pods, self.ignored)
        if refusal and self.presence.is_reachable(view, self.node):
            return refusal
        if not drain_component.kubelet_reports(view.api, self.node):
            return Ok()
        found = (with_level(each, self.ignored) for each in replacements.find_obstacles(view.api, pods))
        if not (failed := [each for each in found if each.level == "error"]):
            return Ok()
        names = ",".join(sorted({each.name for each in failed}))
        return Blocked(
            f"{self.node} cannot be drained, because {'; '.join(each.message for each in failed)}",
            f"{failed[0].hint}, or continue anyway with --ignore-preflight-errors={arg(names)}",
            errors.PreflightFailed.reason,
        )


class CannotLeaveEtcd(CheckOnly):
    """Takes the place of the steps that leave a cluster whose etcd is known to accept no change."""

    obstacle: Blocked

    def check(self, view: View, values: Values) -> Check:
        return self.obstacle


def leave_steps(prefix: str, leaving: LeavingMachine) -> tuple[Step, ...]:
    """Release the clients, remove the etcd member, move the endpoint, delete the Node.

    The Node is last, because a rerun finds the machine by it. haproxy's list confirms its address until
    the endpoint has moved.
    """
    node, identity = leaving.node, leaving.identity
    release = _release_clients(prefix, leaving)
    released = frozenset(step.id for step in release)
    etcd: tuple[Step, ...] = ()
    if leaving.stacked:
        member = leave_etcd(prefix, node, identity)
        etcd = (dataclasses.replace(member, requires=released, settle=leave_component.ApiReady()),)
    requires = released | {step.id for step in etcd}
    endpoint = leave_component.MoveEndpoint(
        id=f"{prefix}/endpoint",
        title="Point the cluster's endpoint to another control plane",
        on=CLUSTER,
        requires=requires,
        removed=identity.addresses if leaving.may_be_endpoint else (),
        target=leaving.successor,
        authority=leaving.authority,
    )
    haproxy_servers = haproxy_kubeadm_nodes.remove_server_step(prefix, node, frozenset({endpoint.id}))
    adapting = leaving.network.departure_steps(prefix, node) if leaving.network else ()
    network = tuple(dataclasses.replace(step, requires=requires) for step in adapting)
    delete_node = leave_component.DeleteNode(
        id=f"{prefix}/node",
        title=f"Delete Node {node}",
        on=CLUSTER,
        requires=frozenset({endpoint.id, haproxy_servers.id}),
        after=frozenset(step.id for step in network),
        node=node,
        machine_id=identity.machine_id,
    )
    return (*release, *etcd, endpoint, haproxy_servers, *network, delete_node)


def _release_clients(prefix: str, leaving: LeavingMachine) -> tuple[Step, ...]:
    if leaving.clients is None:
        return ()
    step = server_clients.ReleaseApiServer(
        id=f"{prefix}/clients",
        title=f"Check that no machine depends on {leaving.node}",
        on=CLUSTER,
        settle=server_clients.ClientsCanSwitch(leaving.node, leaving.identity.addresses, leaving.clients),
    )
    return (step,)


def require_possible(plan: Plan, view: View) -> None:
    """Raise, before anything is changed, any error that would stop a removal halfway."""
    for step in plan.steps:
        check = step.check(view, Values()) if step.id in _REMOVAL_GUARDS else None
        if isinstance(check, Blocked):
            is_preflight = check.reason == errors.PreflightFailed.reason
            kind = errors.PreflightFailed if is_preflight else errors.KubebootError
            raise kind(check.message, hint=check.hint, reason=check.reason)


def leave_etcd(prefix: str, name: str, machine: MachineIdentity, *, checks_clients: bool = False) -> Step:
    """Remove a machine's member from etcd. `name` is the machine's display name."""
    return leave_component.LeaveEtcd(
        id=f"{prefix}/etcd",
        title=f"Remove {name} from etcd",
        on=CLUSTER,
        machine=machine,
        checks_clients=checks_clients,
    )


def plan_removal(host: str, leaving: LeavingMachine, draining: Draining | None) -> Plan:
    """Plan all phases of `kubeboot node remove`, which runs on the control plane `host`.

    Without `draining`, the Node is not drained.
    """
    node = leaving.node
    drain = _drain(leaving, draining) if draining else ()
    drained = frozenset(step.id for step in drain)
    *others, delete_node = (
        dataclasses.replace(step, requires=step.requires | drained) for step in leave_steps("remove", leaving)
    )
    refuse = _refuse_kubelet(node, delete_node.requires)
    before_node = delete_node.requires | {step.id for step in refuse}
    leave = (*others, *refuse, dataclasses.replace(delete_node, requires=before_node))
    delete_pods = drain_component.DeletePods(
        id="remove/pods",
        title=f"Delete the pods of {node}",
        on=CLUSTER,
        requires=frozenset({"remove/node"}),
        node=node,
    )
    title = f"{node}: remove it from the cluster"
    return Plan("node-remove", title, (*drain, *leave, delete_pods), {host: "control_plane"})


def plan_load_balancer_removal(host: str, entry: load_balancers.Entry) -> Plan:
    """Plan the removal of a dedicated load balancer, which is in neither etcd nor the list of Nodes."""
    step = registration.deregister_step("remove", entry)
    return Plan("node-remove", f"{entry.name}: remove it from the cluster", (step,), {host: "control_plane"})


def _refuse_kubelet(node: str, requires: frozenset[StepRef]) -> tuple[Step, ...]:
    """Block the kubelet, even if its Node is gone: deleting a Node does not stop it from re-registering."""
    if syntax.check_subdomain(node):
        return ()
    title = f"Block the kubelet of {node} until it joins again"
    return (
        leave_component.RefuseKubelet(
            id="remove/access", title=title, on=CLUSTER, requires=requires, node=node
        ),
    )


def _drain(leaving: LeavingMachine, draining: Draining) -> tuple[Step, ...]:
    """Cordon the node, evict its pods and detach its volumes, unless its pods could not start elsewhere."""
    node, ignored = leaving.node, draining.ignored
    addresses = tuple(dict.fromkeys((*leaving.claimed, *leaving.identity.addresses)))
    presence = Presence(addresses if draining.may_be_running else (), draining.is_reached)
    guards = (
        _local_volumes(LOCAL_VOLUMES, node, presence, ignored),
        RequireReplacements(
            id="remove/workloads",
            title=f"Check that the pods of {node} can start again",
            on=CLUSTER,
            node=node,
            ignored=ignored,
            presence=presence,
        ),
    )
    checked = frozenset(step.id for step in guards)
    return (
        *guards,
        *drain_component.steps(
            "remove", node, draining.seconds, ignored=ignored, requires=checked, turn=draining.turn
        ),
        volumes.DetachVolumes(
            id="remove/volumes",
            title=f"Detach the volumes of {node}",
            on=CLUSTER,
            requires=frozenset({"remove/drain"}),
            node=node,
            addresses=presence.addresses,
            settle=volumes.VolumesDetached(node),
        ),
    )


def _local_volumes(id: str, node: str, presence: Presence, ignored: frozenset[str]) -> RequireNoLocalVolumes:
    title = f"Check for local volumes on {node}"
    return RequireNoLocalVolumes(
        id=id, title=title, on=CLUSTER, node=node, presence=presence, ignored=ignored
    )


def plan_stop(host: str, cri_socket: str, *, force_unmount: bool = False) -> Plan:
    """Stop the kubelet and the pods of a machine, and unmount their volumes, as a reset does first."""
    wanted = ("sweep/kubelet", "sweep/virtual-ip", "sweep/pods", "sweep/slice", pod_mounts.STEP)
    sweep = cleanup.steps(
        host, cri_socket=cri_socket, keeps_containerd=True, keeps_slice=True, force_unmount=force_unmount
    )
    steps = [step for step in sweep if step.id in wanted]
    ordered = (
        dataclasses.replace(step, after=frozenset(), requires=frozenset(wanted[:index]))
        for index, step in enumerate(steps)
    )
    return Plan("reset", "stopping its pods", tuple(ordered), {host: "worker"})


# `kubeboot reset`

ETCD = "leave/etcd"
_OWN_VOLUMES, _OWN_NODE = "leave/local-volumes", "leave/node"
RESET_GUARDS = (_OWN_VOLUMES, "leave/clients", ETCD)
"""The steps without which a reset changes nothing, unless it is forced."""


def with_volume_check(leave: tuple[Step, ...], ignored: frozenset[str]) -> tuple[Step, ...]:
    """Return the steps by which a machine leaves, after a check of its volumes if they delete its Node."""
    node = next((step.node for step in leave if isinstance(step, leave_component.DeleteNode)), None)
    if node is None:
        return leave
    guard = _local_volumes(_OWN_VOLUMES, node, Presence(is_reached=True), ignored)
    guarded = (dataclasses.replace(step, requires=step.requires | {guard.id}) for step in leave)
    return (dataclasses.replace(guard, needs_api=False), *guarded)


def blocked_leave(name: str, obstacle: Blocked) -> Step:
    """Return the guard of a reset that fails at once. `name` is the machine's display name."""
    return CannotLeaveEtcd(id=ETCD, title=f"Remove {name} from etcd", on=CLUSTER, obstacle=obstacle)


def has_kubeboot_files(host: HostView) -> bool:
    """Return whether kubeboot's journal or lock is on this machine, even if only from a killed reset."""
    return any(cleanup.paths_to_remove(host, path) for path in (journal.STATE_DIR, journal.LOCK))


def plan_reset(
    host: str,
    scope: ResetScope,
    has_leftovers: bool = False,
    leave: tuple[Step, ...] = (),
    force: bool = False,
    *,
    force_unmount: bool = False,
    has_volumes: bool = False,
) -> Plan:
    """Plan `kubeboot reset`: leave the cluster, clean up, undo all changes, and remove the journal.

    `leave` has the steps by which the machine leaves its cluster. If etcd would lose quorum, nothing is
    changed unless `force` is set. `has_leftovers`: the journal is empty, but a killed reset has left files.
    `has_volumes`: the pods have writable network or block volumes.
    """
    title = f"{host}: remove kubeboot from this machine"
    undo_list = (*scope.undo_list, *scope.user_data_undos)
    if not undo_list and not has_leftovers:
        return Plan("reset", title, (), {host: "worker"})
    # Without a journal, nothing that runs here is managed by kubeboot.
    clean_up = _clean_up(host, scope, force_unmount) if scope.undo_list else ()
    undo_changes = undo.undo_steps(host, undo_list, frozenset({step.id for step in clean_up[-1:]}))
    if scope.readers:
        undo_changes += (
            pool_files.RestartAfterReset(
                id="undo/readers",
                title="Restart the services of the pools' files",
                on=host,
                after=frozenset({"undo/"}),
                readers=scope.readers,
            ),
        )
    remove_journal = cleanup.EnsureAbsent(
        id="reset/journal",
        title="Remove the journal",
        on=host,
        requires=frozenset({"undo/", "sweep/"}),
        path=journal.STATE_DIR,
    )
    remove_lock = cleanup.EnsureAbsent(
        id="reset/lock",
        title="Remove the lock file",
        on=host,
        requires=frozenset({remove_journal.id}),
        path=journal.LOCK,
    )
    local = (*clean_up, *undo_changes, remove_journal, remove_lock)
    steps = [*leave, *(_after_leaving(step, leave, force) for step in local)]
    if has_volumes and clean_up:
        steps = [*_unmounting_first(steps, host)]
    return Plan("reset", title, tuple(steps), {host: "worker"})


def _unmounting_first(steps: Sequence[Step], host: str) -> Iterator[Step]:
    """Keep the Node and the machine's network until the volumes are unmounted, even if that fails.

    Deleting the Node would give them to other Nodes, and the storage may be reached through a Service.
    """
    unmounted, is_before = f"{host}:{pod_mounts.STEP}", True
    for step in steps:
        if step.id == _OWN_NODE or not is_before:
            yield dataclasses.replace(step, requires=step.requires | {unmounted})
        else:
            # A container that still runs would keep a volume mounted in its own namespace.
            requires = step.requires | (
                {"sweep/pods", "sweep/slice"} if step.id == pod_mounts.STEP else set()
            )
            yield dataclasses.replace(step, requires=requires, after=step.after - {f"{CLUSTER}:{_OWN_NODE}"})
        is_before &= step.id != pod_mounts.STEP


def _clean_up(host: str, scope: ResetScope, force_unmount: bool) -> tuple[Step, ...]:
    steps = list(
        cleanup.steps(
            host,
            keeps_containerd=scope.keeps_containerd,
            shares_cni_plugins=scope.shares_cni_plugins,
            cri_socket=scope.cri_socket,
            keeps_slice=scope.keeps_slice,
            network=providers.cleanup_steps(host, scope.undo_list),
            force_unmount=force_unmount,
        )
    )
    for path, source in scope.declined_files.items():
        title, after = f"Install the package's version of {path}", frozenset({steps[-1].id})
        steps.append(
            InstallDeclined(
                id=f"sweep/package{path}", title=title, on=host, after=after, path=path, source=source
            )
        )
    return tuple(steps)


def _after_leaving(step: Step, leave: tuple[Step, ...], force: bool) -> Step:
    """Order the step after all steps of `leave`. Without `force`, it also requires their guards.

    A control plane deletes its Node before its kubelet stops, because its API server stops with the kubelet.
    """
    behind = step.after | {f"{CLUSTER}:{left.id}" for left in leave}
    required = {f"{CLUSTER}:{left.id}" for left in leave if left.id in RESET_GUARDS and not force}
    return dataclasses.replace(step, after=behind, requires=step.requires | required)
