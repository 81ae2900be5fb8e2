"""`kubeboot doctor`: finds what is wrong with this machine and its cluster, and how to fix it."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import functools
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import bugs, errors, read_only, unknown
from kubeboot.base.paths import ADMIN_CONF, KUBELET_CONF, PKI_DIR
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import artifact_source, cluster_access, membership, unfinished_repair
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import existing_settings, preflight
from kubeboot.components.cluster import drill_machine
from kubeboot.components.optional_addons import enabled_addons
from kubeboot.config import existing_cluster
from kubeboot.config.addons import IMAGE_PREFIX
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec, LoadBalancer
from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Step
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.local import LocalView
from kubeboot.host.model import Facts
from kubeboot.kube.clients import client
from kubeboot.kube.clients import kubeconfig as kube_kubeconfig
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiUnavailable
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.operations.doctor import (
    api_path,
    cluster_checks,
    control_plane,
    crashes,
    drift,
    dropped_packets,
    etcd_machine,
    explanation,
    load_balancer_machine,
    waiting_objects,
    workloads,
)
from kubeboot.operations.doctor.context import RERUN_COMMANDS, DoctorContext, MachineAccess
from kubeboot.operations.setup import joined_control_plane
from kubeboot.operations.status import status
from kubeboot.pki import addresses
from kubeboot.plans import init, join, settings
from kubeboot.preflight import checks
from kubeboot.preflight.model import ClusterToJoin, Finding

_API_SERVER_FILES = (f"{PKI_DIR}/apiserver.crt", f"{PKI_DIR}/apiserver.key")
_DEFAULT_HINT = "see `kubectl get nodes,pods -A -o wide`; `kubeboot support` collects the logs"
_MOVED_BY_REPAIR = ("EtcdData", "Drift-etcd/", "File-etc-kubernetes-manifests-")
_NEED_CONFIGURATION = (
    "DNS",
    "RestrictedPorts",
    "PublicPorts",
    "CIDROverlap",
    "RouteOverlap",
    "ResolverOverlap",
)
"""Findings that would be guesses without the cluster's configuration. A worker has no copy of it."""
_Postponed = Callable[[], Iterable[Finding]]


@dataclasses.dataclass(frozen=True)
class Diagnosis:
    """All findings, the number of checks, and the names of the examined machines."""

    findings: tuple[Finding, ...]
    checks: int
    machines: tuple[str, ...] = ()
    names: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The name of the machine at each known address."""
    reaches_api: bool = False
    postponed: tuple[_Postponed, ...] = ()
    """The dry runs of the addons' objects and of the workloads' pods. They keep an API server so busy that
    probes would time out, so they follow all of them, and run once for the whole cluster."""

    def completed(self) -> Diagnosis:
        """Return the diagnosis of one machine, with the findings of the postponed checks."""
        if not self.postponed:
            return self
        known = {finding.name for finding in self.findings}
        found = (each for check in self.postponed for each in check() if each.name not in known)
        new = _on_host(found, self.machines[0])
        return dataclasses.replace(self, findings=(*self.findings, *new), postponed=())

    @property
    def causes(self) -> tuple[Finding, ...]:
        """Return the findings to report, each with its consequences."""
        return explanation.explain(self.findings, self.names, reaches_api=self.reaches_api)

    @property
    def healthy(self) -> bool:
        """Return whether there are no errors."""
        return all(finding.level != "error" for finding in self.findings)


@dataclasses.dataclass(frozen=True)
class _Machine:
    """This machine and its cluster. `command`: `init` if the cluster was created here, else `join`."""

    host: HostView
    facts: Facts
    path: api_path.ApiPath
    spec: ClusterSpec
    node: NodeSettings
    cluster: ClusterFacts | None
    command: str
    access: MachineAccess
    has_configuration: bool
    api: Api
    unread: tuple[Finding, ...] = ()
    """Reports that a ready API has not returned the cluster's settings."""

    @property
    def rerun_command(self) -> str:
        """Return how to repeat the command that set this machine up."""
        is_further = self.command == "join" and self.node.role == "control_plane"
        return RERUN_COMMANDS["join-control-plane" if is_further else self.command or "init"]

    @functools.cached_property
    def surroundings(self) -> ClusterToJoin | None:
        """The cluster's Nodes and clock, read once; None if the API does not respond."""
        if (cluster := self.cluster) is None:
            return None
        found = unknown.attempt(lambda: preflight.load_join_context(self.path.api, cluster), ApiUnavailable)
        return None if isinstance(found, Unknown) else found


def examine(spec: ClusterSpec, kubeconfig: str, access: MachineAccess | None = None) -> Diagnosis:
    """Run all checks on a machine, by default this one, and its cluster. `spec` has the artifact sources."""
    return probe(spec, kubeconfig, access or MachineAccess(LocalView())).completed()


def probe(spec: ClusterSpec, kubeconfig: str, access: MachineAccess) -> Diagnosis:
    """Like `examine`, but leave the diagnosis to be completed by the caller."""
    repair = None
    with contextlib.suppress(CommandFailed):  # Only root can read the records.
        repair = unfinished_repair.examine(access.host)
    if repair is None:
        return _examine(spec, kubeconfig, access)
    others = Diagnosis((), 1, (access.host.name,))
    if unfinished_repair.holds_manifests(repair):  # Otherwise, the machine is not set up yet.
        others = _examine(spec, kubeconfig, access)
    cause = Finding("UnfinishedRepair", repair.message, repair.hint or "", host=others.machines[0])
    # The repair has moved the data and the manifests, so only its own command may bring them back.
    rest = (
        dataclasses.replace(each, hint=cause.hint) if each.name.startswith(_MOVED_BY_REPAIR) else each
        for each in others.findings
    )
    return dataclasses.replace(others, findings=(cause, *rest))


def _examine(spec: ClusterSpec, kubeconfig: str, access: MachineAccess) -> Diagnosis:
    host = access.host
    if load_balancer_machine.is_load_balancer(host):
        count = len(checks.CHECKS) + len(load_balancer_machine.CHECKS)
        return _diagnosis(load_balancer_machine.examine(access.view(), access.clock_offset), host.name, count)
    if etcd_machine.is_etcd_machine(host):
        return _diagnosis(etcd_machine.examine(spec, access), host.name, etcd_machine.CHECK_COUNT)
    read_only.ahead(lambda: control_plane.request_members(host))
    machine = _read_machine(spec, host, kubeconfig, access)
    postponed: list[_Postponed] = []
    sees_workloads = machine.cluster is not None and (machine.node.role == "control_plane" or access.api)
    if sees_workloads:
        read_only.ahead(lambda: waiting_objects.request_webhooks(machine.api))
    groups = (_preflight, _check_cluster, functools.partial(_drift, postpone=postponed.append))
    with ThreadPoolExecutor(len(groups), thread_name_prefix="doctor") as pool:
        results = [
            finding for found in pool.map(lambda check: tuple(check(machine)), groups) for finding in found
        ]
    known = (
        each
        for each in (*machine.unread, *results)
        if machine.has_configuration or each.name not in _NEED_CONFIGURATION
    )
    if sees_workloads:
        postponed.append(functools.partial(_check_workloads, machine))
    count = len(checks.CHECKS) + len(cluster_checks.CHECKS) + 3
    peers = machine.surroundings.peers if machine.surroundings else ()
    names = {address: peer.name for peer in peers for address in peer.addresses}
    return dataclasses.replace(
        _diagnosis(known, machine.node.name, count),
        names=names | dict.fromkeys(_own_addresses(machine), machine.node.name),
        reaches_api=machine.cluster is not None,
        postponed=tuple(postponed),
    )


def _own_addresses(machine: _Machine) -> Iterable[str]:
    """Yield the Node's address, and that of its API server, which differs after the machine has moved."""
    yield machine.node.address
    if server := existing_settings.local_api_server(machine.host):
        yield addresses.host_of(server.removeprefix("https://"))


def _diagnosis(results: Iterable[Finding], host: str, count: int) -> Diagnosis:
    return Diagnosis(_on_host(results, host), count, (host,))


def _on_host(findings: Iterable[Finding], host: str) -> tuple[Finding, ...]:
    return tuple(dataclasses.replace(finding, host=finding.host or host) for finding in findings)


def _read_machine(
    local_spec: ClusterSpec, host: HostView, kubeconfig: str, access: MachineAccess | None = None
) -> _Machine:
    """Read the machine, and the cluster's configuration, from its API or from this control plane."""
    access = access or MachineAccess(host)
    path = api_path.ApiPath(access.api or _api(host, kubeconfig))
    if kubeconfig == ADMIN_CONF and not access.api:  # Any other may belong to a different cluster.
        path = api_path.find(host, path.api, functools.partial(_api, host, kubeconfig))
    elif problem := path.api.readiness_problem():
        path = api_path.ApiPath(path.api, problem=problem)
    api = api_path.DownApi(path.problem) if path.is_down else path.api
    found = None if path.is_down else _read_cluster(host, path.api)
    facts, cluster = host.facts(), None if isinstance(found, Unknown) else found
    unread = (_unchecked("settings", found.error),) if isinstance(found, Unknown) else ()
    member = membership.find(host) if facts.uid == 0 else None
    has_api_server = any(map(host.stat, _API_SERVER_FILES))
    role: Role = "control_plane" if has_api_server else member.role if member else "worker"
    can_read = facts.uid == 0 and role == "control_plane"
    existing = cluster.spec if cluster else _recorded_spec(host, api) if can_read else None
    spec = existing_cluster.joining_spec(existing, local_spec) if existing else local_spec
    if existing is None and role == "worker" and path.endpoint:
        spec = _with_endpoint(spec, path.endpoint.removeprefix("https://"))
    address = None
    if role == "worker" and cluster and cluster.control_planes:
        address = host.route_source(cluster.control_planes[0][0])
    machine = settings.Machine(
        facts, role, existing_settings.read_node(host, member), address, is_running=True
    )
    spec, node = settings.resolve_machine(spec, machine)
    runs = {entry.get("run") for entry in journal.read_entries(host)}
    command = next((name for name in ("init", "join") if name in runs), "")
    return _Machine(
        host, facts, path, spec, node, cluster, command, access, existing is not None, api, unread
    )


def _read_cluster(host: HostView, api: Client) -> ClusterFacts | Unknown | None:
    """Return None if the settings are missing or refused, which other checks report."""
    kube_cluster.request_facts(api)
    preflight.request_join_context(api)
    read_only.ahead(lambda: kube_cluster.clock_skew(api))
    authority = host.read(f"{PKI_DIR}/ca.crt") or b""
    found = unknown.attempt(lambda: kube_cluster.read_facts(api, authority))
    if not isinstance(found, Unknown) or found.error.is_temporary:
        return found
    if isinstance(found.error, ApiAccessDenied) and found.error.is_personal:
        raise found.error
    return None


def _with_endpoint(spec: ClusterSpec, endpoint: str) -> ClusterSpec:
    """Return the spec with the load balancer that a worker's kubelet uses."""
    address, port = addresses.split(endpoint, 443)
    if address == addresses.loopback(address):
        return spec.model_copy(update={"load_balancer": LoadBalancer(port=port)})
    external = LoadBalancer(mode="external")
    return spec.model_copy(update={"load_balancer": external, "control_plane_endpoint": endpoint})


def _recorded_spec(host: HostView, api: Api) -> ClusterSpec | None:
    """Return the cluster's configuration, or else this control plane's copy; None if that is damaged."""
    for apis in ((api,), ()):
        read = functools.partial(existing_settings.read_cluster_spec, host, apis)
        if not isinstance(spec := unknown.attempt(read, errors.ConfigInvalid, errors.Unreachable), Unknown):
            return spec
    return None


def _api(host: HostView, kubeconfig: str, server: str | None = None) -> Client:
    for path in status.kubeconfig_paths(host, kubeconfig):
        data = host.read(path)
        if data is not None:
            with kube_kubeconfig.errors_with_path(path):
                read = kube_kubeconfig.relative_to(path, host.read)
                return client.from_kubeconfig(data, host.dial, read, server)
    drill_machine.refuse_early(host)
    raise errors.ConfigInvalid(
        f"there is neither {kubeconfig} nor {KUBELET_CONF} on this machine",
        hint="kubeboot doctor runs on machines of a cluster; on a new machine, use kubeboot preflight",
        reason="KB_KUBECONFIG",
    )


def _preflight(machine: _Machine) -> Iterable[Finding]:
    access = machine.access
    found = preflight.check_running_machine(
        machine.spec,
        machine.node,
        machine.facts,
        access.view(),
        machine.surroundings,
        access.clock_offset,
        has_settings=machine.cluster is not None or machine.node.role == "control_plane",
    )
    return (
        each
        for each in found
        if each.name != "Firewall-policy"
        or not dropped_packets.are_policies_harmless(machine.host, machine.spec, machine.node.interface)
    )


def _read_status(machine: _Machine) -> status.Status:
    """An API server that has just lost etcd's quorum is still ready for a moment."""
    host, now = machine.access.view(), datetime.datetime.now(datetime.UTC)
    try:
        return status.read_status(host, machine.api, now)
    except ApiUnavailable as error:
        return status.read_status(host, api_path.DownApi(error.message), now)


def _check_cluster(machine: _Machine) -> Iterable[Finding]:
    context = DoctorContext(
        machine.node.name,
        machine.node.address,
        machine.spec,
        machine.host,
        machine.api,
        _read_status(machine),
        machine.node.role == "control_plane",
        machine.rerun_command,
        fleet_nodes=machine.access.read_fleet_nodes(),
    )
    with ThreadPoolExecutor(16, thread_name_prefix="checkup") as pool:
        results = pool.map(lambda check: _run_check(check, context), cluster_checks.CHECKS)
        findings = [*api_path.findings(machine.path, context), *(each for found in results for each in found)]
    return crashes.with_causes(context, findings)


def _run_check(
    check: Callable[[DoctorContext], Iterable[Finding]], context: DoctorContext
) -> tuple[Finding, ...]:
    """Run a check. An error becomes a finding, unless the API is down, which is reported already."""
    findings: list[Finding] = []
    result = unknown.attempt(lambda: bugs.confine(lambda: findings.extend(check(context))))
    if isinstance(result, Unknown) and (context.api_ready or not isinstance(result.error, ApiUnavailable)):
        findings.append(_unchecked(check.__name__, result.error))
    return tuple(findings)


def _check_workloads(machine: _Machine) -> Iterable[Finding]:
    uses_ranges = machine.spec.networking.traits.uses_node_ranges
    peers = machine.surroundings.peers if machine.surroundings and uses_ranges else ()
    ranges = {peer.name: peer.pod_ranges for peer in peers}
    check = workloads.workloads(machine.api, ranges, machine.spec)
    found = unknown.attempt(lambda: bugs.confine(lambda: tuple(check)))
    return (_unchecked("workloads", found.error),) if isinstance(found, Unknown) else found


def _unchecked(name: str, error: errors.KubebootError) -> Finding:
    return Finding(f"Check-{name}", f"{name} cannot be checked: {error.message}", error.hint or _DEFAULT_HINT)


def _drift(machine: _Machine, postpone: Callable[[_Postponed], object]) -> Iterable[Finding]:
    """Report what the repair command for this machine would change. On a control plane, that is `init`."""
    host, is_control_plane = machine.access.view(), machine.node.role == "control_plane"
    if not machine.command:
        return ()
    repair = machine.rerun_command
    if is_control_plane and _has_shared_files(machine):
        repair = RERUN_COMMANDS["init"]
    changes = machine.cluster.changes if machine.cluster else ()
    if any(not change.finished for change in changes):  # No plan describes the states in between.
        return drift.by_journal(host, f"finish the cluster's unfinished change; then {repair}")
    if machine.cluster is None and not (is_control_plane and machine.api.readiness_problem() is None):
        return drift.by_journal(host, repair)
    by_plan = functools.partial(
        drift.by_plan, name=machine.node.name, host=host, api=machine.api, rerun=repair
    )

    def plan_without_addons() -> tuple[Plan, ClusterAccess]:
        plan, access = _plan(machine)
        if not machine.spec.artifacts.is_offline:  # `addon enable` leaves the images to the runtime.
            plan = plan.only(lambda step: not step.id.startswith(f"images/{IMAGE_PREFIX}"))
        if (addons := plan.only(_is_addon_object)).steps:
            postpone(lambda: by_plan(lambda: (addons, access)))
        return plan.only(lambda step: not _is_addon_object(step)), access

    return by_plan(plan_without_addons)


def _is_addon_object(step: Step) -> bool:
    return step.on == CLUSTER and step.id.startswith(f"{enabled_addons.GROUP}/")


def _has_shared_files(machine: _Machine) -> bool:
    external = machine.spec.etcd.external
    return cluster_access.has_all_shared_files(
        cluster_access.read_shared_files(machine.host, external), external
    )


def _plan(machine: _Machine) -> tuple[Plan, ClusterAccess]:
    spec, node = machine.spec, machine.node
    if machine.access.source:
        source = machine.access.source(spec)
    else:
        source = artifact_source.select(
            spec, machine.facts.arch, lambda event: None, role=node.role, dry=True
        )
    if machine.command == "init":
        return init.plan(spec, node, source, ()), ClusterAccess()
    if node.role == "worker" and machine.cluster:
        return join.plan_worker(spec, node, source, machine.cluster), ClusterAccess()
    return joined_control_plane.plan(spec, node, source, machine.host, machine.path.api)
